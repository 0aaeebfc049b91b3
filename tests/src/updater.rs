//! The updater of a machine, as a client of FleetLock.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster::{HEALTHY, LabCluster};
use crate::lab::inside;
use crate::wait::until;

/// The bytes of a request behind its path, as recorded from Zincati 0.0.27. It names no content type.
const ZINCATI_REQUEST: &str = "HTTP/1.1\r\nfleet-lock-protocol: true\r\naccept: */*\r\nhost: 127.0.0.1:4441\r\n\
    content-length: 97\r\n\r\n\
    {\n  \"client_params\": {\n    \"id\": \"4cb76574fdaa4abe9b65612afb93069c\",\n    \"group\": \"default\"\n  }\n}";

/// Adds the port of FleetLock to the file of the nodes.
pub fn enable_fleet_lock(cluster: &LabCluster) -> Result<()> {
    let mut document = cluster.document()?;
    document["machine"]["fleetLock"] = serde_json::json!({"port": 3333});
    cluster.write_config(&cluster.config, &document)
}

/// Asks as an updater of the machine does. Returns the HTTP status and the answer.
pub fn ask_fleet_lock(cluster: &LabCluster, name: &str, call: &str) -> Result<(String, String)> {
    let answer = inside(&cluster.node(name).host, async || {
        let mut stream = TcpStream::connect("127.0.0.1:3333").await?;
        stream.write_all(format!("POST /v1/{call} {ZINCATI_REQUEST}").as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        Ok(answer)
    })?;
    let (head, text) = answer.split_once("\r\n\r\n").context("no answer")?;
    let status = head.split(' ').nth(1).context("no status")?;
    if status != "200" {
        // Zincati shows the reason of a refusal only in this form.
        let refusal: Value = serde_json::from_str(text)?;
        ensure!(refusal["kind"].is_string() && refusal["value"].is_string(), "{refusal}");
    }
    Ok((status.to_owned(), text.to_owned()))
}

/// Repeats a call until it succeeds.
pub fn until_allowed(cluster: &LabCluster, name: &str, call: &str) -> Result<()> {
    until(&format!("{name}: {call}"), HEALTHY, || match ask_fleet_lock(cluster, name, call) {
        Ok((status, _)) if status == "200" => Ok(()),
        other => Err(format!("{other:?}")),
    })
}
