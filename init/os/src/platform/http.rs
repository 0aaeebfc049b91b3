//! Requests to a metadata service: plain HTTP to one address, bounded in time and size.

use std::fmt;
use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use muster_types::text::{quoted, sanitize};
use ureq::Agent;
use ureq::http::{Method, Request};

use super::document::MAX_DOCUMENT;

/// Where every cloud has its metadata service.
pub(super) const METADATA_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 254);

/// Azure's second service, which takes the ready report.
pub(super) const WIRE_SERVER_ADDRESS: Ipv4Addr = Ipv4Addr::new(168, 63, 129, 16);

const HTTP_PORT: u16 = 80;

/// The base address of a metadata service. It has no host name, because a firewall rule must name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetadataUrl(pub(super) SocketAddr);

impl From<Ipv4Addr> for MetadataUrl {
    fn from(address: Ipv4Addr) -> Self {
        Self((address, HTTP_PORT).into())
    }
}

impl FromStr for MetadataUrl {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let host = text.strip_prefix("http://").map(|rest| rest.trim_end_matches('/'));
        let address = host.and_then(|host| {
            host.parse::<SocketAddr>().or_else(|_| format!("{host}:{HTTP_PORT}").parse()).ok()
        });
        let has_zone = text.contains('%');
        address
            .filter(|one| one.port() != 0 && !one.ip().is_unspecified() && !has_zone)
            .map(Self)
            .with_context(|| {
                format!(
                    "{} is not http:// and an IP address, such as http://10.0.0.1:8080",
                    quoted(text)
                )
            })
    }
}

impl fmt::Display for MetadataUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = self.0.to_string();
        write!(f, "http://{}", address.strip_suffix(":80").unwrap_or(&address))
    }
}

pub(super) struct HttpClient {
    agent: Agent,
    base: MetadataUrl,
}

impl HttpClient {
    /// `timeout` covers a whole request, so a reply that trickles ends too.
    pub(super) fn new(base: MetadataUrl, timeout: Duration) -> Self {
        let config = Agent::config_builder()
            .proxy(None)
            .max_redirects(0)
            .max_idle_connections(0)
            .http_status_as_error(false)
            .timeout_global(Some(timeout));
        Self { agent: config.build().into(), base }
    }

    /// Returns `None` for the status 404.
    pub(super) fn get(&self, path: &str, headers: &[(&str, &str)]) -> Result<Option<Vec<u8>>> {
        self.request(Method::GET, path, headers, None)
    }

    /// Sends a body to a path that must exist.
    pub(super) fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<Vec<u8>> {
        let reply = self.request(method, path, headers, Some(body))?;
        reply.with_context(|| format!("{}/{path} answers 404 Not Found", self.base))
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&str>,
    ) -> Result<Option<Vec<u8>>> {
        let url = format!("{}/{path}", self.base);
        let failed =
            |why: &dyn fmt::Display| anyhow!(sanitize(&format!("no reply from {url}: {why}")));
        let request = Request::builder().method(method).uri(&url);
        let request =
            headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let reply = match body {
            Some(body) => request.body(body).map(|request| self.agent.run(request)),
            None => request.body(()).map(|request| self.agent.run(request)),
        };
        let reply = reply.map_err(|why| failed(&why))?.map_err(|why| failed(&why))?;
        match reply.status().as_u16() {
            404 => Ok(None),
            200..300 => {
                let (mut bytes, body) = (Vec::new(), reply.into_body().into_reader());
                body.take(MAX_DOCUMENT as u64 + 1)
                    .read_to_end(&mut bytes)
                    .map_err(|why| failed(&why))?;
                Ok(Some(bytes))
            }
            _ => Err(anyhow!("{url} answers {}", reply.status())),
        }
    }
}
