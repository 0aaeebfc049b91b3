//! The start of a machine whose cluster has given way.

use std::path::Path;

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
    let given = args.name.clone().or(file.hostname()?);
    let name = NameSources { given, host: facts::hostname() }.provisional();
    let name = name.unwrap_or_else(|| "localhost".parse().expect("a node name"));
    let in_use_as = |role| {
        let config = file.effective(&name, Some(role))?.config;
        Ok(role_change::paths_of_config(&config, &args.config))
    };
    let in_use = match [Role::Worker, Role::ControlPlane].map(in_use_as) {
        [Err(error), Err(_)] => return Err(error),
        either => either.into_iter().flatten().flatten().collect(),
    };
    former_cluster::set_aside(state_dir, in_use)
}
