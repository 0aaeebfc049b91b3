use super::*;
use crate::client::AttemptFailureKind;
use crate::output::testing::all_formats;

#[test]
fn a_cluster_is_shown_in_every_form() {
    let etcd = Unit {
        name: "etcd".to_owned(),
        phase: unit::Phase::Running.into(),
        pid: 4711,
        restarts: 1,
        last_exit: "signal 9".to_owned(),
        ..Unit::default()
    };
    let node = NodeStatusReply {
        name: "cp-1".to_owned(),
        ready: true,
        version: "0.1.0".to_owned(),
        units: vec![etcd],
        clock_ms: 1_000,
        clock_offset_ms: -3,
        ..NodeStatusReply::default()
    };
    let gone = NodeStatusReply {
        name: "cp-2".to_owned(),
        unreachable: "no answer within 2 s".to_owned(),
        ..NodeStatusReply::default()
    };
    let view = StatusView {
        is_stale: false,
        applicants: Vec::new(),
        conditions: Vec::new(),
        paused_rollout: None,
        cluster_name: Some("demo".to_owned()),
        cluster_id: Some("x".repeat(52)),
        nodes: vec![node.into(), gone.into()],
        refused: vec![
            AuditEntry {
                time_ms: 1_700_000_000_000,
                subject: "node box4".to_owned(),
                outcome: "the token does not admit a control-plane node".to_owned(),
                ..AuditEntry::default()
            }
            .into(),
        ],
    };
    insta::assert_snapshot!(all_formats(&view));
}

#[test]
fn a_ready_node_shows_the_warnings_about_its_machine() {
    let node = NodeStatusReply {
        name: "cp-1".to_owned(),
        ready: true,
        machine_warnings: vec!["swap\nis on".to_owned()],
        ..NodeStatusReply::default()
    };
    let view = StatusView {
        is_stale: false,
        applicants: Vec::new(),
        conditions: Vec::new(),
        paused_rollout: None,
        cluster_name: Some("demo".to_owned()),
        cluster_id: Some("x".to_owned()),
        nodes: vec![node.into()],
        refused: Vec::new(),
    };
    assert_eq!(view.prose(), "Cluster demo (x)\nwarning: cp-1: swap is on");
}

#[test]
fn without_a_cluster_every_node_says_what_it_waits_for() {
    let waiting = UnformedNode {
        endpoint: "10.0.0.1".to_owned(),
        name: "cp-1".to_owned(),
        role: "control-plane".to_owned(),
        version: "0.1.0".to_owned(),
        waiting_for: "1 more control-plane node (2 of 3 are here)".to_owned(),
    };
    let attempt = FailedAttempt {
        endpoint: "10.0.0.3".to_owned(),
        why: "no answer".to_owned(),
        failure: AttemptFailureKind::NoAnswer,
    };
    let view = StatusView::without_cluster(vec![waiting], vec![attempt]);
    insta::assert_snapshot!(all_formats(&view));
}

#[test]
fn a_crashed_unit_shows_its_last_lines() {
    let last_lines = vec!["first".to_owned(), "the\tcause".to_owned()];
    let units = vec![Unit { name: "kubelet".to_owned(), last_lines, ..Unit::default() }];
    let node = NodeStatusReply { name: "cp-1".to_owned(), units, ..NodeStatusReply::default() };
    let view = StatusView::of(MembersReply::default(), vec![(String::new(), node)], Vec::new());
    let text = view.text().split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.ends_with("LAST LINES cp-1 kubelet first cp-1 kubelet the cause"), "{text}");
}

#[test]
fn a_node_that_was_not_asked_is_not_proposed_for_removal() {
    // Other versions send and compare these words, so they must not change.
    let unreachable = "not asked in time; raise --timeout".to_owned();
    let name = "worker-1".to_owned();
    let node = NodeView::from(NodeStatusReply { name, unreachable, ..Default::default() });
    assert_eq!(node.next_step(false), None);
    assert_eq!(node.waits_for(), NOT_ASKED);
}

#[test]
fn without_a_majority_the_advice_is_a_recovery() {
    let cluster = MembersReply {
        cluster_name: "demo".to_owned(),
        cluster_id: "x".to_owned(),
        stale: true,
        ..MembersReply::default()
    };
    let gone = NodeStatusReply {
        name: "cp-2".to_owned(),
        unreachable: "no answer".to_owned(),
        ..NodeStatusReply::default()
    };
    let prose = StatusView::of(cluster, vec![(String::new(), gone)], Vec::new()).prose();
    assert!(prose.ends_with("musterctl recover") && !prose.contains("remove"), "{prose}");
}

/// The bug: the advice was to remove the node with the only copy of acknowledged writes.
#[test]
fn a_node_that_has_stopped_itself_is_not_proposed_for_removal_or_recovery() {
    let step = |stop_reason: &str, is_stale| {
        let node = NodeStatusReply {
            name: "cp-2".to_owned(),
            unreachable: "no answer".to_owned(),
            stop_reason: stop_reason.to_owned(),
            ..NodeStatusReply::default()
        };
        NodeView::from(node).next_step(is_stale).unwrap()
    };
    for is_stale in [false, true] {
        let known = step("it has newer data", is_stale);
        assert!(!known.contains("remove") && !known.contains("recover"), "{known}");
        assert!(step("", is_stale).starts_with("try: read the log on cp-2"));
    }
}
