//! What a feature level changes in a running cluster, as `upgrade finish` lists it. Pure.

use muster_kubernetes::api::pod_security::ENFORCE_LABEL;
use muster_messages::operator::LevelChange;

/// Most items of one change. The reply is one message.
const MAX_ITEMS: usize = 1_000;

/// What level 6 affects in Kubernetes.
#[derive(Debug, Default)]
pub(super) struct Workloads {
    /// Those without a level of Pod Security; `None` if the operator has configured the default.
    pub(super) namespaces: Option<Vec<String>>,
    /// `None` if Muster will not enforce them.
    pub(super) policies: Option<Vec<String>>,
    pub(super) enforces_already: bool,
    /// Those that nodes forward to pods; `None` with another pod network.
    pub(super) ports: Option<Vec<String>>,
    pub(super) api_servers: usize,
}

impl Workloads {
    fn changes(&self) -> Vec<LevelChange> {
        let mut all = Vec::new();
        if let Some(namespaces) = &self.namespaces {
            let restart = if self.api_servers > 1 {
                "The API servers restart in turn"
            } else {
                "The only API server restarts, so the API is away for some seconds"
            };
            let text = format!(
                "Pod Security `baseline` holds outside kube-system, from Kubernetes 1.23 on. {restart}; pods keep \
                 running. Each namespace without a level first gets the label {ENFORCE_LABEL}=privileged, so nothing \
                 in it stops"
            );
            all.push(change("pod-security", &text, namespaces));
        }
        if let Some(policies) = &self.policies
            && !self.enforces_already
        {
            let text = "Network policies come into force, unless you set cluster.networkPolicy.enabled: false";
            all.push(change("network-policies", text, policies));
        }
        if let Some(ports) = &self.ports {
            let text = "Muster opens a host's firewall towards pods only for pods, members and established \
                        connections. If a firewall refuses forwarded packets, as Docker's does, open NodePorts, \
                        LoadBalancers and host ports in it";
            all.push(change("firewall", text, ports));
        }
        let text = "Pods cannot reach a cloud's metadata service. Give those that use the machine's credentials their own";
        all.push(change("metadata-service", text, &[]));
        all
    }
}

/// `workloads`: `None` in a cluster without Kubernetes.
pub(super) fn of_level_6(workloads: Option<&Workloads>) -> Vec<LevelChange> {
    let secrets = "Workers drop the founding token and the key of the Secrets from their files. If workers had that \
                   key, replace it afterwards with `musterctl pki rotate secrets`";
    let mut all = vec![
        change("founding-token", "The founding token admits only workers", &[]),
        change("worker-secrets", secrets, &[]),
    ];
    all.extend(workloads.into_iter().flat_map(Workloads::changes));
    all
}

pub(super) fn change(id: &str, text: &str, items: &[String]) -> LevelChange {
    let (listed, rest) = items.split_at(MAX_ITEMS.min(items.len()));
    LevelChange {
        id: id.to_owned(),
        text: text.to_owned(),
        items: listed.to_vec(),
        omitted: rest.len() as u64,
    }
}
