//! The node certificate on the control plane, and that of the operator API. The node holds the authority,
//! so it issues its own certificate from its registry entry. It renews both at half of the lifetime, and the
//! node certificate when the registry entry changes. Open sessions survive a renewal.

use std::sync::Arc;
use std::time::SystemTime;

use muster_pki::CertificateDer;
use muster_pki::authority::AuthorityKind;
use muster_pki::leaf::{CertificateProfile, LeafCertificate};
use muster_pki::tls::ServerCertificate;
use muster_state::ClusterState;
use muster_types::PublicKey;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::pki::certificate::{issue, issue_for_operators, profile};
use crate::pki::trust_store::TrustStore;
use crate::process::clock;
use crate::process::clock_steps::ClockStepDetector;
use crate::raft::RaftGroup;
use crate::status::StatusWriter;

/// Returns true if a new certificate is due: there is none, the present one is old or not
/// valid yet, or the profile has changed.
fn is_due(
    present: Option<&[CertificateDer<'static>]>,
    profile: &CertificateProfile,
    issued_for: Option<&CertificateProfile>,
    now: SystemTime,
) -> bool {
    let Some(present) = present else { return true };
    issued_for != Some(profile)
        || LeafCertificate::from_chain(present.to_vec()).map_or(true, |leaf| leaf.is_due(now))
}

/// Inputs and outputs of the controller.
#[derive(Debug)]
pub struct CertificateController {
    pub group: RaftGroup,
    /// This node's key.
    pub me: PublicKey,
    /// Handle to the trust store, for the node certificate.
    pub trust_store: TrustStore,
    /// The certificate that the operator API presents.
    pub operator_api: watch::Sender<Option<ServerCertificate>>,
    /// Shows that certificate to operators.
    pub status: StatusWriter,
}

impl CertificateController {
    /// Runs until `stop`.
    pub async fn run(self, stop: CancellationToken) {
        let mut states = self.group.watch_state();
        let (mut issued_for, mut issued_under) = (None, Vec::new());
        let steps = ClockStepDetector::watch();
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            self.renew_node(&state, &mut issued_for).await;
            self.renew_operator_api(&state, &mut issued_under);
            drop(state);
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = states.changed() => if changed.is_err() { return },
                () = steps.next_check() => {}
            }
        }
    }

    /// Renews the node certificate if one is due. `issued_for` is the profile of the last one.
    async fn renew_node(&self, state: &ClusterState, issued_for: &mut Option<CertificateProfile>) {
        let member = state.member(&self.group.me());
        let Some(member) = member.filter(|member| member.public_key == self.me) else { return };
        let profile = profile(member);
        let credentials = self.trust_store.trust().borrow().credentials.clone();
        let present = credentials.as_ref().map(|own| own.chain());

        let has_other_trust = credentials.as_ref().is_some_and(|own| {
            own.bundle().certificates() != state.trusted(AuthorityKind::Machine)
        });
        if (has_other_trust || is_due(present, &profile, issued_for.as_ref(), clock::now()))
            && let Some(certificate) = issue(state, member, clock::now())
        {
            info!("issued a new node certificate");
            self.trust_store.set_certificate(certificate).await;
            *issued_for = Some(profile);
        }
    }

    /// `issued_under` has the authorities that were trusted when the last one was issued, and its cross certificates: a
    /// rebuild changes only those.
    fn renew_operator_api(&self, state: &ClusterState, issued_under: &mut Vec<Vec<u8>>) {
        let trusted = [&state.machine_authorities(), state.cross_certificates()].concat();
        let now = clock::now();
        let is_due = self.operator_api.borrow().as_ref().is_none_or(|present| present.is_due(now));
        if (is_due || *issued_under != trusted)
            && let Some(issued) = issue_for_operators(state, now)
        {
            *issued_under = trusted;
            self.status.set_operator_leaf(issued.certificate().clone());
            self.operator_api.send_replace(Some(issued));
        }
    }
}
