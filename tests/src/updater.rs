//! The updater of a machine, as a client of FleetLock.

use anyhow::{Context as _, Result};

use crate::cluster::{Cluster, HEALTHY};
use crate::ctl::output_of;
use crate::wait::until;

/// Adds the port of FleetLock to the file of the nodes.
pub fn enable_fleet_lock(cluster: &Cluster) -> Result<()> {
    let mut document = cluster.document()?;
    document["machine"]["fleetLock"] = serde_json::json!({"port": 3333});
    cluster.write_config(&cluster.config, &document)
}

/// Asks as an updater of the machine does. Returns the HTTP status and the answer.
pub fn ask_fleet_lock(cluster: &Cluster, name: &str, call: &str) -> Result<(String, String)> {
    let mut curl = cluster.node(name).host.command("curl");
    curl.args([
        "--silent",
        "--write-out",
        "\n%{http_code}",
        "--header",
        "fleet-lock-protocol: true",
    ]);
    curl.args([
        "--data",
        r#"{"client_params": {"id": "c988d2509fdf5cdcbed39037c56406fb", "group": "default"}}"#,
    ]);
    let output = output_of(curl.arg(format!("http://127.0.0.1:3333/v1/{call}")))?.success()?;
    let (text, status) = output.rsplit_once('\n').context("a status")?;
    Ok((status.to_owned(), text.to_owned()))
}

/// Repeats a call until it succeeds.
pub fn until_allowed(cluster: &Cluster, name: &str, call: &str) -> Result<()> {
    until(&format!("{name}: {call}"), HEALTHY, || match ask_fleet_lock(cluster, name, call) {
        Ok((status, _)) if status == "200" => Ok(()),
        other => Err(format!("{other:?}")),
    })
}
