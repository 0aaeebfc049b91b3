//! A local copy of a collection, kept by list and watch
//! (<https://kubernetes.io/docs/reference/using-api/api-concepts/#efficient-detection-of-changes>).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use http_body_util::BodyExt as _;
use muster_types::error::chain;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::client::{ApiError, KubernetesApiClient, MAX_OBJECT, text, with_query};

/// Time after which the server ends a watch. One that is silent for twice as long is dead.
const WATCH_TIME: Duration = Duration::from_mins(2);

/// Shortest delay between two lists or watches. Up to as much again is added at random.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Objects by namespace and name.
pub type WatchedObjects<T> = BTreeMap<(String, String), T>;

/// The copy: `None` before the first list. It stays as it is while the API is away.
pub type WatchCache<T> = watch::Sender<Option<WatchedObjects<T>>>;

/// The part of an object that is kept. A change of another part wakes no reader.
pub trait WatchedResource: PartialEq + Sized {
    /// Paths of the collection, the newest version first.
    const PATHS: &[&str];

    /// Reads an object. Leaves out what it cannot read.
    fn read(object: &Value) -> Self;
}

/// Keeps the cache current. Never returns.
pub async fn run<T: WatchedResource>(mut client: KubernetesApiClient, cache: &WatchCache<T>) {
    for path in T::PATHS.iter().cycle() {
        loop {
            let Err(error) = follow(&mut client, path, cache).await;
            debug!(path, error = chain(&error), "watch ended");
            sleep(RETRY_DELAY.mul_f64(1.0 + rand::random::<f64>())).await;
            if error.is_not_found() {
                break;
            }
        }
    }
}

async fn follow<T: WatchedResource>(
    client: &mut KubernetesApiClient,
    path: &str,
    cache: &WatchCache<T>,
) -> Result<Infallible, ApiError> {
    let mut all = WatchedObjects::new();
    let mut version =
        client.list(path, |object| drop(all.insert(key(object), T::read(object)))).await?;
    cache.send_replace(Some(all));
    loop {
        let seconds = WATCH_TIME.as_secs();
        let query = format!(
            "watch=true&allowWatchBookmarks=true&timeoutSeconds={seconds}&resourceVersion={version}"
        );
        let (mut body, _connection) = client.open(&with_query(path, &query), None).await?;
        let mut line = Vec::new();
        while let Some(frame) =
            timeout(2 * WATCH_TIME, body.frame()).await.map_err(ApiError::no_answer)?
        {
            let data = frame.map_err(ApiError::no_answer)?.into_data().unwrap_or_default();
            for piece in data.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(piece);
                if line.len() > MAX_OBJECT {
                    return Err(ApiError::no_answer("an event is too large"));
                }
                if line.ends_with(b"\n") {
                    version = apply(&std::mem::take(&mut line), cache)?;
                }
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Applies one event and returns its resource version.
pub(crate) fn apply<T: WatchedResource>(
    event: &[u8],
    cache: &WatchCache<T>,
) -> Result<String, ApiError> {
    let event: Value = serde_json::from_slice(event).map_err(ApiError::no_answer)?;
    let object = &event["object"];
    match text(&event["type"]) {
        "ADDED" | "MODIFIED" => cache.send_if_modified(|all| {
            let (all, key, new) = (all.get_or_insert_default(), key(object), T::read(object));
            let differs = all.get(&key) != Some(&new);
            all.insert(key, new);
            differs
        }),
        "DELETED" => {
            cache.send_if_modified(|all| all.get_or_insert_default().remove(&key(object)).is_some())
        }
        "BOOKMARK" => false,
        _ => return Err(ApiError::no_answer("the server cannot continue the watch")),
    };
    Ok(text(&object["metadata"]["resourceVersion"]).to_owned())
}

pub(super) fn key(object: &Value) -> (String, String) {
    let metadata = &object["metadata"];
    (text(&metadata["namespace"]).to_owned(), text(&metadata["name"]).to_owned())
}
