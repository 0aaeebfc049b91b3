//! One request to Kubernetes' API, as kubectl will make it.

use std::sync::Arc;

use muster_messages::operator::KubeconfigReply;
use muster_pki::bundle::TrustBundle;
use muster_pki::leaf::KeyPair;
use muster_types::UnixMillis;
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::clock::now;

/// Both roles may read it once their bindings exist, and a stranger may not.
const PATH: &str = "/api/v1/namespaces/default";

/// Succeeds if the API at this URL serves the holder of the certificate.
pub(super) async fn request(
    server: &str,
    (reply, key): &(KubeconfigReply, KeyPair),
) -> Result<(), Box<dyn std::error::Error>> {
    if reply.expires_ms <= UnixMillis::from(now()).as_millis() {
        return Err(
            "its certificate has expired by this machine's clock; compare `musterctl time`".into(),
        );
    }
    let url: hyper::Uri = server.parse()?;
    let authority = url.authority().ok_or("its URL has no host")?;
    let host = authority.host().trim_matches(['[', ']']);
    let chain = CertificateDer::pem_slice_iter(reply.certificate_pem.as_bytes());
    let key = PrivateKeyDer::Pkcs8(key.to_pkcs8().to_vec().into());
    let config =
        ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(TrustBundle::from_pem(&reply.authority_pem)?.roots())
            .with_client_auth_cert(chain.collect::<Result<_, _>>()?, key)?;
    let socket = TcpStream::connect((host, url.port_u16().unwrap_or(443))).await?;
    let name = ServerName::try_from(host.to_owned())?;
    let mut stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await?;
    let prefix = url.path().trim_end_matches('/');
    let head =
        format!("GET {prefix}{PATH} HTTP/1.1\r\nHost: {authority}\r\nConnection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).await?;
    stream.flush().await?;
    let mut status = *b"HTTP/1.1 200";
    stream.read_exact(&mut status).await?;
    match String::from_utf8_lossy(&status[9..]).parse::<u16>()? {
        200 => Ok(()),
        code => Err(format!("it answers with the status {code}").into()),
    }
}
