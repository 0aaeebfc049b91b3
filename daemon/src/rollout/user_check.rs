//! The operator's own checks of a rollout: URLs and programs that must succeed.

use std::io;
use std::path::Path;
use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use hyper::http::uri::{Authority, Scheme};
use hyper::{StatusCode, Uri, header};
use muster_http::{Body, root_cause};
use muster_state::rollout::EXEC_CHECK;
use muster_types::gate::{GATE_CHECK, Gate};
use muster_types::text::{sanitize, sanitize_within};
use tokio::time::timeout;

use crate::machine::hooks::HookProgram;

/// Time limit for an answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for a program.
const PROGRAM_TIMEOUT: Duration = Duration::from_mins(1);

/// Maximum length of an answer that is read for the reason of a refusal, in bytes.
const MAX_ANSWER: usize = 8 << 10;

/// Bytes of the answer in the reason.
const MAX_REASON: usize = 200;

/// The moment of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UserCheckPhase {
    Before,
    After,
}

/// Error of a check that did not succeed.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error("it cannot be reached")]
    Connect(#[from] io::Error),
    #[error("its answer is not HTTP")]
    Http(#[source] io::Error),
    #[error("it answered {status}: {text}")]
    Refused { status: StatusCode, text: String },
    #[error("it did not answer within {} s", TIMEOUT.as_secs())]
    Silent,
}

/// Refuses a check that this node could not run.
pub fn validate(check: &str, config_dir: &Path) -> Result<(), String> {
    if let Some(gate) = check.strip_prefix(GATE_CHECK) {
        return gate
            .parse::<Gate>()
            .map(drop)
            .map_err(|why| format!("the gate {:?}: {why}", sanitize(gate)));
    }
    match check.strip_prefix(EXEC_CHECK) {
        Some(name) => find_program(name, config_dir).map(drop),
        None => parse_url(check).map(drop),
    }
}

fn find_program(name: &str, config_dir: &Path) -> Result<HookProgram, String> {
    let is_name = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if !is_name {
        return Err(format!("the check {:?} is not the name of a file", sanitize(name)));
    }
    HookProgram::find(config_dir, &format!("checks/{name}"))
}

/// Parses the URL of a check.
fn parse_url(text: &str) -> Result<Uri, String> {
    let refuse = |why| format!("the check {:?} {why}", sanitize(text));
    let url: Uri = text.parse().map_err(|_| refuse("is no URL"))?;
    let (host, authority) = (url.host().unwrap_or_default(), url.authority());
    if url.scheme() != Some(&Scheme::HTTP) || host.is_empty() {
        return Err(refuse("is no URL that begins with http://, and not exec:NAME"));
    }
    if authority.is_some_and(|authority| authority.as_str().contains('@')) {
        return Err(refuse("has credentials, which everybody who sees the rollout could read"));
    }
    if url.port_u16().is_none() && authority.is_some_and(|authority| authority.as_str() != host) {
        return Err(refuse("has an invalid port"));
    }
    Ok(url)
}

/// Asks each check about a node. Returns the reason of the first one that does not succeed.
pub async fn run(
    checks: &[String],
    config_dir: &Path,
    node: &str,
    moment: UserCheckPhase,
) -> Result<(), String> {
    let when = if moment == UserCheckPhase::Before { "before" } else { "after" };
    for check in checks.iter().filter(|check| !check.starts_with(GATE_CHECK)) {
        let result = if let Some(name) = check.strip_prefix(EXEC_CHECK) {
            find_program(name, config_dir)?
                .run(&[when, node], PROGRAM_TIMEOUT)
                .await
                .map_err(|error| error.to_string())
        } else {
            let asked = timeout(TIMEOUT, ask(&parse_url(check)?, node, when)).await;
            asked
                .unwrap_or(Err(CheckError::Silent))
                .map_err(|error| muster_types::error::chain(&error))
        };
        result.map_err(|why| {
            format!("the check {check} refuses to continue {when} {node} is disrupted: {why}")
        })?;
    }
    Ok(())
}

async fn ask(url: &Uri, node: &str, when: &str) -> Result<(), CheckError> {
    let authority = url.authority().map_or("", Authority::as_str);
    let query = url.query().map_or_else(String::new, |query| format!("{query}&"));
    let request = muster_http::plain_client()?
        .get(format!("http://{authority}{}?{query}node={node}&when={when}", url.path()))
        .header(header::USER_AGENT, concat!("musterd/", env!("CARGO_PKG_VERSION")));
    let answer = match request.send().await {
        Ok(answer) => answer,
        Err(error) if error.is_connect() || error.is_builder() => {
            return Err(root_cause(error).into());
        }
        Err(error) => return Err(CheckError::Http(root_cause(error))),
    };
    let status = answer.status();
    if status.is_success() {
        return Ok(());
    }
    let body = Limited::new(Body::from(answer), MAX_ANSWER).collect().await;
    let body = body.map_or_default(http_body_util::Collected::to_bytes);
    let text = sanitize_within(String::from_utf8_lossy(&body).trim(), MAX_REASON);
    Err(CheckError::Refused { status, text })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Serves one answer. Returns the result of the check and the request's first line.
    async fn checked(answer: &'static str, path: &str) -> (Result<(), String>, String) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let urls = [format!("http://{}{path}", listener.local_addr().unwrap())];
        let served = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; 1024];
            let length = stream.read(&mut request).await.unwrap();
            stream.write_all(answer.as_bytes()).await.unwrap();
            String::from_utf8_lossy(&request[..length]).lines().next().unwrap().to_owned()
        };
        tokio::join!(run(&urls, Path::new("/"), "cp-1", UserCheckPhase::After), served)
    }

    #[tokio::test]
    async fn only_success_lets_a_rollout_continue_and_a_refusal_says_why() {
        let (passed, asked) = checked("HTTP/1.1 204 No Content\r\n\r\n", "?a=1").await;
        assert_eq!(passed, Ok(()));
        assert_eq!(asked, "GET /?a=1&node=cp-1&when=after HTTP/1.1");
        let refusal = "HTTP/1.1 503 Busy\r\ncontent-length: 18\r\n\r\n12 %\x1b[2J of errors";
        let (refused, asked) = checked(refusal, "/ready").await;
        let why = refused.unwrap_err();
        assert!(why.contains("503") && why.contains("12 %") && !why.contains('\x1b'), "{why}");
        assert_eq!(asked, "GET /ready?node=cp-1&when=after HTTP/1.1");
        let (moved, _) = checked("HTTP/1.1 302 Found\r\nlocation: /\r\n\r\n", "").await;
        assert!(moved.unwrap_err().contains("302"));
        let (other, _) = checked("220 mail.example ESMTP\r\n", "").await;
        assert!(other.unwrap_err().contains("not HTTP"));
    }

    #[test]
    fn only_http_urls_with_a_host_are_accepted() {
        for good in ["http://monitor", "http://[::1]:8080/ready?x=1"] {
            parse_url(good).unwrap();
        }
        for wrong in [
            "",
            "monitor",
            "/ready",
            "https://monitor",
            "http://",
            "file:///etc/passwd",
            "http://monitor:80800/",
            "http://user:secret@monitor/",
        ] {
            parse_url(wrong).unwrap_err();
        }
    }
}
