//! Client of the API of Kubernetes. It speaks HTTP/2, as client-go does, but repeats no request.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use data_encoding::BASE64;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::{Method, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The API endpoint of a node of Muster.
pub(super) const ENDPOINT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7445);

/// Time limit of a request, with its connection.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The first server and the first user of a kubeconfig with embedded certificates.
#[derive(Debug)]
pub(super) struct Kubeconfig {
    pub(super) server: SocketAddr,
    tls: Arc<ClientConfig>,
}

impl Kubeconfig {
    pub(super) fn read(path: &Path) -> Result<Self> {
        let file: Value = serde_saphyr::from_str(&std::fs::read_to_string(path)?)?;
        let (cluster, user) = (&file["clusters"][0]["cluster"], &file["users"][0]["user"]);
        let pem = |data: &Value| {
            anyhow::Ok(BASE64.decode(data.as_str().context("no embedded data")?.as_bytes())?)
        };
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(&pem(&cluster["certificate-authority-data"])?)?)?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(&pem(&user["client-certificate-data"])?)?],
                PrivateKeyDer::from_pem_slice(&pem(&user["client-key-data"])?)?,
            )?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let server = cluster["server"].as_str().and_then(|url| url.strip_prefix("https://"));
        Ok(Self { server: server.context("no server")?.parse()?, tls: tls.into() })
    }

    /// Returns a client of this address. Its first request connects.
    pub(super) fn client(&self, address: SocketAddr) -> Client {
        Client { address, tls: Arc::clone(&self.tls), connection: None, connections: 0 }
    }
}

/// A client with at most one connection.
pub(super) struct Client {
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    connection: Option<Connection>,
    /// Number of connections that it has opened.
    pub(super) connections: usize,
}

/// Drop closes it.
struct Connection {
    sender: SendRequest<Full<Bytes>>,
    _driver: JoinSet<hyper::Result<()>>,
}

impl Client {
    pub(super) async fn get(&mut self, path: &str) -> Result<Bytes> {
        self.send(Method::GET, path, String::new()).await
    }

    /// Sends a request once. After a failure the next request gets a new connection.
    pub(super) async fn send(&mut self, method: Method, path: &str, body: String) -> Result<Bytes> {
        let request = Request::builder()
            .method(method)
            .uri(format!("https://{}{path}", self.address))
            .body(body.into())?;
        let exchange = async {
            let mut connection = match self.connection.take() {
                Some(connection) if !connection.sender.is_closed() => connection,
                _ => self.connect().await?,
            };
            let (head, body) = connection.sender.send_request(request).await?.into_parts();
            let body = body.collect().await?.to_bytes();
            ensure!(head.status.is_success(), "{}", head.status);
            self.connection = Some(connection);
            Ok(body)
        };
        timeout(TIMEOUT, Box::pin(exchange)).await?
    }

    pub(super) fn disconnect(&mut self) {
        self.connection = None;
    }

    async fn connect(&mut self) -> Result<Connection> {
        let tcp = TcpStream::connect(self.address).await?;
        tcp.set_nodelay(true)?;
        let connector = TlsConnector::from(Arc::clone(&self.tls));
        let stream = connector.connect(self.address.ip().into(), tcp).await?;
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        self.connections += 1;
        Ok(Connection { sender, _driver: driver })
    }
}
