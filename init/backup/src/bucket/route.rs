//! The URL and the region of a bucket, and how the answers of its server correct them. Pure.

use reqwest::Url;

use super::error::{Refusal, RequestFailure};

/// Codes that a server gives only after it has understood the URL.
const UNDERSTOOD: [&str; 6] = [
    "NoSuchKey",
    "InvalidAccessKeyId",
    "SignatureDoesNotMatch",
    "ExpiredToken",
    "InvalidToken",
    "RequestTimeTooSkewed",
];

/// The place to which requests go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Route {
    /// The keys follow it. Without a slash at its end.
    base: String,
    pub(super) region: String,
}

impl Route {
    /// Returns the route to the endpoint itself.
    pub(super) fn new(endpoint: Option<&str>, region: &str) -> Result<Self, RequestFailure> {
        let china = if region.starts_with("cn-") { ".cn" } else { "" };
        let of_aws = format!("https://s3.{region}.amazonaws.com{china}");
        let url = Url::parse(endpoint.unwrap_or(&of_aws).trim()).ok().filter(|url| {
            let is_bare =
                !url.authority().contains('@') && url.query().or(url.fragment()).is_none();
            is_bare && matches!(url.scheme(), "http" | "https")
        });
        let why = match url {
            _ if !is_region(region) => "the region must be a name such as eu-central-1",
            None => "the endpoint must be http[s]://HOST[:PORT][/PATH]",
            Some(url) => {
                let base = url.as_str().trim_end_matches('/').to_owned();
                return Ok(Self { base, region: region.to_owned() });
            }
        };
        Err(RequestFailure::Settings(why.to_owned()))
    }

    /// `tail` is `/KEY`, or `/` for the bucket, with the query.
    pub(super) fn url(&self, tail: &str) -> String {
        let has_path = self.base.matches('/').count() > 2;
        let query = tail.strip_prefix('/').filter(|rest| has_path && rest.starts_with('?'));
        format!("{}{}", self.base, query.unwrap_or(tail))
    }

    /// Returns the route with the bucket in the path.
    pub(super) fn path_style(&self, bucket: &str) -> Self {
        Self { base: format!("{}/{bucket}", self.base), ..self.clone() }
    }

    /// Returns the route with the bucket in the name of the host; `None` for an address, and for a short name:
    /// `backups.storage` would be somebody's public one.
    pub(super) fn host_style(&self, bucket: &str) -> Option<Self> {
        let mut url = Url::parse(&self.base).ok()?;
        let domain = url.domain().filter(|name| name.contains('.') || *name == "localhost")?;
        url.set_host(Some(&format!("{bucket}.{domain}"))).ok()?;
        Some(Self { base: url.as_str().trim_end_matches('/').to_owned(), ..self.clone() })
    }

    /// Returns true if this may be the URL of the bucket already, as providers show it. It may also be a server that
    /// is called like its bucket.
    pub(super) fn may_name(&self, bucket: &str) -> bool {
        let rest = self.base.split_once("://").map_or("", |(_, rest)| rest);
        rest.starts_with(&format!("{bucket}.")) || rest.ends_with(&format!("/{bucket}"))
    }

    /// Returns the route that the refusal of a request for `tail` names.
    pub(super) fn corrected(&self, refusal: &Refusal, tail: &str) -> Option<Self> {
        let named = refusal.region.as_ref().filter(|region| is_region(region));
        let region = named.unwrap_or(&self.region).clone();
        let base = match self.redirect(refusal, tail) {
            Some(url) => {
                url.strip_suffix(tail.trim_start_matches('/'))?.trim_end_matches('/').into()
            }
            None if named.is_some() => in_region(&self.base, &region),
            None => return None,
        };
        Some(Self { base, region }).filter(|new| new != self)
    }

    /// Returns the URL of a redirect, unless it would leave TLS.
    pub(super) fn redirect(&self, refusal: &Refusal, tail: &str) -> Option<String> {
        let location = refusal.location.as_ref().filter(|_| refusal.status.is_redirection())?;
        let from = Url::parse(&self.url(tail)).ok()?;
        let to = from.join(location).ok().filter(|to| !to.authority().contains('@'))?;
        ["https", from.scheme()].contains(&to.scheme()).then(|| to.into())
    }
}

/// Returns true if a server that wants the bucket in the name of the host may answer so.
pub(super) fn may_be_of_style(refusal: &Refusal) -> bool {
    !refusal.status.is_server_error() && !UNDERSTOOD.contains(&refusal.code.as_str())
}

/// Returns true if no server that takes both styles would answer so. Providers have their own codes for it.
pub(super) fn is_of_style(refusal: &Refusal) -> bool {
    let code = refusal.code.to_ascii_lowercase();
    let words = ["path", "domain", "host", "style", "redirect", "endpoint"];
    code.is_empty() || words.iter().any(|word| code.contains(word))
}

fn is_region(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b))
}

/// Each region of AWS has its own host. Elsewhere, only the signature has the region.
fn in_region(base: &str, region: &str) -> String {
    let Some((front, rest)) = base.split_once(".amazonaws.com") else { return base.to_owned() };
    let (service, last) = front.rsplit_once(['.', '/']).unwrap_or_default();
    if last == "s3" {
        format!("{front}.{region}.amazonaws.com{rest}")
    } else if ["s3", "s3-fips", "dualstack"].iter().any(|end| service.ends_with(end)) {
        format!("{service}.{region}.amazonaws.com{rest}")
    } else {
        base.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;

    fn at(endpoint: &str) -> Route {
        Route::new(Some(endpoint), "us-east-1").unwrap()
    }

    #[test]
    fn urls_are_those_of_the_last_release() {
        let url = |route: Route, tail| route.path_style("b").url(tail);
        let aws = Route::new(None, "eu-west-1").unwrap();
        assert_eq!(url(aws, "/p/k"), "https://s3.eu-west-1.amazonaws.com/b/p/k");
        assert_eq!(url(at("http://A:9000/"), "/?list-type=2"), "http://a:9000/b?list-type=2");
        assert_eq!(url(at("https://a:443/s3//"), "/k?uploads="), "https://a/s3/b/k?uploads=");
        for wrong in ["a:9000", "127.0.0.1:9000", "https://u:hunter2@a", "https://a?b", "ftp://a"] {
            let error = Route::new(Some(wrong), "r").unwrap_err().to_string();
            assert!(error.contains("http[s]://") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn the_bucket_goes_into_names_but_not_into_addresses() {
        assert_eq!(at("https://a.c:84").host_style("b").unwrap().url("/?x"), "https://b.a.c:84/?x");
        assert_eq!(at("http://storage:9000").host_style("backups"), None);
        assert_eq!(at("https://10.0.0.1").host_style("b"), None);
        assert!(at("https://b.example").may_name("b") && at("https://a/b/").may_name("b"));
        assert!(!at("https://b").may_name("b") && !at("https://bb.example/ab").may_name("b"));
    }

    #[test]
    fn the_real_region_replaces_a_wrong_one() {
        let refusal = Refusal::new(StatusCode::BAD_REQUEST, "<Region>eu-west-1</Region>");
        for (from, to) in [
            ("https://s3.us-east-1.amazonaws.com/b", "https://s3.eu-west-1.amazonaws.com/b"),
            ("https://s3.amazonaws.com/b", "https://s3.eu-west-1.amazonaws.com/b"),
            ("https://b.s3.amazonaws.com", "https://b.s3.eu-west-1.amazonaws.com"),
            ("https://x.s3.r.vpce.amazonaws.com", "https://x.s3.r.vpce.amazonaws.com"),
            ("https://minio/b", "https://minio/b"),
        ] {
            let route = at(from).corrected(&refusal, "/k").unwrap();
            assert_eq!((route.base.as_str(), route.region.as_str()), (to, "eu-west-1"));
            assert_eq!(route.corrected(&refusal, "/k"), None);
        }
        let forged = Refusal::new(StatusCode::BAD_REQUEST, "<Region>a.example/</Region>");
        assert_eq!(at("https://s3.amazonaws.com").corrected(&forged, "/k"), None);
    }

    #[test]
    fn a_redirect_keeps_the_key_and_tls() {
        let follow = |location: &str| {
            let mut refusal = Refusal::new(StatusCode::TEMPORARY_REDIRECT, "");
            refusal.location = Some(location.to_owned());
            at("https://a/b").corrected(&refusal, "/k?uploads=").map(|route| route.base)
        };
        assert_eq!(follow("https://b.c/k?uploads=").unwrap(), "https://b.c");
        assert_eq!(follow("/s3/b/k?uploads=").unwrap(), "https://a/s3/b");
        assert_eq!(follow("http://a/b/k?uploads="), None);
        assert_eq!(follow("https://a/login"), None);
    }
}
