//! The bounds on the ended rollouts that are kept.

use std::collections::VecDeque;
use std::sync::Arc;

use muster_types::FeatureLevel;

use super::{Disruption, Rollout, Rollouts};
use crate::feature_level::NEWER_ROLLOUTS;
use crate::limits;

impl Rollouts {
    /// Adds a rollout to the ended ones, and drops the oldest beyond the limits.
    pub(super) fn end(&mut self, rollout: Rollout, level: FeatureLevel) {
        // Each node has one a month. They would displace the upgrade that a rollback needs.
        if rollout.disruption == Disruption::RestartKubelet {
            return;
        }
        // So would the restarts by updaters. The last one is kept for `rollout status`, and does not count.
        let is_extra = |ended: &Rollout| {
            level >= NEWER_ROLLOUTS && ended.disruption == Disruption::RestartMachine
        };
        if is_extra(&rollout) {
            self.ended.retain(|ended| !is_extra(ended));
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
