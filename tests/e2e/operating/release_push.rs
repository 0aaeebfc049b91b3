//! `release push` to Debian's docker-registry, behind a proxy that removes the header `Location`, and with a token service.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, ensure};
use data_encoding::BASE64;
use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::lab::{LabProcess, inside};
use muster_tests::{ClusterPlan, Lab, LabCluster, LabHost, eventually, scenario};
use serde_json::{Value, json};
use tokio::io::{self, AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinSet, spawn_blocking};

use super::upgrade_image::{
    CERTIFICATES, PASSWORD, REGISTRY, build_other, build_own, ctl, ctl_command, shell,
    start_registry, start_registry_with,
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
        let mut relays = JoinSet::new();
        loop {
            tokio::select! {
                output = &mut running => return Ok((output??, removed.load(Ordering::Relaxed))),
                // The command reports a connection that breaks.
                client = listener.accept() => relays.spawn(relay(client?.0, status, Arc::clone(&removed))),
            };
        }
    })
}

/// Prepares an operator with the signed `own.release` and `other.release`. No node runs.
fn prepare(lab: &Lab) -> Result<LabCluster> {
    let cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
    fs::write(cluster.operator.dir().join("password"), PASSWORD)?;
    shell(&cluster, &format!("mkdir .docker tmp{CERTIFICATES}\ncp lab.pem ca.pem"))?;
    build_own(&cluster, "own", "9.3.0")?;
    build_other(&cluster)?;
    for name in ["own", "other"] {
        ctl(&cluster, &format!("release sign {name}.release --key init/release.key"))?.success()?;
    }
    Ok(cluster)
}

fn log_in(cluster: &LabCluster, registries: &[&str], password: &str) -> Result<()> {
    let auth = BASE64.encode(format!("ops:{password}").as_bytes());
    let auths: Value = registries.iter().map(|name| (*name, json!({ "auth": auth }))).collect();
    let file = cluster.operator.dir().join(".docker/config.json");
    Ok(fs::write(file, json!({ "auths": auths }).to_string())?)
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
        let cluster = prepare(lab)?;
        log_in(&cluster, &[PROXY], PASSWORD)?;
        shell(&cluster, "htpasswd -Bic htpasswd ops <password")?;
        let _registry = start_registry(&cluster, REGISTRY, false)?;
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
        let error = refused.failure(1)?;
        ensure!(error.contains("does not say where to upload"), "{error}");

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

/// Answers one request for a token, and keeps it in the file `request`. The file `outage` makes it fail.
const TOKEN_SERVICE: &str = r#"
sed '/^\r$/q' >request
status=401
if grep -qF "Basic $({ printf ops:; cat password; } | base64)" request; then status=200; fi
if [ -e outage ]; then status=503; fi
printf 'HTTP/1.1 %s X\r\nContent-Length: 13\r\nConnection: close\r\n\r\n{"token":"t"}' $status"#;

/// Starts a registry, and its token service on the next port. Both have TLS, or neither has.
fn start_with_tokens(cluster: &LabCluster, port: u16, has_tls: bool) -> Result<[LabProcess; 2]> {
    let token_port = port + 1;
    let (scheme, listen) = if has_tls {
        ("https", format!("OPENSSL-LISTEN:{token_port},cert=tls.pem,key=tls.key,verify=0"))
    } else {
        ("http", format!("TCP-LISTEN:{token_port}"))
    };
    let mut socat = cluster.operator.command("socat");
    socat.args(["-d", "-d", &format!("{listen},bind=127.0.0.1,fork"), "EXEC:sh token-service"]);
    socat.current_dir(cluster.operator.dir());
    let service = cluster.operator.spawn(socat, &format!("tokens-{scheme}"))?;
    eventually("the token service to listen", || {
        let log = fs::read_to_string(service.log())?;
        ensure!(log.contains("listening on"), "{log}");
        Ok(())
    })?;
    // This backend sends the challenge of a registry with tokens, and takes any token.
    let realm = format!("{scheme}://127.0.0.1:{token_port}/jwt/auth");
    let auth = json!({ "silly": { "realm": realm, "service": "lab" } });
    Ok([service, start_registry_with(cluster, &format!("127.0.0.1:{port}"), has_tls, &auth)?])
}

#[test]
fn a_token_service_elsewhere_gets_the_login_only_with_tls() {
    scenario("release-push-tokens", |lab| {
        let cluster = prepare(lab)?;
        let path = |name: &str| cluster.operator.dir().join(name);
        fs::write(path("token-service"), TOKEN_SERVICE)?;
        let _servers =
            [start_with_tokens(&cluster, 5000, false)?, start_with_tokens(&cluster, 5443, true)?];
        let (plain, tls) = ("127.0.0.1:5000", "127.0.0.1:5443");
        let push = |registry: &str| {
            ctl(&cluster, &format!("release push own.release --to {registry}/muster:1"))
        };

        log_in(&cluster, &[plain, tls], PASSWORD)?;
        let error = push(plain)?.failure(1)?;
        ensure!(error.contains("no TLS") && !path("request").exists(), "{error}");

        let digest = push(tls)?.success()?;
        let tag = "registry/docker/registry/v2/repositories/muster/_manifests/tags/1/current/link";
        ensure!(fs::read_to_string(path(tag))? == digest.trim());

        log_in(&cluster, &[tls], "wrong")?;
        let error = push(tls)?.failure(1)?;
        ensure!(error.contains("docker login"), "{error}");

        fs::write(path("outage"), "")?;
        let error = push(tls)?.failure(1)?;
        ensure!(error.contains("503") && !error.contains("docker login"), "{error}");
        Ok(())
    });
}
