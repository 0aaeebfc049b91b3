//! The bounds on the ended rollouts that are kept.

use std::collections::VecDeque;
use std::sync::Arc;

use muster_types::FeatureLevel;

use super::{Disruption, Rollout, RolloutPhase, Rollouts};
use crate::feature_level::{KEPT_ABORTS, NEWER_ROLLOUTS};
use crate::limits;

impl Rollouts {
    /// Adds a rollout to the ended ones, and drops the oldest beyond the limits.
    pub(super) fn end(&mut self, rollout: Rollout, level: FeatureLevel) {
        // Each node has one a month. They would displace the upgrade that a rollback needs. A client that watches
        // takes one that vanishes for finished.
        let is_kept_abort = level >= KEPT_ABORTS && rollout.phase == RolloutPhase::Aborted;
        if rollout.disruption == Disruption::RestartKubelet && !is_kept_abort {
            return;
        }
        // So would the restarts by updaters. The last one of each kind is kept for `rollout status`, and does not count.
        let is_extra = |ended: &Rollout| level >= NEWER_ROLLOUTS && ended.disruption.is_routine();
        if is_extra(&rollout) {
            self.ended.retain(|ended| ended.disruption != rollout.disruption);
        }
        self.ended.push_back(Arc::new(rollout));
        let is_too_long = |ended: &VecDeque<Arc<Rollout>>| {
            let counted = ended.iter().filter(|one| !is_extra(one));
            let (count, nodes) =
                counted.fold((0, 0), |(count, nodes), one| (count + 1, nodes + one.nodes.len()));
            count > limits::MAX_ROLLOUTS || count > 1 && nodes > limits::MAX_ROLLOUT_NODES
        };
        while is_too_long(&self.ended) {
            self.drop_oldest(level);
        }
    }
}
