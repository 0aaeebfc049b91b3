//! Rotation of the key for Secrets.

use muster_pki::encryption_key::EncryptionKey;

use super::rollout::{cluster, grant, last, observed, options, settle, step};
use crate::command::{ControlRollout, RemoveMember, RolloutAction, RolloutStep, StartRollout};
use crate::fixtures::*;
use crate::rollout::{Disruption, RolloutDecision, next_step};
use crate::rotation::{ReplacementKeys, RotatedKey, RotationPhase};
use crate::{ClusterState, Command, RefusalKind, TimestampedCommand, codec};

fn key(letter: &str) -> EncryptionKey {
    format!("{}=", letter.repeat(43)).parse().unwrap()
}

fn rotate(nonce: u64, letter: &str) -> Command {
    let Command::InstallAuthorities(new) = install(1, 1) else { unreachable!() };
    let (keys, phase) = ([RotatedKey::Secrets].into(), RotationPhase::Trust);
    let disruption = Disruption::Rotate { keys, phase, pauses: false };
    let start = StartRollout::new(nonce, disruption, options(), vec![id(1)], by(ADMIN));
    let encryption_key = Some(key(letter));
    let new = ReplacementKeys {
        authorities: new.authorities,
        cross_certificate: Vec::new(),
        encryption_key,
    };
    Command::StartRollout(Box::new(StartRollout { replacement: Some(new), ..start }))
}

/// Returns the letter of each key, with a 1 under the name of the first key.
fn keys(state: &ClusterState) -> String {
    let word = |(name, key): (String, &EncryptionKey)| {
        format!("{}{}", &key.expose()[..1], if name == key.fingerprint() { "" } else { "1" })
    };
    state.encryption_keys().into_iter().map(word).collect::<Vec<_>>().join(" ")
}

fn restart(replica: &mut TestReplica, nodes: &[u8]) {
    for node in nodes {
        replica.done(grant(replica, *node));
        replica.done(settle(replica, *node, None));
    }
}

/// Returns a cluster in the second phase of a rotation from E to I.
fn issuing() -> TestReplica {
    let mut replica = cluster();
    replica.run(install(0, 1));
    assert_eq!(replica.refused(rotate(1, "I")).kind, RefusalKind::Invalid, "without Kubernetes");
    replica.done(enable_kubernetes("10.244.0.0/16", 1));
    assert_eq!(replica.refused(rotate(1, "E")).kind, RefusalKind::Invalid, "the present key");
    replica.done(rotate(1, "I"));
    assert_eq!(keys(&replica.state), "E1 E I");
    restart(&mut replica, &[1, 2, 3]);
    replica
}

#[test]
fn the_old_key_stays_until_the_secrets_are_encrypted_again_however_the_phase_ends() {
    for is_removed in [false, true] {
        let mut replica = issuing();
        restart(&mut replica, &[1, 2]);
        let early = replica.refused(step(&replica, RolloutStep::Reencrypt));
        assert_eq!(early.kind, RefusalKind::Stale);
        if is_removed {
            replica.run(Command::Remove(RemoveMember::new(id(3), by(ADMIN))));
        } else {
            restart(&mut replica, &[3]);
        }
        assert_eq!(keys(&replica.restored()), "I E E1");
        if !is_removed {
            let mut observed = observed();
            let next = next_step(&replica.state, last(&replica), &observed, replica.now);
            assert_eq!(next, RolloutDecision::Propose(RolloutStep::Reencrypt));
            observed.nodes.get_mut(&id(3)).unwrap().waiting_for = Some("its etcd".to_owned());
            let next = next_step(&replica.state, last(&replica), &observed, replica.now);
            assert_eq!(next, RolloutDecision::Wait(vec!["node-3 waits for its etcd".to_owned()]));
        }
        replica.done(step(&replica, RolloutStep::Reencrypt));
        assert_eq!(keys(&replica.restored()), "I");
    }
}

#[test]
fn an_aborted_rotation_keeps_both_keys_and_continues_only_with_its_own() {
    let mut replica = issuing();
    restart(&mut replica, &[1, 2, 3]);
    let (rollout, action) = (last(&replica).id, RolloutAction::Abort { force: true });
    replica.done(Command::ControlRollout(ControlRollout { rollout, action, by: by(ADMIN) }));
    assert_eq!(replica.refused(rotate(2, "M")).kind, RefusalKind::Invalid);
    replica.done(rotate(2, "I"));
    assert_eq!(keys(&replica.state), "I E E1");
}

/// The sample was written once: it has random keys.
#[test]
fn a_state_with_two_keys_for_secrets_is_read_as_it_was_written() {
    let file = "state/state-with-two-encryption-keys.hex";
    if std::env::var_os(muster_compat::BLESS).is_some() {
        muster_compat::write_once(file, &codec::encode(&issuing().state));
    }
    assert_eq!(keys(&codec::decode(&muster_compat::sample(file), "sample").unwrap()), "I E E1");
}

/// The sample was written once: it has random keys.
#[test]
fn the_command_with_a_new_key_for_secrets_is_read_as_it_was_written() {
    let file = "state/command-start-rotation-with-keys.hex";
    if std::env::var_os(muster_compat::BLESS).is_some() {
        let stamped = TimestampedCommand { now: START, command: rotate(1, "I") };
        muster_compat::write_once(file, &codec::encode(&stamped));
    }
    let bytes = muster_compat::sample(file);
    let read: TimestampedCommand = codec::decode(&bytes, "sample").unwrap();
    assert_eq!(codec::encode(&read), bytes, "this build writes another encoding");
    let extended = muster_compat::with_new_fields_msgpack(&bytes, &[]);
    assert_eq!(codec::decode::<TimestampedCommand>(&extended, "sample").unwrap(), read);
    let Command::StartRollout(start) = read.command else { panic!("another command") };
    assert_eq!(start.replacement.unwrap().encryption_key, Some(key("I")));
}
