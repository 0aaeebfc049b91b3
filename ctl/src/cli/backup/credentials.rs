//! Finds the credentials for a bucket: in the cluster's configuration, and in the variables of AWS's tools.

use std::env;
use std::path::Path;
use std::time::Duration;

use muster_config::{BucketAccess, BucketPath, SecretText, SnapshotStore};
use muster_types::error::chain;

use crate::cli::config;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode, summary};
use crate::client::{ApiClient, CallError};
use crate::files;

/// Time for which a cluster is asked if the command can do without it. It may be dead.
const SHORT_WAIT: Duration = Duration::from_secs(3);

/// Bytes of the file in `AWS_CA_BUNDLE`.
const MAX_BUNDLE: usize = 4 << 20;

const OF_CLUSTER: &str = "the cluster's configuration";
const OF_ENVIRONMENT: &str = "the environment";

/// The way to give credentials without a cluster.
pub(super) const ADVICE: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL; \
    for a profile: eval \"$(aws configure export-credentials --format env)\"";

#[derive(Debug, thiserror::Error)]
enum CredentialsError {
    #[error("the URL {0}")]
    Url(String),
    #[error("the bucket is not known: {0}\ntry: the same with its URL, as in s3://BUCKET/PREFIX")]
    NoUrl(String),
    #[error("there are no credentials for {0}: the environment has none, and {1}\ntry: {ADVICE}")]
    Missing(BucketPath, String),
    #[error("AWS_CA_BUNDLE: {}\ntry: a file with certificates as PEM", chain(.0))]
    Bundle(files::FileError),
}

impl CommandError for CredentialsError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Url(_) | Self::NoUrl(_) => ExitCode::Usage,
            Self::Missing(..) | Self::Bundle(_) => ExitCode::Failed,
        }
    }
}

/// A place in a bucket, and the ways to it.
#[derive(Debug)]
pub(super) struct BucketCredentials {
    pub(super) place: BucketPath,
    /// At least one, with its origin. The cluster's come first: the environment may be meant for another server.
    pub(super) candidates: Vec<(&'static str, BucketAccess)>,
    /// The reason why the cluster has given none.
    pub(super) not_of_cluster: Option<String>,
}

/// Finds those for a URL, or for the bucket of the cluster.
pub(super) async fn find(
    url: Option<&str>,
    api: Option<&mut ApiClient>,
) -> Result<BucketCredentials, CommandFailure> {
    let given: Option<BucketPath> =
        url.map(str::parse).transpose().map_err(CredentialsError::Url)?;
    let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
    let is_dispensable = given.is_some() && of_environment(variable, None).is_some();
    let of_cluster = match api {
        Some(api) => ask_cluster(api, is_dispensable).await,
        None => Err("no cluster was asked".to_owned()),
    };
    let place = match (given, &of_cluster) {
        (Some(place), _) => place,
        (None, Ok((store, _))) => store.path.clone(),
        (None, Err(why)) => return Err(CredentialsError::NoUrl(why.clone()).into()),
    };
    let (known, not_of_cluster) = match of_cluster {
        Ok((store, why)) if store.path.bucket == place.bucket => (Some(store.access), why),
        Ok(_) => (None, Some("the cluster has another bucket".to_owned())),
        Err(why) => (None, Some(why)),
    };
    let mut candidates = Vec::new();
    candidates
        .extend(known.clone().filter(|_| not_of_cluster.is_none()).map(|it| (OF_CLUSTER, it)));
    candidates.extend(of_environment(variable, known).map(|it| (OF_ENVIRONMENT, it)));
    if candidates.is_empty() {
        return Err(CredentialsError::Missing(place, not_of_cluster.unwrap_or_default()).into());
    }
    if let Some(path) = variable("AWS_CA_BUNDLE") {
        let bundle = files::read(Path::new(&path), MAX_BUNDLE).map_err(CredentialsError::Bundle)?;
        for (_, access) in &mut candidates {
            let own = access.authorities.as_ref().map_or("", SecretText::expose);
            access.authorities = Some(SecretText::new(format!("{own}\n{}", *bundle)));
        }
    }
    Ok(BucketCredentials { place, candidates, not_of_cluster })
}

/// Returns the cluster's bucket, and the reason if that lacks its secret.
async fn ask_cluster(
    api: &mut ApiClient,
    is_dispensable: bool,
) -> Result<(SnapshotStore, Option<String>), String> {
    let limit = if is_dispensable { SHORT_WAIT.min(api.timeout()) } else { api.timeout() };
    let asked = async {
        match config::snapshot_store(api, true).await {
            Err(error) if error.exit_code() == ExitCode::Refused => {
                let why = "only an admin gets those of the cluster".to_owned();
                Ok::<_, CallError>((config::snapshot_store(api, false).await?, Some(why)))
            }
            answer => Ok((answer?, None)),
        }
    };
    match tokio::time::timeout(limit, Box::pin(asked)).await {
        Ok(Ok((Some(store), why))) => Ok((store, why)),
        Ok(Ok((None, _))) => Err("the cluster has no cluster.etcd.snapshots.s3".to_owned()),
        Ok(Err(error)) => {
            Err(format!("the cluster cannot be asked ({})", summary(&error).trim_end_matches(':')))
        }
        Err(_) => Err("the cluster does not answer".to_owned()),
    }
}

/// Reads the variables. Unless they name another server, they need not repeat what the cluster has for this bucket.
fn of_environment(
    variable: impl Fn(&str) -> Option<String>,
    known: Option<BucketAccess>,
) -> Option<BucketAccess> {
    let secret = |name| variable(name).map(SecretText::new);
    let endpoint = variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL"));
    let bare = |url: Option<&String>| url.map(|url| url.trim_end_matches('/').to_owned());
    let known = known
        .filter(|it| endpoint.is_none() || bare(it.endpoint.as_ref()) == bare(endpoint.as_ref()));
    // A session token travels in the request, so it goes to no server that only the cluster names.
    let may_pair = endpoint.is_some() || variable("AWS_SESSION_TOKEN").is_none();
    let known = known.filter(|it| may_pair || it.endpoint.is_none());
    let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
    let (endpoint, region, authorities) = match known {
        Some(known) => (known.endpoint, known.region, known.authorities),
        None => (endpoint, region.unwrap_or_else(|| "us-east-1".to_owned()), None),
    };
    Some(BucketAccess {
        endpoint,
        region,
        key_id: secret("AWS_ACCESS_KEY_ID")?,
        secret: secret("AWS_SECRET_ACCESS_KEY")?,
        session_token: secret("AWS_SESSION_TOKEN"),
        authorities,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(more: &[(&str, &str)], known: Option<BucketAccess>) -> BucketAccess {
        let keys = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
        let variable = |name: &str| {
            let found = more.iter().chain(&keys).find(|(key, _)| *key == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        of_environment(variable, known).unwrap()
    }

    #[test]
    fn keys_alone_go_to_the_server_of_the_cluster_and_not_to_aws() {
        let known = read(&[("AWS_ENDPOINT_URL", "https://a/"), ("AWS_DEFAULT_REGION", "r")], None);
        assert_eq!((known.endpoint.as_deref(), known.region.as_str()), (Some("https://a/"), "r"));
        for same in [&[][..], &[("AWS_ENDPOINT_URL", "https://a")]] {
            assert_eq!(read(same, Some(known.clone())), known);
        }
        let other = [("AWS_ENDPOINT_URL", "https://a"), ("AWS_ENDPOINT_URL_S3", "https://b")];
        let other = read(&other, Some(known));
        assert_eq!((other.endpoint.as_deref(), &*other.region), (Some("https://b"), "us-east-1"));
    }
}
