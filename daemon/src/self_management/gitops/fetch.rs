//! Imports the object's release from its registry. The signatures at its beginning are checked before the rest is read.

use std::collections::BTreeSet;
use std::io::{self, Read};

use futures::TryStreamExt as _;
use muster_kubernetes::api::KubernetesApiClient;
use muster_kubernetes::api::muster_config::{SECRET_NAMESPACE, registry_login, secret};
use muster_messages::operator as wire;
use muster_registry::{Credentials, Registry, RegistryError, RegistryOperation, parse_reference};
use muster_release::{Architecture, ArchiveError, ArchiveReader, Digest, open_release};
use muster_state::command::RemoveRelease;
use muster_state::gitops::ObjectRelease;
use muster_state::{AuditActor, Command, RefusalKind, Release};
use muster_types::error::chain;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::operation_error::OperationError;
use crate::operations::releases::{blocking, verify};
use crate::operations::{Caller, Operations};

/// Returns the release for each architecture of these nodes.
pub(super) async fn release(
    operations: &Operations,
    caller: &Caller,
    client: &mut KubernetesApiClient,
    release: &ObjectRelease,
    nodes: &[wire::NodeStatusReply],
) -> Result<Vec<Digest>, OperationError> {
    let reference = parse_reference(&release.image)?;
    let credentials = credentials(client, release, reference.registry()).await?;
    let connected =
        Registry::connect(reference, RegistryOperation::Pull, release.plain_http, credentials);
    let registry = connected.await?;
    let others: BTreeSet<_> = nodes.iter().map(|node| node.architecture.as_str()).collect();
    let own = std::env::consts::ARCH;
    let names = [own].into_iter().chain(others.into_iter().filter(|name| *name != own));
    let architectures: Vec<Architecture> = names.filter_map(|name| name.parse().ok()).collect();
    let mut digests = Vec::new();
    for architecture in architectures {
        digests.push(Box::pin(import_from(operations, caller, &registry, architecture)).await?);
    }
    Ok(digests)
}

async fn import_from(
    operations: &Operations,
    caller: &Caller,
    registry: &Registry,
    architecture: Architecture,
) -> Result<Digest, OperationError> {
    let (_, pieces) = registry.pull(Some(architecture)).await?;
    let pieces = pieces.map_err(|error| io::Error::new(io::ErrorKind::ConnectionAborted, error));
    let input = SyncIoBridge::new(StreamReader::new(pieces));
    let opened = spawn_blocking(move || ArchiveReader::new(open_release(input)?)).await;
    let archive = opened??;
    let release = Release::of(archive.signed());
    if release.architecture != architecture {
        return Err(OperationError::refused(format!("it has no release for {architecture}")));
    }
    let signed = archive.signed().clone();
    make_room(operations, &signed, &release).await?;
    if !operations.import_release(caller, signed.clone()).await?.missing.is_empty() {
        store_chunks(operations, archive, release.digest).await?;
        operations.import_release(caller, signed).await?;
    }
    Ok(release.digest)
}

/// Refuses an untrusted or older release. In a full catalogue, it removes the oldest one that no node is to get.
async fn make_room(
    operations: &Operations,
    signed: &muster_release::SignedManifest,
    new: &Release,
) -> Result<(), OperationError> {
    let state = operations.current().await?;
    verify(&state, signed)?;
    let members: Vec<_> = state.members().map(|member| member.id).collect();
    state.check_release_not_older(new, &members)?;
    if !state.check_new_release(new).is_err_and(|refusal| refusal.kind == RefusalKind::Full) {
        return Ok(());
    }
    let in_use = state.convergences(operations.group.deadline_time());
    let is_spare = |old: &&Release| {
        old.version != new.version && in_use.iter().all(|used| !old.has_version(&used.version))
    };
    if let Some(Release { digest, .. }) = state.releases().iter().find(is_spare) {
        let remove = RemoveRelease { digest: *digest, by: AuditActor::Object };
        operations.propose(Command::RemoveRelease(remove)).await?;
    }
    Ok(())
}

async fn store_chunks(
    operations: &Operations,
    mut archive: ArchiveReader<impl Read + Send + 'static>,
    release: Digest,
) -> Result<(), OperationError> {
    let stored = operations.participant.releases.store().get(&release);
    let stored =
        stored.ok_or_else(|| OperationError::unavailable("its beginning is no longer stored"))?;
    let read = blocking(move || {
        let mut chunk = Vec::new();
        loop {
            match archive.next_chunk(&mut chunk) {
                Ok(Some(number)) => stored.write(number, &chunk)?,
                end => return Ok(end.map(drop)),
            }
            stored.set_uploaded_at(Some(Instant::now().into_std()));
        }
    });
    Ok(read.await??)
}

async fn credentials(
    client: &mut KubernetesApiClient,
    release: &ObjectRelease,
    registry: &str,
) -> Result<Credentials, OperationError> {
    let Some(name) = &release.pull_secret else {
        let description = "without credentials (spec.release.imagePullSecret)".to_owned();
        return Ok(Credentials { login: None, description });
    };
    // The Secret may follow the object.
    let missing = |why| OperationError::unavailable(format!("spec.release.imagePullSecret: {why}"));
    let config = secret(client, name, ".dockerconfigjson")
        .await
        .map_err(|error| missing(error.to_string()))?;
    let login = registry_login(&config.map_err(missing)?, registry);
    let login = login.ok_or_else(|| missing(format!("the Secret has no login for {registry}")))?;
    Ok(Credentials {
        login: Some(login),
        description: format!("with the Secret {SECRET_NAMESPACE}/{name}"),
    })
}

impl From<RegistryError> for OperationError {
    /// Only the content of a digest cannot change. A mirror may get the release, and a Secret the right password.
    fn from(error: RegistryError) -> Self {
        match error {
            RegistryError::NotARelease(_) | RegistryError::NoArchitecture { .. } => {
                Self::refused(error.reason())
            }
            _ => Self::unavailable(error.reason()),
        }
    }
}

impl From<ArchiveError> for OperationError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Read(_) | ArchiveError::Truncated(_) => Self::unavailable(chain(&error)),
            _ => Self::refused(chain(&error)),
        }
    }
}
