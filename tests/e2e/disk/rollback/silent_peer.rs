//! A restored node beside a sound one and a silent one. The silent one may have the newest data, so the cluster waits.

use std::time::Duration;

use anyhow::{Result, ensure};
use muster_tests::ctl::CommandOutput;
use muster_tests::disk_images::outlast_unnoticed_span;
use muster_tests::recovery::{confirm, plan_at};
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, scenario};
use serde_json::json;

use super::observed::{ObservedCluster, THREE};

/// Time for several elections.
const NOTHING_SERVED: Duration = Duration::from_secs(6);

/// Restores cp-1 while cp-3 is off. Afterwards only cp-2 has the write of this name.
fn restore_beside_a_silent_node(observed: &mut ObservedCluster, name: &str) -> Result<()> {
    observed.cluster.power_off("cp-3")?;
    let image = observed.cluster.take_image("cp-1")?;
    observed.write_both("cp-2", name)?;
    outlast_unnoticed_span();
    observed.cluster.restore_image(&image)?;
    observed.cluster.start("cp-1")?;
    for asked in ["cp-1", "cp-2"] {
        observed.until_history_fails(asked, &["cp-1", "cp-3"])?;
    }
    always("no quorum with the restored node", NOTHING_SERVED, || {
        let create = ["token", "create", "--role", "worker", "--timeout", "2s", "-o", "json"];
        let token = observed.cluster.ctl_at("cp-2", &create).and_then(CommandOutput::json);
        match (token, observed.keys_on("cp-1"), observed.keys_on("cp-2")) {
            (Err(_), Err(_), Err(_)) => Ok(()),
            served => Err(format!("{served:?}")),
        }
    })
}

#[test]
fn nothing_is_served_until_the_silent_node_starts_or_an_operator_gives_it_up() {
    scenario("restored-beside-silent", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3))?;
        restore_beside_a_silent_node(&mut observed, "first")?;
        observed.cluster.start("cp-3")?;
        let data = observed.until_agreed(&THREE, &["first"])?;
        ensure!(data.tokens.contains("first"), "{data:?}");

        restore_beside_a_silent_node(&mut observed, "second")?;
        let plan = plan_at(&observed.cluster, "cp-1")?;
        ensure!(plan["lost"] == json!(["cp-3"]) && plan["etcdSource"] == "cp-2", "{plan}");
        confirm(&observed.cluster, "cp-1", &plan)?;
        let data = observed.until_agreed(&["cp-1", "cp-2"], &["first", "second"])?;
        ensure!(data.tokens.contains("second"), "{data:?}");
        Ok(())
    });
}
