//! `release push` to Debian's docker-registry, behind a proxy that removes the header `Location` from some answers.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, ensure};
use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::lab::inside;
use muster_tests::{ClusterPlan, LabCluster, LabHost, scenario};
use serde_json::{Value, json};
use tokio::io::{self, AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_blocking;

use super::upgrade_image::{
    PASSWORD, REGISTRY, build_other, build_own, ctl, ctl_command, shell, start_registry,
};

const PROXY: &str = "127.0.0.1:5001";

/// The status of the answer that begins the upload of a blob, and of one that confirms a blob or a manifest.
const ACCEPTED: u16 = 202;
const CREATED: u16 = 201;

/// Relays one connection to the registry, and counts the headers that it removes from answers with this status.
async fn relay(mut client: TcpStream, status: u16, removed: Arc<AtomicUsize>) -> io::Result<()> {
    let mut registry = TcpStream::connect(REGISTRY).await?;
    let (mut requests, mut to_client) = client.split();
    let (answers, mut to_registry) = registry.split();
    let mut answers = BufReader::new(answers);
    let filter = async {
        let start = format!("HTTP/1.1 {status} ");
        // The client awaits each answer, and the registry writes each head at once. So a piece begins with a whole head, or has none.
        while let piece @ [_, ..] = answers.fill_buf().await? {
            let is_filtered = piece.starts_with(start.as_bytes());
            for line in piece.split_inclusive(|byte| *byte == b'\n') {
                if is_filtered && line.starts_with(b"Location:") {
                    removed.fetch_add(1, Ordering::Relaxed);
                } else {
                    to_client.write_all(line).await?;
                }
            }
            let length = piece.len();
            answers.consume(length);
        }
        Ok(())
    };
    tokio::select! {
        copied = io::copy(&mut requests, &mut to_registry) => copied.map(drop),
        filtered = filter => filtered,
    }
}

/// Runs a command while the proxy listens. Returns its output, and the number of removed headers.
fn with_proxy(host: &LabHost, status: u16, mut command: Command) -> Result<(CommandOutput, usize)> {
    inside(host, move || async move {
        let listener = TcpListener::bind(PROXY).await?;
        let removed = Arc::new(AtomicUsize::new(0));
        let mut running = spawn_blocking(move || output_of(&mut command));
        loop {
            tokio::select! {
                output = &mut running => return Ok((output??, removed.load(Ordering::Relaxed))),
                // The command reports a connection that breaks.
                client = listener.accept() => tokio::spawn(relay(client?.0, status, Arc::clone(&removed))),
            };
        }
    })
}

/// Prints the digest of the index `$tag` and then the repository's tags. Fails unless the layers are the two releases.
const READ_BACK: &str = r#"
oci=application/vnd.oci.image
get() { curl -fsS --noproxy '*' -u "ops:$(cat password)" -H "Accept: $oci.index.v1+json, $oci.manifest.v1+json" "http://$registry/v2/muster/$1"; }
get "manifests/$tag" >index.json
for manifest in $(jq -r '.manifests[].digest' index.json); do
  get "blobs/$(get "manifests/$manifest" | jq -r '.layers[0].digest')" | sha256sum
done | sort >pushed
for file in own.release other.release; do sha256sum <$file; done | sort | cmp - pushed
get tags/list | jq --arg digest "sha256:$(sha256sum <index.json | cut -c1-64)" '{$digest, tags}'"#;

#[test]
fn a_registry_need_not_send_a_location_for_what_it_has_stored() {
    scenario("release-push", |lab| {
        let cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let home = cluster.operator.dir();
        fs::write(home.join("password"), PASSWORD)?;
        shell(&cluster, "htpasswd -Bic htpasswd ops <password; mkdir .docker tmp")?;
        let auth = shell(&cluster, "{ printf ops:; cat password; } | base64")?;
        let login = json!({ "auths": { PROXY: { "auth": auth.trim() } } });
        fs::write(home.join(".docker/config.json"), login.to_string())?;
        let _registry = start_registry(&cluster, REGISTRY, false)?;
        build_own(&cluster, "own", "9.3.0")?;
        build_other(&cluster)?;
        for name in ["own", "other"] {
            ctl(&cluster, &format!("release sign {name}.release --key init/release.key"))?
                .success()?;
        }
        let push = |status, name: &str| {
            let line = format!(
                "release push own.release other.release --plain-http --to {PROXY}/muster{name}"
            );
            with_proxy(&cluster.operator, status, ctl_command(&cluster, &line)?)
        };
        // The longest tag that OCI allows.
        let tag = "t".repeat(128);

        // Without an address for the upload, no push can work.
        let (refused, _) = push(ACCEPTED, &format!(":{tag}"))?;
        ensure!(refused.failure(1)?.contains("does not say where to upload"));

        let (pushed, removed) = push(CREATED, &format!(":{tag}"))?;
        let digest = pushed.success()?.trim().to_owned();
        ensure!(removed == 6, "{removed} headers for three blobs, two manifests and the index");
        let stored = shell(&cluster, &format!("registry={REGISTRY} tag={tag}{READ_BACK}"))?;
        let stored: Value = serde_json::from_str(&stored)?;
        ensure!(stored == json!({ "digest": digest, "tags": [tag] }), "{stored}");

        let (again, _) = push(CREATED, &format!("@{digest}"))?;
        ensure!(again.success()?.trim() == digest);
        Ok(())
    });
}
