//! A local copy of a collection, kept by the watcher of `kube`. It lists once, and resumes its watch after an error
//! (<https://kubernetes.io/docs/reference/using-api/api-concepts/#efficient-detection-of-changes>).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use kube::core::{DynamicResourceScope, ObjectMeta};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Resource};
use muster_kubernetes_objects::IdentifiedObject;
use muster_types::backoff::Backoff;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::debug;

use super::client::{ApiError, KubernetesApiClient, parse};
use super::transport::PAGE;
use super::untyped::UntypedObject;

/// Seconds after which the server ends a watch. One that is silent for longer is dead.
const WATCH_SECONDS: u32 = 120;

/// Time from a failed attempt to the next. Up to as much again is added at random. Policies and names of services are
/// stale meanwhile, so it stays short.
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(4));

/// Objects by namespace and name.
pub type WatchedObjects<T> = BTreeMap<(String, String), T>;

/// The copy: `None` before the first list. It stays as it is while the API is away.
pub type WatchCache<T> = watch::Sender<Option<WatchedObjects<T>>>;

/// Time for which a watch must fail before that is reported. A restart of an API server takes less. An attempt that has
/// lasted as long has succeeded.
const FAILURE_DELAY: Duration = Duration::from_secs(30);

/// Tells whether a watch keeps failing. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct WatchHealth(watch::Sender<(Option<Instant>, Option<String>)>);

impl WatchHealth {
    /// Records a failed attempt.
    pub fn fail(&self, why: &str) {
        self.0.send_if_modified(|(since, reported)| {
            let is_new = since.get_or_insert_with(Instant::now).elapsed() >= FAILURE_DELAY
                && reported.is_none();
            if is_new {
                *reported = Some(why.to_owned());
            }
            is_new
        });
    }

    /// Records that the copy is current.
    pub fn succeed(&self) {
        self.0.send_if_modified(|state| std::mem::take(state).1.is_some());
    }

    /// Returns the error of a watch that keeps failing.
    pub fn failure(&self) -> Option<String> {
        self.0.borrow().1.clone()
    }

    /// Returns once [`Self::failure`] is another than `known`.
    pub(crate) async fn changed_from(&self, known: Option<&str>) {
        self.0.subscribe().wait_for(|(_, now)| now.as_deref() != known).await.ok();
    }
}

/// The part of an object that is kept. A change of another part wakes no reader.
pub trait WatchedResource: PartialEq + Sized {
    /// Paths of the collection, the newest version first.
    const PATHS: &[&str];

    /// Reads an object. One that cannot be read counts as empty, so the watch goes on for the others.
    fn read(object: &Value) -> Self;
}

/// The watches of [`run`] in this process, each with its path.
static RUNNING: Mutex<Vec<(&str, Weak<WatchHealth>)>> = Mutex::new(Vec::new());

/// Returns each watch of [`run`] that keeps failing: what it reads, and the error.
pub fn failures() -> Vec<String> {
    let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    let failure = |(path, health): &(&str, Weak<WatchHealth>)| {
        let kind = path.split('?').next()?.rsplit('/').next()?;
        Some(format!("the {kind}: {}", health.upgrade()?.failure()?))
    };
    running.iter().filter_map(failure).collect()
}

/// Keeps the cache current. Never returns. While it keeps failing, it is among the [`failures`].
pub async fn run<T: WatchedResource>(client: KubernetesApiClient, cache: &WatchCache<T>) {
    run_with_health(client, cache, &reported_health::<T>()).await;
}

/// Returns a health that is among the [`failures`] until it is dropped.
pub fn reported_health<T: WatchedResource>() -> Arc<WatchHealth> {
    let health = Arc::new(WatchHealth::default());
    let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    running.retain(|(_, health)| health.strong_count() > 0);
    running.push((T::PATHS[0], Arc::downgrade(&health)));
    health
}

/// Like [`run`], for a caller that reports the failures itself.
pub async fn run_with_health<T: WatchedResource>(
    mut client: KubernetesApiClient,
    cache: &WatchCache<T>,
    health: &WatchHealth,
) {
    let config = watcher::Config::default().timeout(WATCH_SECONDS).page_size(PAGE);
    let (mut paths, mut specs) = (T::PATHS.iter().cycle().peekable(), client.specs());
    let mut failures = 0;
    while let Some(&&path) = paths.peek() {
        let mut events =
            watcher(Api::<Object>::all_with(client.kube(), &path), config.clone()).boxed();
        let mut listed = WatchedObjects::new();
        loop {
            let begun = Instant::now();
            specs.mark_unchanged();
            // A watch that resumes has no event until an object changes.
            let next = timeout(FAILURE_DELAY, events.next()).await;
            if matches!(
                next,
                Err(_) | Ok(Some(Ok(Event::Apply(_) | Event::Delete(_) | Event::InitDone)))
            ) {
                health.succeed();
            }
            let next = match next {
                Ok(next) => next,
                Err(_) => events.next().await,
            };
            let Some(next) = next else { break };
            // A list that succeeds does not count: its watch may fail each time.
            if begun.elapsed() > RETRY.max || matches!(next, Ok(Event::Apply(_) | Event::Delete(_)))
            {
                failures = 0;
            }
            let Err(error) = next.map(|event| update(event, &mut listed, cache)) else { continue };
            let (recovery, why) = Recovery::after(error);
            debug!(path, ?recovery, why, "a watch failed");
            health.fail(&why);
            let delay = RETRY.delay(failures).mul_f64(1.0 + rand::random::<f64>());
            failures = failures.saturating_add(1);
            tokio::select! {
                () = sleep_until(begun + delay) => {}
                // It may have the certificate that was missing.
                Ok(()) = specs.changed() => {}
            }
            if recovery == Recovery::NextPath {
                paths.next();
            }
            if recovery != Recovery::Resume {
                break;
            }
        }
    }
}

/// The step after an error of a watcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Recovery {
    /// The watcher repeats its request: a watch continues at its last event.
    Resume,
    /// A new watcher lists again. The old one would repeat its request forever, or skip an event.
    List,
    /// The server lacks this version of the API.
    NextPath,
}

impl Recovery {
    /// Returns the step, and the error as text.
    fn after(error: watcher::Error) -> (Self, String) {
        use watcher::Error::{
            InitialListFailed, NoResourceVersion, WatchError, WatchFailed, WatchStartFailed,
        };
        let (is_event, cause) = match error {
            InitialListFailed(cause) | WatchStartFailed(cause) => (false, cause),
            WatchFailed(cause) => (true, cause),
            WatchError(status) => (true, kube::Error::Api(status)),
            NoResourceVersion => return (Self::List, error.to_string()),
        };
        let recovery = match &cause {
            kube::Error::Api(status) => match status.code {
                404 => Self::NextPath,
                // The version is too old for the server, or too new.
                410 | 504 => Self::List,
                code if is_event && code != 429 => Self::List,
                _ => Self::Resume,
            },
            kube::Error::SerdeError(_) => Self::List,
            _ => Self::Resume,
        };
        (recovery, ApiError::from(cause).to_string())
    }
}

/// Applies an event. Readers see a list only when it is complete.
fn update<T: WatchedResource>(
    event: Event<Object>,
    listed: &mut WatchedObjects<T>,
    cache: &WatchCache<T>,
) {
    match event {
        Event::Init => listed.clear(),
        Event::InitApply(Object { json, .. }) => drop(listed.insert(key(&json), T::read(&json))),
        Event::InitDone => drop(cache.send_replace(Some(std::mem::take(listed)))),
        Event::Apply(Object { json, .. }) => {
            let (key, new) = (key(&json), T::read(&json));
            cache.send_if_modified(|all| {
                let all = all.get_or_insert_default();
                let differs = all.get(&key) != Some(&new);
                all.insert(key, new);
                differs
            });
        }
        Event::Delete(Object { json, .. }) => {
            cache.send_if_modified(|all| all.get_or_insert_default().remove(&key(&json)).is_some());
        }
    }
}

/// Applies one line of a watch, for tests.
#[cfg(test)]
pub(crate) fn apply<T: WatchedResource>(
    line: &[u8],
    cache: &WatchCache<T>,
) -> Result<(), ApiError> {
    use kube::core::WatchEvent::{Added, Bookmark, Deleted, Error, Modified};
    let event = match serde_json::from_slice(line).map_err(ApiError::no_answer)? {
        Added(object) | Modified(object) => Event::Apply(object),
        Deleted(object) => Event::Delete(object),
        Bookmark(_) => return Ok(()),
        Error(status) => return Err(kube::Error::Api(status).into()),
    };
    update(event, &mut WatchedObjects::new(), cache);
    Ok(())
}

/// An object of any kind and version. The types of `k8s-openapi` are those of one version of Kubernetes.
#[derive(Debug, Clone, Deserialize)]
#[serde(from = "UntypedObject")]
struct Object {
    /// Has only the resource version.
    meta: ObjectMeta,
    json: Value,
}

impl From<UntypedObject> for Object {
    fn from(UntypedObject(json): UntypedObject) -> Self {
        let IdentifiedObject { metadata } = parse(&json).unwrap_or_default();
        let resource_version = metadata.resource_version;
        Self { meta: ObjectMeta { resource_version, ..ObjectMeta::default() }, json }
    }
}

/// A collection is known by its path alone.
impl Resource for Object {
    type DynamicType = &'static str;
    type Scope = DynamicResourceScope;

    fn url_path(path: &&'static str, _: Option<&str>) -> String {
        // `kube` appends a `?`. After a selector that becomes a parameter of its own, which servers ignore.
        if path.contains('?') { format!("{path}&") } else { (*path).to_owned() }
    }

    fn kind<'a>(_: &'a &'static str) -> Cow<'a, str> {
        Cow::default()
    }

    fn group<'a>(_: &'a &'static str) -> Cow<'a, str> {
        Cow::default()
    }

    fn version<'a>(_: &'a &'static str) -> Cow<'a, str> {
        Cow::default()
    }

    fn plural<'a>(_: &'a &'static str) -> Cow<'a, str> {
        Cow::default()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.meta
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.meta
    }
}

/// Returns the namespace and the name of an object.
pub(crate) fn key(object: &Value) -> (String, String) {
    let IdentifiedObject { metadata } = parse(object).unwrap_or_default();
    (metadata.namespace, metadata.name)
}
