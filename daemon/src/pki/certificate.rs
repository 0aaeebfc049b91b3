//! Certificates of the machine authority: of a node, and of the operator API. Their content, and issuing
//! them. Does not decide when one is due.

use std::net::IpAddr;
use std::time::SystemTime;

use muster_pki::authority::{Authority, AuthorityKind, ServiceAccountKey};
use muster_pki::leaf::{self, CertificateProfile, SubjectKey};
use muster_pki::tls::ServerCertificate;
use muster_types::ClusterId;
use muster_types::error::chain;
use muster_types::limits::MAX_ADDRESSES;
use tracing::warn;

use crate::machine::membership_file::NodeCertificate;
use muster_state::{ClusterAuthorities, ClusterState, Member};

/// Returns the certificate profile of a member.
pub fn profile(member: &Member) -> CertificateProfile {
    CertificateProfile::Node { id: member.id, role: member.role }
}

/// Returns the member's distinct addresses without ports, for the certificates of its etcd.
pub fn ips(member: &Member) -> Vec<IpAddr> {
    let mut ips: Vec<IpAddr> = Vec::new();
    for address in member.addresses.iter().take(MAX_ADDRESSES) {
        if !ips.contains(&address.ip()) {
            ips.push(address.ip());
        }
    }
    ips
}

/// Issues a node certificate for a member, with the authorities to trust. `None` before the
/// authorities are installed.
pub fn issue(state: &ClusterState, member: &Member, now: SystemTime) -> Option<NodeCertificate> {
    let machine = &state.authorities()?.machine;
    match leaf::issue(machine, &profile(member), &SubjectKey::from(member.public_key), now) {
        Ok(issued) => Some(NodeCertificate {
            chain: issued.chain,
            authorities: state.trusted(AuthorityKind::Machine),
        }),
        Err(error) => {
            warn!(error = chain(&error), node = %member.name, "cannot issue a node certificate");
            None
        }
    }
}

/// Issues the certificate with which this process serves operators. `None` before the authorities are
/// installed.
pub fn issue_for_operators(state: &ClusterState, now: SystemTime) -> Option<ServerCertificate> {
    match ServerCertificate::issue(&state.authorities()?.machine, now) {
        Ok(issued) => Some(issued.with_cross_certificates(state.cross_certificates())),
        Err(error) => {
            warn!(error = chain(&error), "cannot issue the certificate of the operator API");
            None
        }
    }
}

/// Generates the authorities of a new cluster, with new keys.
pub fn generate_authorities(
    cluster_name: &str,
    cluster_id: &ClusterId,
    now: SystemTime,
) -> ClusterAuthorities {
    let create = |kind| Authority::create(kind, cluster_name, cluster_id, now);
    ClusterAuthorities {
        machine: create(AuthorityKind::Machine),
        etcd: create(AuthorityKind::Etcd),
        kubernetes: create(AuthorityKind::Kubernetes),
        front_proxy: create(AuthorityKind::FrontProxy),
        service_account: ServiceAccountKey::create(),
    }
}
