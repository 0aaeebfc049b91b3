//! Clients for the cluster's etcd: the members' addresses and this node's client certificate. The
//! certificate is issued in memory from the cluster's etcd authority and never written to disk.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest;
use data_encoding::HEXLOWER;
use muster_pki::authority::{AuthorityKind, MAX_COMMON_NAME};
use muster_pki::leaf::{self, CertificateProfile, KeyPair, LeafCertificate};
use muster_types::etcd::EtcdMember;
use muster_types::{ETCD_CLIENT_PORT, NodeId};
use muster_units::units::etcd::client::{
    EtcdCallTimeouts, EtcdClient, EtcdTls, EtcdTlsError, MemberClient,
};
use muster_units::units::etcd::{CertificateWithKey, TrustedAuthorities};

use muster_state::etcd::EtcdMemberPhase;
use muster_state::{ClusterState, Member as ClusterMember};

/// Lifetime of the certificate for Muster's own calls.
const LIFETIME: Duration = Duration::from_hours(24);

/// Common name of Muster's own calls to etcd.
const COMMON_NAME: &str = "muster";

/// Returns the common name for a client of etcd. A name that does not fit into a certificate is
/// cut, and a digest keeps it distinct.
pub fn common_name(name: &str) -> String {
    const DIGEST: usize = 8;
    let max_len = MAX_COMMON_NAME - COMMON_NAME.len() - 1;
    if name.len() <= max_len {
        return format!("{COMMON_NAME}:{name}");
    }
    let digest = HEXLOWER.encode(digest::digest(&digest::SHA256, name.as_bytes()).as_ref());
    let end = name.floor_char_boundary(max_len - DIGEST - 1);
    format!("{COMMON_NAME}:{}-{}", &name[..end], &digest[..DIGEST])
}

/// Error of creating a client for etcd.
#[derive(Debug, thiserror::Error)]
pub enum CreateEtcdClientError {
    #[error("the cluster has no etcd authority yet")]
    NoAuthority,
    #[error("no node runs etcd yet")]
    NoMember,
    #[error("cannot issue a client certificate for etcd")]
    Issue(#[from] leaf::IssueError),
    #[error("cannot use the client certificate for etcd")]
    Credentials(#[from] EtcdTlsError),
}

/// Creates clients for etcd. Renews the credentials, and reuses connections while the members'
/// addresses stay the same.
#[derive(Debug)]
pub struct EtcdClients {
    key: KeyPair,
    tls: Option<(EtcdTls, LeafCertificate)>,
    /// The authorities that `tls` was made with.
    trusted: Vec<muster_pki::CertificateDer<'static>>,
    client: Option<(Vec<SocketAddr>, EtcdClient)>,
}

impl Default for EtcdClients {
    fn default() -> Self {
        Self { key: KeyPair::generate(), tls: None, trusted: Vec::new(), client: None }
    }
}

impl EtcdClients {
    /// Returns a client for the cluster's etcd, through any member.
    pub fn client(
        &mut self,
        state: &ClusterState,
        me: &NodeId,
        now: SystemTime,
    ) -> Result<EtcdClient, CreateEtcdClientError> {
        let endpoints = endpoints(state, me);
        let tls = self.tls(state, now)?;
        if let Some((known, client)) = &self.client
            && *known == endpoints
        {
            return Ok(client.clone());
        }
        let client = EtcdClient::new(&endpoints, &tls, EtcdCallTimeouts::default());
        let client = client.ok_or(CreateEtcdClientError::NoMember)?;
        self.client = Some((endpoints, client.clone()));
        Ok(client)
    }

    /// Returns a client for one node's etcd.
    pub fn member(
        &mut self,
        state: &ClusterState,
        node: &NodeId,
        now: SystemTime,
    ) -> Result<MemberClient, CreateEtcdClientError> {
        let address =
            members(state).find(|(id, _)| id == node).ok_or(CreateEtcdClientError::NoMember)?.1;
        Ok(MemberClient::new(address, &self.tls(state, now)?, EtcdCallTimeouts::default()))
    }

    /// Returns the TLS configuration of this node's own calls.
    pub fn tls(
        &mut self,
        state: &ClusterState,
        now: SystemTime,
    ) -> Result<EtcdTls, CreateEtcdClientError> {
        let trusted = state.trusted(AuthorityKind::Etcd);
        if let Some((tls, leaf)) = &self.tls
            && !leaf.is_due(now)
            && self.trusted == trusted
        {
            return Ok(tls.clone());
        }
        let authority = &state.authorities().ok_or(CreateEtcdClientError::NoAuthority)?.etcd;
        let profile = CertificateProfile::EtcdClient {
            common_name: COMMON_NAME.to_owned(),
            lifetime: LIFETIME,
        };
        let leaf = leaf::issue(authority, &profile, &self.key.public(), now)?;
        let authorities =
            TrustedAuthorities::new(trusted.clone()).expect("the authorities are installed");
        let tls = EtcdTls::new(
            &authorities,
            &CertificateWithKey::new(leaf.chain.clone(), self.key.to_pkcs8()),
        )?;
        self.tls = Some((tls.clone(), leaf));
        self.client = None;
        self.trusted = trusted;
        Ok(tls)
    }
}

/// Returns the addresses in the order of their use. This node's own is first: a machine that is off costs each call 3 s.
fn endpoints(state: &ClusterState, me: &NodeId) -> Vec<SocketAddr> {
    let (own, others): (Vec<_>, Vec<_>) = members(state).partition(|(node, _)| node == me);
    own.into_iter().chain(others).map(|(_, address)| address).collect()
}

/// Returns the client address of a member's etcd.
pub fn client_address(member: &ClusterMember) -> Option<SocketAddr> {
    member.addresses.first().map(|address| SocketAddr::new(address.ip(), ETCD_CLIENT_PORT))
}

/// Returns the node that runs a member of etcd's member list.
pub fn node_of(state: &ClusterState, listed: &EtcdMember) -> Option<NodeId> {
    let nodes = || state.etcd().nodes();
    let by_id = nodes().find(|(_, r)| r.phase.member_id() == Some(listed.id));
    let by_name = || {
        nodes().find(|(_, r)| {
            r.phase == EtcdMemberPhase::Founding && r.peer.name.as_str() == listed.name
        })
    };
    by_id.or_else(by_name).map(|(node, _)| *node)
}

/// Returns the nodes that run an etcd member, with its client address.
pub fn members(state: &ClusterState) -> impl Iterator<Item = (NodeId, SocketAddr)> {
    state.etcd().nodes().filter_map(|(node, record)| {
        let runs = match record.phase {
            EtcdMemberPhase::Founding
            | EtcdMemberPhase::Learner { .. }
            | EtcdMemberPhase::Voter { .. } => true,
            EtcdMemberPhase::Waiting | EtcdMemberPhase::Lost { .. } => false,
        };
        let member = state.member(node).filter(|_| runs)?;
        Some((*node, client_address(member)?))
    })
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::TestReplica;

    use super::*;

    /// The bug: while the node with the lowest id was off, calls with a short time limit reached no member.
    #[test]
    fn every_node_asks_its_own_member_first() {
        let state = TestReplica::with_etcd(3).state;
        assert_eq!(members(&state).count(), 3);
        for (node, own) in members(&state) {
            let endpoints = endpoints(&state, &node);
            assert_eq!((endpoints[0], endpoints.len()), (own, 3));
        }
    }

    #[test]
    fn names_of_any_length_fit_into_a_certificate_and_stay_distinct() {
        assert_eq!(common_name("admin"), "muster:admin");
        let longest = |last: &str| format!("{}{last}", "n".repeat(62));
        for name in [longest("a"), "n".repeat(57), "n".repeat(58), "ö".repeat(31)] {
            let common_name = common_name(&name);
            assert!(common_name.len() <= MAX_COMMON_NAME, "{common_name}");
            assert!(common_name.starts_with("muster:"), "{common_name}");
        }
        assert_eq!(common_name(&"n".repeat(57)), format!("muster:{}", "n".repeat(57)));
        assert_ne!(common_name(&longest("a")), common_name(&longest("b")));
    }
}
