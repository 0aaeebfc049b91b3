//! Certificates of Kubernetes: their content, and issuing them. Does not decide when one is due.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, SystemTime};

use muster_kubernetes::api::rbac;
use muster_kubernetes::preflight::address_problem;
use muster_kubernetes::spec::{
    API_SERVER_NAME, CONTROLLER_NAME, KeyFile, KubernetesKeyFiles, NODE_GROUP_PREFIX,
    cluster_api_name,
};
use muster_messages::node::JoinKubernetesReply;
use muster_pki::authority::AuthorityKind;
use muster_pki::bundle::TrustBundle;
use muster_pki::inspect;
use muster_pki::leaf::{
    self, CertificateProfile, KeyPair, LeafCertificate, NODE_LIFETIME, SubjectKey,
};
use muster_state::command::KubernetesParameters;
use muster_state::rotation::RotatedKey;
use muster_state::{ClusterAuthorities, ClusterState, Member};
use muster_types::error::chain;
use muster_types::kubernetes::{API_SERVER, ClusterNetwork, KUBELET, PROXY, UNITS};
use muster_types::{NodeId, NodeName};
use muster_units::units::etcd::CertificateWithKey;

use crate::pki::certificate::ips;
use crate::pki::etcd_clients;
use crate::raft::codec::{decode, encode};

/// Error of a cluster without Kubernetes.
pub const NOT_ENABLED: &str = "this cluster runs no Kubernetes; set machine.kubernetes.binaries on the \
                               control-plane nodes, or see what they wait for in `musterctl status`";

/// Shortest lifetime of kubelet's server certificate. Longer than that of the others, because a new one restarts
/// kubelet before 1.36.
const KUBELET_SERVER_LIFETIME: Duration = Duration::from_hours(40 * 24);

/// Most time that is added to it, by the node's id. Nodes that start together then ask for the slot at different times.
const KUBELET_SERVER_SPREAD: Duration = Duration::from_hours(20 * 24);

/// The keys of one node, and the networks that they are for.
#[derive(Debug, Clone)]
pub struct NodeKeys {
    pub network: ClusterNetwork,
    pub keys: KubernetesKeyFiles,
    /// The certificates among them, each with its issuer.
    pub leaves: BTreeMap<KeyFile, (AuthorityKind, LeafCertificate)>,
}

impl NodeKeys {
    /// Reads the reply to a worker's request for `key`.
    pub fn from_reply(reply: JoinKubernetesReply, key: &KeyPair) -> Result<Self, String> {
        let network =
            decode(&reply.network, "network").map_err(|status| status.message().to_owned())?;
        let mut this =
            Self { network, keys: KubernetesKeyFiles::default(), leaves: BTreeMap::new() };
        let authority =
            TrustBundle::from_der([vec![reply.authority], reply.other_authorities].concat())
                .map_err(|error| chain(&error))?;
        this.keys.insert(KeyFile::Authority, authority.to_pem());
        for (file, certificate) in [
            (KeyFile::KubeletServer, reply.kubelet_server),
            (KeyFile::KubeletClient, reply.kubelet_client),
            (KeyFile::ProxyClient, reply.proxy_client),
        ] {
            let leaf = LeafCertificate::from_chain(vec![certificate.into()])
                .map_err(|error| chain(&error))?;
            this.add(file, AuthorityKind::Kubernetes, leaf, key);
        }
        Ok(this)
    }

    /// Takes kube-proxy's certificate from the reply to a request for another key. With kubelet's key, kube-proxy could
    /// pass for kubelet.
    pub fn with_proxy_client(
        mut self,
        reply: JoinKubernetesReply,
        key: &KeyPair,
    ) -> Result<Self, String> {
        let leaf = LeafCertificate::from_chain(vec![reply.proxy_client.into()])
            .map_err(|error| chain(&error))?;
        self.add(KeyFile::ProxyClient, AuthorityKind::Kubernetes, leaf, key);
        Ok(self)
    }

    /// Takes kubelet's server certificate from `old`, unless it is due or has other names.
    pub fn keep_kubelet_server(&mut self, old: &Self, now: SystemTime) {
        let file = KeyFile::KubeletServer;
        if let Some(kept) = old.leaves.get(&file).filter(|(_, leaf)| !leaf.is_due(now))
            && old.kubelet_names() == self.kubelet_names()
        {
            self.leaves.insert(file, kept.clone());
            self.keys.insert(file, old.keys.get(file).to_owned());
        }
    }

    /// Returns true if kubelet's server certificate is valid for this address.
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.kubelet_names().contains(&format!("IP:{address}"))
    }

    fn kubelet_names(&self) -> Vec<String> {
        let leaf = self.leaves.get(&KeyFile::KubeletServer);
        let found = leaf.and_then(|(_, leaf)| inspect::describe(leaf.chain.first()?).ok());
        found.map_or_default(|found| found.alternative_names)
    }

    fn add(&mut self, file: KeyFile, issuer: AuthorityKind, leaf: LeafCertificate, key: &KeyPair) {
        self.keys.insert(file, CertificateWithKey::from_leaf(&leaf, key).to_pem());
        self.leaves.insert(file, (issuer, leaf));
    }
}

/// Issues the certificates of one member.
#[derive(Debug)]
pub struct KubernetesCertificateIssuer<'a> {
    state: &'a ClusterState,
    authorities: &'a ClusterAuthorities,
    parameters: &'a KubernetesParameters,
    member: &'a Member,
    /// The DNS names and addresses that all API servers have.
    api_names: Vec<String>,
    now: SystemTime,
}

impl<'a> KubernetesCertificateIssuer<'a> {
    /// `cert_sans` are those of the configuration.
    pub fn new(
        state: &'a ClusterState,
        node: &NodeId,
        cert_sans: &[String],
        now: SystemTime,
    ) -> Result<Self, String> {
        // Without certificates no unit starts, and so no pod.
        if state.awaits_restore() {
            return Err(muster_state::AWAITS_RESTORE.to_owned());
        }
        let (authorities, parameters) =
            state.authorities().zip(state.kubernetes()).ok_or(NOT_ENABLED)?;
        let member = state.member(node).ok_or("the node is not in the registry yet")?;
        let network = &parameters.network;
        let mut api_names = ["localhost", "kubernetes", "kubernetes.default", API_SERVER_NAME]
            .map(str::to_owned)
            .to_vec();
        api_names.push(format!("{API_SERVER_NAME}.{}", network.dns_domain));
        api_names.extend(state.birth().map(|birth| cluster_api_name(birth.cluster_id)));
        api_names.extend([Ipv4Addr::LOCALHOST.to_string(), network.services.host(1).to_string()]);
        api_names.extend_from_slice(cert_sans);
        Ok(Self { state, authorities, parameters, member, api_names, now })
    }

    /// Certifies one key for the kubelet and the kube-proxy of the member. A node asks once for each.
    pub fn join(&self, key: &SubjectKey) -> Result<JoinKubernetesReply, String> {
        let issue = |profile| self.issue(&profile, key).map(|leaf| leaf.chain[0].to_vec());
        Ok(JoinKubernetesReply {
            network: encode(&self.state.kubernetes_network().ok_or(NOT_ENABLED)?),
            authority: self.authorities.kubernetes.certificate().to_vec(),
            other_authorities: self.state.trusted(AuthorityKind::Kubernetes)[1..]
                .iter()
                .map(|other| other.to_vec())
                .collect(),
            kubelet_server: issue(self.kubelet_server())?,
            kubelet_client: issue(
                self.node_client(kubelet_user(&self.member.name), Some("system:nodes")),
            )?,
            proxy_client: issue(self.node_client(proxy_user(), None))?,
        })
    }

    /// Creates all keys of a control-plane node.
    pub fn control_plane(&self) -> Result<NodeKeys, String> {
        let key = KeyPair::generate();
        let mut all = NodeKeys::from_reply(self.join(&key.public())?, &key)?;
        let ClusterAuthorities { kubernetes, service_account, .. } = self.authorities;
        let trusted = |kind| self.state.trusted_pem(RotatedKey::Authority(kind));
        all.keys.insert(KeyFile::SigningAuthority, kubernetes.certificate_pem());
        all.keys.insert(KeyFile::AuthorityKey, kubernetes.key_pem());
        all.keys.insert(KeyFile::EtcdAuthority, trusted(AuthorityKind::Etcd));
        all.keys.insert(KeyFile::FrontProxyAuthority, trusted(AuthorityKind::FrontProxy));
        all.keys.insert(KeyFile::ServiceAccountKey, service_account.private_pem());
        all.keys.insert(
            KeyFile::ServiceAccountPublicKey,
            self.state.trusted_pem(RotatedKey::ServiceAccount),
        );
        let keys = self.state.encryption_keys().into_iter();
        let lines: Vec<_> = keys.map(|(name, key)| format!("{name} {}", *key.expose())).collect();
        all.keys.insert(KeyFile::EncryptionKeys, lines.join("\n"));
        let name = &self.member.name;
        let own = hosts(self.member).chain(demoted_hosts(self.state));
        let to_etcd = CertificateProfile::EtcdClient {
            common_name: etcd_clients::common_name(API_SERVER),
            lifetime: NODE_LIFETIME,
        };
        let profiles = [
            (KeyFile::ApiServer, server(API_SERVER, self.api_names.iter().cloned().chain(own))),
            (KeyFile::ApiServerToEtcd, to_etcd),
            (KeyFile::ApiServerToKubelet, client(API_SERVER.to_owned(), Some(rbac::API_SERVERS))),
            (KeyFile::FrontProxyClient, CertificateProfile::FrontProxyClient),
            (KeyFile::ProxyClient, self.node_client(proxy_user(), None)),
            (KeyFile::AdminClient, client(format!("musterd:{name}"), Some("system:masters"))),
        ];
        for (file, profile) in profiles.into_iter().chain(controller_profiles()) {
            let key = KeyPair::generate();
            all.add(file, profile.authority(), self.issue(&profile, &key.public())?, &key);
        }
        Ok(all)
    }

    /// Returns a client that the member's removal revokes.
    fn node_client(&self, user: String, group: Option<&'static str>) -> CertificateProfile {
        let node_group = Some(format!("{NODE_GROUP_PREFIX}{}", self.member.id));
        CertificateProfile::KubernetesClient { user, group, node_group, lifetime: NODE_LIFETIME }
    }

    /// A member chooses its name and reports its addresses itself. Those under which it could pass for an API
    /// server are left out.
    fn kubelet_server(&self) -> CertificateProfile {
        let servers = self
            .state
            .members()
            .filter(|other| other.is_control_plane() && other.id != self.member.id);
        let taken: Vec<_> = servers.flat_map(ips).collect();
        let is_own = |ip: &IpAddr| {
            !taken.contains(ip) && address_problem(&self.parameters.network, *ip).is_none()
        };
        let name = self.member.name.as_str();
        let names = ips(self.member)
            .into_iter()
            .filter(is_own)
            .map(|ip| ip.to_string())
            .chain([name.to_owned()]);
        let names =
            names.filter(|name| self.member.is_control_plane() || !self.api_names.contains(name));
        server_with_lifetime(KUBELET, names, kubelet_server_lifetime(&self.member.id))
    }

    fn issue(
        &self,
        profile: &CertificateProfile,
        key: &SubjectKey,
    ) -> Result<LeafCertificate, String> {
        leaf::issue(self.authorities.get(profile.authority()), profile, key, self.now)
            .map_err(|error| chain(&error))
    }
}

/// Returns the addresses and names of the demoted nodes. They pass connections on, so every API server answers under them.
pub(crate) fn demoted_hosts(state: &ClusterState) -> Vec<String> {
    let demoted = state.members().filter(|member| state.demoted_index(&member.id).0 > 0);
    demoted.flat_map(hosts).collect()
}

fn hosts(member: &Member) -> impl Iterator<Item = String> {
    ips(member).into_iter().map(|ip| ip.to_string()).chain([member.name.to_string()])
}

/// Returns the certificates of each unit whose row has an identity.
fn controller_profiles() -> impl Iterator<Item = (KeyFile, CertificateProfile)> {
    let controllers = UNITS.iter().filter_map(|row| Some((row.name, row.identity?)));
    controllers.flat_map(|(unit, own)| {
        [
            (KeyFile::Controller(own.server_file), server(unit, [CONTROLLER_NAME.to_owned()])),
            (KeyFile::Controller(own.client_file), client(own.api_user.to_owned(), None)),
        ]
    })
}

pub(crate) fn kubelet_user(node: &NodeName) -> String {
    format!("system:node:{node}")
}

pub(crate) fn proxy_user() -> String {
    format!("system:{PROXY}")
}

fn client(user: String, group: Option<&'static str>) -> CertificateProfile {
    CertificateProfile::KubernetesClient { user, group, node_group: None, lifetime: NODE_LIFETIME }
}

fn kubelet_server_lifetime(node: &NodeId) -> Duration {
    let number = u32::from_be_bytes(std::array::from_fn(|at| node.as_bytes()[at]));
    KUBELET_SERVER_LIFETIME
        + Duration::from_secs(u64::from(number) % KUBELET_SERVER_SPREAD.as_secs())
}

fn server(unit: &str, hosts: impl IntoIterator<Item = String>) -> CertificateProfile {
    server_with_lifetime(unit, hosts, NODE_LIFETIME)
}

/// `hosts` are DNS names and IP addresses.
fn server_with_lifetime(
    unit: &str,
    hosts: impl IntoIterator<Item = String>,
    lifetime: Duration,
) -> CertificateProfile {
    let (mut names, mut addresses) = (Vec::new(), Vec::new());
    for host in hosts {
        match host.parse() {
            Ok(address) => addresses.push(address),
            Err(_) => names.push(host),
        }
    }
    CertificateProfile::KubernetesServer {
        common_name: unit.to_owned(),
        names,
        addresses,
        lifetime,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use muster_state::command::AdmitMember;
    use muster_state::fixtures::{
        START, TestReplica, address, admit, enable_kubernetes, id, install, report,
    };
    use muster_state::{Command, MemberReport};
    use muster_types::{FeatureLevel, Role};

    use super::*;

    fn with_worker(name: &str, addresses: &[&str]) -> ClusterState {
        let mut replica = TestReplica::founded(1);
        replica.done(Command::Report(MemberReport {
            feature_level: Some(FeatureLevel(2)),
            ..report(1)
        }));
        replica.done(install(0, 1));
        replica.done(enable_kubernetes("10.244.0.0/16", 1));
        replica.run(Command::Admit(AdmitMember {
            name: name.parse().unwrap(),
            ..admit(7, Role::Worker)
        }));
        let addresses = addresses.iter().map(|ip| format!("{ip}:7").parse().unwrap()).collect();
        replica.done(Command::Report(MemberReport { addresses, feature_level: None, ..report(7) }));
        replica.restored()
    }

    #[test]
    fn a_worker_gets_no_name_or_address_of_an_api_server() {
        let (control_plane, floating) = (address(1).ip().to_string(), "192.0.2.100");
        let claimed =
            ["192.0.2.7", "127.0.0.1", "10.96.0.1", "[::ffff:10.96.0.1]", floating, &control_plane];
        let state = with_worker("kubernetes", &claimed);
        let issuer =
            KubernetesCertificateIssuer::new(&state, &id(7), &[floating.to_owned()], START.into())
                .unwrap();
        let (hosts, lifetime) = (["192.0.2.7".to_owned()], kubelet_server_lifetime(&id(7)));
        assert_eq!(issuer.kubelet_server(), server_with_lifetime(KUBELET, hosts, lifetime));
    }

    #[test]
    fn only_the_api_server_has_the_name_of_the_cluster() {
        let state = with_worker("worker", &["192.0.2.7"]);
        let name = cluster_api_name(state.birth().unwrap().cluster_id);
        assert!(name.parse::<NodeName>().is_err(), "a node could have it");
        let issuer = KubernetesCertificateIssuer::new(&state, &id(1), &[], START.into()).unwrap();
        for (file, (_, leaf)) in issuer.control_plane().unwrap().leaves {
            let names = inspect::describe(&leaf.chain[0]).unwrap().alternative_names;
            let has_it = names.iter().any(|one| one.ends_with(&name));
            assert_eq!(has_it, file == KeyFile::ApiServer, "{file:?}");
        }
    }

    /// The bug: all kubelets of a cluster restarted 30 days after its start, within seconds of each other.
    #[test]
    fn the_restarts_of_kubelets_are_spread_over_ten_days() {
        let lifetimes =
            (0..=u8::MAX).map(|byte| kubelet_server_lifetime(&NodeId::from_bytes([byte; 32])));
        let days: BTreeSet<_> = lifetimes.map(|lifetime| lifetime.as_secs() / 2 / 86_400).collect();
        assert!(days.iter().copied().eq(20..30), "{days:?}");
    }

    #[test]
    fn a_renewal_replaces_kubelets_server_certificate_only_when_that_is_due() {
        let state = with_worker("worker", &["192.0.2.7"]);
        let day = |number: u64| SystemTime::from(START) + Duration::from_hours(24 * number);
        let issue = |now| {
            KubernetesCertificateIssuer::new(&state, &id(1), &[], now)
                .unwrap()
                .control_plane()
                .unwrap()
        };
        let old = issue(day(0));
        for (now, is_kept) in [(day(19), true), (day(31), false)] {
            let mut new = issue(now);
            new.keep_kubelet_server(&old, now);
            let is_same = |file| new.keys.get(file) == old.keys.get(file);
            assert_eq!(
                [KeyFile::KubeletServer, KeyFile::KubeletClient].map(is_same),
                [is_kept, false]
            );
        }
    }

    #[test]
    fn a_control_plane_node_has_every_key_of_its_units() {
        let state = with_worker("worker", &["192.0.2.7"]);
        let all = KubernetesCertificateIssuer::new(&state, &id(1), &[], START.into())
            .unwrap()
            .control_plane()
            .unwrap();
        for unit in muster_kubernetes::units::of_node(Role::ControlPlane, &all.network) {
            assert!(unit.keys.iter().all(|file| !all.keys.get(*file).is_empty()), "{}", unit.name);
        }
        let (_, leaf) = &all.leaves[&KeyFile::Controller("scheduler-client")];
        let subject = inspect::describe(&leaf.chain[0]).unwrap().subject;
        assert_eq!(subject, "CN=system:kube-scheduler");
    }

    #[test]
    fn the_longest_name_of_a_node_fits_into_its_certificate() {
        let name = "n".repeat(63);
        let state = with_worker(&name, &["192.0.2.7"]);
        let issuer = KubernetesCertificateIssuer::new(&state, &id(7), &[], START.into()).unwrap();
        let reply = issuer.join(&KeyPair::generate().public()).unwrap();
        let subject = inspect::describe(&reply.kubelet_client.into()).unwrap().subject;
        assert_eq!(
            subject,
            format!("O=system:nodes, O=muster:node:{}, CN=system:node:{name}", id(7))
        );
    }

    #[test]
    fn kube_proxy_does_not_have_the_key_of_kubelet() {
        let state = with_worker("worker", &["192.0.2.7"]);
        let of =
            |node| KubernetesCertificateIssuer::new(&state, &id(node), &[], START.into()).unwrap();
        let [first, second] = [(); 2].map(|()| KeyPair::generate());
        let reply = |key: &KeyPair| of(7).join(&key.public()).unwrap();
        let worker = NodeKeys::from_reply(reply(&first), &first).unwrap();
        let worker = worker.with_proxy_client(reply(&second), &second).unwrap();
        for node in [worker, of(1).control_plane().unwrap()] {
            let private =
                |file| node.keys.get(file).split_once("PRIVATE KEY").unwrap().1.to_owned();
            assert_ne!(private(KeyFile::ProxyClient), private(KeyFile::KubeletServer));
            assert_ne!(private(KeyFile::ProxyClient), private(KeyFile::KubeletClient));
        }
    }

    /// The bug: after a move, kubelet served the certificate of its former address until a rollout restarted it.
    #[test]
    fn keys_have_only_the_addresses_of_the_registry() {
        let (state, key) = (with_worker("worker", &["192.0.2.7"]), KeyPair::generate());
        let issuer = KubernetesCertificateIssuer::new(&state, &id(7), &[], START.into()).unwrap();
        let keys = NodeKeys::from_reply(issuer.join(&key.public()).unwrap(), &key).unwrap();
        assert_eq!([7, 8].map(|last| keys.has_address([192, 0, 2, last].into())), [true, false]);
    }

    /// The bug: once its address had left `certSANs`, a worker kept the certificate without it for weeks.
    #[test]
    fn a_certificate_of_kubelet_with_other_names_is_not_kept() {
        let (state, key) = (with_worker("worker", &["192.0.2.7"]), KeyPair::generate());
        let issue = |cert_sans: &[String]| {
            let issuer = KubernetesCertificateIssuer::new(&state, &id(7), cert_sans, START.into());
            NodeKeys::from_reply(issuer.unwrap().join(&key.public()).unwrap(), &key).unwrap()
        };
        let mut new = issue(&[]);
        new.keep_kubelet_server(&issue(&["192.0.2.7".to_owned()]), START.into());
        assert!(new.has_address([192, 0, 2, 7].into()));
    }
}
