//! The start of a machine whose cluster has given way.

use std::path::Path;

use muster_config::NodeConfig;
use muster_types::Role;
use muster_units::facts;

use super::ConfigFile;
use super::name::NameSources;
use crate::membership::{former_cluster, role_change};
use crate::process::fatal::FatalError;
use crate::startup::args::Args;

/// Sets the state aside, except for the files that `node.yaml` names in either role. Blocks.
pub fn leave_former_cluster(args: &Args, state_dir: &Path) -> Result<(), FatalError> {
    let file = ConfigFile::read(&args.config)?;
    let configs = in_either_role(args, &file)?;
    let in_use =
        configs.iter().flat_map(|config| role_change::paths_of_config(config, &args.config));
    former_cluster::set_aside(state_dir, in_use.collect())
}

/// Returns this machine's configuration for each role in which it is valid.
pub(crate) fn in_either_role(
    args: &Args,
    file: &ConfigFile,
) -> Result<Vec<NodeConfig>, FatalError> {
    let given = args.name.clone().or(file.hostname()?);
    let name = NameSources { given, host: facts::hostname() }.provisional();
    let name = name.unwrap_or_else(|| "localhost".parse().expect("a node name"));
    let in_role = |role| Ok(file.effective(&name, Some(role))?.config);
    match [Role::Worker, Role::ControlPlane].map(in_role) {
        [Err(error), Err(_)] => Err(error),
        either => Ok(either.into_iter().flatten().collect()),
    }
}
