//! The errors of requests to a bucket, each with its remedy.

use std::error::Error;
use std::{fmt, io, iter};

use http::StatusCode;
use muster_types::text::sanitize;

/// Characters of a server's explanation.
const MAX_MESSAGE: usize = 200;

/// An upload, a download or another call of a bucket has failed.
#[derive(Debug, thiserror::Error)]
pub enum BucketError {
    #[error(transparent)]
    Request(#[from] RequestFailure),
    /// The local file cannot be read or written.
    #[error(transparent)]
    File(#[from] io::Error),
}

impl BucketError {
    /// Returns true if the server has answered, and would answer the same again.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Request(it @ RequestFailure::Refused(_)) if !it.is_transient())
    }

    /// Returns true if the credentials lack a right.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Request(RequestFailure::Refused(it)) if it.code == "AccessDenied")
    }
}

impl From<object_store::Error> for BucketError {
    fn from(error: object_store::Error) -> Self {
        if let Some(own) = causes(&error).find_map(|cause| cause.downcast_ref::<RequestFailure>()) {
            return own.clone().into();
        }
        // The answer to the last request of an upload may be an error with the status 200.
        let text = causes(&error).last().map_or_default(ToString::to_string);
        Self::Request(match element(&text, "Code") {
            Some(_) => RequestFailure::Refused(Box::new(Refusal::new(StatusCode::OK, &text))),
            None => RequestFailure::NoS3(shortened(&text)),
        })
    }
}

/// One request has failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RequestFailure {
    #[error("the server answers {0}")]
    Refused(Box<Refusal>),
    #[error("the connection to {0} has failed: {1}")]
    Connection(String, String),
    #[error(
        "the certificate of {0} is not trusted; put it or that of its authority into `ca` of the bucket's settings, \
         or into AWS_CA_BUNDLE on your own computer"
    )]
    Untrusted(String),
    #[error(
        "the certificate of {0} does not fit: {1}; correct the endpoint, or renew the certificate"
    )]
    Certificate(String, String),
    #[error("the server has taken and sent nothing for {0} seconds")]
    Stalled(u64),
    #[error("the answer is not that of S3 ({0}); check the endpoint")]
    NoS3(String),
    #[error("{0}")]
    Settings(String),
}

impl RequestFailure {
    pub(super) fn of_connection(host: &str, error: &(dyn Error + 'static)) -> Self {
        use rustls::CertificateError::{BadSignature, Other, UnknownIssuer};
        let last = causes(error).last().unwrap_or(error);
        let tls = last
            .downcast_ref::<io::Error>()
            .and_then(|it| it.get_ref()?.downcast_ref::<rustls::Error>());
        let host = sanitize(host);
        match tls {
            // `Other` is a self-signed certificate with CA:TRUE.
            Some(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature | Other(_))) => {
                Self::Untrusted(host)
            }
            Some(rustls::Error::InvalidCertificate(why)) => {
                Self::Certificate(host, shortened(&why.to_string()))
            }
            Some(rustls::Error::InvalidMessage(_)) => Self::Settings(format!(
                "{host} does not speak TLS; check the endpoint and its port"
            )),
            _ => Self::Connection(host, shortened(&last.to_string())),
        }
    }

    /// Returns true if the same request may succeed a moment later.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Connection(..) | Self::Stalled(_) => true,
            Self::Refused(refusal) => {
                matches!(refusal.status.as_u16(), 408 | 429 | 500 | 502..)
                    || ["RequestTimeout", "BadDigest", "IncompleteBody"].contains(&&*refusal.code)
            }
            _ => false,
        }
    }
}

/// An answer other than a success.
#[derive(Debug, Clone)]
pub struct Refusal {
    pub(super) status: StatusCode,
    /// Empty if the answer is not that of S3.
    pub(super) code: String,
    message: String,
    /// The bucket's real region.
    pub(super) region: Option<String>,
    /// The URL of a redirect.
    pub(super) location: Option<String>,
}

impl Refusal {
    /// Drops the rest of the body, which may repeat the request with its signature.
    pub(super) fn new(status: StatusCode, body: &str) -> Self {
        let [code, message] =
            ["Code", "Message"].map(|it| element(body, it).map_or_default(shortened));
        let region = element(body, "Region").map(str::to_owned);
        Self { status, code, message, region, location: None }
    }

    fn advice(&self) -> Option<&'static str> {
        Some(match self.code.as_str() {
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" => "check the access key and its secret",
            "ExpiredToken" | "InvalidToken" => "get new temporary credentials",
            "RequestTimeTooSkewed" => "check the clocks",
            "NoSuchBucket" => "create the bucket, or check its name and the endpoint",
            "NoSuchKey" => "`musterctl backup list` shows the objects",
            _ if self.status.is_redirection() => "check the endpoint and the region",
            "" if self.status.is_client_error() => "check the endpoint and the proxy",
            _ => return None,
        })
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.code.as_str(), self.message.trim_end_matches('.')) {
            ("", _) => write!(f, "{}", self.status),
            (code, "") => write!(f, "{code}"),
            (code, message) => write!(f, "{code} ({message})"),
        }?;
        self.advice().map_or(Ok(()), |advice| write!(f, "; {advice}"))
    }
}

/// Returns the text of the first such element of an answer.
pub(super) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0)
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&error| error.source())
}

fn shortened(text: &str) -> String {
    sanitize(&text.chars().take(MAX_MESSAGE).collect::<String>())
}
