//! The window and the permit.

use muster_transport::hello::permit::BootstrapPermit;

use super::*;
use crate::planner::JoinOnlyReason;

const HOUR: i64 = 3_600_000;
const MADE: i64 = 3_000_000_000_000;
const READY: Duration = Duration::from_millis(500);

/// Machine 0 of seven, this many hours after its file was made.
fn after(hours: i64) -> Scenario {
    let mut scenario = Scenario::of(0, 7);
    let time = |hours| UnixMillis::from_millis(MADE + hours * HOUR);
    scenario.planner.own.window = Some(time(0)..time(24));
    scenario.planner.on_clock(time(hours));
    scenario
}

impl Scenario {
    fn permit(&mut self, machines: &[usize], serial: i64, is_rebuild: bool) -> bool {
        let founders = machines.iter().map(|at| self.all[*at].id()).collect();
        self.planner.on_permit(BootstrapPermit { founders, serial, is_rebuild }, self.start + MET)
    }

    /// Returns the founders that it proposes after it has met these machines.
    fn founds_with(&mut self, others: &[usize]) -> Option<Vec<String>> {
        self.reaches(others, MET);
        self.decide(MET);
        let is_proposed = matches!(self.decide(READY), FormationAction::Propose(_));
        is_proposed.then(|| self.proposes(READY))
    }

    fn signs(&self) -> bool {
        self.planner.birth_obstacle(self.start + READY).is_none()
    }

    fn offered(&self) -> Option<Vec<String>> {
        let offer = self.planner.offer(&BirthRecord::NEW, self.start + READY)?;
        Some(offer.candidates.into_iter().map(|peer| peer.name).collect())
    }
}

#[test]
fn machines_found_by_themselves_only_inside_the_window() {
    for (hours, is_inside) in
        [(-4, false), (-3, true), (0, true), (23, true), (24, false), (960, false)]
    {
        let mut scenario = after(hours);
        assert_eq!(scenario.founds_with(&[1, 2]).is_some(), is_inside, "{hours} h");
        assert_eq!(scenario.signs(), is_inside, "{hours} h");
    }
    let mut without = after(0);
    without.planner.own.window = None;
    assert!(without.founds_with(&[1, 2]).is_none() && !without.signs());
}

#[test]
fn a_permit_chooses_the_founders_among_any_number_at_any_time() {
    for hours in [0, 960] {
        let mut scenario = after(hours);
        assert_eq!(scenario.founds_with(&[1, 2, 3, 4, 5, 6]), None);
        assert_eq!(scenario.offered().unwrap().len(), 7);
        assert!(scenario.permit(&[0, 4, 6], 2, false) && !scenario.permit(&[0, 1, 2], 1, false));
        assert_eq!(scenario.founds_with(&[1, 2, 3, 4, 5, 6]).unwrap(), ["m0", "m4", "m6"]);
        let has_met = |at: usize| {
            scenario.planner.has_met(&scenario.all[at].founder(), scenario.start + READY)
        };
        assert!(scenario.signs() && has_met(4) && !has_met(1));
    }
}

#[test]
fn a_machine_that_the_permit_leaves_out_neither_proposes_nor_signs() {
    let mut scenario = after(0);
    scenario.permit(&[1, 2, 3], 1, false);
    assert!(scenario.founds_with(&[1, 2]).is_none() && !scenario.signs());
}

#[test]
fn a_former_member_founds_only_with_the_permit_of_a_rebuild() {
    for (reason, is_rebuild, founds) in [
        (JoinOnlyReason::Reset, false, false),
        (JoinOnlyReason::Reset, true, true),
        (JoinOnlyReason::CreatedToken, true, false),
    ] {
        let mut scenario = after(0);
        scenario.planner.own.join_only = Some(reason);
        scenario.permit(&[0, 1, 2], 1, is_rebuild);
        assert_eq!(scenario.founds_with(&[1, 2]).is_some(), founds, "{reason:?}");
        assert_eq!(scenario.signs(), founds, "{reason:?}");
    }
}

#[test]
fn a_living_cluster_ends_a_permit_for_good() {
    let mut scenario = after(960);
    scenario.permit(&[0, 1, 2], 1, false);
    scenario.planner.on_token_refused("revoked".to_owned(), scenario.start + MET);
    assert!(!scenario.permit(&[0, 1, 2], 2, false));
    assert_eq!(scenario.offered(), None);
    let forgotten = MET + CLUSTER_TTL;
    scenario.greets(&[1, 2], forgotten, forgotten + READY);
    scenario.waits(forgotten + READY);
    assert!(scenario.waits(forgotten + READY * 2).contains("musterctl bootstrap"));
}

#[test]
fn an_offer_has_the_machines_that_could_sign() {
    let mut scenario = after(960);
    scenario.all[1].role = Role::Worker;
    scenario.all[2].state = CandidateCommitment::Bound;
    scenario.all[3].state = CandidateCommitment::Bound;
    scenario.permit(&[0, 3, 5], 1, false);
    scenario.reaches(&[1, 2, 3, 4], MET);
    assert_eq!(scenario.offered().unwrap(), ["m0", "m3", "m4"]);
    scenario.all[5].name = scenario.all[4].name.clone();
    scenario.reaches(&[5], MET);
    assert_eq!(scenario.offered(), None);
}

#[test]
fn the_claim_of_a_worker_yields_only_to_the_permit_of_a_rebuild() {
    let mut scenario = after(0);
    scenario.planner.on_cluster_claimed("a worker".to_owned(), scenario.start + MET);
    assert!(scenario.founds_with(&[1, 2]).is_none() && !scenario.signs());
    assert!(scenario.planner.offer(&BirthRecord::NEW, scenario.start + READY).unwrap().was_member);
    scenario.permit(&[0, 1, 2], 1, true);
    assert!(scenario.founds_with(&[1, 2]).is_some() && scenario.signs());
}
