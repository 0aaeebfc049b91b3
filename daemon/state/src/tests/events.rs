use muster_types::{LogIndex, Role};

use crate::command::{AdmitMember, MemberReport, RaiseFeatureLevel, RecordEvent};
use crate::fixtures::*;
use crate::{Command, CommandOutcome, ObservedEvent, limits, view};

fn record(node: u8, event: ObservedEvent, nonce: usize) -> Command {
    Command::RecordEvent(RecordEvent { node: id(node), event, nonce: nonce as u64 })
}

/// Each kind of event, for the tests of encodings.
pub(crate) fn samples() -> [(&'static str, Command); 11] {
    let text = str::to_owned;
    [
        ("event-node-down", ObservedEvent::NodeDown),
        ("event-node-up", ObservedEvent::NodeUp),
        ("event-leader-elected", ObservedEvent::LeaderElected),
        ("event-node-started", ObservedEvent::NodeStarted { version: "0.1.0".into() }),
        ("event-node-stopped", ObservedEvent::NodeStopped { reason: text("a full disk") }),
        ("event-unit-started", ObservedEvent::UnitStarted { unit: text("etcd") }),
        (
            "event-unit-exited",
            ObservedEvent::UnitExited { unit: text("etcd"), reason: text("killed") },
        ),
        ("event-config-drift", ObservedEvent::ConfigDrift { path: text("/etc/motd") }),
        ("event-maintenance", ObservedEvent::Maintenance { request: text("logs") }),
        ("event-pods-withdrawn", ObservedEvent::PodsWithdrawn { pods: text("2") }),
        ("event-pods-restored", ObservedEvent::PodsRestored { pods: text("2") }),
    ]
    .map(|(name, event)| (name, record(1, event, 7)))
}

#[test]
fn neither_a_retry_nor_a_new_leader_repeats_an_event() {
    let mut replica = TestReplica::with_etcd(3);
    let (cursor, audited) = (replica.state.index(), replica.state.audit().len());
    assert_eq!(replica.run(record(2, ObservedEvent::NodeUp, 1)), CommandOutcome::Unchanged);
    replica.done(record(2, ObservedEvent::NodeDown, 2));
    replica.done(record(1, ObservedEvent::LeaderElected, 3));
    replica.state = replica.restored();
    for repeated in [
        record(1, ObservedEvent::LeaderElected, 3),
        record(2, ObservedEvent::NodeDown, 4),
        record(9, ObservedEvent::NodeDown, 5),
    ] {
        assert_eq!(replica.run(repeated), CommandOutcome::Unchanged);
    }
    replica.done(record(2, ObservedEvent::NodeUp, 6));
    let actions: Vec<_> =
        replica.state.events_after(cursor).iter().map(|event| event.action.as_str()).collect();
    assert_eq!(actions, ["node-down", "leader-elected", "node-up"]);
    assert_eq!(replica.state.audit().len(), audited);
}

#[test]
fn a_slow_reader_misses_nothing_until_the_ring_wraps_and_is_notified_then() {
    let mut replica = TestReplica::with_etcd(3);
    replica.done(record(2, ObservedEvent::NodeDown, 0));
    let mut cursor = replica.state.index();
    let first = cursor;
    for nonce in 1..limits::MAX_OBSERVATIONS + 20 {
        replica.done(record(1, ObservedEvent::LeaderElected, nonce));
        if nonce % 10 == 0 {
            let page = view::events_after(&replica.state, cursor, 3).unwrap();
            let read: Vec<_> = page.entries.iter().map(|entry| entry.index - cursor.0).collect();
            assert_eq!((read, page.is_incomplete), (vec![1, 2, 3], false));
            cursor = LogIndex(page.index);
        }
    }
    assert!(view::events_after(&replica.state, first, 3).unwrap().is_incomplete);
    let kept = replica.state.events_after(LogIndex(first.0 - 1));
    assert_eq!((kept.len(), kept[0].action.as_str()), (limits::MAX_OBSERVATIONS, "node-down"));
}

/// Only the log of the node itself showed that it had moved.
#[test]
fn a_change_of_address_is_an_event_from_the_third_level_on() {
    let events_of_moves = |mut replica: TestReplica| -> Vec<String> {
        replica.run(Command::Admit(admit(4, Role::Worker)));
        let cursor = replica.state.index();
        // The second report changes only a later address.
        for addresses in [vec![address(14), address(4)], vec![address(14)]] {
            replica.done(Command::Report(MemberReport { addresses, ..report(4) }));
        }
        replica.run(Command::Admit(AdmitMember {
            addresses: vec![address(24)],
            ..admit(4, Role::Worker)
        }));
        let events = replica.state.events_after(cursor);
        events.iter().map(|e| format!("{}: {} {}", e.actor, e.action, e.subject)).collect()
    };
    assert_eq!(
        events_of_moves(TestReplica::with_etcd(3)),
        [
            "node node-4: address-changed from 10.0.0.4:50000 to 10.0.0.14:50000",
            "node node-4: address-changed from 10.0.0.14:50000 to 10.0.0.24:50000",
        ]
    );
    assert_eq!(events_of_moves(TestReplica::founded(3)), [""; 0]);
}

#[test]
fn the_reason_for_a_stop_lasts_until_the_next_start_and_replaces_the_advice_to_remove() {
    let mut replica = TestReplica::with_etcd(3);
    let level = crate::feature_level::STOP_REASONS;
    for number in 1..=3 {
        replica
            .done(Command::Report(MemberReport { feature_level: Some(level), ..report(number) }));
    }
    replica.done(Command::RaiseFeatureLevel(RaiseFeatureLevel { level, by: by(ADMIN) }));
    assert!(replica.state.advice_for_silent(&id(2)).contains("node remove node-2"));
    replica.done(record(2, ObservedEvent::NodeStopped { reason: "newer\ndata".to_owned() }, 1));
    // Gossip may find the node alive for a moment after its notice.
    replica.done(record(2, ObservedEvent::NodeDown, 2));
    replica.done(record(2, ObservedEvent::NodeUp, 3));
    replica.state = replica.restored();
    assert_eq!(replica.state.stop_reason(&id(2)), Some("newer data"));
    assert_eq!(replica.state.stop_reason(&id(1)), None);
    assert!(!replica.state.advice_for_silent(&id(2)).contains("remove"));
    replica.done(record(2, ObservedEvent::NodeStarted { version: "0.3.0".into() }, 4));
    assert_eq!(replica.state.stop_reason(&id(2)), None);
}
