//! Checks the configuration, the machine and the state directory before anything is started or
//! changed. A problem found here gives one clear error and exit code 78. Starts nothing.

mod blocker;
mod components;
mod config_file;
mod former_cluster;
mod machine;
mod mounts;
mod name;
mod ports;
pub(crate) mod promotion;
mod state_mounts;
mod token;
mod wait;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_backup::ChecksumRule;
use muster_config::NodeConfig;
use muster_kubernetes::preflight;
use muster_pki::authority::ImportError;
use muster_pki::identity::IdentityKey;
use muster_types::Role;
use muster_types::address::is_one_machine;
use muster_units::facts;
use muster_units::units::etcd;
use tracing::warn;

pub use blocker::StartupBlocker;
pub use former_cluster::leave_former_cluster;
pub use token::NodeToken;
pub use wait::wait;

use self::components::{find_etcd, version_problem};
pub(crate) use self::config_file::ConfigFile;
use self::config_file::Configured;
pub(crate) use self::former_cluster::in_either_role;
pub(crate) use self::mounts::{Mount, mount_points, real_path};
use self::name::{NameChoice, NameSources};
use crate::etcd::restore::{self, EtcdRestoreSource};
use crate::machine::chosen_name::ChosenName;
use crate::machine::identity::{self, BirthPromises};
use crate::machine::last_start::LastStart;
use crate::machine::membership_file::NodeMembership;
use crate::machine::node_paths::{NodePaths, config_dir};
use crate::machine::state_dir::StateDir;
use crate::membership::address_selection::{self, AddressSelection};
use crate::membership::former_cluster::pending_referral;
use crate::membership::referral::Referral;
use crate::membership::role_change;
use crate::pki::imported_authorities;
use crate::process::clock;
use crate::process::fatal::FatalError;
use crate::startup::args::Args;

/// A node that passed all checks and can be started.
#[derive(Debug)]
pub struct PreparedNode {
    /// Effective configuration of this node.
    pub config: NodeConfig,
    /// SHA-256 of the configuration document.
    pub digest: [u8; 32],
    /// Token of the configuration.
    pub token: NodeToken,
    /// The part of the configuration that decides the role.
    pub role_origin: String,
    /// This node's key.
    pub identity: Arc<IdentityKey>,
    /// Promises that this node made at births.
    pub promises: BirthPromises,
    /// State directory, locked.
    pub state: Arc<StateDir>,
    /// Membership on disk. `None` until this node belongs to a cluster.
    pub membership: Option<NodeMembership>,
    /// Addresses to bind and to announce.
    pub addresses: AddressSelection,
    /// etcd binary. `None` on workers.
    pub etcd: Option<etcd::InstalledEtcdProgram>,
    /// Snapshot that etcd must still be started from.
    pub restore_etcd: Option<EtcdRestoreSource>,
    pub paths: NodePaths,
    /// The file of `--config`.
    pub config_file: PathBuf,
}

impl PreparedNode {
    /// Returns the fields that must be equal on every founder: the configuration's birth fields,
    /// and the snapshot that etcd is restored from.
    pub fn birth_fields(&self) -> BTreeMap<String, String> {
        let mut fields = self.config.birth_fields();
        fields.insert("machine.token".to_owned(), self.token.id.to_string());
        fields.extend(imported_authorities::birth_fields(&self.config));
        if let Some(EtcdRestoreSource { digest, raises_revision, .. }) = &self.restore_etcd {
            fields.insert("--restore-etcd (SHA-256)".to_owned(), digest.to_string());
            if *raises_revision {
                fields.insert("--restore-etcd (revision)".to_owned(), "raised".to_owned());
            }
        }
        fields
    }
}

/// A checked start. The state directory has not been changed yet.
#[derive(Debug)]
pub struct CheckedStartup {
    config: NodeConfig,
    digest: [u8; 32],
    token: NodeToken,
    role_origin: String,
    addresses: AddressSelection,
    etcd: Option<etcd::InstalledEtcdProgram>,
    state_dir: PathBuf,
    membership: Option<NodeMembership>,
    restore_etcd: Option<EtcdRestoreSource>,
    /// `--restore-etcd` is given, and has no effect.
    ignores_restore: bool,
    /// The host name or given name, if a member keeps another one.
    ignored_name: Option<String>,
    /// Reason why etcd cannot start yet.
    etcd_problem: Option<String>,
    config_file: PathBuf,
}

/// Returns the state directory of the node that runs on this machine.
pub fn state_dir(args: &Args) -> Result<PathBuf, FatalError> {
    if let Some(given) = &args.state_dir {
        return Ok(given.clone());
    }
    let file = ConfigFile::read(&args.config)?;
    let given = args.name.clone().or(file.hostname()?);
    file.state_dir(&NameSources { given, host: facts::hostname() })
}

/// Returns `machine.audit.file` of the node that is installed, if its configuration can be read.
pub(crate) fn audit_file(args: &Args, state_dir: Option<&Path>) -> Option<PathBuf> {
    let file = ConfigFile::read(&args.config).ok()?;
    let registered = state_dir.and_then(|directory| {
        let (me, _) = identity::load(directory, true).ok()??;
        load_membership(directory).ok()??.name_of(&me.node_id())
    });
    let given = registered.or(file.hostname().ok()?);
    let name = NameSources { given, host: facts::hostname() }.provisional()?;
    let role = state_dir.and_then(|directory| Some(load_membership(directory).ok()??.role));
    file.effective(&name, role).ok()?.config.audit.file
}

/// Checks everything and changes nothing. Waits for nothing: see the module `wait`. With `--check`, leaves the ports
/// and etcd to [`CheckedStartup::check_machine`].
pub fn check(args: Args) -> Result<CheckedStartup, StartupBlocker> {
    let file = ConfigFile::read(&args.config)?;
    check_file(args, &file)
}

/// Like [`check`], for a configuration that has been read.
pub(crate) fn check_file(args: Args, file: &ConfigFile) -> Result<CheckedStartup, StartupBlocker> {
    let sources = NameSources { given: args.name.or(file.hostname()?), host: facts::hostname() };
    let state_dir = match args.state_dir {
        Some(given) => given,
        None => file.state_dir(&sources)?,
    };
    check_state_dir(&state_dir)?;
    let sources = sources.with(ChosenName::load(&state_dir)?);
    let mut membership = load_membership(&state_dir)?;
    // A new machine starts: formation reports its clock to the others, and founds and joins nothing.
    // A member of Muster OS starts too, and asks the control plane for the time.
    if membership.is_some() && !muster_os::paths::is_muster_os() || args.check {
        check_clock()?;
    }
    let known = identity::load(&state_dir, membership.is_some())?;
    let registered = known.as_ref().zip(membership.as_ref());
    let role = registered.map(|((me, _), mine)| mine.role_of(&me.node_id()).unwrap_or(mine.role));
    let registered = registered.and_then(|((me, _), mine)| mine.name_of(&me.node_id()));
    let (name, ignored_name) = match sources.choose(registered)? {
        NameChoice::Use(name) => (name, None),
        NameChoice::Keep(name, ignored) => (name, Some(ignored)),
        NameChoice::Wait(condition) => return Err(StartupBlocker::Awaited(condition)),
    };
    let referral = if membership.is_none() { pending_referral(&state_dir)? } else { None };
    // The file of a former worker lacks what a founder needs.
    let role = role.or((referral.is_some() && file.is_scrubbed()).then_some(Role::Worker));
    let Configured { mut config, token, role_origin } = file.effective(&name, role)?;
    let hints = referral.iter().flat_map(|referral| &referral.addresses);
    config.discovery.static_peers.extend(hints.map(ToString::to_string));
    check_encryption(&config)?;
    components::resolve(&mut config, &state_dir);
    if let Some(membership) = &membership {
        check_membership(membership, &state_dir, &config, &role_origin)?;
    } else {
        config.check_blanks().map_err(|problems| file.invalid(problems))?;
        config.check_devices_by_role().map_err(|problems| file.invalid(problems))?;
        check_authorities(&config)?;
    }
    let token = node_token(token, membership.as_mut(), referral, file)?;
    let member = known.as_ref().map(|(me, _)| me.node_id()).zip(membership.as_ref());
    let addresses = address_selection::choose(args.address, &config, member)?;
    let (mut etcd, mut etcd_problem) = (None, None);
    let has_etcd = config.role == Role::ControlPlane;
    if !args.check {
        super::own_slot::check_layer(&state_dir)?;
        let busy = check_ports(&addresses, &config, &state_dir, membership.is_some())?;
        etcd =
            has_etcd.then(|| find_etcd(&config, &state_dir, membership.is_some())).transpose()?;
        etcd_problem = busy.or_else(|| version_problem(etcd.as_ref()?, &state_dir));
    }
    let digest = file.digest();
    let given = args.restore_etcd.as_deref().filter(|_| has_etcd);
    let given = given.map(|file| (file, ChecksumRule::from_option(args.allow_no_checksum)));
    // A machine that was to found a cluster with a snapshot may have become a worker.
    let is_founder = membership.as_ref().is_none_or(|mine| mine.role == Role::ControlPlane);
    let restore_etcd =
        restore::check(&state_dir, given, membership.is_some())?.filter(|_| has_etcd && is_founder);
    restore_etcd.iter().try_for_each(|source| source.check_secrets(&config))?;
    Ok(CheckedStartup {
        config,
        digest,
        token,
        role_origin,
        addresses,
        etcd,
        state_dir,
        membership,
        ignores_restore: args.restore_etcd.is_some() && restore_etcd.is_none(),
        restore_etcd,
        ignored_name,
        etcd_problem,
        config_file: args.config,
    })
}

/// Returns the token of the file. Only a member, or a machine with a referral, starts without a usable one.
fn node_token(
    token: Result<muster_pki::token::Token, muster_config::ConfigError>,
    membership: Option<&mut NodeMembership>,
    referral: Option<Referral>,
    file: &ConfigFile,
) -> Result<NodeToken, FatalError> {
    let problems = match token {
        Ok(token) => return Ok(NodeToken::usable(token, membership)),
        Err(problems) => problems,
    };
    if let Some(referral) = referral {
        return Ok(NodeToken::referred(referral));
    }
    // A founder without a certificate may still have to commit the founding, with the token.
    match membership.filter(|known| known.certificate().is_some()) {
        Some(known) => {
            Ok(NodeToken::unusable(known, (!file.is_scrubbed()).then(|| file.describe(&problems))))
        }
        None if file.is_scrubbed() => Err(file.cannot_join()),
        None => Err(file.invalid(problems)),
    }
}

fn check_clock() -> Result<(), StartupBlocker> {
    if clock::now_millis().is_plausible() {
        return Ok(());
    }
    Err(StartupBlocker::Awaited(
        "the right time: this machine's clock shows a date before this version was built, so no \
         certificate would be valid; set it with `date` or NTP"
            .to_owned(),
    ))
}

fn check_state_dir(path: &Path) -> Result<(), StartupBlocker> {
    if let Some(mount) = state_mounts::awaited(path) {
        return Err(StartupBlocker::Unmounted(mount));
    }
    super::migration::check(path)?;
    StateDir::check(path).map_err(StartupBlocker::Fatal)
}

fn check_authorities(config: &NodeConfig) -> Result<(), StartupBlocker> {
    imported_authorities::check(config, clock::now_millis()).map_err(|(section, error)| {
        let (why, remedy) =
            (muster_types::error::chain(&error), "remove it to get a new authority");
        if matches!(error, ImportError::Validity) {
            StartupBlocker::Awaited(format!(
                "the right time, or another {section}: {why}; if `date` is right, {remedy}"
            ))
        } else {
            FatalError::Machine(format!("{section}: {why}; {remedy}")).into()
        }
    })
}

/// Checks the ports of a node that starts. Returns the problem that keeps only etcd from starting.
fn check_ports(
    addresses: &AddressSelection,
    config: &NodeConfig,
    state_dir: &Path,
    is_member: bool,
) -> Result<Option<String>, StartupBlocker> {
    StateDir::check_not_in_use(state_dir)?;
    let refuse = |problem: &ports::PortProblem| {
        if problem.may_pass() {
            StartupBlocker::Awaited(problem.to_string())
        } else {
            StartupBlocker::Fatal(cannot_listen(problem))
        }
    };
    // A node that starts waits for its own busy ports later: see `crate::startup::ports`.
    if let Some(problem) = ports::problems(addresses.bind).find(|problem| !problem.is_busy()) {
        return Err(refuse(&problem));
    }
    let etcd = match config.role {
        Role::ControlPlane if !muster_boot::keeper::is_unclaimed("etcd") => {
            ports::etcd_problems(addresses.first.local).next()
        }
        Role::ControlPlane | Role::Worker => None,
    };
    match etcd {
        // Raft needs this member, also without its etcd. The unit tries again to start it.
        Some(problem) if problem.is_busy() && is_member => Ok(Some(problem.to_string())),
        Some(problem) => Err(refuse(&problem)),
        None => Ok(None),
    }
}

/// Only Muster OS encrypts, and it does so before this program starts.
fn check_encryption(config: &NodeConfig) -> Result<(), FatalError> {
    if config.install.recovery_keys.is_empty() || muster_os::encryption::is_active() {
        return Ok(());
    }
    Err(FatalError::Machine(
        "machine.systemDiskEncryption is set, and only Muster OS encrypts its disk; encrypt this machine with its own \
         tools, and remove the field for it"
            .to_owned(),
    ))
}

fn cannot_listen(problem: &ports::PortProblem) -> FatalError {
    FatalError::Machine(format!("cannot listen on {problem}"))
}

impl CheckedStartup {
    pub(crate) fn config(&self) -> &NodeConfig {
        &self.config
    }

    pub(crate) fn state_dir(&self) -> &Path {
        &self.state_dir
    }

    /// Returns the address of this machine that the node uses first.
    pub(crate) fn address(&self) -> std::net::IpAddr {
        self.addresses.first.local
    }

    /// Returns the configuration's token.
    pub(crate) fn token(&self) -> &NodeToken {
        &self.token
    }

    /// Logs what does not keep this node from starting, but needs an operator.
    pub fn log_warnings(&self) {
        if StateDir::is_volatile(&self.state_dir) {
            warn!(path = %self.state_dir.display(), "the state directory is in memory; after a reboot this machine is a new node");
        }
        self.log_swap();
        if !muster_os::paths::is_muster_os() {
            for field in self.config.host.values().keys() {
                warn!(field, "this field is managed by the host; only Muster OS applies it");
            }
        }
        if self.ignores_restore {
            restore::warn_unused();
        }
        if let Some(ignored) = &self.ignored_name {
            warn!(name = %self.config.name, ignored, "a member keeps its name");
        }
        if let Some(problems) = &self.token.problems {
            warn!(problems, "machine.token is not usable; this member needs it only to join again");
        }
        // No error: a member with such a file must still start after an upgrade.
        for entry in &self.config.discovery.static_peers {
            if entry.parse().is_ok_and(|peer: SocketAddr| !is_one_machine(peer.ip())) {
                warn!(
                    entry,
                    "an entry of machine.discovery.static is ignored; name the address of one node"
                );
            }
        }
        if let Some(problem) = &self.etcd_problem {
            warn!(problem, "etcd cannot start yet");
        }
    }

    fn log_swap(&self) {
        if let Some(problem) =
            self.config.kubernetes.as_ref().and_then(|_| preflight::swap_warning())
        {
            warn!(problem, "this machine has swap");
        }
    }

    /// Opens the state directory. The first start creates it and the node's identity.
    pub fn open(self) -> Result<PreparedNode, FatalError> {
        let Self {
            config,
            digest,
            token,
            role_origin,
            addresses,
            etcd,
            state_dir,
            mut membership,
            restore_etcd,
            ..
        } = self;
        let state = Arc::new(StateDir::open(&state_dir)?);
        let (identity, promises) = identity::open(&state, membership.is_some())?;
        if let Some(membership) = &mut membership {
            let me = identity.node_id();
            role_change::prepare(&state, membership, me, &config, &self.config_file)?;
            NodeToken::store_id(membership, &state);
        } else {
            restore::persist(&state, &promises.record, restore_etcd.as_ref())?;
        }
        let mounts = state_mounts::present(&state_dir, config.role);
        LastStart { name: config.name.clone(), state_dir, mounts }.save(&self.config_file);
        super::own_slot::complete(state.path(), config.kubernetes.is_some())?;
        let identity = Arc::new(identity);
        let paths = NodePaths {
            state_dir: state.path().to_owned(),
            config_dir: config_dir(&self.config_file),
            etcd: config.etcd.binary.clone(),
            kubernetes: config.kubernetes.as_ref().map(|kubernetes| kubernetes.binaries.clone()),
        };
        Ok(PreparedNode {
            config,
            digest,
            token,
            role_origin,
            identity,
            promises,
            state,
            membership,
            addresses,
            etcd,
            restore_etcd,
            paths,
            config_file: self.config_file,
        })
    }
}

/// Loads the membership from the state directory.
pub(crate) fn load_membership(dir: &Path) -> Result<Option<NodeMembership>, FatalError> {
    NodeMembership::load(&StateDir::membership_in(dir))
        .map_err(|error| FatalError::state(dir, muster_types::error::chain(&error), &error))
}

/// Checks the membership against the configuration.
fn check_membership(
    membership: &NodeMembership,
    dir: &Path,
    config: &NodeConfig,
    role_origin: &str,
) -> Result<(), FatalError> {
    let problem = |problem: String| FatalError::StateDir { path: dir.to_owned(), problem };
    if membership.cluster_name != config.cluster.name {
        return Err(problem(format!(
            "it belongs to the cluster {:?} ({}), but the configuration names {:?}; use the right \
             configuration, or another --state-dir",
            membership.cluster_name,
            membership.cluster_id.short(),
            config.cluster.name
        )));
    }
    // After a promotion or a demotion the file no longer counts.
    let declared = config.declared_role.filter(|_| membership.role_since.is_none());
    if let Some(declared) = declared.filter(|role| *role != membership.role) {
        return Err(problem(format!(
            "this node is a member as {}, but the configuration makes it a {declared}: {role_origin}; a node \
             keeps its role, so correct the configuration, and change a role with `musterctl node promote` or `demote`",
            membership.role
        )));
    }
    Ok(())
}
