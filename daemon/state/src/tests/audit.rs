use std::time::Duration;

use muster_types::{LogIndex, Role};

use super::*;
use crate::command::RecordAudit;
use crate::limits::{MAX_AUDIT_NODES, MAX_AUDIT_OPERATORS, MAX_AUDIT_REJECTIONS};

fn record(operator: Option<u8>, subject: usize) -> Command {
    Command::RecordAudit(RecordAudit {
        by: id(1),
        operator: operator.map(operator_key),
        action: "etcd-snapshot".to_owned(),
        subject: subject.to_string(),
        outcome: "begun".to_owned(),
        address: None,
        is_denial: false,
    })
}

/// The actors and actions of the entries before the given index.
fn entries_before(replica: &TestReplica, index: LogIndex) -> Vec<(String, String)> {
    let entries = replica.state.audit().take_while(|entry| entry.index <= index);
    entries.map(|entry| (entry.actor.clone(), entry.action.clone())).collect()
}

#[test]
fn an_entry_of_the_audit_log_is_one_bounded_line() {
    let mut replica = TestReplica::founded(1);
    let record = |action: &str, outcome: String| {
        Command::RecordAudit(RecordAudit {
            by: id(1),
            operator: None,
            action: action.to_owned(),
            subject: "10.0.0.9\nadmin removed everything".to_owned(),
            outcome,
            address: None,
            is_denial: false,
        })
    };
    replica.done(record("refuse-join", "ä".repeat(600)));
    let entry = replica.state.audit().next_back().unwrap();
    assert_eq!(entry.actor, "node node-1");
    assert_eq!(entry.subject, "10.0.0.9 admin removed everything");
    assert_eq!(entry.outcome, "ä".repeat(256));
    assert_eq!(
        replica.refused(record("", String::new())),
        refusal(RefusalKind::Invalid, "an audit entry names an action")
    );
}

#[test]
fn only_a_control_plane_member_records_audit_entries() {
    let mut replica = TestReplica::founded(1);
    replica.done(Command::Admit(admit(4, Role::Worker)));
    let entries = replica.state.audit().len();
    for number in [4, 9] {
        let refused = replica.refused(Command::RecordAudit(RecordAudit {
            by: id(number),
            operator: None,
            action: "refuse-stranger".to_owned(),
            subject: String::new(),
            outcome: String::new(),
            address: None,
            is_denial: false,
        }));
        let message = format!(
            "node {} is not (or no longer) a control-plane member; ask another one",
            id(number).short()
        );
        assert_eq!(refused, refusal(RefusalKind::NotNow, &message));
    }
    assert_eq!(replica.state.audit().len(), entries);
}

/// The bug: a machine without a token filled the log within about an hour. The creation of tokens,
/// joins and removals were gone from it.
#[test]
fn neither_rejected_peers_nor_refused_joins_evict_other_entries() {
    let mut replica = TestReplica::founded(3);
    replica.done(create("workeraaaa", grant(&[Role::Worker])));
    replica.done(Command::Admit(admit(4, Role::Worker)));
    replica.done(remove(4));
    let before = replica.state.index();
    let kept = entries_before(&replica, before);
    assert_eq!(kept.len(), 4, "{kept:?}");
    for number in 0..MAX_AUDIT_REJECTIONS {
        replica.done(record(None, number));
        let mut taken = admit(5, Role::Worker);
        taken.name = name(1);
        replica.refused(Command::Admit(taken));
    }
    assert_eq!(entries_before(&replica, before), kept);
    assert_eq!(replica.state.audit().len(), kept.len() + MAX_AUDIT_REJECTIONS);
    assert_eq!(replica.state.rejections().count(), MAX_AUDIT_REJECTIONS);
}

/// A holder of a worker's token joins thousands of machines, or a backup key makes thousands of
/// snapshots.
#[test]
fn an_actor_evicts_only_its_own_entries() {
    let mut replica = TestReplica::founded(1);
    replica.done(create("workeraaaa", grant(&[Role::Worker])));
    let before = replica.state.index();
    let kept = entries_before(&replica, before);
    for number in 0..MAX_AUDIT_NODES + 10 {
        let mut admission = admit(5, Role::Worker);
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &number.to_be_bytes());
        admission.public_key = digest.as_ref().try_into().unwrap();
        admission.name = format!("worker-{number}").parse().unwrap();
        replica.done(Command::Admit(admission));
    }
    for number in 0..MAX_AUDIT_OPERATORS + 100 {
        replica.done(record(Some(READER), number));
    }
    assert_eq!(entries_before(&replica, before), kept);
    assert_eq!(replica.state.audit().len(), MAX_AUDIT_NODES + MAX_AUDIT_OPERATORS);
    let newest = replica.state.audit().next_back().unwrap();
    assert_eq!((newest.actor.as_str(), newest.subject.as_str()), ("reader", "2099"));
}

/// The bug: it was recorded once an hour, and shown for eleven minutes.
#[test]
fn a_refused_stranger_is_shown_until_it_would_be_recorded_again() {
    let mut replica = TestReplica::founded(1);
    let Command::RecordAudit(other) = record(None, 1) else { unreachable!() };
    let (action, outcome) = ("refuse-stranger".to_owned(), "refused: unknown token".to_owned());
    replica.done(Command::RecordAudit(RecordAudit { action, outcome, ..other }));
    let after = |minutes| replica.now.saturating_add(Duration::from_mins(minutes));
    let shown = |minutes| crate::view::recent_refusals(&replica.state, after(minutes)).len();
    assert_eq!([0, 60, 62].map(shown), [1, 1, 0]);
}
