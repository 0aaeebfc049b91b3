//! What an installation must not take over: a member of another cluster, and files of the administrator.

use std::fs;
use std::path::{Path, PathBuf};

use muster_config::{ConfigDocument, NodeConfig};

use super::sysctls::SYSCTL_FILE;
use super::units::{HEADER, KUBERNETES_FILE, PODS_FILE, SERVICE_FILE};
use crate::machine::node_paths::DEFAULT_CONFIG;
use crate::process::fatal::FatalError;
use crate::startup::args::Args;
use crate::startup::prepare::{self, CheckedStartup, load_membership};

/// Has the path of the installed node's state directory. It stays as long as the data.
pub(super) const STATE_DIR_FILE: &str = "/etc/muster/state-dir";

/// The files that begin with [`HEADER`].
pub(super) const GENERATED_FILES: [&str; 4] =
    [KUBERNETES_FILE, PODS_FILE, SYSCTL_FILE, SERVICE_FILE];

const ABANDON: &str =
    "to give up that cluster's node and its data, run `musterd uninstall --purge`";

/// Refuses a machine on which Muster was installed by hand.
pub(super) fn check_files() -> Result<(), FatalError> {
    let is_foreign =
        |path: &&str| fs::read(path).is_ok_and(|it| !it.starts_with(HEADER.as_bytes()));
    let foreign: Vec<_> = GENERATED_FILES.into_iter().filter(is_foreign).collect();
    if foreign.is_empty() {
        return Ok(());
    }
    Err(FatalError::Machine(format!(
        "`musterd install` did not write {}; nothing was changed\n\
         move these files away, and put your own settings into a drop-in (`systemctl edit musterd`)",
        foreign.join(", ")
    )))
}

/// Returns the state directory of the node that is or was installed.
pub(super) fn installed_state_dir(args: &Args) -> Option<PathBuf> {
    let recorded = fs::read_to_string(STATE_DIR_FILE).ok();
    recorded.map(|line| line.trim_end_matches('\n').into()).or_else(|| {
        prepare::state_dir(&Args { config: DEFAULT_CONFIG.into(), state_dir: None, ..args.clone() })
            .ok()
    })
}

/// Refuses a configuration that is not for the cluster of this machine. Returns true if the machine is a member.
/// The checks of a start have compared the cluster's name.
pub(super) fn check_cluster(args: &Args, checked: &CheckedStartup) -> Result<bool, FatalError> {
    let Some(membership) = load_membership(checked.state_dir())? else {
        let installed = installed_state_dir(args);
        let member = installed.and_then(|path| Some((load_membership(&path).ok()??, path)));
        let Some((membership, path)) = member else { return Ok(false) };
        return Err(FatalError::Machine(format!(
            "this machine belongs to the cluster {:?}, with its state in {}, not in {}; nothing was changed\n\
             correct machine.stateDir, or stop musterd and move the directory; {ABANDON}",
            membership.cluster_name,
            path.display(),
            checked.state_dir().display()
        )));
    };
    let has_same_token = membership.token_id.as_ref().is_none_or(|id| id == checked.token_id());
    if has_same_token || shares_an_operator(Path::new(DEFAULT_CONFIG), checked.config()) {
        return Ok(true);
    }
    Err(FatalError::Machine(format!(
        "this machine belongs to another cluster named {:?} ({}): the token and all operators differ; nothing was \
         changed\nif it is the same cluster, copy the file to {DEFAULT_CONFIG} first; {ABANDON}",
        membership.cluster_name,
        membership.cluster_id.short()
    )))
}

/// A member may get a new token, but `musterctl init` also makes a new operator.
fn shares_an_operator(installed: &Path, new: &NodeConfig) -> bool {
    let text =
        muster_config::decode_text(&fs::read(installed).unwrap_or_default()).unwrap_or_default();
    let old = ConfigDocument::parse_without_token(&text).and_then(|old| old.effective(&new.name));
    let is_in_new = |key| new.cluster.operators.iter().any(|one| one.key == key);
    old.is_ok_and(|old| old.cluster.operators.into_iter().any(|one| is_in_new(one.key)))
}
