//! What an installation must not take over: a member of another cluster, and files of the administrator.

use std::fs;
use std::path::PathBuf;

use muster_config::{ConfigDocument, NodeConfig};
use muster_pki::Zeroizing;

use super::sysctls::SYSCTL_FILE;
use super::token_check;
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
    let token = checked.token();
    let Some(former) = membership.token_id.as_ref().filter(|former| **former != token.id) else {
        return Ok(true);
    };
    let installed = installed_config(checked.config());
    if installed
        .as_ref()
        .is_some_and(|installed| installed.token.expose() == checked.config().token.expose())
    {
        return Ok(true);
    }
    // One admin's key may serve several clusters, so it counts only while the cluster cannot tell.
    let has_operator = installed.is_some_and(|old| shares_an_operator(&old, checked.config()));
    let why = match token_check::is_known(&membership, token) {
        Some(true) => return Ok(true),
        Some(false) => "that cluster does not know the token",
        None if !former.is_join_only() && !token.id.is_join_only() => "the founding tokens differ",
        None if has_operator => return Ok(true),
        None => "the token and all operators differ",
    };
    Err(FatalError::Machine(format!(
        "this machine belongs to another cluster named {:?} ({}): {why}; nothing was changed\n\
         if it is the same cluster, copy the file to {DEFAULT_CONFIG} first; {ABANDON}",
        membership.cluster_name,
        membership.cluster_id.short()
    )))
}

/// Returns the configuration that the installed file gives to the node of `new`.
fn installed_config(new: &NodeConfig) -> Option<NodeConfig> {
    let text = Zeroizing::new(muster_config::decode_text(&fs::read(DEFAULT_CONFIG).ok()?).ok()?);
    let document = ConfigDocument::parse(&text, &|_| Ok(()));
    let document = document.or_else(|_| ConfigDocument::parse_without_token(&text));
    document.and_then(|document| document.effective(&new.name)).ok()
}

/// A member may get a new token, but `musterctl init` also makes a new operator.
fn shares_an_operator(old: &NodeConfig, new: &NodeConfig) -> bool {
    let is_in_new = |key| new.cluster.operators.iter().any(|one| one.key == key);
    old.cluster.operators.iter().any(|one| is_in_new(one.key))
}
