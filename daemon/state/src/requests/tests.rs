use std::collections::BTreeSet;

use muster_messages::operator::ApplyConfigReply;
use muster_types::{ConfigVersion, FeatureLevel};
use proptest::prelude::*;
use prost::Message as _;

use super::*;
use crate::command::ApplyConfig;
use crate::feature_level::REQUEST_IDS;
use crate::fixtures::{ADMIN, TestReplica, by, id, install, report};
use crate::{Command, MemberReport};

fn replica_at(level: FeatureLevel) -> TestReplica {
    let mut replica = TestReplica::founded(1);
    replica.done(Command::Report(MemberReport { feature_level: Some(level), ..report(1) }));
    replica
}

fn once(replica: &TestReplica, number: u64, command: Command, reply: &[u8]) -> Command {
    let (id, known_index) = (RequestId(0, number), replica.state.index());
    let reply = Some(reply.to_vec());
    Command::Once(Box::new(IdentifiedCommand { id, known_index, command, reply }))
}

fn config(value: u64, base: Option<u64>) -> Command {
    Command::ApplyConfig(Box::new(ApplyConfig {
        files: [("a.yaml".to_owned(), format!("# {value}"))].into(),
        base: base.map(ConfigVersion),
        trial: None,
        message: String::new(),
        by: by(ADMIN),
    }))
}

proptest! {
    #[test]
    fn repetitions_in_any_order_change_nothing(order in prop::collection::vec(0..6_u64, 0..20)) {
        let (mut repeated, mut plain) = (replica_at(REQUEST_IDS), replica_at(REQUEST_IDS));
        let mut seen = BTreeSet::new();
        for number in order {
            let command = once(&repeated, number, config(number, None), &[]);
            prop_assert_eq!(repeated.run(command), CommandOutcome::Done);
            repeated.state = repeated.restored();
            plain.done(if seen.insert(number) { config(number, None) } else { Command::Barrier });
        }
        prop_assert_eq!(repeated.state.digest(), plain.state.digest());
        prop_assert!(repeated.state.audit().eq(plain.state.audit()));
    }
}

#[test]
fn the_reply_has_the_version_that_the_command_made() {
    let mut replica = replica_at(REQUEST_IDS);
    let known =
        ApplyConfigReply { version: 1, unused_patches: vec!["x".into()], ..Default::default() };
    let command = once(&replica, 1, config(1, None), &known.encode_to_vec());
    for command in [config(2, None), command.clone(), config(3, None), command] {
        replica.done(command);
    }
    let kept = replica.state.request_result(RequestId(0, 1)).unwrap().reply.clone().unwrap();
    let expected = ApplyConfigReply { version: 3, changed: true, ..known };
    assert_eq!(ApplyConfigReply::decode(&*kept).unwrap(), expected);
}

#[test]
fn a_refusal_stands_unless_it_asks_for_another_attempt() {
    let mut replica = replica_at(REQUEST_IDS);
    let early = once(&replica, 1, config(1, Some(2)), &[]);
    let refusal = replica.refused(early.clone());
    replica.done(config(2, None));
    assert_eq!(replica.refused(early), refusal);

    assert!(replica.state.member(&id(9)).is_none());
    assert_eq!(replica.refused(once(&replica, 2, install(0, 9), &[])).kind, RefusalKind::NotNow);
    assert_eq!(replica.run(once(&replica, 2, install(0, 1), &[])), CommandOutcome::Done);
}

#[test]
fn a_command_that_is_older_than_the_kept_results_is_refused() {
    let mut replica = replica_at(REQUEST_IDS);
    let first = once(&replica, 0, config(1, None), &[]);
    replica.done(first.clone());
    replica.done(config(2, None));
    for number in 1..=KEPT_RESULTS + CHUNK {
        if number == KEPT_RESULTS {
            assert_eq!(replica.run(first.clone()), CommandOutcome::Done);
        }
        replica.done(once(&replica, number as u64, Command::Barrier, &[]));
    }
    assert!(replica.refused(first).message.contains("may have been made"));
    assert_eq!(replica.state.config_version(), ConfigVersion(3));
}

#[test]
fn large_replies_displace_older_replies_but_no_id() {
    let mut replica = replica_at(REQUEST_IDS);
    for number in 0..40 {
        replica.done(once(&replica, number, Command::Barrier, &vec![0; MAX_KEPT_REPLY]));
    }
    let result = |number| replica.state.request_result(RequestId(0, number)).unwrap();
    let with_reply = (0..40).filter(|number| result(*number).reply.is_some());
    assert!(with_reply.eq(24..40));
}

#[test]
fn ids_need_their_feature_level_and_do_not_nest() {
    let mut old = replica_at(FeatureLevel(4));
    assert_eq!(old.refused(once(&old, 1, config(1, None), &[])).kind, RefusalKind::NotEnabled);
    assert_eq!(old.state.requests, RecentRequests::default());
    let mut new = replica_at(REQUEST_IDS);
    let nested = once(&new, 1, once(&new, 2, Command::Barrier, &[]), &[]);
    assert_eq!(new.refused(nested).kind, RefusalKind::Invalid);
}
