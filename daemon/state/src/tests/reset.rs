use std::time::Duration;

use muster_pki::identity::IdentityKey;
use muster_types::{OperatorRole, UnixMillis};

use super::*;
use crate::command::{ConsentToReset, FoundCluster, FoundingMember};
use crate::{OPERATOR_CHANGES, RESET_WINDOW, ResetConsent};

const NEW: u8 = 210;

/// A cluster whose nodes have real keys, at the level at which operators can change.
fn founded(founders: u8) -> (TestReplica, Vec<IdentityKey>) {
    let nodes: Vec<_> = (0..founders).map(|_| IdentityKey::generate()).collect();
    let founder = |(number, node): (u8, &IdentityKey)| FoundingMember {
        public_key: node.public_key(),
        name: name(number),
        addresses: vec![address(number)],
    };
    let found = FoundCluster { founders: (1..).zip(&nodes).map(founder).collect(), ..found(1) };
    let mut replica = TestReplica::new();
    replica.done(Command::FoundCluster(Box::new(found)));
    for (number, node) in (1..).zip(&nodes) {
        let mut report = report(number);
        report.node = node.node_id();
        report.feature_level = Some(OPERATOR_CHANGES);
        replica.done(Command::Report(report));
    }
    (replica, nodes)
}

fn consent(replica: &TestReplica, node: &IdentityKey, key: u8, given_at: UnixMillis) -> Command {
    let consent =
        ResetConsent { public_key: operator_key(key), name: format!("new-{key}"), given_at };
    let cluster = replica.state.birth().unwrap().cluster_id;
    let signature = node.sign(&consent.signed_bytes(&cluster)).to_vec();
    Command::ConsentToReset(ConsentToReset { node: node.node_id(), consent, signature })
}

fn is_admin(replica: &TestReplica, key: u8) -> bool {
    let operator = replica.state.operator(&operator_key(key));
    operator.is_some_and(|operator| operator.role == OperatorRole::Admin)
}

#[test]
fn a_majority_of_the_control_plane_makes_a_new_admin_and_no_fewer() {
    for (founders, needed) in [(1, 1), (3, 2), (5, 3)] {
        let (mut replica, nodes) = founded(founders);
        for (number, node) in (1..).zip(&nodes[..needed]) {
            assert!(!is_admin(&replica, NEW), "{number} of {founders}");
            let consent = consent(&replica, node, NEW, replica.now);
            assert_eq!(replica.run(consent.clone()), CommandOutcome::Done);
            assert_eq!(replica.run(consent), CommandOutcome::Unchanged, "a repetition");
        }
        assert!(is_admin(&replica, NEW));
        assert!(replica.state.pending_resets(replica.now).is_empty());
        let last = replica.state.audit().next_back().unwrap();
        assert_eq!(
            (last.actor.as_str(), last.action.as_str()),
            (format!("node node-{needed}").as_str(), "reset-operators")
        );
    }
}

#[test]
fn one_node_cannot_consent_twice_for_another_or_later() {
    let (mut replica, nodes) = founded(3);
    let now = replica.now;
    replica.done(consent(&replica, &nodes[0], NEW, now));
    let later = now.saturating_add(Duration::from_secs(1));
    replica.done(consent(&replica, &nodes[0], NEW, later));
    assert!(!is_admin(&replica, NEW), "one node has consented twice");

    let Command::ConsentToReset(mut forged) = consent(&replica, &nodes[0], NEW, later) else {
        unreachable!()
    };
    forged.node = nodes[1].node_id();
    let refused = replica.refused(Command::ConsentToReset(forged));
    assert_eq!(refused.kind, RefusalKind::NotAllowed, "{refused}");

    let recorded = consent(&replica, &nodes[1], NEW, now);
    replica.now = later.saturating_add(RESET_WINDOW);
    assert_eq!(replica.refused(recorded).kind, RefusalKind::NotNow, "a replay");
    replica.done(consent(&replica, &nodes[1], NEW, replica.now));
    assert!(!is_admin(&replica, NEW), "the first consent is too old");
    let pending = replica.state.pending_resets(replica.now);
    assert_eq!(pending.len(), 1);
    assert_eq!((pending[0].nodes.as_slice(), pending[0].needed), (&[nodes[1].node_id()][..], 2));
}

/// An attacker on one machine cannot prevent the reset either.
#[test]
fn consents_to_another_key_do_not_count_and_do_not_disturb() {
    let (mut replica, nodes) = founded(3);
    for node in &nodes[..2] {
        replica.done(consent(&replica, &nodes[2], 211, replica.now));
        replica.done(consent(&replica, node, NEW, replica.now));
    }
    assert!(is_admin(&replica, NEW) && !is_admin(&replica, 211));
    assert_eq!(replica.state.pending_resets(replica.now).len(), 1);
}

#[test]
fn a_worker_or_a_removed_node_has_no_say() {
    let (mut replica, nodes) = founded(3);
    replica.done(consent(&replica, &nodes[2], NEW, replica.now));
    replica.done(Command::Remove(crate::command::RemoveMember {
        force: true,
        ..crate::command::RemoveMember::new(nodes[2].node_id(), by(ADMIN))
    }));
    let refused = replica.refused(consent(&replica, &nodes[2], NEW, replica.now));
    assert_eq!(refused.kind, RefusalKind::NotNow);
    replica.done(consent(&replica, &nodes[0], NEW, replica.now));
    assert!(!is_admin(&replica, NEW), "of two nodes, both are needed");
}
