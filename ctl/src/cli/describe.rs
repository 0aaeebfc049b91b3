//! `describe`: everything that the cluster knows about one node.

use std::time::{Duration, SystemTime};

use clap::Args;
use muster_messages::operator::{
    AuditEntry, ListAuditReply, ListAuditRequest, NodeConfigStatus, NodeStatusReply,
};
use muster_types::error::chain;
use serde::Serialize;

use super::audit::EntryView;
use super::failure::{CommandError as _, CommandFailure, ExitCode};
use super::members::MemberView;
use super::status::NodeView;
use super::{candidates, parse};
use crate::client::{ApiClient, CallError, NodeAnswers};
use crate::clock::{format_relative, now};
use crate::output::{Printer, Render, or_dash, table};

/// Number of entries of the audit log to show.
const MAX_CHANGES: usize = 10;

/// Show one node: its membership, what it waits for, its units, certificates and latest changes
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl describe cp-1\n  \
    musterctl describe worker-2 -o json")]
pub(crate) struct Describe {
    /// Name or node id of the member
    #[arg(value_name = "NODE", value_parser = parse::node, add = candidates::members())]
    node: String,
}

impl Describe {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = "describe the node";
        api.select_node(self.node.clone());
        let names = api.fix_selected_nodes(what).await?;
        let members = api.list_members_with_releases().await?.members;
        let member = members.into_iter().find(|member| names.contains(&member.name));
        let member = member.ok_or_else(|| api.invalid_reply("the member is not listed"))?;
        let status = match api.status_of_selected(what).await {
            Ok(NodeAnswers { answers, .. }) => answers.into_iter().next().map(|(_, status)| status),
            Err(error) if error.exit_code() == ExitCode::Unreachable => {
                let unreachable = chain(&error).lines().next().unwrap_or_default().to_owned();
                Some(NodeStatusReply { unreachable, ..NodeStatusReply::default() })
            }
            Err(error) => return Err(error.into()),
        };
        let mut status = status.unwrap_or_default();
        let (changes, failure) = match fetch_changes(api, &member.name).await {
            Ok(changes) => (changes, None),
            Err(error) => (Vec::new(), Some(error.into())),
        };
        let shown = out.show(&NodeDetails {
            now: now(),
            member: member.into(),
            config: status.config.take().map(ConfigView::from),
            status: status.into(),
            changes: changes.into_iter().map(EntryView::from).collect(),
        });
        super::answers::verdict(shown, failure, out)
    }
}

/// Fetches the latest entries of the audit log that are about a node, or by it.
async fn fetch_changes(api: &mut ApiClient, node: &str) -> Result<Vec<AuditEntry>, CallError> {
    let message = ListAuditRequest { limit: 0 };
    let reply = api.list_audit("show the audit log", message).await?;
    let ListAuditReply { mut entries, .. } = reply;
    entries.retain(|entry| names(&entry.subject, node) || names(&entry.actor, node));
    entries.drain(..entries.len().saturating_sub(MAX_CHANGES));
    Ok(entries)
}

/// Returns true if a node's name is one of the words.
fn names(text: &str, node: &str) -> bool {
    text.split([' ', ',']).any(|word| word == node)
}

#[derive(Debug, Serialize)]
struct NodeDetails {
    #[serde(skip)]
    now: SystemTime,
    member: MemberView,
    status: NodeView,
    /// None for a node that does not answer, or knows no configuration yet.
    config: Option<ConfigView>,
    /// Entries of the audit log, oldest first.
    changes: Vec<EntryView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ConfigView {
    version: u64,
    /// Settings that the node could not make.
    problems: Vec<String>,
    /// Units that run with the flags of an earlier version.
    pending_restarts: Vec<String>,
}

impl From<NodeConfigStatus> for ConfigView {
    fn from(status: NodeConfigStatus) -> Self {
        let NodeConfigStatus { version, mut problems, outdated_units, .. } = status;
        // A node lists its outdated units among the problems too.
        problems.retain(|problem| !outdated_units.contains(&problem.path));
        let problems = problems.into_iter().map(|one| format!("{}: {}", one.path, one.message));
        Self { version, problems: problems.collect(), pending_restarts: outdated_units }
    }
}

impl NodeDetails {
    fn facts(&self) -> String {
        let (member, status) = (&self.member, &self.status);
        let voter = if member.raft.voter { "voter" } else { "no voter" };
        let raft = member.raft.role.as_ref().map(|role| format!("{role}, {voter}"));
        let config = self.config.as_ref().map(|config| {
            let problems = config.problems.iter().map(|problem| format!("; {problem}"));
            let pending = config
                .pending_restarts
                .iter()
                .map(|unit| format!("; {unit} needs `musterctl config rollout`"));
            format!("version {}{}", config.version, problems.chain(pending).collect::<String>())
        });
        let clock = status.clock_offset_ms.map(|offset| format!("{offset:+} ms"));
        let release = status.release.as_ref().or(member.release.as_ref());
        let fsync = status.disk_commit_us.map(|us| format!("{:.1?}", Duration::from_micros(us)));
        let facts = [
            ("name", member.name.clone()),
            ("id", member.id.clone()),
            ("role", member.role.clone()),
            ("address", or_dash(&member.address)),
            ("version", or_dash(&member.version)),
            ("release", or_dash(release.cloned().unwrap_or_default())),
            ("state", format!("{}, seen {}", member.state, member.seen())),
            ("waits for", status.waits_for()),
            ("raft", or_dash(raft.unwrap_or_default())),
            ("etcd", or_dash(member.etcd.clone().unwrap_or_default())),
            ("config", or_dash(config.unwrap_or_default())),
            ("fsync", or_dash(fsync.unwrap_or_default())),
            ("clock", or_dash(clock.unwrap_or_default())),
        ];
        facts.map(|(name, value)| format!("{name:<9}  {value}")).join("\n")
    }
}

impl Render for NodeDetails {
    fn text(&self) -> String {
        let units = self.status.units.iter().map(|unit| {
            [
                unit.name.clone(),
                unit.phase.clone(),
                unit.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string()),
                unit.restarts.to_string(),
                or_dash(unit.last_exit.clone().unwrap_or_default()),
            ]
        });
        let units = table(["UNIT", "STATE", "PID", "RESTARTS", "LAST EXIT"], units);
        let leaves = self.status.leaves.iter().map(|leaf| {
            let [expires, renews] =
                [leaf.not_after_ms, leaf.renew_at_ms].map(|at| format_relative(at, self.now));
            [leaf.name.clone(), leaf.authority.clone(), expires, renews]
        });
        let leaves = table(["CERTIFICATE", "AUTHORITY", "EXPIRES", "RENEWS"], leaves);
        let changes = self.changes.iter().map(|entry| {
            let [time, actor, _, action, subject, outcome] = entry.columns();
            [time, actor, action, subject, outcome]
        });
        let changes = table(["TIME", "ACTOR", "ACTION", "SUBJECT", "OUTCOME"], changes);
        [self.facts(), units, leaves, changes].join("\n\n")
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::hello::NodeRole;
    use muster_messages::operator::{ConfigProblem, Leaf, Member, Unit, member, unit};

    use super::*;
    use crate::output::testing::all_formats;

    #[test]
    fn a_node_is_described_in_every_form() {
        let member = Member {
            is_standby: false,
            name: "cp-1".to_owned(),
            id: "a".repeat(52),
            role: NodeRole::ControlPlane.into(),
            address: "10.0.0.1:50000".to_owned(),
            state: member::State::Alive.into(),
            raft_role: member::RaftRole::Leader.into(),
            raft_voter: true,
            etcd: member::EtcdMemberPhase::Voter.into(),
            version: "0.1.0".to_owned(),
            release: "0.2.0".to_owned(),
            config_version: 2,
            last_seen_ms: Some(0),
        };
        let etcd = Unit {
            name: "etcd".to_owned(),
            phase: unit::Phase::Running.into(),
            pid: 4711,
            ..Unit::default()
        };
        let leaf = Leaf {
            name: "node".to_owned(),
            not_after_ms: 1_700_086_400_000,
            renew_at_ms: 1_700_043_200_000,
            ..Leaf::default()
        };
        let status = NodeStatusReply {
            ready: true,
            units: vec![etcd],
            leaves: vec![leaf],
            clock_offset_ms: -3,
            disk_commit_us: Some(2_400),
            ..NodeStatusReply::default()
        };
        let entry = AuditEntry {
            time_ms: 1_700_000_000_000,
            actor: "cluster".to_owned(),
            action: "etcd-started".to_owned(),
            subject: "node cp-1".to_owned(),
            outcome: "ok".to_owned(),
            ..AuditEntry::default()
        };
        insta::assert_snapshot!(all_formats(&NodeDetails {
            now: SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000),
            member: member.into(),
            status: status.into(),
            config: Some(NodeConfigStatus { version: 2, ..NodeConfigStatus::default() }.into()),
            changes: vec![entry.into()],
        }));
    }

    #[test]
    fn a_pending_restart_is_not_listed_as_a_problem() {
        let view = ConfigView::from(NodeConfigStatus {
            problems: vec![ConfigProblem { path: "kubelet".to_owned(), ..Default::default() }],
            outdated_units: vec!["kubelet".to_owned()],
            ..NodeConfigStatus::default()
        });
        assert_eq!((view.problems.len(), view.pending_restarts.len()), (0, 1));
    }

    #[test]
    fn an_entry_is_about_a_node_that_it_names_as_a_whole() {
        assert!(names("etcd of cp-1", "cp-1") && names("node cp-1", "cp-1"));
        assert!(!names("node cp-10", "cp-1") && !names("token cp-1x", "cp-1"));
    }
}
