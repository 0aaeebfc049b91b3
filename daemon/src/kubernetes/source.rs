//! The source of this node's spec. A control-plane node issues its own certificates, without a leader. A worker
//! asks a control-plane node.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use muster_config::{KubernetesConfig, KubernetesSettings};
use muster_kubernetes::last_network;
use muster_kubernetes::preflight::{address_problem, secondary_address};
use muster_kubernetes::spec::{NodeSpec, RevokedClient};
use muster_messages::node::{JoinKubernetesReply, JoinKubernetesRequest};
use muster_pki::leaf::KeyPair;
use muster_services::node::node_client::NodeClient;
use muster_state::command::{EnableKubernetes, KubernetesParameters};
use muster_state::feature_level::{BACKUPS, NETWORK_POLICIES, POD_TUNNEL, REVOCATION};
use muster_state::{ClusterState, Command};
use muster_transport::endpoint::ClusterTrust;
use muster_types::error::chain;
use muster_types::kubernetes::{CONTROLLER_MANAGER, ClusterNetwork};
use muster_types::pod_network::PodRouting;
use muster_types::text::sanitize;
use muster_types::{ClusterId, NodeId, Role};
use rand::seq::IteratorRandom as _;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{info, warn};

use super::revoked;
use super::saved_spec::SavedSpec;
use super::secondary_address::SecondaryAddressPreference;
use crate::config::agreed::ConfigReceiver;
use crate::config::registries;
use crate::machine::state_dir::StateDir;
use crate::pki::kubernetes_keys::{KubernetesCertificateIssuer, NodeKeys, demoted_hosts};
use crate::process::clock;
use crate::raft::RaftGroup;
use crate::status::LocalNode;

/// Time limit for a control-plane node to answer a worker.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for which a starting worker waits for new certificates, before it uses the saved ones. A removed node learns of
/// its removal meanwhile.
const SAVED_SPEC_DELAY: Duration = Duration::from_secs(10);

/// The addresses and the additional names that certificates are issued for. Each address has the result of
/// [`is_claimed`]: kubelet's certificate lacks it until it is free. The third value is true if they are sure to name the
/// id of this worker. The last one has the result of [`demoted_hosts`].
type Names = (Vec<(SocketAddr, bool)>, Vec<String>, bool, Vec<String>);

/// Computes the spec, and keeps what need not change.
#[derive(Debug)]
pub(super) struct SpecSource {
    me: NodeId,
    cluster: ClusterId,
    /// All API servers have the cluster's name. The disk has that too, for a start without the cluster.
    has_cluster_name: bool,
    node: Arc<LocalNode>,
    file: KubernetesConfig,
    config: ConfigReceiver,
    settings: Option<KubernetesSettings>,
    issued_for: Names,
    secondary_address: Option<IpAddr>,
    preference: SecondaryAddressPreference,
    state_dir: PathBuf,
    saved: SavedSpec,
    /// The last spec that this process has tried to save.
    last_saved: Option<NodeSpec>,
    created: Instant,
    pub(super) keys: watch::Sender<Option<NodeKeys>>,
}

impl SpecSource {
    pub(super) fn new(
        (me, cluster): (NodeId, ClusterId),
        node: Arc<LocalNode>,
        file: KubernetesConfig,
        config: ConfigReceiver,
        node_dir: &Path,
    ) -> Self {
        let state_dir = StateDir::kubernetes_in(node_dir);
        Self {
            me,
            cluster,
            has_cluster_name: last_network::read_cluster(&state_dir) == Some(cluster),
            node,
            file,
            config,
            settings: None,
            issued_for: Names::default(),
            secondary_address: None,
            preference: SecondaryAddressPreference::new(last_network::read_secondary_address(
                &state_dir,
            )),
            state_dir,
            saved: SavedSpec::in_directory(node_dir),
            last_saved: None,
            created: Instant::now(),
            keys: watch::Sender::default(),
        }
    }

    /// Returns the spec to start with: the current one, or else a worker's saved one.
    pub(super) async fn first(&mut self) -> Result<NodeSpec, String> {
        let current = self.current().await;
        let may_fall_back = self.node.role == Role::Worker
            && !self.has_new_keys()
            && self.created.elapsed() >= SAVED_SPEC_DELAY;
        match self.node.status.get(|node| node.local_address) {
            Some(address) if current.is_err() && may_fall_back => {
                let saved = self.saved.clone();
                let read = spawn_blocking(move || saved.read(address, clock::now())).await;
                let cluster = self.required_cluster();
                read.ok().flatten().map_or(current, |spec| Ok(NodeSpec { cluster, ..spec }))
            }
            _ => current,
        }
    }

    /// Returns the cluster whose name an API server must have.
    pub(super) fn required_cluster(&self) -> Option<ClusterId> {
        self.has_cluster_name.then_some(self.cluster)
    }

    /// A `musterd` that supports the level issues the name whatever the level is, so no API server lacks it then.
    async fn follow_level(&mut self) {
        let status = &self.node.status;
        let is_at_level = status.is_worker_at(BACKUPS)
            || status.group().is_some_and(|group| group.state().feature_level() >= BACKUPS);
        if !is_at_level || std::mem::replace(&mut self.has_cluster_name, true) {
            return;
        }
        let (dir, cluster) = (self.state_dir.clone(), self.cluster);
        let written = spawn_blocking(move || last_network::write_cluster(&dir, cluster)).await;
        if let Ok(Err(error)) = written {
            warn!(
                error = chain(&error),
                "cannot record the cluster for Kubernetes; the next start tries again"
            );
        }
    }

    /// Returns true once this process has got certificates.
    pub(super) fn has_new_keys(&self) -> bool {
        self.keys.borrow().is_some()
    }

    /// Saves a worker's spec for its next start. Of a configuration on trial it saves the flags from before.
    pub(super) async fn save(&mut self, spec: &NodeSpec) {
        if self.node.role != Role::Worker {
            return;
        }
        let mut spec = spec.clone();
        if let Some(fallback) =
            self.config.borrow().as_ref().and_then(|config| config.fallback.as_ref())
        {
            let Ok(before) = &fallback.config else { return };
            let before = before.settings(&self.node.name, self.node.role);
            spec.documents = before.unit_documents();
            let before = before.kubernetes;
            spec.registry_logins = registries::logins(&before);
            (spec.flags, spec.pod_network) = (before.flags, before.pod_network);
            spec.enforces_policies = spec.network.enforces_policies(before.network_policy);
        }
        if self.last_saved.as_ref() == Some(&spec) {
            return;
        }
        self.last_saved = Some(spec.clone());
        let saved = self.saved.clone();
        if let Ok(Err(error)) = spawn_blocking(move || saved.write(spec)).await {
            warn!(
                error = chain(&error),
                "cannot save kubelet's certificates; its next start may need a quorum"
            );
        }
    }

    /// Returns the current spec. Renews the certificates if they are due.
    pub(super) async fn current(&mut self) -> Result<NodeSpec, String> {
        self.follow_level().await;
        let settings = self.settings()?;
        let registry_logins = registries::logins(&settings);
        let KubernetesSettings { flags, cert_sans, pod_network, taints, documents, .. } = settings;
        let address =
            self.node.status.get(|node| node.local_address).ok_or("this node has no address")?;
        let registered =
            self.node.trust.borrow().directory.get(&self.me).map(|me| me.addresses.clone());
        let mark =
            |own: SocketAddr| (own, is_claimed(&self.node.trust.borrow(), self.me, own.ip()));
        let has_id = self.node.status.is_worker_at(REVOCATION);
        let demoted =
            self.node.status.group().map_or_default(|group| demoted_hosts(&group.state()));
        let names: Names =
            (registered.into_iter().flatten().map(mark).collect(), cert_sans, has_id, demoted);
        if !names.0.iter().any(|(known, _)| known.ip() == address) {
            return Err(format!(
                "the cluster does not know this node under its own address {address}; NAT is not supported"
            ));
        }
        let is_due =
            |keys: &NodeKeys| keys.leaves.values().any(|(_, leaf)| leaf.is_due(clock::now()));
        let known =
            self.keys.borrow().clone().filter(|keys| names == self.issued_for && !is_due(keys));
        let NodeKeys { mut network, keys, .. } = match known {
            Some(keys) => keys,
            None => self.renew(names, address).await?,
        };
        address_problem(&network, address).map_or(Ok(()), Err)?;
        // The level may have risen since the certificates came with the networks.
        network.confines_pods |= self.node.status.confines_pods();
        // Without it the first family still works. The pod network reports that.
        let preferred: Vec<_> =
            self.preference.address.into_iter().chain(self.secondary_address).collect();
        if let Ok(found) = secondary_address(&network, address, &preferred) {
            self.use_secondary_address(found).await;
        }
        Ok(NodeSpec {
            name: self.node.name.clone(),
            role: self.node.role,
            cluster: self.required_cluster(),
            address,
            secondary_address: self.secondary_address,
            enforces_policies: network.enforces_policies(settings.network_policy),
            network,
            dns: self.settings.as_ref().map(|settings| settings.dns.server.clone()),
            is_tainted: settings.taints_control_plane && self.node.role == Role::ControlPlane
                || !taints.is_empty(),
            flags,
            pod_network,
            documents,
            revoked: self.revoked(),
            keys,
            registry_logins,
        })
    }

    async fn renew(&mut self, names: Names, address: IpAddr) -> Result<NodeKeys, String> {
        let mut keys = match self.node.role {
            Role::ControlPlane => self.issue(&names.1).await?,
            Role::Worker => self.request().await?,
        };
        // Gossip has a new address before the registry, and kubelet would keep a certificate without it.
        let is_left_out = is_claimed(&self.node.trust.borrow(), self.me, address)
            || names.1.contains(&address.to_string())
            || address_problem(&keys.network, address).is_some();
        if !is_left_out && !keys.has_address(address) {
            return Err(format!("the cluster has not recorded this node's address {address} yet"));
        }
        if let Some(old) = self.keys.borrow().as_ref() {
            keys.keep_kubelet_server(old, clock::now());
        }
        info!("new certificates for Kubernetes");
        self.issued_for = names;
        self.keys.send_replace(Some(keys.clone()));
        Ok(keys)
    }

    /// Returns the clients that this node's API server must deny.
    pub(super) fn revoked(&self) -> Vec<RevokedClient> {
        let state = self.node.status.group().map(|group| group.state());
        state.map_or_default(|state| revoked::clients(&state, clock::now_millis()))
    }

    async fn use_secondary_address(&mut self, found: Option<IpAddr>) {
        let before =
            std::mem::replace(&mut self.secondary_address, found).or(self.preference.address);
        let Some(now) = found else { return };
        if before != found {
            info!(?before, %now, "this node has a new address of the second family");
        }
        let preferred = self.preference.address;
        let Some(address) = self.preference.step(now, Instant::now()) else { return };
        let dir = self.state_dir.clone();
        let write = move || last_network::write_secondary_address(&dir, address);
        match spawn_blocking(write).await {
            Ok(Ok(())) => self.preference.stored = Some(address),
            // Only the first failure is logged.
            Ok(Err(error)) if preferred != Some(address) => {
                warn!(error = chain(&error), %address, "cannot record the address yet; a restart may choose another");
            }
            Ok(Err(_)) | Err(_) => {}
        }
    }

    /// Waits for this time, or for another configuration: an operator may restart a unit right after it.
    pub(super) async fn wait(&self, time: Duration) {
        let mut config = self.config.clone();
        tokio::select! {
            Ok(()) = config.changed() => {}
            () = tokio::time::sleep(time) => {}
        }
    }

    /// Returns a future that ends once the cluster has given this node all that its first spec needs.
    pub(super) fn first_inputs(&self) -> BoxFuture<'static, ()> {
        let (me, role) = (self.me, self.node.role);
        let (mut config, mut status) = (self.config.clone(), self.node.status.clone());
        Box::pin(async move {
            config.wait_for(Option::is_some).await.ok(); // its sender ends only with this node
            if role == Role::ControlPlane
                && let Some(group) = status.wait_for_group().await
            {
                let mut replica = group.watch_state();
                replica.wait_for(|state| can_issue(state, &me)).await.ok();
            }
        })
    }

    /// Returns the last settings that this version could read.
    fn settings(&mut self) -> Result<KubernetesSettings, String> {
        if let Some(known) =
            self.settings.as_ref().filter(|_| !self.config.has_changed().unwrap_or_default())
        {
            return Ok(known.clone());
        }
        let current = self
            .config
            .borrow_and_update()
            .clone()
            .ok_or("the cluster's configuration is not known yet")?;
        let config = current.config.clone()?;
        let mut settings = config.settings(&self.node.name, self.node.role);
        settings.kubernetes.documents = settings.unit_documents();
        settings.kubernetes.cert_sans = config.cert_sans();
        Ok(self.settings.insert(settings.kubernetes).clone())
    }

    async fn issue(&self, cert_sans: &[String]) -> Result<NodeKeys, String> {
        let group = self.node.status.group().ok_or("Raft has not started")?;
        let state = group.state();
        match state.kubernetes() {
            _ if state.awaits_restore() => {}
            None => self.enable(&group).await?,
            Some(agreed) => self.compare(agreed),
        }
        KubernetesCertificateIssuer::new(&group.state(), &self.me, cert_sans, clock::now())?
            .control_plane()
    }

    /// Proposes the parameters in this node's file.
    async fn enable(&self, group: &RaftGroup) -> Result<(), String> {
        let state = group.state();
        // Until then the refusal would advise to finish an upgrade.
        if lacks_versions(&state) {
            return Err("not every founder has reported its version yet".to_owned());
        }
        // The networks cannot be changed afterwards.
        let mut addresses = state.members().filter_map(|member| member.addresses.first());
        if let Some(problem) =
            addresses.find_map(|address| address_problem(&self.file.network, address.ip()))
        {
            return Err(problem);
        }
        let flags = self.settings.as_ref().and_then(|all| all.flags.get(CONTROLLER_MANAGER));
        if !flags
            .is_some_and(|flags| flags.keys().any(|flag| flag.starts_with("node-cidr-mask-size")))
        {
            check_pod_subnets(&self.file.network, state.control_plane_ids().len())?;
        }
        if let Some(own) = self.node.status.get(|node| node.local_address) {
            secondary_address(&self.file.network, own, &[])?;
        }
        let key = self.file.encryption_key.as_ref().ok_or(
            "node.yaml has no cluster.secretboxEncryptionSecret; make one with `head -c 32 /dev/urandom | base64` \
             (Muster OS: `musterctl os config` replaces the file)",
        )?;
        let encryption_key = key.expose().parse().map_err(|error| chain(&error))?;
        let mut parameters =
            KubernetesParameters { network: self.file.network.clone(), encryption_key };
        parameters.network.routing = first_routing(
            parameters.network.routing,
            state.feature_level() >= POD_TUNNEL,
            muster_os::platform::is_cloud(),
        );
        parameters.network.has_policies_by_default = state.feature_level() >= NETWORK_POLICIES;
        let command =
            Command::EnableKubernetes(Box::new(EnableKubernetes { parameters, by: self.me }));
        let outcome = group.propose(command).await.map_err(|error| chain(&error))?;
        outcome.into_result().map(drop).map_err(|refusal| refusal.message)
    }

    /// Logs the values in this node's file that have no effect.
    fn compare(&self, agreed: &KubernetesParameters) {
        let ClusterNetwork { routing, has_policies_by_default, .. } = agreed.network;
        let own = ClusterNetwork { routing, has_policies_by_default, ..self.file.network.clone() };
        if own != agreed.network {
            warn!(agreed = ?agreed.network, "cluster.network of node.yaml is ignored: it cannot be changed");
        }
        if self
            .file
            .encryption_key
            .as_ref()
            .is_some_and(|key| key.expose() != *agreed.encryption_key.expose())
        {
            warn!(
                "cluster.secretboxEncryptionSecret of node.yaml is not the cluster's: it cannot read a snapshot"
            );
        }
    }

    async fn request(&self) -> Result<NodeKeys, String> {
        // One node answers both requests: during a rotation, two may sign with different authorities.
        let peer =
            self.node.trust.borrow().control_plane().map(|(id, _)| *id).choose(&mut rand::rng());
        let peer = peer.ok_or("no control-plane node is known")?;
        let [kubelet, proxy] = [(); 2].map(|()| KeyPair::generate());
        let keys = NodeKeys::from_reply(self.certify(peer, &kubelet).await?, &kubelet)?;
        keys.with_proxy_client(self.certify(peer, &proxy).await?, &proxy)
    }

    async fn certify(&self, peer: NodeId, key: &KeyPair) -> Result<JoinKubernetesReply, String> {
        let mut client = NodeClient::new(self.node.endpoint.channel(peer));
        let request = JoinKubernetesRequest { certificate_request: key.request() };
        let reply = timeout(CALL_TIMEOUT, client.join_kubernetes(request))
            .await
            .map_err(|_| "no control-plane node answers")?;
        Ok(reply.map_err(|status| sanitize(status.message()))?.into_inner())
    }
}

/// Refuses a pod subnet that lacks a /24, or a /64 of IPv6, for each of these nodes.
fn check_pod_subnets(network: &ClusterNetwork, nodes: usize) -> Result<(), String> {
    for subnet in network.pod_subnets().filter(|_| network.has_bridge) {
        let of_node: u8 = if subnet.is_ipv6() { 64 } else { 24 };
        let parts = 1_usize << of_node.saturating_sub(subnet.prefix_length());
        if parts < nodes {
            return Err(format!(
                "each of {nodes} nodes needs a /{of_node} of the pod subnet {subnet}, which has {parts}; \
                 set a larger cluster.network.podSubnet in node.yaml \
                 (Muster OS: `musterctl os config` replaces the file)"
            ));
        }
    }
    Ok(())
}

/// Returns true if a control-plane node has not reported its version.
fn lacks_versions(state: &ClusterState) -> bool {
    state.members().any(|member| member.is_control_plane() && member.feature_level.is_none())
}

/// Returns true if a control-plane node needs no command of another one to issue its certificates.
fn can_issue(state: &ClusterState, me: &NodeId) -> bool {
    state.member(me).is_some()
        && state.authorities().is_some()
        && !state.awaits_restore()
        && (state.kubernetes().is_some() || !lacks_versions(state))
}

/// Returns true if another control-plane node is known under this address. It may be off, and get another lease.
fn is_claimed(trust: &ClusterTrust, me: NodeId, address: IpAddr) -> bool {
    let others = trust.control_plane().filter(|(id, _)| **id != me);
    others.flat_map(|(_, peer)| &peer.addresses).any(|other| other.ip() == address)
}

/// Returns the routing that Kubernetes is enabled with. A cloud drops the addresses of pods even within a subnet.
fn first_routing(wanted: PodRouting, has_tunnel: bool, is_cloud: bool) -> PodRouting {
    match wanted {
        PodRouting::Auto if !has_tunnel => PodRouting::Direct,
        PodRouting::Auto if is_cloud => PodRouting::Vxlan,
        _ => wanted,
    }
}

#[cfg(test)]
mod tests {
    use muster_state::MemberReport;
    use muster_state::fixtures::{TestReplica, enable_kubernetes, id, install, report};
    use muster_types::FeatureLevel;

    use super::*;

    #[test]
    fn a_founder_can_issue_once_the_authorities_and_all_versions_are_known() {
        let version = |number| {
            Command::Report(MemberReport { feature_level: Some(FeatureLevel(2)), ..report(number) })
        };
        for commands in
            [[version(1), version(2), install(0, 1)], [install(0, 1), version(1), version(2)]]
        {
            let mut replica = TestReplica::founded(2);
            for command in commands {
                assert!(!can_issue(&replica.state, &id(1)));
                replica.done(command);
            }
            assert!(can_issue(&replica.state, &id(1)) && !can_issue(&replica.state, &id(3)));
        }
    }

    #[test]
    fn the_address_of_a_control_plane_node_is_claimed_for_all_others() {
        let directory = crate::membership::directory::registry(&TestReplica::founded(1).state);
        let address = directory[&id(1)].addresses[0].ip();
        let trust = ClusterTrust { credentials: None, directory };
        assert!(is_claimed(&trust, id(2), address) && !is_claimed(&trust, id(1), address));
    }

    #[test]
    fn only_auto_becomes_vxlan_on_a_cloud() {
        use PodRouting::{Auto, Direct, Vxlan};
        let first = |is_cloud| [Auto, Direct, Vxlan].map(|one| first_routing(one, true, is_cloud));
        assert_eq!((first(true), first(false)), ([Vxlan, Direct, Vxlan], [Auto, Direct, Vxlan]));
        assert_eq!(first_routing(Auto, false, true), Direct);
    }

    /// The bug: the subnet was agreed for good, and two of three founders never became ready.
    #[test]
    fn the_pod_subnet_must_have_room_for_the_control_plane() {
        for (pods, most) in [("10.244.0.0/24", 1), ("10.244.0.0/22", 4), ("fd00::/64", 1)] {
            let Command::EnableKubernetes(enable) = enable_kubernetes(pods, 1) else {
                unreachable!()
            };
            let network = enable.parameters.network;
            check_pod_subnets(&network, most).unwrap();
            assert!(check_pod_subnets(&network, most + 1).unwrap_err().contains(pods));
            check_pod_subnets(&ClusterNetwork { has_bridge: false, ..network }, 9).unwrap();
        }
    }
}
