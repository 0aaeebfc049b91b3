//! The tests that run as pods. Each node has a server and a client. A client calls the servers of its own node and of
//! the next one, so the work grows with the number of nodes and not with its square.

use muster_kubernetes_objects::{Node, Pod};
use muster_types::text::{counted, short_list};
use serde::de::IgnoredAny;

use super::namespace::TestNamespace;
use super::objects::{self, has_succeeded};
use super::report::{Check, Report};

/// The tests of client.sh, with what their failure means.
const CLIENT_CHECKS: [(Check, &str); 4] = [
    (Check::PodNetwork, "pods cannot reach the pod on their own node or on the next one"),
    (Check::Services, "pods cannot reach a Service by its address"),
    (Check::Dns, "pods cannot resolve the name of a Service"),
    (Check::NetworkPolicy, "a policy does not close one port and leave another open"),
];

pub(super) struct Workload<'a> {
    pub(super) namespace: &'a TestNamespace<'a>,
    pub(super) image: &'a str,
}

impl Workload<'_> {
    pub(super) async fn test(&self, report: &mut Report) {
        let pods = self.test_network(report).await;
        let can_run_pods = pods.is_ok();
        report.record(Check::Pods, pods);
        if can_run_pods && report.wants(Check::Volume) {
            match self.test_volume().await.transpose() {
                Some(verdict) => report.record(Check::Volume, verdict),
                None => report.skip(Check::Volume, "no storage class creates and deletes volumes"),
            }
        }
    }

    /// Tests the nodes that run pods. Returns the verdict on the pods themselves.
    async fn test_network(&self, report: &mut Report) -> Result<String, String> {
        let Self { namespace, image } = *self;
        let nodes = namespace.list::<Node>("/api/v1/nodes").await?;
        if nodes.is_empty() {
            return Err("Kubernetes has no Node".to_owned());
        }
        namespace.create().await?;
        let service = namespace.add("/api/v1", "services", &objects::service()).await?;
        namespace
            .add::<IgnoredAny>("/apis/networking.k8s.io/v1", "networkpolicies", &objects::policy())
            .await?;
        let mut servers = Vec::new();
        for (number, node) in nodes.iter().enumerate() {
            report.add_node(node);
            servers.push(objects::server(number, image, &node.metadata.name));
        }
        let servers = namespace.run_pods("server", &servers).await?;
        let (servers, mut failed): (Vec<_>, Vec<_>) = servers.into_iter().partition(has_succeeded);
        let pairs = servers.iter().zip(servers.iter().cycle().skip(1)).enumerate();
        let client = |(number, (own, next))| objects::client(number, image, [own, next], &service);
        let clients = namespace.run_pods("client", &pairs.map(client).collect::<Vec<_>>()).await?;
        let (clients, stuck): (Vec<_>, Vec<_>) = clients.into_iter().partition(has_succeeded);
        if !clients.is_empty() {
            for (check, meaning) in CLIENT_CHECKS {
                report.record(check, judge(&clients, check, meaning));
            }
            report.record(Check::Logs, self.read_logs(&clients).await);
        }
        failed.extend(stuck);
        if let Some(first) = failed.first() {
            let names: Vec<_> = failed.iter().map(|pod| pod.spec.node_name.clone()).collect();
            return Err(format!(
                "no pod runs on {}: {}",
                short_list(&names),
                self.why(first).await
            ));
        }
        // Something else has deleted pods.
        if clients.len() < nodes.len() {
            return Err(format!(
                "only {} of {} nodes have kept their pods",
                clients.len(),
                nodes.len()
            ));
        }
        Ok(format!("on {}", counted(nodes.len(), "node")))
    }

    /// The API server fetches a log from the node's kubelet.
    async fn read_logs(&self, clients: &[Pod]) -> Result<String, String> {
        for client in clients {
            let log = self.namespace.log(&client.metadata.name).await;
            if log.map_err(|why| format!("{}: {why}", client.spec.node_name))?.is_empty() {
                return Err(format!("{}: the log is empty", client.spec.node_name));
            }
        }
        Ok(String::new())
    }

    /// Writes a file with one pod, and reads it with another. Returns `None` without a fitting class.
    async fn test_volume(&self) -> Result<Option<String>, String> {
        let Self { namespace, image } = *self;
        let classes = namespace.list("/apis/storage.k8s.io/v1/storageclasses").await?;
        let Some(class) = objects::choose_class(&classes) else { return Ok(None) };
        namespace
            .add::<IgnoredAny>("/api/v1", "persistentvolumeclaims", &objects::claim(class))
            .await?;
        let steps = [("writer", "echo kept >/volume/file"), ("reader", "grep kept /volume/file")];
        for (role, script) in steps {
            let pod = objects::volume_user(role, image, script);
            let pod = namespace.run_pods(role, &[pod]).await?.pop().unwrap_or_default();
            if !has_succeeded(&pod) {
                let why = match namespace.last_warning("volume").await {
                    Some(warning) if pod.status.phase == "Pending" => warning,
                    _ => self.why(&pod).await,
                };
                return Err(format!("class {class}, the {role}: {why}"));
            }
        }
        Ok(Some(format!("class {class}")))
    }

    /// Returns why a pod has not succeeded.
    async fn why(&self, pod: &Pod) -> String {
        let message = objects::message(pod);
        if objects::lacks_image(pod) {
            return format!("{message}; name an image that the nodes can get with --image");
        }
        if !message.is_empty() {
            return message.to_owned();
        }
        let warning = self.namespace.last_warning(&pod.metadata.name).await;
        warning.unwrap_or_else(|| format!("the pod's phase is {}", pod.status.phase))
    }
}

/// Fails unless every client has reported this test.
fn judge(clients: &[Pod], check: Check, meaning: &str) -> Result<String, String> {
    let has_failed = |pod: &&Pod| !objects::message(pod).lines().any(|line| line == check.name());
    let nodes: Vec<_> =
        clients.iter().filter(has_failed).map(|pod| pod.spec.node_name.clone()).collect();
    if nodes.is_empty() {
        return Ok(format!("from {}", counted(clients.len(), "node")));
    }
    Err(format!("on {}, {meaning}", short_list(&nodes)))
}
