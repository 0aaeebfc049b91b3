use muster_types::{ClusterId, FeatureLevel, Role, Timeline};

use super::*;
use crate::command::RaiseFeatureLevel;
use crate::fixtures::{ADMIN, TestReplica, address, admit, by, create, grant, id, key, report};
use crate::{Command, MemberReport};

fn notice(cluster: u8) -> GiveWayNotice {
    let cluster = ClusterId::from_bytes([cluster; 32]);
    GiveWayNotice { cluster, signer: key(1), signature: vec![3; 64] }
}

fn give_way() -> Command {
    let to = ClusterId::from_bytes([9; 32]);
    Command::GiveWay(Box::new(GiveWay { notice: notice(7), to, addresses: vec![address(9)] }))
}

fn absorb(cluster: u8, nodes: &[u8]) -> Command {
    let nodes = nodes.iter().copied().map(id).collect();
    let members = FormerMembers { notice: notice(cluster), nodes };
    Command::AbsorbCluster(Box::new(AbsorbCluster { members, by: id(1) }))
}

pub(crate) fn samples() -> [(&'static str, Command); 2] {
    [("absorb-cluster", absorb(8, &[20])), ("give-way", give_way())]
}

fn claim() -> Command {
    Command::RecordAudit(RecordAudit::claim(id(2), "a first contact".to_owned()))
}

fn report_levels(replica: &mut TestReplica, level: FeatureLevel) {
    for number in 1..=3 {
        let feature_level = Some(level);
        replica.done(Command::Report(MemberReport { feature_level, ..report(number) }));
    }
}

pub(crate) fn unclaimed() -> TestReplica {
    let mut replica = TestReplica::founded(3);
    report_levels(&mut replica, MERGING);
    assert_eq!(replica.restored().standing(), Standing::Unclaimed);
    replica
}

fn assert_never_gives_way(mut replica: TestReplica) {
    assert_eq!(replica.refused(give_way()).kind, RefusalKind::Conflict);
    assert_eq!(replica.restored().standing(), Standing::Claimed);
}

#[test]
fn a_claim_is_recorded_once_and_excludes_giving_way() {
    let mut replica = unclaimed();
    replica.done(claim());
    replica.done(claim());
    assert_eq!(replica.state.audit().filter(|entry| entry.action == "claim-cluster").count(), 1);
    assert_never_gives_way(replica);
}

#[test]
fn giving_way_excludes_a_claim_and_any_change_of_the_members_to_hand_over() {
    let mut replica = unclaimed();
    assert_eq!(replica.state.notice_for(&id(2)), None);
    replica.done(give_way());
    assert_eq!(replica.run(give_way()), CommandOutcome::Unchanged);
    for command in [claim(), Command::Admit(admit(4, Role::Worker)), absorb(8, &[20])] {
        assert_eq!(replica.refused(command).kind, RefusalKind::NotNow);
    }
    let state = replica.restored();
    assert_eq!(state.standing(), Standing::GaveWay);
    assert_eq!([2, 4].map(|number| state.notice_for(&id(number))), [Some(&notice(7)), None]);
}

#[test]
fn a_claim_before_the_first_feature_level_counts() {
    let mut replica = TestReplica::founded(3);
    assert_eq!(replica.refused(give_way()).kind, RefusalKind::NotEnabled);
    replica.done(claim());
    report_levels(&mut replica, MERGING);
    assert_never_gives_way(replica);
}

#[test]
fn a_cluster_that_was_founded_at_a_lower_level_recovered_or_changed_never_gives_way() {
    let mut older = TestReplica::founded(3);
    report_levels(&mut older, FeatureLevel(6));
    assert_eq!(older.state.standing(), Standing::Claimed);
    report_levels(&mut older, MERGING);
    older.done(Command::RaiseFeatureLevel(RaiseFeatureLevel { level: MERGING, by: by(ADMIN) }));
    assert_never_gives_way(older);

    let mut recovered = unclaimed();
    recovered.state.timeline = Timeline(1);
    assert_never_gives_way(recovered);

    let mut changed = unclaimed();
    changed.done(create("joinaaaaaa", grant(&[Role::Worker])));
    assert_never_gives_way(changed);
}

#[test]
fn former_members_are_recorded_in_parts_and_within_bounds() {
    let mut replica = unclaimed();
    replica.done(absorb(8, &[20, 21]));
    replica.done(absorb(8, &[21, 22]));
    assert_eq!(replica.run(absorb(8, &[20, 22])), CommandOutcome::Unchanged);
    let state = replica.restored();
    assert_eq!([22, 23].map(|number| state.notice_for(&id(number))), [Some(&notice(8)), None]);

    // The list is no order to a member.
    replica.done(absorb(9, &[2]));
    assert_eq!(replica.state.notice_for(&id(2)), None);

    for cluster in 10..=u8::MAX {
        replica.done(absorb(cluster, &[30]));
    }
    assert_eq!(replica.state.absorbed().count(), MAX_FORMER_CLUSTERS);
}
