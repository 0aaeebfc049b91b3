//! The sandbox image, which a node builds and repairs by itself.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_types::error::chain;
use serde_json::json;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::ctr::Ctr;
use super::layer_client::LayerClient;
use super::layer_graph::sha256;
use super::layers::LayerStore;
use crate::cri::{ImageClient, KUBERNETES_NAMESPACE};
use crate::host::{CONTAINERD_SOCKET, KubernetesHost, RUN_DIR, failed};
use crate::program;

/// Image of the process that holds the namespaces of a pod.
pub(crate) const SANDBOX_IMAGE: &str = "muster.internal/pause:1";

/// Name and mode of its only file.
const PROGRAM: &str = "pause";
const MODE: u32 = 0o755;

/// kubelet may delete it from a full disk.
pub(crate) async fn has_sandbox_image() -> io::Result<bool> {
    let containerd = ImageClient::connect(CONTAINERD_SOCKET).await?;
    Ok(containerd.digests(KUBERNETES_NAMESPACE).await?.contains_key(SANDBOX_IMAGE))
}

/// Imports the sandbox image if it is missing, and repairs it if it is damaged. Returns the paths of its unpacked program.
pub(crate) async fn ensure_sandbox_image(host: &KubernetesHost) -> io::Result<Vec<PathBuf>> {
    let layers = LayerStore::new(host);
    if has_sandbox_image().await? {
        match Box::pin(examine(&layers)).await {
            Ok(programs) => return Ok(programs),
            Err(error) => warn!(reason = chain(&error), "repairing the sandbox image"),
        }
    }
    import(host).await?;
    if let Err(error) = layers.sync_new().await {
        warn!(error = chain(&error), "cannot sync the sandbox image");
    }
    if let Ok(programs) = Box::pin(examine(&layers)).await {
        return Ok(programs);
    }
    // The import has kept the layer that containerd had.
    Box::pin(layers.unpack_again(Some(SANDBOX_IMAGE))).await?;
    Box::pin(examine(&layers)).await.map_err(failed("repair the sandbox image"))
}

/// Fails unless the image is whole. It may be of an earlier catatonit, so it is compared with its own digest.
async fn examine(layers: &LayerStore) -> io::Result<Vec<PathBuf>> {
    let client = LayerClient::connect().await?;
    let graph = client.graph().await?;
    let image = graph.images.get(SANDBOX_IMAGE).ok_or_else(|| io::Error::other("it is missing"))?;
    if layers.forget_damaged_blobs(&client, &graph, image).await? {
        return Err(io::Error::other("its archive is damaged"));
    }
    let mut programs = Vec::new();
    for layer in graph.layers_of(image) {
        let path = client.directory(&graph, layer).await?.join(PROGRAM);
        let read = tokio::fs::read(&path).await;
        let bytes = read.map_err(failed(format!("read {}", path.display())))?;
        let is_whole = !bytes.is_empty()
            && graph.is_content_of(layer, &sha256(&archive(&[(PROGRAM, &bytes)])?))
            && path.metadata()?.mode() & 0o7777 == MODE;
        if !is_whole {
            return Err(io::Error::other(format!("{} is damaged", path.display())));
        }
        programs.push(path);
    }
    if programs.is_empty() { Err(io::Error::other("it is not unpacked")) } else { Ok(programs) }
}

async fn import(host: &KubernetesHost) -> io::Result<()> {
    let program = host.program("catatonit");
    program::check_runs(&program, "--version").await.map_err(failed("build the sandbox image"))?;
    let written = spawn_blocking(move || {
        let path = Path::new(RUN_DIR).join("pause.tar");
        fs::write(&path, sandbox_image(&fs::read(program)?)?).map(|()| path)
    });
    let path = written.await?.map_err(failed("build the sandbox image"))?;
    let ctr = Ctr::new(host, KUBERNETES_NAMESPACE);
    let imported = ctr.run(&["images", "import", &path.to_string_lossy()]).await;
    imported.map_err(failed("import the sandbox image"))?;
    fs::remove_file(path)
}

/// Returns an archive in the format of `docker save`. catatonit is statically linked, and `-P` makes it pause.
fn sandbox_image(catatonit: &[u8]) -> io::Result<Vec<u8>> {
    let layer = archive(&[(PROGRAM, catatonit)])?;
    let layer_digest = sha256(&layer);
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
        header.set_mode(MODE);
        builder.append_data(&mut header, name, *content)?;
    }
    builder.into_inner()
}
