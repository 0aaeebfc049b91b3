//! What the threads of the agent share: the kind of the system, and its present state.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use anyhow::{Result, anyhow};
use muster_config::NodeConfig;
use muster_os::hardware::{self, Disk};
use muster_os::image::is_signed;
use muster_os::install::is_installed;
use muster_os::maintenance::proof::new_code;
use muster_os::paths::{LIVE, RUN};
use muster_os::report::image_version;
use muster_os::run::run;
use muster_os::seed::Seed;
use muster_os::status::Status;
use muster_os::stored::{self, MachineDefinition, is_member};
use muster_os::system_disk::SystemDisk;
use muster_os::{admins, encryption, guard, host};
use muster_types::NodeName;

use crate::step::Phase;

/// Pause of the agent's loops.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);

/// File in [`RUN`] with the reason why the state is unusable.
pub(crate) const STORAGE_PROBLEM: &str = "storage-problem";

/// File in [`RUN`] with the reason why a configuration was not taken.
pub(crate) const CONFIG_PROBLEM: &str = "config-problem";

/// File in [`RUN`] that stops `muster-trial.timer`. From then on, the boot entries follow the configuration.
pub(crate) const GUARDED: &str = "guarded";

pub(crate) fn run_file(name: &str) -> PathBuf {
    Path::new(RUN).join(name)
}

pub(crate) fn is_live() -> bool {
    Path::new(LIVE).exists()
}

pub(crate) fn now() -> SystemTime {
    #[expect(clippy::disallowed_methods, reason = "the only place that reads the clock")]
    SystemTime::now()
}

/// Begins a clean `reboot` or `poweroff`.
pub(crate) fn power(action: &str) -> Result<()> {
    let target = format!("{action}.target");
    run("systemctl", &["start", "--no-block", "--job-mode=replace-irreversibly", &target]).map(drop)
}

/// Returns the configuration of a member, if it can be read.
pub(crate) fn member_config() -> Option<NodeConfig> {
    is_member().then(|| MachineDefinition::stored().and_then(|stored| stored.config()).ok())?
}

/// Returns the disk with a node, as a live system sees it.
pub(crate) fn installed_disk() -> Option<Disk> {
    hardware::disks().into_iter().find(is_installed)
}

/// Refuses a configuration that this machine cannot become. A member starts anyway, and reports it.
pub(crate) fn check_new(config: &NodeConfig) -> Result<()> {
    stored::check_image(config)?;
    config
        .check_blanks()
        .and_then(|()| config.check_devices_by_role())
        .map_err(|error| error.in_file(stored::NODE_FILE))
        .map_err(anyhow::Error::msg)?;
    if let Some(arguments) = config.host.kernel_args.as_deref().filter(|_| is_signed()) {
        let refusal = guard::refusal(arguments);
        refusal.map_or(Ok(()), |why| Err(anyhow!("machine.install.extraKernelArgs: {why}")))?;
    }
    let mut wanted = config.host.clone();
    if is_live() && config.install.image.is_some() {
        // They are in the image that is to be installed.
        wanted.extensions = None;
    }
    host::foresee_problems(&wanted).into_values().next().map_or(Ok(()), |why| Err(anyhow!(why)))
}

/// Returns the seed of the system disk, or of the medium.
pub(crate) fn read_seed(system: Option<&SystemDisk>) -> Result<Seed> {
    system.map_or_else(|| Seed::read(&Path::new(LIVE).join("seed")), SystemDisk::read_seed)
}

fn update_seed(system: Option<&SystemDisk>, change: impl FnOnce(&mut Seed)) -> Result<()> {
    match system {
        Some(system) => system.update_seed(change),
        None => Seed::update(&Path::new(LIVE).join("seed"), change),
    }
}

/// Admits the admins of a new machine's `node.yaml`. It precedes all checks of the file, so that they can correct it.
fn admit_admins(system: Option<&SystemDisk>, node_file: &str) -> Result<()> {
    if is_member() {
        return Ok(());
    }
    update_seed(system, |seed| seed.take_admins_of_file(admins::named_in(node_file)))
}

/// Stores a configuration, with the encryption that it asks for, or refuses that.
pub(crate) fn store(system: Option<&SystemDisk>, definition: &MachineDefinition) -> Result<()> {
    admit_admins(system, &definition.node_file)?;
    let keys = definition.config()?.install.recovery_keys;
    encryption::check(&keys)?;
    if let Some(system) = system.filter(|_| !keys.is_empty() && !encryption::is_active()) {
        system.encrypt(&definition.node_file, &keys)?;
    }
    definition.store()
}

/// Returns true if the machine takes a configuration that no operator has sent. An encrypted one never does: a thief
/// could damage its `node.yaml`, and offer one with their own recovery key.
pub(crate) fn is_unconfigured(seed: &Seed) -> bool {
    matches!(MachineDefinition::read(), Ok(None)) && !seed.was_erased && !encryption::is_active()
}

/// Stores a platform's user data only if the machine can become it, so that a correction is still read.
pub(crate) fn store_user_data(system: Option<&SystemDisk>, text: String) -> Result<()> {
    admit_admins(system, &text)?;
    let definition = MachineDefinition::new(text);
    let mut config = definition.config()?;
    if config.host.extensions.is_some() {
        // Their drivers are not loaded yet.
        (config.host.interfaces, config.host.disks) = (None, None);
    }
    check_new(&config)?;
    store(system, &definition)
}

/// What the console and the network are told.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) name: Option<NodeName>,
    pub(crate) cluster: String,
    pub(crate) role: String,
    /// Of `musterd`, once it is started.
    pub(crate) port: u16,
    pub(crate) status: Status,
    pub(crate) is_in_maintenance: bool,
}

/// The agent's progress. Whoever changes the machine holds its lock.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) phase: Phase,
    /// An operator has made a request, so a live system does not hand over by itself.
    pub(crate) is_attended: bool,
    /// An operator has sent the configuration, so it may replace an installed node.
    pub(crate) is_adopted: bool,
    /// The directory with an image that the operator has sent.
    pub(crate) upload: Option<PathBuf>,
}

pub(crate) struct Machine {
    /// `None` for a live system, and if the disk is not found.
    pub(crate) system: Option<SystemDisk>,
    pub(crate) version: String,
    pub(crate) code: String,
    report: Mutex<Report>,
    progress: Mutex<Progress>,
}

impl Machine {
    pub(crate) fn new() -> Self {
        Self {
            system: SystemDisk::find().ok().filter(|_| !is_live()),
            version: image_version(),
            code: new_code(),
            report: Mutex::default(),
            progress: Mutex::default(),
        }
    }

    pub(crate) fn report(&self) -> MutexGuard<'_, Report> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an empty seed if it cannot be read, which admits no key.
    pub(crate) fn seed(&self) -> Seed {
        self.read_seed().unwrap_or_default()
    }

    pub(crate) fn read_seed(&self) -> Result<Seed> {
        read_seed(self.system.as_ref())
    }

    pub(crate) fn update_seed(&self, change: impl FnOnce(&mut Seed)) -> Result<()> {
        update_seed(self.system.as_ref(), change)
    }
}
