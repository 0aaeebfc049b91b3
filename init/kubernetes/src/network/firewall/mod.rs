//! The packet filter of a node with the built-in pod network. It needs nothing from the API.

pub(super) mod iptables;
mod kept_table;
mod members;
mod nftables;
mod rules;
mod tunnel_filter;

use std::io;

use muster_types::Subnet;
use muster_types::error::chain;
use tokio::task::spawn_blocking;
use tracing::warn;

pub use self::kept_table::KeptTable;
pub use self::members::MemberAddresses;
pub(crate) use self::members::TABLE as MEMBERS_TABLE;
use self::rules::{AcceptRule, accept_rules};
pub(crate) use self::tunnel_filter::TABLE as TUNNEL_TABLE;
use crate::host::KubernetesHost;
use crate::network::attachments::Attachment;
use crate::network::links::Link;
use crate::network::local::{LocalNetwork, TUNNEL_NAME};
use crate::network::nft;

/// Name of the table that keeps pods from a cloud's metadata service.
pub const METADATA_TABLE: &str = "muster-pod-metadata";

pub(crate) const fn filter_of(pods: Subnet) -> &'static str {
    if pods.is_ipv6() { "ip6tables" } else { "iptables" }
}

/// Keeps the rules, and remembers what it need not read again.
#[derive(Debug, Default)]
pub struct Firewall {
    tunnel_filter: KeptTable,
    member_marks: KeptTable,
    /// The last error of `member_marks`, which is logged once.
    mark_error: Option<String>,
    /// The generation of nftables and the inputs of the last pass in which nftables was found right.
    checked: Option<(u32, LocalNetwork, MemberAddresses)>,
    has_run: bool,
    owes_host_ports: bool,
    has_warned: bool,
}

/// The result of one pass.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FirewallState {
    /// The reason why the tunnel is not limited to members.
    pub tunnel_problem: Option<String>,
    /// The reason why rules of iptables are missing.
    pub problem: Option<String>,
    /// Something has removed the rules for NAT since the last pass.
    pub was_flushed: bool,
}

impl Firewall {
    /// Adds the rules that are missing.
    pub async fn apply(
        &mut self,
        host: &KubernetesHost,
        local: &LocalNetwork,
        members: &MemberAddresses,
    ) -> FirewallState {
        let mut state = FirewallState::default();
        // A tunnel stays until the next boot: nodes that a rollout has not reached still send through it.
        let has_tunnel = local.wants_tunnel() || !matches!(Link::find(TUNNEL_NAME), Ok(None));
        let inputs = nft::generation().map(|number| (number, local.clone(), members.clone()));
        let is_checked = inputs.is_some() && inputs == self.checked;
        if has_tunnel && !is_checked {
            let script = tunnel_filter::script(local.address, &members.registered);
            let applied = self.tunnel_filter.apply(host, TUNNEL_TABLE, script).await;
            state.tunnel_problem = applied.err().map(|error| error.to_string());
        }
        if local.cluster.confines_pods && !is_checked {
            self.mark_members(host, members::script(local, members)).await;
        }
        let rules = accept_rules(local, has_tunnel && state.tunnel_problem.is_none());
        for pods in local.cluster.pod_subnets().collect::<Vec<_>>() {
            let program = host.program(filter_of(pods));
            let own = rules.iter().filter(|rule| rule.is_ipv6 == pods.is_ipv6());
            let dns = local.dns().filter(|dns| dns.is_ipv6() == pods.is_ipv6());
            let masqueraded = iptables::masquerade(&program, pods).await;
            self.owes_host_ports |= matches!(masqueraded, Ok(true));
            state.was_flushed |= self.has_run && matches!(masqueraded, Ok(true));
            let accepted = iptables::accept(&program, own, dns).await;
            state.problem =
                state.problem.or(masqueraded.and(accepted).err().map(|e| e.to_string()));
        }
        if !is_checked {
            let is_open = self.open_nftables(host, &rules).await;
            let has_tables = state.tunnel_problem.is_none() && self.mark_error.is_none();
            self.checked = inputs.filter(|_| is_open && has_tables);
        }
        if self.owes_host_ports {
            let restored = restore_host_ports(host).await;
            self.owes_host_ports = restored.is_err();
            state.problem = state.problem.or(restored.err().map(|error| error.to_string()));
        }
        self.has_run = true;
        state
    }

    /// A failure is only logged: without a firewall that refuses by default, nothing reads the marks.
    async fn mark_members(&mut self, host: &KubernetesHost, script: String) {
        let error = self.member_marks.apply(host, MEMBERS_TABLE, script).await.err();
        if let Some(error) = error.as_ref().filter(|_| self.mark_error.is_none()) {
            warn!(error = chain(error), "cannot open the host's firewall from other nodes to pods");
        }
        self.mark_error = error.map(|error| error.to_string());
    }

    /// Returns false after a failure. That is only logged: the firewall's own rules may let pods pass.
    async fn open_nftables(&mut self, host: &KubernetesHost, rules: &[AcceptRule]) -> bool {
        let error = nftables::accept(host, rules).await.err();
        let error = error.filter(|error| error.kind() != io::ErrorKind::NotFound);
        if let Some(error) = error.as_ref().filter(|_| !self.has_warned) {
            warn!(error = chain(&error), "cannot open the host's firewall for pods");
        }
        self.has_warned = error.is_some();
        error.is_none()
    }
}

/// The rules for host ports are in the same table as that for masquerading, and nothing else adds them again.
async fn restore_host_ports(host: &KubernetesHost) -> io::Result<()> {
    let pods = spawn_blocking(|| Link::all().map(|links| Attachment::all(&links))).await??;
    let mut outcome = Ok(());
    for pod in pods {
        outcome = outcome.and(pod.restore_host_ports(host).await);
    }
    outcome
}
