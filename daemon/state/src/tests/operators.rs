use std::time::Duration;

use muster_messages::OperatorMethod;
use muster_types::{DurationMillis, NodeSelector, OperatorRole, Role, UnixMillis};

use super::*;
use crate::OPERATOR_CHANGES;
use crate::command::{PutOperator, RemoveOperator};
use crate::permissions::AuthorizationError;

const BOB: u8 = 210;
const HOUR: Duration = Duration::from_hours(1);

/// Two founders, at the level at which operators can change.
fn founded() -> TestReplica {
    let mut replica = TestReplica::founded(2);
    for number in 1..=2 {
        let mut report = report(number);
        report.feature_level = Some(OPERATOR_CHANGES);
        replica.done(Command::Report(report));
    }
    replica
}

fn put(number: u8, role: OperatorRole) -> PutOperator {
    PutOperator {
        public_key: operator_key(number),
        name: format!("person-{number}"),
        role,
        nodes: [].into(),
        ttl: None,
        replaces: None,
        by: by(ADMIN),
    }
}

fn hours(hours: u64) -> DurationMillis {
    DurationMillis::from_millis(hours * 3_600_000)
}

/// The same operator with another access.
fn change(replica: &TestReplica, put: PutOperator) -> Command {
    let known = replica.state.operator(&put.public_key).unwrap();
    let (name, replaces) = (known.name.clone(), Some(known.changed_index));
    Command::PutOperator(PutOperator { name, replaces, ..put })
}

fn remove_operator(number: u8, actor: u8) -> Command {
    Command::RemoveOperator(RemoveOperator { public_key: operator_key(number), by: by(actor) })
}

fn can(
    replica: &TestReplica,
    operator: u8,
    call: OperatorMethod,
    node: u8,
    now: UnixMillis,
) -> Result<(), AuthorizationError> {
    replica.state.authorize(&operator_key(operator), call, Some(&id(node)), now).map(drop)
}

#[test]
fn an_operator_is_added_changed_and_removed_by_admins_only() {
    let mut replica = founded();
    let add = Command::PutOperator(put(BOB, OperatorRole::Reader));
    assert_eq!(replica.run(add.clone()), CommandOutcome::Done);
    assert_eq!(replica.run(add), CommandOutcome::Unchanged, "a repetition");
    let now = replica.now;
    can(&replica, BOB, OperatorMethod::Members, 1, now).unwrap();
    can(&replica, BOB, OperatorMethod::CreateToken, 1, now).unwrap_err();

    let promote = change(&replica, put(BOB, OperatorRole::Operator));
    assert_eq!(replica.run(promote.clone()), CommandOutcome::Done);
    assert_eq!(replica.run(promote.clone()), CommandOutcome::Unchanged, "a repetition");
    can(&replica, BOB, OperatorMethod::EtcdDefrag, 1, now).unwrap();

    for actor in [BOB, READER, OPERATOR, 99] {
        let add = PutOperator { by: by(actor), ..put(211, OperatorRole::Reader) };
        assert_eq!(replica.refused(Command::PutOperator(add)).kind, RefusalKind::NotAllowed);
        assert_eq!(replica.refused(remove_operator(ADMIN, actor)).kind, RefusalKind::NotAllowed);
    }
    assert_eq!(replica.run(remove_operator(BOB, ADMIN)), CommandOutcome::Done);
    assert_eq!(replica.run(remove_operator(BOB, ADMIN)), CommandOutcome::Unchanged);
    let gone = can(&replica, BOB, OperatorMethod::Members, 1, now);
    assert!(matches!(gone, Err(AuthorizationError::UnknownOperator { .. })));
    assert_eq!(replica.refused(promote).kind, RefusalKind::Stale, "it was removed meanwhile");
}

#[test]
fn a_change_of_an_operator_that_another_admin_has_changed_is_refused() {
    let mut replica = founded();
    replica.done(Command::PutOperator(put(BOB, OperatorRole::Reader)));
    let [one, other] =
        [OperatorRole::Operator, OperatorRole::Backup].map(|role| change(&replica, put(BOB, role)));
    assert_eq!(replica.run(one), CommandOutcome::Done);
    let refused = replica.refused(other);
    assert_eq!(refused.kind, RefusalKind::Stale);
    assert!(refused.message.contains("`musterctl operator list`"), "{refused}");
}

#[test]
fn names_and_keys_are_unique_and_bounded() {
    let mut replica = founded();
    replica.done(Command::PutOperator(put(BOB, OperatorRole::Reader)));
    let other_name = PutOperator { name: "bob".to_owned(), ..put(BOB, OperatorRole::Reader) };
    let same_name = PutOperator { name: "admin".to_owned(), ..put(211, OperatorRole::Reader) };
    let no_name = PutOperator { name: "a b".to_owned(), ..put(211, OperatorRole::Reader) };
    let no_time = PutOperator { ttl: Some(hours(0)), ..put(211, OperatorRole::Reader) };
    for (put, kind) in [
        (other_name, RefusalKind::Conflict),
        (same_name, RefusalKind::Conflict),
        (no_name, RefusalKind::Invalid),
        (no_time, RefusalKind::Invalid),
    ] {
        assert_eq!(replica.refused(Command::PutOperator(put)).kind, kind);
    }
}

#[test]
fn the_number_of_operators_is_bounded() {
    let mut replica = founded();
    let mut add = |number: u16| {
        let mut point = [2; 33];
        point[1..3].copy_from_slice(&number.to_be_bytes());
        let public_key = point[..].try_into().unwrap();
        let name = format!("person-{number}");
        replica.run(Command::PutOperator(PutOperator {
            public_key,
            name,
            ..put(BOB, OperatorRole::Reader)
        }))
    };
    // Three are of the founding.
    for number in 3..256 {
        assert_eq!(add(number), CommandOutcome::Done, "{number}");
    }
    let CommandOutcome::Refused(refused) = add(256) else { panic!("there is no bound") };
    assert_eq!(refused.kind, RefusalKind::Full);
}

/// Without an admin this could not be repaired.
#[test]
fn the_last_admin_for_all_nodes_that_does_not_expire_stays_as_it_is() {
    let mut replica = founded();
    let expiring = PutOperator { ttl: Some(hours(1)), ..put(210, OperatorRole::Admin) };
    let limited = PutOperator {
        nodes: [NodeSelector::Role(Role::ControlPlane)].into(),
        ..put(211, OperatorRole::Admin)
    };
    replica.done(Command::PutOperator(expiring.clone()));
    replica.done(Command::PutOperator(limited.clone()));
    let reduced = put(ADMIN, OperatorRole::Operator);
    let changes = [
        remove_operator(ADMIN, ADMIN),
        change(&replica, reduced.clone()),
        change(&replica, PutOperator { public_key: operator_key(ADMIN), ..expiring }),
        change(&replica, PutOperator { public_key: operator_key(ADMIN), ..limited }),
    ];
    for change in &changes {
        let refused = replica.refused(change.clone());
        assert_eq!(refused.kind, RefusalKind::LastAdmin, "{change:?}");
        assert!(refused.message.contains("admin is the last admin"), "{refused}");
    }
    replica.done(Command::PutOperator(put(212, OperatorRole::Admin)));
    let reduce = change(&replica, reduced);
    assert_eq!(replica.run(reduce), CommandOutcome::Done);
    assert_eq!(replica.refused(remove_operator(212, 212)).kind, RefusalKind::LastAdmin);
}

#[test]
fn access_ends_by_the_clusters_time_also_after_that_was_wrong() {
    let mut replica = founded();
    let add = |number| PutOperator { ttl: Some(hours(1)), ..put(number, OperatorRole::Reader) };
    replica.done(Command::PutOperator(add(BOB)));
    let right = replica.now;
    let members = OperatorMethod::Members;
    can(&replica, BOB, members, 1, right.saturating_add(HOUR / 2)).unwrap();
    let late = can(&replica, BOB, members, 1, right.saturating_add(HOUR));
    assert_eq!(late, Err(AuthorizationError::Expired { name: "person-210".to_owned() }));

    replica.now = right.saturating_add(HOUR * 100_000);
    replica.done(Command::PutOperator(add(211)));
    replica.now = right;
    replica.run(Command::Barrier);
    can(&replica, 211, members, 1, right.saturating_add(HOUR / 2)).unwrap();
    can(&replica, 211, members, 1, right.saturating_add(HOUR * 2)).unwrap_err();
}

/// A guest could otherwise stay for good.
#[test]
fn access_that_ends_gives_none_that_lasts_longer() {
    let mut replica = founded();
    let guest = PutOperator { ttl: Some(hours(2)), ..put(BOB, OperatorRole::Admin) };
    replica.done(Command::PutOperator(guest));
    for (ttl, is_allowed) in [(Some(hours(1)), true), (Some(hours(3)), false), (None, false)] {
        let add = PutOperator { ttl, by: by(BOB), ..put(211, OperatorRole::Reader) };
        let outcome = replica.run(Command::PutOperator(add));
        assert_eq!(outcome == CommandOutcome::Done, is_allowed, "{ttl:?}: {outcome:?}");
        replica.run(remove_operator(211, ADMIN));
    }
}

#[test]
fn an_operator_that_is_limited_to_nodes_reads_the_cluster_and_calls_about_its_nodes() {
    let mut replica = founded();
    replica.done(Command::Admit(admit(7, Role::Worker)));
    let nodes = [NodeSelector::Name(name(1)), NodeSelector::Role(Role::Worker)];
    let limited = PutOperator { nodes: nodes.into(), ..put(BOB, OperatorRole::Admin) };
    replica.done(Command::PutOperator(limited));
    let now = replica.now;
    for (call, node, is_allowed) in [
        (OperatorMethod::Members, 2, true),
        (OperatorMethod::EtcdDefrag, 1, true),
        (OperatorMethod::EtcdDefrag, 7, true),
        (OperatorMethod::EtcdDefrag, 2, false),
        (OperatorMethod::EtcdDefrag, 99, false),
        (OperatorMethod::CreateToken, 1, false),
        (OperatorMethod::AddOperator, 1, false),
    ] {
        let outcome = can(&replica, BOB, call, node, now);
        assert_eq!(outcome.is_ok(), is_allowed, "{} about {node}: {outcome:?}", call.as_str());
    }
    let create = Command::PutOperator(PutOperator { by: by(BOB), ..put(211, OperatorRole::Admin) });
    assert_eq!(replica.refused(create).kind, RefusalKind::NotAllowed);
}

#[test]
fn operators_do_not_change_before_every_node_can_read_it() {
    let mut replica = TestReplica::founded(1);
    let add = Command::PutOperator(put(BOB, OperatorRole::Reader));
    assert_eq!(replica.refused(add).kind, RefusalKind::NotEnabled);
}
