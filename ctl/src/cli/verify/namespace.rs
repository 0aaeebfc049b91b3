//! The namespace of one run of `verify`, and the calls to Kubernetes' API. An error is its text for the report.

use std::time::Duration;

use muster_http::{Method, StatusCode};
use muster_kubernetes_objects::{Event, List, Pod, Status};
use muster_poll::Poller;
use muster_types::error::chain;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::objects;
use crate::cli::kubeconfig::KubernetesApi;
use crate::client::CALL_TIMEOUT;
use crate::output::ProgressDisplay;

/// Interval between two looks.
const INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct TestNamespace<'a> {
    api: &'a KubernetesApi,
    pub(super) name: String,
    /// Limit of each wait.
    patience: Duration,
}

impl<'a> TestNamespace<'a> {
    /// Chooses a name, and creates nothing.
    pub(super) fn new(api: &'a KubernetesApi, patience: Duration) -> Self {
        Self { api, name: format!("muster-verify-{:08x}", rand::random::<u32>()), patience }
    }

    /// Returns the reply, or `None` for an object that does not exist.
    async fn call(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<Option<Vec<u8>>, String> {
        let is_creation = method == Method::POST;
        let reply = timeout(CALL_TIMEOUT, self.api.send(method, path, body)).await;
        let reply = reply.map_err(|_| "Kubernetes' API does not answer")?;
        match reply.map_err(|error| format!("Kubernetes' API: {}", chain(&*error)))? {
            (status, body) if status.is_success() => Ok(Some(body)),
            (StatusCode::NOT_FOUND, _) if !is_creation => Ok(None),
            (status, body) => {
                let refusal: Status = serde_json::from_slice(&body).unwrap_or_default();
                Err(format!("Kubernetes' API: {status}: {}", refusal.message))
            }
        }
    }

    async fn object<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<T, String> {
        let reply = self.call(method, path, body).await?.unwrap_or_default();
        serde_json::from_slice(&reply).map_err(|error| format!("invalid reply for {path}: {error}"))
    }

    pub(super) async fn list<T: DeserializeOwned + Default>(
        &self,
        path: &str,
    ) -> Result<Vec<T>, String> {
        Ok(self.object::<List<T>>(Method::GET, path, String::new()).await?.items)
    }

    pub(super) async fn create(&self) -> Result<(), String> {
        let namespace = json!({"metadata": {"name": self.name}});
        self.call(Method::POST, "/api/v1/namespaces", namespace.to_string()).await?;
        // The default account appears only later.
        self.add::<IgnoredAny>("/api/v1", "serviceaccounts", &objects::account()).await.map(drop)
    }

    /// Creates an object in the namespace, and returns it as it is stored.
    pub(super) async fn add<T: DeserializeOwned>(
        &self,
        group: &str,
        kind: &str,
        object: &Value,
    ) -> Result<T, String> {
        let path = format!("{group}/namespaces/{}/{kind}", self.name);
        self.object(Method::POST, &path, object.to_string()).await
    }

    pub(super) async fn log(&self, pod: &str) -> Result<Vec<u8>, String> {
        let path = format!("/api/v1/namespaces/{}/pods/{pod}/log", self.name);
        Ok(self.call(Method::GET, &path, String::new()).await?.unwrap_or_default())
    }

    /// Creates pods with one label `role`. Returns them when all are settled, or at the end of the wait.
    pub(super) async fn run_pods(&self, role: &str, pods: &[Value]) -> Result<Vec<Pod>, String> {
        for pod in pods {
            self.add::<IgnoredAny>("/api/v1", "pods", pod).await?;
        }
        let path = format!("/api/v1/namespaces/{}/pods?labelSelector=role={role}", self.name);
        let is_over = |pods: &Vec<Pod>| pods.iter().all(objects::is_settled);
        self.wait(&format!("running the {role} pods"), async || self.list(&path).await, is_over)
            .await
    }

    /// Returns the message of the last warning about an object. Only that says why a pod has no sandbox.
    pub(super) async fn last_warning(&self, object: &str) -> Option<String> {
        let selector = format!("fieldSelector=type=Warning,involvedObject.name={object}");
        let events = self
            .list::<Event>(&format!("/api/v1/namespaces/{}/events?{selector}", self.name))
            .await;
        Some(events.ok()?.pop()?.message)
    }

    pub(super) async fn remove(&self) -> Result<(), String> {
        let path = format!("/api/v1/namespaces/{}", self.name);
        let delete = async || self.call(Method::DELETE, &path, String::new()).await;
        match self.wait("removing the namespace", delete, Option::is_none).await? {
            None => Ok(()),
            Some(_) => Err("it is still terminating".to_owned()),
        }
    }

    /// Repeats `look` until its result `is_over`, or until the wait ends. Returns the last result.
    async fn wait<T>(
        &self,
        what: &str,
        look: impl AsyncFn() -> Result<T, String>,
        is_over: impl Fn(&T) -> bool,
    ) -> Result<T, String> {
        let poller = Poller::new(INTERVAL, self.patience);
        let mut progress = ProgressDisplay::new();
        progress.update("verify", what);
        loop {
            let seen = look().await;
            if seen.as_ref().is_ok_and(&is_over) || !poller.next_attempt().await {
                progress.finish();
                return seen;
            }
        }
    }
}
