//! `members`: lists the cluster's members.

use clap::Args;
use muster_messages::hello::NodeRole;
use muster_messages::operator::{Member, MembersReply, member};
use serde::Serialize;

use super::failure::CommandFailure;
use super::watch::Watch;
use crate::client::ApiClient;
use crate::clock::format_span;
use crate::output::{Printer, Render, non_empty, or_dash, table};

/// List the members and their state
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl members\n  \
    musterctl members --watch 5s\n  \
    musterctl members -w -o json | jq --unbuffered -c .leader")]
pub(crate) struct Members {
    #[command(flatten)]
    watch: Watch,
}

impl Members {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        self.watch.run(out, async |out| show(api, out).await).await
    }
}

async fn show(api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
    let reply = api.list_members_with_releases().await?;
    Ok(out.show(&MembersView::from(reply))?)
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct MembersView {
    members: Vec<MemberView>,
    leader: Option<String>,
    stale: bool,
    #[serde(skip)]
    stale_for_ms: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct MemberView {
    pub(super) name: String,
    pub(super) id: String,
    pub(super) role: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    standby: bool,
    pub(super) address: String,
    pub(super) state: String,
    pub(super) raft: RaftView,
    pub(super) etcd: Option<String>,
    pub(super) version: String,
    /// `None` without `muster-init`, or if it is unknown.
    pub(super) release: Option<String>,
    pub(super) config_version: u64,
    last_seen_ms: Option<u64>,
}

#[derive(Debug, Serialize)]
pub(super) struct RaftView {
    pub(super) role: Option<String>,
    pub(super) voter: bool,
}

impl From<MembersReply> for MembersView {
    fn from(reply: MembersReply) -> Self {
        let MembersReply { members, leader, stale, stale_for_ms, .. } = reply;
        Self {
            members: members.into_iter().map(MemberView::from).collect(),
            leader: non_empty(leader),
            stale,
            stale_for_ms,
        }
    }
}

impl From<Member> for MemberView {
    fn from(member: Member) -> Self {
        let Member { name, id, role, address, state, version, .. } = member;
        let raft_role = non_empty(member::RaftRole::word_of(member.raft_role));
        Self {
            name,
            id,
            role: NodeRole::word_of(role),
            standby: member.is_standby,
            address,
            state: member::State::word_of(state),
            raft: RaftView { role: raft_role, voter: member.raft_voter },
            etcd: non_empty(member::EtcdMemberPhase::word_of(member.etcd)),
            version,
            release: non_empty(member.release),
            config_version: member.config_version,
            last_seen_ms: member.last_seen_ms,
        }
    }
}

impl MemberView {
    /// Time since the member was last heard of, as the answering node knows it.
    pub(super) fn seen(&self) -> String {
        match self.last_seen_ms {
            // Each member is probed by a few others, which report it.
            None | Some(10_000..) if self.state == "alive" => "by others".to_owned(),
            None => "never".to_owned(),
            Some(0..1000) => "now".to_owned(),
            Some(past) => format!("{} ago", format_span(past)),
        }
    }
}

/// Names the version of `musterd`, and the release if that has another number.
pub(super) fn version_cell(version: &str, release: Option<&str>) -> String {
    match release.filter(|release| *release != version) {
        Some(release) => format!("{version} (release {release})"),
        None => version.to_owned(),
    }
}

impl Render for MembersView {
    fn text(&self) -> String {
        let rows = self.members.iter().map(|m| {
            let raft = m.raft.role.clone().unwrap_or_default();
            [
                m.name.clone(),
                if m.standby { format!("{},standby", m.role) } else { m.role.clone() },
                or_dash(&m.address),
                m.state.clone(),
                or_dash(raft),
                or_dash(m.etcd.clone().unwrap_or_default()),
                version_cell(&m.version, m.release.as_deref()),
                m.config_version.to_string(),
                m.seen(),
                m.id.chars().take(10).collect(),
            ]
        });
        let heads =
            ["NAME", "ROLE", "ADDRESS", "STATE", "RAFT", "ETCD", "VERSION", "CONFIG", "SEEN", "ID"];
        table(heads, rows)
    }

    fn prose(&self) -> String {
        if !self.stale {
            return String::new();
        }
        let since = format_span(self.stale_for_ms);
        format!(
            "May be out of date: the node that answered has not heard from a leader for {since}."
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::testing::all_formats;

    #[test]
    fn members_are_shown_in_every_form() {
        let id = "a".repeat(52);
        let member = |name: &str| Member {
            is_standby: false,
            name: name.to_owned(),
            id: id.clone(),
            role: NodeRole::ControlPlane.into(),
            address: "10.0.0.1:50000".to_owned(),
            state: member::State::Alive.into(),
            raft_role: member::RaftRole::Leader.into(),
            raft_voter: true,
            etcd: member::EtcdMemberPhase::Voter.into(),
            version: "0.1.0".to_owned(),
            release: "0.1.0".to_owned(),
            config_version: 1,
            last_seen_ms: Some(312),
        };
        let worker = Member {
            role: NodeRole::Worker.into(),
            raft_role: 0,
            raft_voter: false,
            etcd: 0,
            release: "0.2.0".to_owned(),
            state: member::State::Down.into(),
            last_seen_ms: Some(75_000),
            ..member("worker-1")
        };
        let reply = MembersReply {
            members: vec![member("cp-1"), worker],
            leader: "cp-1".to_owned(),
            stale: false,
            stale_for_ms: 0,
            cluster_name: "demo".to_owned(),
            cluster_id: "b".repeat(52),
            key_holders: Vec::new(),
        };
        insta::assert_snapshot!(all_formats(&MembersView::from(reply.clone())));
        let stale =
            MembersReply { stale: true, stale_for_ms: 65_000, leader: String::new(), ..reply };
        insta::assert_snapshot!("stale", all_formats(&MembersView::from(stale)));
    }

    #[test]
    fn an_alive_member_that_others_probe_is_not_shown_as_silent() {
        let seen = |last_seen_ms| {
            let state = member::State::Alive.into();
            let member = Member { state, last_seen_ms, ..Member::default() };
            MembersView::from(MembersReply { members: vec![member], ..MembersReply::default() })
                .text()
        };
        assert!([None, Some(75_000)].map(seen).iter().all(|text| text.contains("by others")));
        assert!(seen(Some(5_000)).contains("5s ago"));
    }
}
