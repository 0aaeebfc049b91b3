//! `os image`: a copy of a built image, with a cluster's configuration or with the operator's key.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use muster_config::{ConfigDocument, MAX_BYTES, for_workers};
use muster_os::admins;
use muster_os::maintenance::proof::image_key;
use muster_os::platform::{MetadataUrl, Platform};
use muster_os::run::reason;
use muster_os::seed::Seed;
use muster_os::stored::{check_for_os, hardware_name};
use muster_pki::operator::OperatorIdentity;
use muster_pki::token::Token;
use muster_types::OperatorKey;
use serde::Serialize;
use zeroize::Zeroizing;

use super::error::OsError;
use super::worker_file::{control_plane_addresses, for_new_machines};
use crate::cli::failure::CommandFailure;
use crate::cli::{parse, token};
use crate::client::ApiClient;
use crate::client::search::allow_search;
use crate::context::{ClusterContext, ContextError};
use crate::files::{self, PendingUserFile};
use crate::output::{Printer, Render};

/// Directories with built images.
const PLACES: [&str; 3] = [".", "dist", "/usr/share/muster"];

/// Write a disk image, an ISO or a PXE file that boots into your cluster; without --config, into maintenance mode
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl os image --config prod/node.yaml -o prod.iso      installs itself, then founds or joins\n  \
    musterctl os image --config prod/node.yaml --worker -o worker.raw\n  \
    musterctl os image -o adopt.iso                             no token; then: musterctl discover\n  \
    musterctl os image --platform aws -o aws.raw                no secret; node.yaml is the user data")]
pub(crate) struct Image {
    /// Path of the new medium; also as -o FILE. Its ending is its format: .iso, .efi for PXE, otherwise a raw disk
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: PathBuf,
    /// The cluster's node.yaml
    #[arg(long, value_name = "FILE", value_parser = parse::path)]
    config: Option<PathBuf>,
    /// The built image [default: muster-os-amd64 with that ending, here, in dist or in /usr/share/muster]
    #[arg(long, value_name = "FILE", value_parser = parse::path)]
    from: Option<PathBuf>,
    /// For workers of the running cluster: its only secret is a new token that admits workers
    #[arg(long, requires = "config")]
    worker: bool,
    /// Lifetime of that token
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, default_value = "24h", requires = "worker")]
    ttl: Duration,
    /// For `os recover-admin`: the public key of the new admin. The medium adds no other key, and needs no context
    #[arg(long, value_name = "PUBLIC", conflicts_with_all = ["config", "platform"])]
    rescue: Option<OperatorKey>,
    /// Where the machines get their user data, name and network [default: by the firmware's DMI data]
    #[arg(long, value_name = "NAME", value_parser = PossibleValuesParser::new(Platform::ALL.map(Platform::as_str)).try_map(|name| name.parse::<Platform>()))]
    platform: Option<Platform>,
    /// Address of the platform's metadata service in place of the usual one, such as `http://10.0.0.1:8080`
    #[arg(long, value_name = "URL", requires = "platform")]
    metadata_url: Option<MetadataUrl>,
}

/// Returns the built image with this ending.
pub(crate) fn find_image(ending: &str) -> Result<PathBuf, CommandFailure> {
    let name = format!("muster-os-amd64.{ending}");
    let found = PLACES.iter().map(|place| Path::new(place).join(&name)).find(|path| path.is_file());
    Ok(found.ok_or(OsError::NoImage(name))?)
}

/// Writes a copy of a raw image with this `node.yaml`.
pub(crate) fn write_disk(image: &Path, disk: &Path, node_file: &str) -> Result<(), CommandFailure> {
    let seed = Seed { node_file: Some(node_file.to_owned()), ..Seed::default() };
    Ok(fill(image, disk, &seed)?.commit()?)
}

fn fill(image: &Path, file: &Path, seed: &Seed) -> Result<PendingUserFile, CommandFailure> {
    let failed = |why| OsError::Image { path: image.to_owned(), why };
    if image.exists() && !image.is_file() {
        return Err(failed("it is no regular file".to_owned()).into());
    }
    let from = File::open(image).map_err(|error| failed(error.to_string()))?;
    let pending = PendingUserFile::create(file)?;
    seed.copy_into_image(&from, pending.as_file()).map_err(|error| failed(reason(&error)))?;
    Ok(pending)
}

/// Reads a `node.yaml`, and checks it as far as no machine is needed.
pub(super) fn read_node_file(
    path: &Path,
) -> Result<(Zeroizing<String>, ConfigDocument), CommandFailure> {
    let text = files::read(path, MAX_BYTES)?;
    let invalid = |error: muster_config::ConfigError| {
        OsError::Config(error.in_file(&path.display().to_string()))
    };
    let check = |text: &str| text.trim().parse::<Token>().map(drop).map_err(|e| e.to_string());
    let document = ConfigDocument::parse(&text, &check).map_err(invalid)?;
    let name = document.hostname().unwrap_or_else(|| hardware_name(&[]));
    let config = document.effective(&name).map_err(invalid)?;
    config.check_blanks().map_err(invalid)?;
    check_for_os(&config).map_err(|error| OsError::Config(reason(&error)))?;
    Ok((text, document))
}

fn is_rebuild(document: &ConfigDocument) -> bool {
    let name = document.hostname().unwrap_or_else(|| hardware_name(&[]));
    document.effective(&name).is_ok_and(|config| config.cluster.rebuild_of.is_some())
}

impl Image {
    /// With a configuration it needs no context.
    pub(super) async fn run(
        self,
        context: Result<ClusterContext, ContextError>,
        api: impl FnOnce() -> Result<ApiClient, ContextError>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        if let Some((platform, _)) = self.platform.zip(self.metadata_url)
            && !platform.is_cloud()
        {
            let why = format!("{platform} has no metadata service; remove --metadata-url");
            return Err(OsError::Config(why).into());
        }
        let ending = self.file.extension().and_then(|ending| ending.to_str());
        let ending = ending.filter(|ending| ["iso", "efi"].contains(ending)).unwrap_or("raw");
        let from = self.from.map_or_else(|| find_image(ending), Ok)?;
        if self.rescue.is_some() {
            fill(&from, &self.file, &Seed { rescue_key: self.rescue, ..Seed::default() })?
                .commit()?;
            let (file, secrets) = (self.file, Secrets::None);
            return Ok(out.show(&Written {
                file,
                from,
                secrets,
                platform: None,
                rescue: self.rescue,
            })?);
        }
        let config = self.config.as_deref().map(read_node_file).transpose()?;
        if let Some((path, (_, document))) = self.config.as_ref().zip(config.as_ref())
            && !self.worker
        {
            let checked = document.check_devices_of_any_machine(&hardware_name(&[]));
            checked.map_err(|error| OsError::Config(error.in_file(&path.display().to_string())))?;
        }
        let context = if config.is_some() && !self.worker { context.ok() } else { Some(context?) };
        let operator = context.as_ref().map(ClusterContext::identity).transpose()?;
        let mut for_joining = None;
        if let Some((_, document)) = config.as_ref().filter(|_| self.worker) {
            let mut api = api()?;
            let peers = control_plane_addresses(&api.list_members().await?, document)?;
            for_joining = Some((Token::generate_join_only(), peers, api));
        }
        let node_file = config.as_ref().map(|(text, document)| match &for_joining {
            Some((token, peers, _)) => for_workers(text, Some(&token.expose()), peers).to_string(),
            None => for_new_machines(text, document, context.as_ref()),
        });
        let platform = self.platform.filter(|platform| *platform != Platform::Metal);
        // Anybody on the network can fetch a file for PXE, and a platform's images are shared among its users.
        let is_private = !self.worker && ending != "efi" && platform.is_none();
        let seed = Seed {
            node_file,
            operators: match &config {
                Some((text, _)) => admins::named_in(text),
                None => operator.iter().map(OperatorIdentity::public_key).collect(),
            },
            image_key: operator.as_ref().filter(|_| is_private).map(image_key),
            platform: self.platform.map(|platform| platform.to_string()),
            metadata_url: self.metadata_url.map(|url| url.to_string()),
            ..Seed::default()
        };
        let pending = fill(&from, &self.file, &seed)?;
        if let Some((token, _, api)) = &mut for_joining {
            token::admit_workers(token, self.ttl, api).await?;
        }
        pending.commit()?;
        context.iter().try_for_each(allow_search)?;
        let secrets = match (&config, self.worker) {
            (None, _) if seed.image_key.is_some() => Secrets::ImageKey,
            (None, _) => Secrets::None,
            (Some(_), true) => Secrets::WorkerToken,
            (Some((_, document)), false) if is_rebuild(document) => Secrets::AllOfRebuild,
            (Some(_), false) => Secrets::All,
        };
        Ok(out.show(&Written { file: self.file, from, secrets, platform, rescue: None })?)
    }
}

/// What a medium gives to whoever has it.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Secrets {
    None,
    ImageKey,
    WorkerToken,
    All,
    #[serde(rename = "all")]
    AllOfRebuild,
}

#[derive(Debug, Serialize)]
struct Written {
    file: PathBuf,
    from: PathBuf,
    secrets: Secrets,
    #[serde(skip_serializing_if = "Option::is_none")]
    platform: Option<Platform>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rescue: Option<OperatorKey>,
}

impl Render for Written {
    fn prose(&self) -> String {
        let rest = match self.secrets {
            Secrets::None if self.rescue.is_some() => {
                "It has no secret.\n\n\
                 Next: boot it on a control-plane machine, then musterctl os recover-admin ADDRESS --code --public-key PUBLIC"
            }
            Secrets::None if self.platform.is_some() => {
                "It has no secret. Its machines take node.yaml from their user data.\n\n\
                 Next: convert it with deploy/os/cloud.sh; docs/guide/platforms.md has the steps"
            }
            Secrets::None => {
                "It has no secret. Its machines obey your key, and prove themselves by the code on their consoles.\n\n\
                 Next: boot them, then musterctl discover"
            }
            Secrets::ImageKey => {
                "It has no token, and its machines obey your key. Keep it private: with it, a machine can pose as \
                 yours.\n\nNext: boot them, then musterctl discover"
            }
            Secrets::WorkerToken => {
                "Warning: it holds a token. Whoever has it can join as a worker, until that expires.\n\n\
                 Next: boot the machines, then musterctl members"
            }
            Secrets::All => {
                "Warning: it holds the token and every other secret of node.yaml. Whoever has it can be a founder, \
                 and later join as a worker.\n\nNext: boot the machines, then musterctl kubeconfig"
            }
            Secrets::AllOfRebuild => {
                "Warning: it holds the token. Whoever has it can be a founder, and later join as a worker.\n\n\
                 Next: boot the machines, then musterctl restore"
            }
        };
        format!("Wrote {}. {rest}", self.file.display())
    }
}

#[cfg(test)]
mod tests {
    use muster_types::ClusterId;

    use super::*;
    use crate::cli::init::NewCluster;

    #[test]
    fn a_context_that_has_met_its_cluster_gives_new_machines_no_window() {
        let (cluster, dir) = (NewCluster::new("prod", 3, "admin"), tempfile::tempdir().unwrap());
        for (path, text) in cluster.context((dir.path(), dir.path()), &[], None, None).unwrap() {
            std::fs::write(path, text).unwrap();
        }
        let mut context = ClusterContext::load(dir.path(), "prod").unwrap();
        let text = cluster.document().unwrap();
        let parse = |text: &str| ConfigDocument::parse(text, &|_| Ok(())).unwrap();
        let config = |text: &str| parse(text).effective(&"cp-1".parse().unwrap()).unwrap();
        let mut expected = config(&text);
        assert_eq!(config(&for_new_machines(&text, &parse(&text), Some(&context))), expected);
        assert!(expected.cluster.bootstrap_window.take().is_some());
        context.description.cluster_id = Some(ClusterId::from_bytes([1; 32]));
        assert_eq!(config(&for_new_machines(&text, &parse(&text), Some(&context))), expected);
        assert_eq!(config(&for_workers(&text, Some("token"), &[])).cluster.bootstrap_window, None);
    }
}
