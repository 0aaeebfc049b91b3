//! The first commands of a cluster. The leader commits what the founders agreed on, then the
//! authorities that it generates. `apply` treats both as compare-and-set, so a second attempt
//! changes nothing.

use std::time::Duration;

use muster_config::NodeConfig;
use muster_formation::birth;
use muster_messages::hello::BirthCertificate;
use muster_pki::authority::{Authority, ServiceAccountKey};
use muster_pki::token::Token;
use muster_types::UnixMillis;
use muster_types::error::chain;
use openraft::rt::WatchReceiver as _;
use prost::Message as _;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::pki::certificate::generate_authorities;
use crate::pki::imported_authorities;
use crate::raft::RaftGroup;
use muster_state::Operator;
use muster_state::command::{FoundCluster, FoundingMember, InstallAuthorities, RecordAudit};
use muster_state::merging::Standing;
use muster_state::{ClusterState, Command};

/// Interval of a check without events.
const RESYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The founding, as a founder knows it.
#[derive(Debug)]
pub struct FoundingInputs {
    found: FoundCluster,
    /// The authorities of the configuration.
    imported: Vec<Authority>,
    service_account: Option<ServiceAccountKey>,
    /// etcd starts from a snapshot.
    is_restored: bool,
}

impl FoundingInputs {
    pub fn new(
        certificate: &birth::BirthCertificate,
        config: &NodeConfig,
        token: &Token,
        digest: [u8; 32],
    ) -> Self {
        let founders = certificate.founders().iter().map(|founder| FoundingMember {
            public_key: founder.public_key,
            name: founder.name.clone(),
            addresses: founder.addresses.clone(),
        });
        let operators = config.cluster.operators.iter();
        let operators = operators.map(|operator| {
            Operator::of_founding(operator.key, operator.name.clone(), operator.role)
        });
        let found = FoundCluster {
            cluster_id: certificate.cluster_id(),
            cluster_name: config.cluster.name.clone(),
            certificate: BirthCertificate::from(certificate).encode_to_vec(),
            founders: founders.collect(),
            operators: operators.collect(),
            token: token.id().clone(),
            verifier: token.verifier(),
            config_digest: digest,
            rebuild_of: config.cluster.rebuild_of,
        };
        let imported =
            imported_authorities::read(config).filter_map(|(_, read)| read.ok()).collect();
        let service_account = imported_authorities::service_account_key(config).ok().flatten();
        Self { found, imported, service_account, is_restored: false }
    }

    #[must_use]
    pub fn restored(self, is_restored: bool) -> Self {
        Self { is_restored, ..self }
    }

    fn next_command(&self, state: &ClusterState, group: &RaftGroup) -> Option<Command> {
        if state.birth().is_none() {
            return Some(Command::FoundCluster(Box::new(self.found.clone())));
        }
        // Before the authorities, without which the cluster meets no other.
        if self.is_restored && state.standing() == Standing::Unclaimed {
            let reason = "it was founded from a snapshot".to_owned();
            return Some(Command::RecordAudit(RecordAudit::claim(group.me(), reason)));
        }
        state.authorities().is_none().then(|| self.authorities(state.now(), group))
    }

    /// `now` is the time that the founders have agreed on, not this node's clock: the authorities last
    /// for ten years.
    fn authorities(&self, now: UnixMillis, group: &RaftGroup) -> Command {
        let FoundCluster { cluster_name, cluster_id, .. } = &self.found;
        let mut authorities = generate_authorities(cluster_name, cluster_id, now.into());
        for imported in &self.imported {
            authorities.get_mut(imported.kind()).clone_from(imported);
        }
        if let Some(key) = &self.service_account {
            authorities.service_account.clone_from(key);
        }
        Command::InstallAuthorities(Box::new(InstallAuthorities { authorities, by: group.me() }))
    }
}

/// Proposes missing commands while this node leads; returns when all are applied.
pub async fn run(founding: FoundingInputs, group: RaftGroup, stop: CancellationToken) {
    let mut metrics = group.metrics();
    loop {
        let state = group.state();
        match founding.next_command(&state, &group) {
            None => return,
            Some(command) if group.is_leader() => match group.propose(command).await {
                Ok(outcome) => info!(?outcome, "founding step committed"),
                Err(error) => warn!(error = chain(&error), "founding step not committed; retrying"),
            },
            Some(_) => {}
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = metrics.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RESYNC_INTERVAL) => {}
        }
    }
}
