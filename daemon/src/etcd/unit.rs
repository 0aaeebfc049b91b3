//! Controller of this node's etcd. Builds the unit's spec from the plan, with certificates from the
//! cluster's etcd authority, renewed before they expire. Also produces the node's etcd report.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures::FutureExt as _;
use muster_kubernetes::spec::UnitSettings;
use muster_pki::authority::AuthorityKind;
use muster_pki::leaf::{self, CertificateProfile, KeyPair, LeafCertificate};
use muster_types::etcd::{EtcdDataState, EtcdGeneration, EtcdPeer, InitialClusterState};
use muster_types::limits::MAX_ADDRESSES;
use muster_types::{ETCD_CLIENT_PORT, ETCD_PEER_PORT, NodeName, VersionText};
use muster_units::units::etcd::client::snapshot::SnapshotDigest;
use muster_units::units::etcd::dir::{EtcdDir, GenerationState};
use muster_units::units::etcd::restore::install_staged;
use muster_units::units::etcd::{
    CertificateWithKey, EtcdCredentials, EtcdSpec, EtcdStatus, EtcdTuning, EtcdUnit,
    InitialCluster, InstalledEtcdProgram, NAME, TrustedAuthorities,
};
use muster_units::units::{ProgramVersion, UnitStatus};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::config::agreed;
use crate::config::unit_turn::UnitTurn;
use crate::etcd::live_restore::files::RestoreFiles;
use crate::etcd::restore::EtcdRestoreSource;
use crate::pki::certificate::ips;
use crate::pki::etcd_clients;
use crate::process::clock;
use crate::process::clock_steps::ClockStepDetector;
use crate::raft::RaftGroup;
use crate::status::unit_orders::{UnitOrder, UnitOrderWatcher};
use crate::status::{PublishedUnit, StatusWriter, UnitCertificate, UnitStatusWriter};
use muster_state::etcd::{EtcdAssignment, EtcdMemberPhase};
use muster_state::{ClusterState, EtcdReport, Member};
use muster_types::error::chain;

/// Time after which an unchanged spec is submitted again.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// Wait for a leader before etcd starts. etcd may have a majority while the group has none.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for which the etcd of an earlier `musterd` keeps running while this node's history is not settled. The relay
/// connects it to no node of another history.
const HOLD_TIMEOUT: Duration = Duration::from_mins(1);

/// Lifetime of the certificate for the unit's health checks.
const PROBE_LIFETIME: Duration = Duration::from_hours(7 * 24);

/// Condition that a held etcd waits for, after "its etcd: ".
const HELD: &str = "it starts once this node's history is settled; see `musterctl health`";

/// Condition that a stopped etcd waits for, after "its etcd: ".
fn stopped_by_operator(group: &RaftGroup) -> String {
    let node = group.state().name_or_id(&group.me());
    format!("an operator has stopped it; `musterctl service start etcd -n {node}` starts it")
}

/// The last spec that was submitted, and when.
type LastSpec = Option<(EtcdSpec, Instant)>;

/// Inputs and outputs of the controller.
#[derive(Debug)]
pub struct EtcdUnitController {
    /// Handle to the Raft group.
    pub group: RaftGroup,
    /// etcd binary.
    pub binary: InstalledEtcdProgram,
    /// etcd's directory.
    pub etcd_dir: EtcdDir,
    /// Handle to the unit.
    pub handle: EtcdUnit,
    /// Snapshot that the first generation must still be restored from.
    pub restore: Option<EtcdRestoreSource>,
    /// Publishes the unit.
    pub unit: UnitStatusWriter,
    /// Operators' orders about the unit.
    pub orders: UnitOrderWatcher,
    /// Decides when the unit takes new flags.
    pub turn: UnitTurn,
    /// Publishes the report for the etcd plan.
    pub status: StatusWriter,
}

/// Certificates of one etcd member, and the names they were issued for.
#[derive(Debug)]
struct Leaves {
    issued_at: SystemTime,
    name: NodeName,
    addresses: Vec<IpAddr>,
    server: (LeafCertificate, KeyPair),
    peer: (LeafCertificate, KeyPair),
    client: (LeafCertificate, KeyPair),
}

/// The member that the plan assigns to this node.
#[derive(Debug)]
struct DesiredMember {
    generation: EtcdGeneration,
    state: InitialClusterState,
    members: Vec<EtcdPeer>,
    known_to_cluster: bool,
}

impl EtcdUnitController {
    /// Runs until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        if stop.run_until_cancelled(self.wait_for_group()).await.is_none() {
            return;
        }
        let mut states = self.group.watch_state();
        let (mut unit, mut standing) = (self.handle.status(), self.group.standing());
        let (mut leaves, mut last_spec) = (None, None);
        // The first start is as good as a restart, and taking over a process is not.
        let is_inherited = muster_boot::keeper::runs_inherited(NAME.as_str());
        let mut restarts = if is_inherited { 0 } else { self.orders.get().restarts };
        let (steps, mut was_stopped) = (ClockStepDetector::watch(), false);
        loop {
            let order = self.orders.get();
            // The restart of a stopped etcd is its start.
            if std::mem::replace(&mut was_stopped, order.is_stopped) {
                restarts = order.restarts;
            }
            let state = Arc::clone(&states.borrow_and_update());
            let before = unit.borrow().unit.clone();
            self.choose_flags(&state, order, &before).await;
            let assignment = state.etcd().assignment(&self.group.me());
            // Before the unit follows: it must not count as ready for a former assignment.
            if let Some(blocked) = blocked(&assignment, None) {
                self.publish(unit.borrow().clone(), Some(blocked), leaves.as_ref());
            }
            let is_held = standing.borrow_and_update().holds_etcd;
            let reconciled = if order.is_stopped || is_held {
                last_spec = None;
                self.handle.stop().await.map_err(|error| chain(&error))
            } else {
                let reconciled = self.reconcile(&state, &mut leaves, &mut last_spec).await;
                self.restart(&mut restarts, order).await;
                reconciled
            };
            let problem = match reconciled {
                Ok(()) if is_held => Some(HELD.to_owned()),
                Ok(()) => order.is_stopped.then(|| stopped_by_operator(&self.group)),
                Err(problem) => {
                    warn!(reason = problem, "etcd does not match its assignment");
                    Some(problem)
                }
            };
            let seen = unit.borrow_and_update().clone();
            self.status.set_started_flags(NAME, self.handle.started_flags());
            self.publish_report(&state, &seen);
            self.publish(seen, blocked(&assignment, problem), leaves.as_ref());
            drop(state);
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = states.changed() => if changed.is_err() { return },
                changed = unit.changed() => if changed.is_err() { return },
                () = self.orders.changed() => {}
                () = standing.wait_for(|now| now.holds_etcd != is_held).map(drop) => {}
                () = steps.next_check() => {}
            }
        }
    }

    /// Lets the node find out first whether the others' disks were restored. etcd compares only terms and
    /// indices, and would mix their history with its own.
    async fn wait_for_group(&self) {
        let publish = || {
            let condition = "a leader to confirm its Raft log, before etcd starts".to_owned();
            self.publish(self.handle.status().borrow().clone(), Some(condition), None);
        };
        publish();
        let mut standing = self.group.standing();
        let mut released = async || standing.wait_for(|now| !now.holds_etcd).await.is_ok();
        if timeout(HOLD_TIMEOUT, released()).await.is_err() {
            if let Err(error) = self.handle.stop().await {
                warn!(error = chain(&error), "cannot stop etcd");
            }
            publish();
            released().await;
        }
        if !self.group.confirm_log(CONFIRMATION_TIMEOUT).await {
            info!("no leader has confirmed the Raft log; etcd no longer waits for that");
        }
    }

    /// Sets the operator's flags for the next start.
    async fn choose_flags(&mut self, state: &ClusterState, order: UnitOrder, status: &UnitStatus) {
        let started = self.handle.started_flags();
        let started = started.map(|flags| UnitSettings { flags, ..UnitSettings::default() });
        // Only a rollout or an operator restarts a running etcd. One that fails takes its repair at its next start.
        self.turn.follow(order, status, started).await;
        if let Some(kept) = self.turn.kept() {
            self.handle.set_extra_flags(kept.flags.clone());
        } else if let Ok(config) = agreed::of_state(state) {
            self.handle.set_extra_flags(config.etcd_flags());
        }
    }

    /// Restarts etcd if an operator has ordered it since the last time.
    async fn restart(&self, restarts: &mut u64, order: UnitOrder) {
        if *restarts == order.restarts {
            return;
        }
        *restarts = order.restarts;
        if let Err(error) = self.handle.restart().await {
            warn!(error = chain(&error), "cannot restart etcd");
        }
    }

    async fn reconcile(
        &mut self,
        state: &ClusterState,
        leaves: &mut Option<Leaves>,
        last_spec: &mut LastSpec,
    ) -> Result<(), String> {
        // Runs after every command of the group, so an unchanged spec is not resubmitted so soon.
        let last = last_spec.take();
        let Some(member) = state.member(&self.group.me()) else {
            return self.handle.stop().await.map_err(|error| chain(&error));
        };
        let Some(desired) = desired(state, member) else {
            return self.handle.stop().await.map_err(|error| chain(&error));
        };
        let now = clock::now();
        let local = self.status.reader().get(|node| node.local_address);
        let addresses = certified_addresses(state, member, local);
        if leaves.as_ref().is_none_or(|leaves| leaves.are_due(member, &addresses, now)) {
            let Some(authorities) = state.authorities() else { return Ok(()) };
            *leaves = Some(Leaves::issue(&authorities.etcd, member, addresses, now)?);
            info!("issued etcd's certificates");
        }
        let Some(leaves) = leaves.as_ref() else {
            return Ok(());
        };
        let registered = || member.addresses.first().map(SocketAddr::ip);
        let address = local.or_else(registered).ok_or("this node has no address")?;
        let token = state.birth().map_or_default(|birth| birth.cluster_id.to_string());
        let spec = EtcdSpec {
            binary: self.binary.clone(),
            agreed_version: agreed_version(state),
            generation: desired.generation,
            name: member.name.clone(),
            initial: InitialCluster { state: desired.state, token, members: desired.members },
            known_to_cluster: desired.known_to_cluster,
            recovery: state.etcd().node(&member.id).and_then(|node_plan| node_plan.recovery),
            peer: SocketAddr::new(address, ETCD_PEER_PORT),
            client: SocketAddr::new(address, ETCD_CLIENT_PORT),
            tuning: EtcdTuning::default(),
            credentials: leaves.credentials(state.trusted(AuthorityKind::Etcd)),
        };
        if let Some(restore) = &self.restore {
            restore.run(&self.etcd_dir, &spec).await?;
            self.restore = None;
        }
        let now = Instant::now();
        let is_current =
            |(last, at): &(EtcdSpec, Instant)| *last == spec && now - *at < RESYNC_INTERVAL;
        *last_spec = last.filter(is_current);
        self.handle.set_other_voters(other_voters(state, member));
        if last_spec.is_none() {
            self.install_restored(state, &spec).await?;
            self.handle.set(spec.clone()).await.map_err(|error| chain(&error))?;
            *last_spec = Some((spec, now));
        }
        Ok(())
    }

    /// Gives the source of a restore its prepared data. The former member stops first, also if that fails.
    async fn install_restored(&self, state: &ClusterState, spec: &EtcdSpec) -> Result<(), String> {
        let id = state.etcd().node(&self.group.me()).and_then(|node_plan| node_plan.restore);
        let (Some(id), Some((restore, _))) = (id, state.etcd_restore()) else { return Ok(()) };
        if self.handle.status().borrow().generation == Some(spec.generation) {
            return Ok(());
        }
        // The restore stays in the plan, and the etcd of an earlier `musterd` may run with these data.
        let (dir, generation) = (self.etcd_dir.clone(), spec.generation);
        let data = tokio::task::spawn_blocking(move || dir.generation_state(generation)).await;
        if muster_boot::keeper::runs_inherited(NAME.as_str())
            && matches!(data, Ok(Ok(GenerationState::Intact(_))))
        {
            return Ok(());
        }
        self.handle.stop().await.map_err(|error| chain(&error))?;
        let (dir, spec) = (self.etcd_dir.clone(), spec.clone());
        let (staged, digest) =
            (RestoreFiles::new(&dir).data(id), SnapshotDigest(restore.request.digest));
        let install =
            tokio::task::spawn_blocking(move || install_staged(&dir, &spec, &staged, digest));
        let installed = install.await.map_err(|error| chain(&error))?;
        installed.map_err(|error| format!("{}; repeat `musterctl etcd restore`", chain(&error)))
    }

    fn publish_report(&self, state: &ClusterState, status: &EtcdStatus) {
        let Some(record) = state.etcd().node(&self.group.me()) else { return };
        let generation = record.generation;
        // A restart of this node makes neither the data absent nor the version another one.
        let reported = state.member(&self.group.me()).and_then(|member| member.etcd.as_ref());
        let reported = reported.filter(|reported| reported.generation == generation);
        // The unit reports the generation of its spec, which may differ from the plan's.
        let current = Some(status).filter(|status| status.generation == Some(generation));
        let last_data = || reported.map_or(EtcdDataState::Absent, |reported| reported.data);
        let data = current.map_or_else(last_data, |status| status.data);
        let version = current.and_then(|status| status.version);
        let version = version.map(|version| VersionText::from(version.to_string()));
        let version = version.or_else(|| reported.map(|reported| reported.version.clone()));
        let version = version.unwrap_or_else(|| self.binary.version.to_string().into());
        self.status.set_etcd_report(EtcdReport { generation, data, version });
    }

    fn publish(&self, status: EtcdStatus, blocked: Option<String>, leaves: Option<&Leaves>) {
        let leaves = leaves.map_or_default(Leaves::presented);
        self.unit.publish(PublishedUnit { status: status.unit, blocked, leaves });
    }
}

/// Returns the reason why the unit does not run what the plan assigns. `None` if it runs, or starts.
fn blocked(assignment: &EtcdAssignment, problem: Option<String>) -> Option<String> {
    if let Some(problem) = problem {
        return Some(format!("its etcd: {problem}"));
    }
    match assignment {
        EtcdAssignment::Nothing => Some("its assignment in the etcd plan".to_owned()),
        EtcdAssignment::Wait { reason, .. } => Some(reason.clone()),
        EtcdAssignment::Run { .. } => None,
    }
}

/// Returns the peer addresses of the voters on other nodes.
fn other_voters(state: &ClusterState, own: &Member) -> Vec<SocketAddr> {
    let is_other = |node| node != own.id && state.etcd().learner() != Some(&node);
    let others = etcd_clients::members(state).filter(|(node, _)| is_other(*node));
    others.map(|(_, client)| SocketAddr::new(client.ip(), ETCD_PEER_PORT)).collect()
}

/// Returns the oldest version among etcd's members, without learners. `None` until all have run.
fn agreed_version(state: &ClusterState) -> Option<ProgramVersion> {
    let is_learner =
        |phase| matches!(phase, EtcdMemberPhase::Waiting | EtcdMemberPhase::Learner { .. });
    let members = state.etcd().nodes().filter(|(_, node_plan)| !is_learner(node_plan.phase));
    let versions = members.map(|(node, node_plan)| {
        let report = state.member(node)?.etcd.as_ref()?;
        let has_run =
            report.generation == node_plan.generation && report.data == EtcdDataState::Present;
        has_run.then(|| report.version.parse()).flatten()
    });
    versions.collect::<Option<Vec<ProgramVersion>>>()?.into_iter().min()
}

/// Returns the desired state. `None` if the plan assigns nothing to run.
fn desired(state: &ClusterState, member: &Member) -> Option<DesiredMember> {
    let EtcdAssignment::Run { generation, initial_state: state, initial_cluster: members } =
        state.etcd().assignment(&member.id)
    else {
        return None;
    };
    let known_to_cluster = member.etcd.as_ref().is_some_and(|reported| {
        reported.generation == generation
            && matches!(reported.data, EtcdDataState::Present | EtcdDataState::Lost)
    });
    Some(DesiredMember { generation, state, members, known_to_cluster })
}

/// Returns the addresses in the certificates of a node's etcd: the host of its peer URL, by which the
/// other members know it, the one that it listens at and dials from, and those that the node announces.
fn certified_addresses(
    state: &ClusterState,
    member: &Member,
    local: Option<IpAddr>,
) -> Vec<IpAddr> {
    let host = state.etcd().node(&member.id).and_then(|node_plan| node_plan.peer.host());
    let own = host.map(|host| host.ip()).into_iter().chain(local).chain(ips(member));
    let mut addresses: Vec<IpAddr> = Vec::new();
    for ip in own {
        if !addresses.contains(&ip) && addresses.len() < MAX_ADDRESSES {
            addresses.push(ip);
        }
    }
    addresses
}

impl Leaves {
    fn issue(
        authority: &muster_pki::authority::Authority,
        member: &Member,
        addresses: Vec<IpAddr>,
        now: SystemTime,
    ) -> Result<Self, String> {
        let issue = |profile: &CertificateProfile| {
            let key = KeyPair::generate();
            let leaf = leaf::issue(authority, profile, &key.public(), now);
            leaf.map(|leaf| (leaf, key)).map_err(|error| chain(&error))
        };
        let name = member.name.clone();
        let common_name = etcd_clients::common_name(&member.id.short());
        Ok(Self {
            issued_at: now,
            server: issue(&CertificateProfile::EtcdServer {
                name: name.clone(),
                addresses: addresses.clone(),
            })?,
            peer: issue(&CertificateProfile::EtcdPeer {
                name: name.clone(),
                addresses: addresses.clone(),
            })?,
            client: issue(&CertificateProfile::EtcdClient {
                common_name,
                lifetime: PROBE_LIFETIME,
            })?,
            name,
            addresses,
        })
    }

    /// Returns the certificates that etcd presents, for this node's status.
    fn presented(&self) -> Vec<UnitCertificate> {
        let leaf = |name, leaf: &LeafCertificate| {
            let certificate = leaf.chain.first()?.clone();
            Some(UnitCertificate { name, authority: AuthorityKind::Etcd, certificate })
        };
        let leaves = [leaf("etcd-server", &self.server.0), leaf("etcd-peer", &self.peer.0)];
        leaves.into_iter().flatten().collect()
    }

    /// Returns true if a certificate must be replaced, or the member's names have changed.
    fn are_due(&self, member: &Member, addresses: &[IpAddr], now: SystemTime) -> bool {
        let leaves = [&self.server, &self.peer, &self.client];
        self.name != member.name
            || self.addresses != addresses
            || self.issued_at + leaf::ETCD_RENEWAL_AGE <= now
            || leaves.iter().any(|(leaf, _)| leaf.is_due(now))
    }

    fn credentials(&self, trusted: Vec<muster_pki::CertificateDer<'static>>) -> EtcdCredentials {
        let credential = |(leaf, key): &(LeafCertificate, KeyPair)| {
            CertificateWithKey::new(leaf.chain.clone(), key.to_pkcs8())
        };
        EtcdCredentials {
            authorities: TrustedAuthorities::new(trusted)
                .expect("one of them has issued the leaves"),
            server: credential(&self.server),
            peer: credential(&self.peer),
            client: credential(&self.client),
        }
    }
}
