//! Requests to Kubernetes' API, as kubectl will make them.

use std::error::Error;

use muster_http::{Client, Method, StatusCode, root_cause};
use muster_messages::operator::KubeconfigReply;
use muster_pki::bundle::TrustBundle;
use muster_pki::leaf::KeyPair;
use muster_types::UnixMillis;
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::clock::now;

/// Both roles may read it once their bindings exist, and a stranger may not.
const PROBED_PATH: &str = "/api/v1/namespaces/default";

/// The API at one URL, for the holder of one certificate. Each request has its own connection.
pub(in crate::cli) struct KubernetesApi {
    /// It has no slash at its end.
    server: String,
    client: Client,
}

impl KubernetesApi {
    pub(super) fn new(
        server: &str,
        (reply, key): &(KubeconfigReply, KeyPair),
    ) -> Result<Self, Box<dyn Error>> {
        if reply.expires_ms <= UnixMillis::from(now()).as_millis() {
            return Err(
                "its certificate has expired by this machine's clock; compare `musterctl time`"
                    .into(),
            );
        }
        let chain = CertificateDer::pem_slice_iter(reply.certificate_pem.as_bytes());
        let key = PrivateKeyDer::Pkcs8(key.to_pkcs8().to_vec().into());
        let config =
            ClientConfig::builder_with_provider(muster_pki::tls::general_provider().into())
                .with_safe_default_protocol_versions()?
                .with_root_certificates(TrustBundle::from_pem(&reply.authority_pem)?.roots())
                .with_client_auth_cert(chain.collect::<Result<_, _>>()?, key)?;
        Ok(Self {
            server: server.trim_end_matches('/').to_owned(),
            client: muster_http::client(config)?,
        })
    }

    /// Succeeds if the API serves the holder of the certificate.
    pub(super) async fn probe(&self) -> Result<(), Box<dyn Error>> {
        match self.send(Method::GET, PROBED_PATH, String::new()).await?.0.as_u16() {
            200 => Ok(()),
            code => Err(format!("it answers with the status {code}").into()),
        }
    }

    /// Sends `body` as JSON. Returns the status and the body of the reply.
    pub(in crate::cli) async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, Vec<u8>), Box<dyn Error>> {
        let request = self.client.request(method, format!("{}{path}", self.server));
        let request = request.header("content-type", "application/json").body(body);
        let reply = request.send().await.map_err(root_cause)?;
        Ok((reply.status(), reply.bytes().await.map_err(root_cause)?.into()))
    }
}
