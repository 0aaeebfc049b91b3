//! The first request to a registry. It shows whether the registry has TLS, and which service issues its tokens.

use std::net::IpAddr;
use std::time::Duration;

use http_auth::ChallengeParser;
use muster_types::error::chain;
use oci_client::client::ClientProtocol;
use reqwest::header::{HeaderMap, WWW_AUTHENTICATE};
use reqwest::redirect::Policy;
use reqwest::{Client, Url};

/// How to talk to a registry.
pub(crate) struct RegistryAccess {
    pub(crate) protocol: ClientProtocol,
    /// The origins of the token services that the registry names. They may get its credentials, as with Docker:
    /// GitLab's is on another host. oci-client uses only those with TLS.
    pub(crate) token_origins: Vec<Url>,
}

/// Asks with TLS, unless `plain_http` is set. As for Docker, a registry on loopback may lack TLS.
pub(crate) async fn probe(
    registry: &str,
    plain_http: bool,
    timeout: Duration,
) -> reqwest::Result<RegistryAccess> {
    // Only the registry itself may say who gets its credentials, not the target of a redirect.
    let client = Client::builder().redirect(Policy::none()).timeout(timeout).build()?;
    let ask = async |scheme: &str, protocol| {
        let answer = client.get(format!("{scheme}://{registry}/v2/")).send().await;
        answer.map(|answer| RegistryAccess {
            protocol,
            token_origins: token_origins(answer.headers()),
        })
    };
    if plain_http {
        return ask("http", ClientProtocol::Http).await;
    }
    match ask("https", ClientProtocol::Https).await {
        Err(error)
            if is_loopback(registry) && !chain(&error).contains("invalid peer certificate") =>
        {
            ask("http", ClientProtocol::Http).await
        }
        access => access,
    }
}

fn is_loopback(registry: &str) -> bool {
    let host = registry.split(':').next().unwrap_or_default();
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Returns the origin of each Bearer challenge's realm. oci-client reports a realm that is missing here.
fn token_origins(headers: &HeaderMap) -> Vec<Url> {
    let header = headers.get(WWW_AUTHENTICATE).and_then(|header| header.to_str().ok());
    ChallengeParser::new(header.unwrap_or_default())
        .flatten()
        .filter(|challenge| challenge.scheme.eq_ignore_ascii_case("Bearer"))
        .flat_map(|challenge| challenge.params)
        .filter(|(name, _)| name.eq_ignore_ascii_case("realm"))
        .filter_map(|(_, realm)| Url::parse(&realm.to_unescaped()).ok()?.join("/").ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_may_lack_tls() {
        assert!(["localhost", "localhost:5000", "127.0.0.2:1"].into_iter().all(is_loopback));
        assert!(
            !["127.0.0.1.example", "localhost.example:1", "10.0.0.1"].into_iter().any(is_loopback)
        );
    }

    #[test]
    fn only_the_realm_of_a_bearer_challenge_is_a_token_service() {
        let origins = |header: &str| {
            let headers = HeaderMap::from_iter([(WWW_AUTHENTICATE, header.parse().unwrap())]);
            token_origins(&headers).into_iter().map(String::from).collect::<Vec<_>>()
        };
        let both = r#"Basic realm="https://a.example", bearer service="https://b.example",Realm="https://c.example:8443/jwt?a=1""#;
        assert_eq!(origins(both), ["https://c.example:8443/"]);
        for header in ["", "Bearer", r#"Bearer realm="nowhere""#, r#"Bearer realm="https://a"#] {
            assert!(origins(header).is_empty(), "{header}");
        }
    }
}
