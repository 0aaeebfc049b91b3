//! `config import`: writes the files of a new cluster from machine documents of Talos.

mod convert;
mod foreign;
#[cfg(test)]
mod fuzz;
mod layout;
mod render;

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use muster_types::{NodeName, Role};
use serde::Serialize;

use self::layout::Patches;
use super::talos::finding::Finding;
use super::talos::layer::Layer;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::first_settings::FirstSettings;
use crate::cli::init::{InitOptions, InitView, KEEP_BACKUP_KEY};
use crate::cli::parse;
use crate::cli::secret_sources::SecretSources;
use crate::clock;
use crate::context::ContextStore;
use crate::output::{Printer, Render, table};

/// Write the files of a new cluster from machine documents of Talos, and report on each field
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config import controlplane.yaml worker.yaml --kubernetes /opt/kubernetes\n  \
    musterctl config import node-01.yaml node-02.yaml node-03.yaml --static 10.0.0.11\n  \
    musterctl config import controlplane.yaml nodes -p @common.yaml    a base, a patch per node, and one for all")]
pub(crate) struct Import {
    /// Files or directories. A file with a host name describes that node, any other every node of its type; one
    /// without a type is a patch
    #[arg(value_name = "FILE", required = true, value_parser = parse::path)]
    files: Vec<PathBuf>,
    /// Patch for all machines, or @FILE; may be repeated
    #[arg(short = 'p', long, value_name = "PATCH", allow_hyphen_values = true)]
    config_patch: Vec<String>,
    /// The same, for control-plane machines
    #[arg(long, value_name = "PATCH", allow_hyphen_values = true)]
    config_patch_control_plane: Vec<String>,
    /// The same, for workers
    #[arg(long, value_name = "PATCH", allow_hyphen_values = true)]
    config_patch_worker: Vec<String>,
    /// Cluster name [default: cluster.clusterName]
    #[arg(long, value_name = "NAME", value_parser = parse::cluster_name)]
    name: Option<NodeName>,
    /// Number of nodes that found the cluster [default: by the named control-plane nodes, or 3]
    #[arg(long, value_name = "N", value_parser = parse::founders)]
    control_planes: Option<u8>,
    #[command(flatten)]
    options: InitOptions,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot import the documents; nothing was written\n{0}")]
struct ImportError(String);

impl CommandError for ImportError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Config
    }
}

impl Import {
    pub(super) fn run(
        self,
        endpoints: &[String],
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let patches = Patches {
            all: Layer::of_arguments(&self.config_patch, &mut SecretSources::none())?,
            control_plane: Layer::of_arguments(
                &self.config_patch_control_plane,
                &mut SecretSources::none(),
            )?,
            worker: Layer::of_arguments(&self.config_patch_worker, &mut SecretSources::none())?,
        };
        let layers = [&patches.all, &patches.control_plane, &patches.worker].into_iter().flatten();
        crate::cli::config_files::reject_blanks(layers.flat_map(Layer::documents))?;
        let files = layout::read(&self.files)?;
        let machines = layout::machines(&files, &patches, clock::now()).map_err(ImportError)?;
        let mut birth = render::agreed(&machines, |machine| &machine.birth).map_err(ImportError)?;
        let has_kubernetes = self.options.kubernetes.is_some();
        let settings = render::cluster_file(&machines, has_kubernetes).map_err(ImportError)?;
        let given = birth
            .remove(convert::CLUSTER_NAME)
            .and_then(|name| parse::cluster_name(name.as_str()?).ok());
        let name = self.name.or(given).ok_or_else(|| {
            ImportError("no document has a usable cluster.clusterName\ntry: --name NAME".to_owned())
        })?;
        let named = machines
            .iter()
            .filter(|machine| machine.role == Role::ControlPlane && machine.name.is_some())
            .count();
        let founders = self
            .control_planes
            .or([7, 5, 3, 1].into_iter().find(|count| usize::from(*count) <= named))
            .unwrap_or(3);
        let cluster = self.options.write(
            (&name, founders, FirstSettings::default()),
            &ContextStore::of_user()?,
            endpoints,
            |plan| {
                let mut documents = render::node_files(&plan.document()?, &birth, &machines)?;
                documents.push((crate::cli::config_files::SINGLE_FILE, settings.into()));
                Ok(documents)
            },
        )?;
        // A base has the same findings for each of its nodes.
        let fields: BTreeSet<_> = machines.into_iter().flat_map(|one| one.findings).collect();
        let view = Imported { cluster, founders, fields };
        out.show(&view)?;
        if !has_kubernetes {
            out.note("\nWithout --kubernetes DIR it runs no Kubernetes, and those settings have no effect.");
        }
        view.cluster.report_switch();
        Ok(())
    }
}

#[derive(Debug, Serialize)]
struct Imported {
    #[serde(flatten)]
    cluster: InitView,
    #[serde(skip)]
    founders: u8,
    fields: BTreeSet<Finding>,
}

impl Render for Imported {
    fn text(&self) -> String {
        let mut fields: Vec<_> = self.fields.iter().collect();
        fields.sort_by_key(|one| !one.is_loss());
        let rows = fields.into_iter().map(|one| {
            [format!("{}:{}", one.file, one.line).as_str(), &one.path, one.result, &one.remark]
                .map(str::to_owned)
        });
        table(["FILE", "FIELD", "RESULT", "REMARK"], rows)
    }

    fn prose(&self) -> String {
        let (directory, founders) = (self.cluster.directory.display(), self.founders);
        let (all, lost) =
            (self.fields.len(), self.fields.iter().filter(|one| one.is_loss()).count());
        format!(
            "{lost} of {all} fields could not be converted; the table begins with them.\n\
             Wrote a new cluster to {directory}; {founders} of its control-plane nodes will be its founders.\n\
             {KEEP_BACKUP_KEY}\n\nNext:\n  \
             1. copy node.yaml to the control-plane machines and worker.yaml to the others, each as\n     \
             /etc/muster/node.yaml (mode 0600); give them their host names, and start musterd\n  \
             2. musterctl health --wait -e ADDRESS\n  \
             3. musterctl config apply -f {directory}/cluster.yaml"
        )
    }
}
