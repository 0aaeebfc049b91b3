//! A server in front of `weed`, for what providers and networks do and `weed` cannot: TLS, demands, redirects and broken
//! connections. It is also a proxy. It changes no request, so `weed` checks each signature.

use std::fmt;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context as _, Result};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
    copy, sink, split,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::lab::{LabHost, enter_network, inside};

/// The treatment of one request.
#[derive(Debug)]
pub enum Treatment {
    Pass,
    /// Answers with a status, lines of further headers, and a code of S3.
    Refuse(u16, String, &'static str),
    /// Closes the connection after this many bytes of the request's body.
    CutRequest(u64),
    /// Closes the connection after this many bytes of the answer.
    CutAnswer(u64),
    /// Reads the request, and never answers.
    Hang,
}

/// Gets the first line and the headers of a request, and those of the earlier ones.
type Rule = dyn Fn(&str, &[String]) -> Treatment + Send + Sync;

struct Shared {
    rule: Box<Rule>,
    requests: Mutex<Vec<String>>,
}

/// Serves until it is dropped.
pub struct Gateway {
    pub port: u16,
    shared: Arc<Shared>,
    _runtime: Runtime,
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway").field("port", &self.port).finish_non_exhaustive()
    }
}

impl Gateway {
    /// With `certificate`, it speaks TLS with the files `NAME.crt` and `NAME.key` in the host's directory.
    pub fn start(
        host: &LabHost,
        certificate: Option<&str>,
        rule: impl Fn(&str, &[String]) -> Treatment + Send + Sync + 'static,
    ) -> Result<Self> {
        let tls = certificate.map(|name| acceptor(host, name)).transpose()?;
        let socket = inside(host, async || Ok(std::net::TcpListener::bind("0.0.0.0:0")?))?;
        socket.set_nonblocking(true)?;
        let (port, namespace) = (socket.local_addr()?.port(), host.namespace_path());
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .on_thread_start(move || enter_network(&namespace).expect("the host exists"))
            .enable_all()
            .build()?;
        let shared = Arc::new(Shared { rule: Box::new(rule), requests: Mutex::default() });
        runtime.spawn(accept(socket, tls, Arc::clone(&shared)));
        Ok(Self { port, shared, _runtime: runtime })
    }

    /// Returns the first line and the headers of each request so far.
    pub fn requests(&self) -> Vec<String> {
        self.shared.requests.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the number of the requests that have this text.
    pub fn count(&self, text: &str) -> usize {
        self.requests().iter().filter(|head| head.contains(text)).count()
    }
}

fn acceptor(host: &LabHost, name: &str) -> Result<TlsAcceptor> {
    let certificate = CertificateDer::from_pem_file(host.dir().join(format!("{name}.crt")))?;
    let key = PrivateKeyDer::from_pem_file(host.dir().join(format!("{name}.key")))?;
    let config = ServerConfig::builder_with_provider(muster_pki::tls::general_provider().into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)?;
    Ok(Arc::new(config).into())
}

async fn accept(
    socket: std::net::TcpListener,
    tls: Option<TlsAcceptor>,
    shared: Arc<Shared>,
) -> Result<()> {
    let (listener, mut connections) = (TcpListener::from_std(socket)?, JoinSet::new());
    loop {
        let (client, tls, shared) = (listener.accept().await?.0, tls.clone(), Arc::clone(&shared));
        // The client reports a connection that has failed.
        connections.spawn(async move {
            match tls {
                Some(tls) => serve(tls.accept(client).await?, &shared).await,
                None => serve(client, &shared).await,
            }
        });
    }
}

/// Serves one request.
async fn serve(client: impl AsyncRead + AsyncWrite, shared: &Shared) -> Result<()> {
    let (from_client, mut to_client) = split(client);
    let (mut from_client, mut head) = (BufReader::new(from_client), String::new());
    while from_client.read_line(&mut head).await? > "\r\n".len() {}
    let treatment = {
        let mut requests = shared.requests.lock().unwrap_or_else(PoisonError::into_inner);
        let treatment = (shared.rule)(&head, &requests);
        requests.push(head.clone());
        treatment
    };
    let limit = match treatment {
        Treatment::Pass => u64::MAX,
        Treatment::CutAnswer(bytes) => bytes,
        Treatment::CutRequest(bytes) => {
            return Ok(copy(&mut from_client.take(bytes), &mut sink()).await.map(drop)?);
        }
        Treatment::Hang => return Ok(copy(&mut from_client, &mut sink()).await.map(drop)?),
        Treatment::Refuse(status, headers, code) => {
            let body = format!("<Error><Code>{code}</Code></Error>");
            let length = body.len();
            let answer =
                format!("HTTP/1.1 {status} No\r\n{headers}content-length: {length}\r\n\r\n{body}");
            to_client.write_all(answer.as_bytes()).await?;
            to_client.shutdown().await?;
            return Ok(copy(&mut from_client, &mut sink()).await.map(drop)?);
        }
    };
    let tunnel = head.strip_prefix("CONNECT ").and_then(|rest| rest.split([':', ' ']).nth(1));
    let port = tunnel.map_or(Ok(super::PORT), str::parse).context("the port of a tunnel")?;
    let (from_server, mut to_server) =
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?.into_split();
    if tunnel.is_some() {
        to_client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    } else {
        let closing = head.replacen("\r\n", "\r\nconnection: close\r\n", 1);
        to_server.write_all(closing.as_bytes()).await?;
    }
    let mut answer = from_server.take(limit);
    tokio::select! {
        Ok(_) = copy(&mut from_client, &mut to_server) => {}
        _ = copy(&mut answer, &mut to_client) => {}
    }
    Ok(to_client.shutdown().await?)
}
