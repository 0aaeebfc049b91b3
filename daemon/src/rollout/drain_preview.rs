//! Warnings about the drains of a rollout, before its start.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_kubernetes::api::{KubernetesApiClient, drain};
use muster_kubernetes::spec::KeyFile;
use muster_state::rollout::Disruption;
use muster_state::{ClusterState, Rollout};
use muster_types::text::sanitize;
use tokio::time::timeout;

use crate::health::warnings::MAX_FINDINGS;
use crate::status::StatusReader;

/// Time limit for the API. A rollout must be able to start without it.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the budgets that would hold a drain of the plan back, and the pods that it would leave.
pub(crate) async fn warnings(
    status: &StatusReader,
    state: &ClusterState,
    plan: &Rollout,
) -> Vec<String> {
    let drained = plan.nodes.iter().filter(|node| plan.disruption.ends_pods() || node.needs_drain);
    let names: BTreeSet<_> = drained.map(|node| state.name_or_id(&node.node)).collect();
    let specs = status.get(|own| own.kubernetes.specs.clone());
    let Some(specs) = specs.filter(|_| !names.is_empty()) else { return Vec::new() };
    let mut client = KubernetesApiClient::local(&specs, KeyFile::AdminClient);
    let preview = drain::preview(&mut client, &names, plan.disruption == Disruption::Shutdown);
    let Ok(Ok(found)) = timeout(TIMEOUT, Box::pin(preview)).await else {
        return vec![format!(
            "disruption budgets are not checked: the API has not listed them within {TIMEOUT:?}"
        )];
    };
    let more = found.len().saturating_sub(MAX_FINDINGS);
    let shown = found.iter().take(MAX_FINDINGS).map(|warning| sanitize(warning));
    shown.chain((more > 0).then(|| format!("and {more} more"))).collect()
}
