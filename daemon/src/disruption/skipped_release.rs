//! A rolling upgrade must not skip 6b7d5842: this version does not run beside 20faab8c. Both report 0.1.0, so a
//! release's `--upgrade-from` cannot tell them apart, but their feature levels can.

use muster_state::ClusterState;
use muster_types::text::short_list;
use muster_types::{FeatureLevel, NodeId};

/// The highest level that 20faab8c supports.
const TOO_OLD: FeatureLevel = FeatureLevel(4);

/// Returns the reason why this release must give up its trial, if another control-plane member is too old for it.
pub(super) fn refusal(state: &ClusterState, me: NodeId) -> Option<String> {
    let others = state.members().filter(|member| member.is_control_plane() && member.id != me);
    let old = others.filter(|member| member.feature_level.is_some_and(|level| level <= TOO_OLD));
    let old: Vec<_> = old.map(|member| member.name.to_string()).collect();
    (!old.is_empty()).then(|| {
        format!(
            "this release cannot run beside 20faab8c, which is on {}; abort the rollout, and upgrade all nodes to \
             6b7d5842 first; or stop all nodes, install this release on each, and start them again",
            short_list(&old)
        )
    })
}
