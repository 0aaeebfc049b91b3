//! The cluster's part in the maintenance mode of Muster OS: it tells the machine its admins, audits each action, and gives
//! the disruption slot to one that takes the node down.

use std::sync::Arc;
use std::time::Duration;

use muster_messages::AuditAction;
use muster_os::maintenance::access::Caller;
use muster_os::maintenance::clearance::{
    ActionEffect, ActionRecord, Clearance, SLOT_TIMEOUT, SOCKET,
};
use muster_os::stored::MachineDefinition;
use muster_os::system_disk::SystemDisk;
use muster_os::{admins, paths};
use muster_state::command::{RecordAudit, RequestId};
use muster_state::feature_level::SLOT_HOLDS;
use muster_state::rollout::{SlotOperation, maintenance_obstacle};
use muster_state::{AuditEntry, ObservedEvent, view};
use muster_types::error::chain;
use muster_types::{OperatorKey, Role};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::audit::{deferred, events};
use crate::config::host::blocking;
use crate::config::own_hold::OwnHold;
use crate::config::voters;
use crate::disruption::participant::Participant;
use crate::status::LocalNode;
use crate::status::readiness::DAMAGE_ADVICE;

const INTERVAL: Duration = Duration::from_secs(2);

/// Time limit for one record to be committed.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until `stop`. On another system it does nothing.
pub(crate) async fn run(own: Arc<Participant>, stop: CancellationToken) {
    if paths::is_muster_os() {
        let node = &own.node;
        let all = async { tokio::join!(follow_admins(node), serve(&own), record_waiting(node)) };
        stop.run_until_cancelled(Box::pin(all)).await;
    }
    stop.cancelled().await;
}

/// Keeps a removed admin out of the maintenance mode. Until a control-plane node has caught up, the admins on its disk are
/// newer than those of its state, and its store may not even open.
async fn follow_admins(node: &LocalNode) {
    let (is_worker, mut is_current, mut recorded) = (node.role == Role::Worker, false, None);
    loop {
        let admins: Vec<OperatorKey> = if let Some(group) = node.status.group() {
            is_current = is_current || group.catch_up_within(INTERVAL).await.is_ok();
            view::lasting_admins(&group.state()).collect()
        } else {
            let view = node.status.cluster_view().filter(|_| is_worker);
            view.iter().flat_map(|view| &view.admins).filter_map(|key| key.parse().ok()).collect()
        };
        if (is_worker || is_current) && recorded.as_ref() != Some(&admins) {
            let known = admins.clone();
            match blocking(move || record_admins(known, is_worker)).await {
                Ok(()) => recorded = Some(admins),
                Err(why) => warn!(why, "cannot record the admins for the maintenance mode"),
            }
        }
        sleep(INTERVAL).await;
    }
}

/// Without `admins`, those from before stay, and count only together with the console's code.
fn record_admins(admins: Vec<OperatorKey>, is_worker: bool) -> anyhow::Result<()> {
    let named = admins::named_in(&MachineDefinition::stored()?.node_file);
    SystemDisk::find()?.update_seed(|seed| {
        seed.has_stale_operators = is_worker || admins.is_empty();
        if !admins.is_empty() {
            seed.take_admins_of_cluster(admins, &named);
        }
    })
}

async fn serve(own: &Arc<Participant>) {
    std::fs::remove_file(SOCKET).ok(); // that of the process before
    let listener = match UnixListener::bind(SOCKET) {
        Ok(listener) => listener,
        Err(error) => {
            return warn!(
                error = chain(&error),
                "maintenance actions cannot take the disruption slot"
            );
        }
    };
    loop {
        if let Err(error) = async { answer(own, listener.accept().await?.0).await }.await {
            warn!(error = chain(&error), "cannot answer the agent of Muster OS");
            sleep(INTERVAL).await;
        }
    }
}

async fn answer(own: &Arc<Participant>, socket: UnixStream) -> std::io::Result<()> {
    let (mut socket, mut line) = (BufReader::new(socket), String::new());
    timeout(RECORD_TIMEOUT, socket.read_line(&mut line)).await??;
    let action: ActionRecord = serde_json::from_str(&line)?;
    let (clearance, hold) = match Box::pin(permit(own, action.effect)).await {
        Err(why) => (Clearance::Refused(why), None),
        Ok(hold) if record(&own.node, &action).await => (Clearance::Recorded, hold),
        Ok(hold) => (Clearance::Unrecorded, hold),
    };
    socket
        .write_all(
            format!(
                "{}
",
                serde_json::to_string(&clearance)?
            )
            .as_bytes(),
        )
        .await?;
    // This process is stopped next, after its pods. The leader frees the hold once the node's etcd answers again.
    if let Some(mut hold) = hold {
        tokio::select! {
            never = hold.keep() => match never {},
            _ = socket.read_line(&mut line) => {}
        }
    }
    Ok(())
}

/// Takes the slot for an action that stops this node, and checks that the others can do without it.
async fn permit(own: &Arc<Participant>, effect: ActionEffect) -> Result<Option<OwnHold>, String> {
    let node = &own.node;
    let Some(group) = node.status.group().filter(|_| effect >= ActionEffect::Stops) else {
        return Ok(None);
    };
    if node.status.get(|status| status.log_damage.is_some()) {
        return Err(format!("its Raft log is damaged, and the cluster needs it: {DAMAGE_ADVICE}"));
    }
    let mut hold = None;
    if group.state().feature_level() >= SLOT_HOLDS {
        let operation = SlotOperation::Restart { unit: "etcd".to_owned() };
        hold = OwnHold::take(group.clone(), operation, SLOT_TIMEOUT, || false).await?;
    }
    // Without a leader there is no observation, and the action may be the repair.
    let Ok(evidence) = voters::observe(&group).await else { return Ok(hold) };
    let is_lasting = effect == ActionEffect::Erases;
    match maintenance_obstacle(&group.state(), &evidence, &group.me(), is_lasting) {
        None => Ok(hold),
        Some(why) => {
            if let Some(hold) = hold {
                hold.free().await;
            }
            Err(why)
        }
    }
}

/// Records the actions that took place without a leader.
async fn record_waiting(node: &LocalNode) {
    loop {
        for action in blocking(|| Ok(ActionRecord::waiting())).await.unwrap_or_default() {
            if !record(node, &action).await {
                break;
            }
            blocking(move || action.forget())
                .await
                .unwrap_or_else(|why| warn!(why, "cannot delete an audited action"));
        }
        sleep(5 * INTERVAL).await;
    }
}

/// Returns true once the cluster has the action. A worker may not write the audit log, so it reports an event.
async fn record(node: &LocalNode, action: &ActionRecord) -> bool {
    let Caller { address, key, has_code, has_recovery_key } = action.caller;
    let proofs = match (has_code, has_recovery_key) {
        (_, true) => "the recovery key",
        (true, false) => "the code",
        (false, false) => "an admin's key",
    };
    let request = format!("{} on {}, from {address} with {proofs}", action.action, node.name);
    let recorded = async {
        if node.role == Role::Worker {
            return events::record(
                node,
                &ObservedEvent::Maintenance { request },
                action.time.cast_unsigned(),
            )
            .await;
        }
        let group = node.status.group()?;
        // Without a majority each attempt would leave an entry in the log.
        group.catch_up().await.ok()?;
        let id = RequestId::of(&[request.as_bytes(), &action.time.to_be_bytes()]);
        let entry = RecordAudit {
            by: group.me(),
            operator: key,
            action: AuditAction::OsMaintenance.as_str().to_owned(),
            subject: request,
            outcome: AuditEntry::BEGUN.to_owned(),
            address: Some(address),
            is_denial: false,
        };
        deferred::commit(&group, id, entry).await;
        Some(())
    };
    timeout(RECORD_TIMEOUT, recorded).await == Ok(Some(()))
}
