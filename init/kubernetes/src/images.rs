//! The sandbox image, which a node builds by itself.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use serde_json::json;
use tokio::task::spawn_blocking;

use crate::cri::{ImageClient, KUBERNETES_NAMESPACE};
use crate::host::{CONTAINERD_SOCKET, KubernetesHost, RUN_DIR, failed};
use crate::program;

/// Image of the process that holds the namespaces of a pod.
pub(crate) const SANDBOX_IMAGE: &str = "muster.internal/pause:1";

/// Interval at which it is checked.
pub(crate) const IMAGE_INTERVAL: Duration = Duration::from_secs(30);

/// Imports the sandbox image if it is missing. kubelet may delete it from a full disk.
pub(crate) async fn ensure_sandbox_image(host: &KubernetesHost) -> io::Result<()> {
    let containerd = ImageClient::connect(CONTAINERD_SOCKET).await?;
    if containerd.digests(KUBERNETES_NAMESPACE).await?.contains_key(SANDBOX_IMAGE) {
        return Ok(());
    }
    let program = host.program("catatonit");
    let written = spawn_blocking(move || {
        let path = Path::new(RUN_DIR).join("pause.tar");
        fs::write(&path, sandbox_image(&fs::read(program)?)?).map(|()| path)
    });
    let path = written.await?.map_err(failed("build the sandbox image"))?;
    let place = ["--address", CONTAINERD_SOCKET, "--namespace", KUBERNETES_NAMESPACE];
    let import = ["images", "import", &path.to_string_lossy()];
    program::run(&host.program("ctr"), &[&place[..], &import].concat()).await?;
    fs::remove_file(path)
}

/// Returns an archive in the format of `docker save`. catatonit is statically linked, and `-P` makes it pause.
fn sandbox_image(catatonit: &[u8]) -> io::Result<Vec<u8>> {
    let layer = archive(&[("pause", catatonit)])?;
    let layer_digest = format!("sha256:{}", HEXLOWER.encode(digest(&SHA256, &layer).as_ref()));
    let config = json!({
        // containerd knows the names that Rust has for x86-64 and Arm.
        "architecture": std::env::consts::ARCH,
        "os": "linux",
        "config": {"Entrypoint": ["/pause", "-P"], "User": "65535:65535"},
        "rootfs": {"type": "layers", "diff_ids": [layer_digest]},
    });
    let manifest =
        json!([{"Config": "config.json", "RepoTags": [SANDBOX_IMAGE], "Layers": ["layer.tar"]}]);
    archive(&[
        ("layer.tar", &layer),
        ("config.json", config.to_string().as_bytes()),
        ("manifest.json", manifest.to_string().as_bytes()),
    ])
}

fn archive(files: &[(&str, &[u8])]) -> io::Result<Vec<u8>> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_mode(0o755);
        builder.append_data(&mut header, name, *content)?;
    }
    builder.into_inner()
}
