use std::collections::BTreeMap;

use muster_pki::authority::AuthorityKind::{Etcd, Machine};
use muster_types::Role;
use proptest::prelude::*;

use super::rollout::{cluster, control, grant, last, options, settle};
use crate::command::{ControlRollout, RolloutAction, StartRollout};
use crate::fixtures::*;
use crate::rollout::{Disruption, PauseReason, RolloutPhase};
use crate::rotation::{ReplacementKeys, RotatedKey, RotationPhase};
use crate::{ClusterState, Command, CommandOutcome, RefusalKind, codec};

fn rotate(nonce: u64, pauses: bool, operator: u8) -> Command {
    let Command::InstallAuthorities(new) = install(1, 1) else { unreachable!() };
    Command::StartRollout(Box::new(StartRollout {
        nonce,
        disruption: Disruption::Rotate {
            keys: [RotatedKey::Authority(Machine)].into(),
            phase: RotationPhase::Drop,
            pauses,
        },
        options: options(),
        nodes: vec![id(1)],
        by: by(operator),
        domains: Vec::new(),
        drains: Vec::new(),
        stage: None,
        replacement: Some(ReplacementKeys {
            authorities: new.authorities,
            cross_certificate: vec![7],
            encryption_key: None,
        }),
    }))
}

fn rotating(pauses: bool) -> TestReplica {
    let mut replica = cluster();
    replica.run(install(0, 1));
    assert_eq!(replica.refused(rotate(0, pauses, OPERATOR)).kind, RefusalKind::NotAllowed);
    replica.done(rotate(0, pauses, ADMIN));
    replica
}

fn resume(replica: &TestReplica) -> Command {
    Command::ControlRollout(ControlRollout {
        rollout: last(replica).id,
        action: RolloutAction::Resume,
        by: by(ADMIN),
    })
}

fn restart_all(replica: &mut TestReplica) {
    for node in 1..=5 {
        replica.done(grant(replica, node));
        replica.done(settle(replica, node, None));
    }
}

/// The bug: a pause or an abort was answered with "is over", and the rotation went on.
#[test]
fn the_id_of_an_earlier_phase_leads_to_the_current_one() {
    let mut replica = rotating(false);
    let first = last(&replica).id;
    restart_all(&mut replica);
    assert_ne!(last(&replica).id, first);
    assert_eq!(replica.state.current_phase(first), last(&replica).id);
}

#[test]
fn a_phase_that_waits_for_clients_changes_nothing_until_it_is_resumed() {
    let mut replica = rotating(true);
    let (both, etcd) = (replica.state.trusted(Machine), replica.state.trusted(Etcd));
    for expected in [both.clone(), vec![both[1].clone(), both[0].clone()]] {
        let late = grant(&replica, 1);
        restart_all(&mut replica);
        assert_eq!(last(&replica).phase, RolloutPhase::Paused(PauseReason::ForClients));
        assert_eq!(replica.restored().trusted(Machine), expected);
        assert_eq!(
            replica.refused(control(&replica, RolloutAction::Resume)).kind,
            RefusalKind::NotAllowed
        );
        let resume = resume(&replica);
        replica.done(resume.clone());
        assert_eq!(replica.run(resume), CommandOutcome::Unchanged);
        assert_eq!(replica.refused(late).kind, RefusalKind::Stale);
    }
    restart_all(&mut replica);
    assert_eq!((replica.state.rotation(), replica.state.rollout()), (None, None));
    assert_eq!(replica.state.trusted(Machine), both[1..]);
    assert_eq!(replica.state.trusted(Etcd), etcd);
}

/// The sample was written once: it has random keys.
#[test]
fn a_state_with_a_rotation_and_events_is_read_as_it_was_written() {
    let file = "state/state-with-rotation.hex";
    if std::env::var_os(muster_compat::BLESS).is_some() {
        let mut replica = rotating(true);
        restart_all(&mut replica);
        replica.done(super::events::samples()[0].1.clone());
        muster_compat::write_once(file, &codec::encode(&replica.state));
    }
    let state: ClusterState = codec::decode(&muster_compat::sample(file), "sample").unwrap();
    assert_eq!(state.rollout().unwrap().phase, RolloutPhase::Paused(PauseReason::ForClients));
    assert_eq!((state.trusted(Machine).len(), state.cross_certificates()), (2, &[vec![7]][..]));
    assert!(state.is_recorded_as_down(&id(1)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// A member reads the keys only when it starts, and a failed restart reads nothing.
    #[test]
    fn any_two_members_always_accept_each_other(steps in prop::collection::vec((0..60_u8, 1..=6_u8), 150)) {
        let mut replica = rotating(false);
        let old = replica.state.trusted(Machine)[..1].to_vec();
        let mut loaded: BTreeMap<_, _> = (1..=5).map(|node| (node, old.clone())).collect();
        for (nonce, (action, node)) in (1..).zip(steps) {
            let keys = replica.state.trusted(Machine);
            let command = match action {
                _ if replica.state.rotation().is_none() => break,
                _ if replica.state.rollout().is_none() => rotate(nonce, false, ADMIN),
                0 => control(&replica, RolloutAction::Abort { force: true }),
                1..4 => control(&replica, RolloutAction::Skip { node: id(node) }),
                4..10 => resume(&replica),
                10 => {
                    loaded.entry(6).or_insert(keys);
                    Command::Admit(admit(6, Role::Worker))
                }
                _ if replica.run(grant(&replica, node)) != CommandOutcome::Done => continue,
                11..14 => settle(&replica, node, Some("too old")),
                _ => {
                    loaded.insert(node, keys);
                    settle(&replica, node, None)
                }
            };
            replica.run(command);
            let accepts_all = |trusted: &Vec<_>| loaded.values().all(|other| trusted.contains(&other[0]));
            prop_assert!(loaded.values().all(accepts_all));
        }
    }
}

/// The bug: the next phase had the removed node, which no operator can skip.
#[test]
fn the_removal_of_the_last_waiting_node_begins_the_next_phase_without_it() {
    let mut replica = rotating(false);
    for node in 1..=4 {
        replica.done(grant(&replica, node));
        replica.done(settle(&replica, node, None));
    }
    replica.run(Command::Remove(crate::command::RemoveMember::new(id(5), by(ADMIN))));
    let nodes = &last(&replica).nodes;
    assert!(nodes.len() == 4 && nodes.iter().all(|node| node.node != id(5)), "{nodes:?}");
}
