use std::time::Duration;

use muster_types::Role;

use super::lease::{BEAT_INTERVAL, Lease, TERM, silence};
use super::witness::{BeatAnswer, Testimony, Witness};
use super::*;
use crate::fixtures::{self, ADMIN, OPERATOR, TestReplica, by, id};
use crate::{AuditActor, Command, MemberReport};

pub(super) const WATCHDOG: Duration = Duration::from_secs(3);

pub(crate) fn samples() -> [(&'static str, Command); 3] {
    [
        ("fencing-report", report("a", [id(2), id(3)].into())),
        ("fencing-fence", fence(Some(LogIndex(7)), AuditActor::Cluster)),
        ("fencing-lift", lift(LogIndex(8))),
    ]
}

pub(super) fn report(boot: &str, witnesses: BTreeSet<NodeId>) -> Command {
    let (node, boot) = (id(1), boot.to_owned());
    Command::Fencing(FencingChange::Report { node, boot, holds_kubelet: true, witnesses })
}

pub(super) fn fence(record: Option<LogIndex>, by: AuditActor) -> Command {
    Command::Fencing(FencingChange::Fence { node: id(1), boot: "a".to_owned(), record, by })
}

pub(super) fn lift(fence: LogIndex) -> Command {
    Command::Fencing(FencingChange::Lift { node: id(1), fence })
}

/// Returns three control-plane nodes at feature level 7, and workers with these versions from number 11 on.
pub(super) fn cluster(workers: &[&str]) -> TestReplica {
    let mut replica = TestReplica::founded(3);
    for number in 1..=3 {
        replica.done(Command::Report(MemberReport {
            feature_level: Some(crate::feature_level::FENCING),
            version: "0.3.0".into(),
            ..fixtures::report(number)
        }));
    }
    for (number, version) in (11..).zip(workers) {
        let mut admit = fixtures::admit(number, Role::Worker);
        admit.version = (*version).into();
        replica.run(Command::Admit(admit)).into_result().unwrap();
    }
    replica
}

#[test]
fn a_fence_needs_the_present_record_or_an_admin_and_ends_after_another_boot() {
    let mut replica = cluster(&[]);
    let mut record_of = |boot| {
        replica.done(report(boot, [id(2), id(3)].into()));
        replica.state.fencing_record(&id(1)).map(|record| record.id)
    };
    let (old, new) = (record_of("z"), record_of("a"));
    assert_eq!(replica.refused(fence(old, AuditActor::Cluster)).kind, RefusalKind::Stale);
    assert_eq!(replica.refused(fence(None, by(OPERATOR))).kind, RefusalKind::NotAllowed);
    replica.done(fence(new, AuditActor::Cluster));
    assert_eq!(replica.run(fence(None, by(ADMIN))), CommandOutcome::Unchanged);
    for (boot, has_returned) in [("a", false), ("b", true)] {
        replica.done(report(boot, [id(2), id(3)].into()));
        assert_eq!(replica.restored().fences()[&id(1)].has_returned, has_returned);
        assert_eq!(replica.state.fencing_record(&id(1)), None);
    }
    let first = replica.state.fences()[&id(1)].id;
    replica.done(lift(first));
    replica.done(fence(None, by(ADMIN)));
    assert_eq!(replica.run(lift(first)), CommandOutcome::Unchanged);
}

#[test]
fn the_witnesses_are_of_both_roles_and_none_is_too_old() {
    for (workers, node, expected) in [
        (&[][..], 1, (2, 0)),
        (&["0.3.0", "0.2.0", "0.4.0-rc.1"], 11, (3, 1)),
        (&["0.3.0"; 12], 11, (3, 3)),
        (&["0.3.0"; 13], 11, (0, 6)),
        (&["0.3.0"; 13], 1, (2, 3)),
    ] {
        let state = cluster(workers).state;
        let chosen = state.choose_witnesses(state.member(&id(node)).unwrap());
        let control_plane = chosen.iter().filter(|it| state.is_control_plane(it)).count();
        assert_eq!((control_plane, chosen.len() - control_plane), expected, "{workers:?}");
        assert!(!chosen.contains(&id(node)));
    }
}

/// A machine with two witnesses.
struct Trio {
    lease: Lease,
    witnesses: BTreeMap<NodeId, Witness>,
    now: Duration,
}

impl Trio {
    fn armed() -> Self {
        let witnesses = [2, 3].map(|number| (id(number), Witness::default())).into();
        let lease = Lease::new(LogIndex(1), [id(2), id(3)]);
        let mut trio = Self { lease, witnesses, now: Duration::ZERO };
        trio.run(2, &[2, 3]);
        assert!(trio.lease.deadline() > Some(trio.now));
        trio
    }

    /// All witnesses hear the beats, and only the answers of these arrive.
    fn run(&mut self, seconds: u32, answering: &[u8]) {
        for _ in 0..2 * seconds {
            self.now += BEAT_INTERVAL;
            if self.lease.should_promise(self.now) {
                self.lease.promise(WATCHDOG, self.now);
            } else {
                self.lease.pause();
            }
            for (to, beat) in self.lease.beats(self.now) {
                let answer = self.witnesses.get_mut(&to).unwrap().hear(id(1), beat, self.now, 7);
                if answering.iter().any(|number| id(*number) == to) {
                    self.lease.on_answer(&to, beat, answer);
                }
            }
        }
    }

    fn testimony(&mut self, after: Duration) -> Testimony {
        self.witnesses.get_mut(&id(2)).unwrap().testify(&id(1), LogIndex(1), self.now + after)
    }
}

#[test]
fn a_machine_whose_peers_fail_in_turn_pauses_and_resumes() {
    let mut trio = Trio::armed();
    trio.run(3, &[2]);
    trio.run(60, &[]);
    assert_eq!((trio.lease.deadline(), trio.testimony(100 * TERM)), (None, Testimony::Abstains));
    trio.run(1, &[2, 3]);
    assert_eq!(trio.lease.deadline(), Some(trio.now + TERM));
}

#[test]
fn a_machine_pauses_before_all_its_witnesses_stop() {
    let mut trio = Trio::armed();
    trio.witnesses.values_mut().for_each(Witness::leave);
    trio.run(1, &[2, 3]);
    assert_eq!(trio.lease.deadline(), None);
    assert!(!trio.witnesses[&id(2)].is_needed(trio.now));
}

#[test]
fn a_machine_that_loses_all_answers_keeps_its_promise_and_gets_no_answer_after_a_testimony() {
    let mut trio = Trio::armed();
    let deadline = trio.now + TERM;
    trio.run(8, &[]);
    assert_eq!(trio.lease.deadline(), Some(deadline));
    assert_eq!(trio.testimony(Duration::ZERO), Testimony::DueIn(Duration::from_millis(13_360)));
    assert_eq!(trio.testimony(silence(WATCHDOG)), Testimony::Overdue(Duration::ZERO));
    let (_, beat) = trio.lease.beats(trio.now).into_iter().find(|(to, _)| *to == id(2)).unwrap();
    let answer = trio.witnesses.get_mut(&id(2)).unwrap().hear(id(1), beat, trio.now, 7);
    assert_eq!(answer, BeatAnswer::Refused);
}
