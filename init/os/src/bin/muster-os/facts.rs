//! Reads what the agent decides on. Changes nothing on the machine.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use muster_config::NodeConfig;
use muster_os::hardware::{self, Disk};
use muster_os::run::{names_in, read_optional, read_text, reason};
use muster_os::seed::{self, Seed};
use muster_os::status::{StateCode, Status};
use muster_os::stored::{MachineDefinition, hardware_name, is_member};
use muster_os::{admins, encryption, entries, guard, install, platform, space};

use crate::machine::{
    CONFIG_PROBLEM, Machine, Progress, STORAGE_PROBLEM, check_new, installed_disk, is_live,
    run_file,
};
use crate::step::{Config, Facts, InstalledNode, Medium, Names, Phase, Storage};

const LEASES: &str = "/run/systemd/netif/leases";

/// What has to be remembered between two looks.
pub(crate) struct Observer {
    started: Instant,
    /// The paths and sizes of the disks, and the time since which they are the same.
    disks: (Vec<(String, u64)>, Instant),
}

impl Observer {
    pub(crate) fn new() -> Self {
        Self { started: Instant::now(), disks: (Vec::new(), Instant::now()) }
    }

    /// Reads only what the present phase needs.
    pub(crate) fn look(&mut self, machine: &Machine, progress: &Progress) -> Facts {
        let daemon = Status::of_daemon()
            .unwrap_or_else(|why| Some(Status::new(StateCode::Failed, reason(&why))));
        let mut facts = Facts { elapsed: self.started.elapsed(), daemon, ..Facts::default() };
        facts.space_problem = space::problem();
        if !matches!(progress.phase, Phase::Preparing | Phase::Hindered(_)) {
            return facts;
        }
        facts.is_member = is_member();
        facts.can_fall_back =
            machine.system.as_ref().is_some_and(|system| guard::can_give_up_trial(system.booted));
        facts.storage = storage(machine);
        facts.platform = platform::waits_for();
        facts.config = config(machine).unwrap_or_else(|error| Config::Unusable(reason(&error)));
        if is_live() {
            let is_usable = matches!(facts.config, Config::Usable);
            facts.medium = Some(Medium {
                target: is_usable
                    .then(|| target(machine, progress).map_err(|error| reason(&error))),
                // These come after the target, so they have seen every disk that it has.
                disks_unchanged_for: self.disks_unchanged_for(),
                node: installed_disk().map(installed_node),
                is_attended: progress.is_attended,
                is_adopted: progress.is_adopted,
            });
        }
        facts
    }

    fn disks_unchanged_for(&mut self) -> Duration {
        let disks: Vec<_> =
            hardware::disks().into_iter().map(|disk| (disk.path, disk.bytes)).collect();
        if disks != self.disks.0 {
            self.disks = (disks, Instant::now());
        }
        self.disks.1.elapsed()
    }
}

fn storage(machine: &Machine) -> Storage {
    match read_optional(run_file(STORAGE_PROBLEM)).unwrap_or_else(|error| Some(reason(&error))) {
        why if encryption::is_locked() => {
            machine.report().name = machine.seed().name.and_then(|name| name.parse().ok());
            Storage::Locked(why.unwrap_or_default())
        }
        Some(why) => Storage::Unusable(why),
        None => Storage::Usable,
    }
}

fn config(machine: &Machine) -> Result<Config> {
    let unreadable = |why| format!("{why:#}; `musterctl apply-config` replaces it");
    let Some(definition) =
        MachineDefinition::read().map_err(unreadable).map_err(anyhow::Error::msg)?
    else {
        return Ok(read_optional(run_file(CONFIG_PROBLEM))?.map_or(Config::Absent, Config::Refused));
    };
    let (name, config) = (definition.name()?, definition.config()?);
    if !is_live() && name.is_none() {
        return Ok(Config::Unnamed(names(&config)));
    }
    let mut report = machine.report();
    (report.name, report.cluster) = (name, config.cluster.name.clone());
    report.role = config.role.to_string();
    drop(report);
    if !is_member() {
        check_new(&config)?;
    }
    // Its hardware may have changed since the file was stored, and with it the patches.
    encryption::check(&config.install.recovery_keys)?;
    Ok(if encryption::is_state_pending() || machine.read_seed()?.is_encrypting {
        Config::Encrypting
    } else if !is_live() && guard::wanted_arguments() != entries::booted_arguments() {
        Config::OtherArguments
    } else {
        Config::Usable
    })
}

fn names(config: &NodeConfig) -> Names {
    let mut interfaces = config.host.interfaces.iter().flatten();
    Names {
        platform: platform::hostname(),
        leases: names_in(LEASES)
            .iter()
            .map(|name| read_text(Path::new(LEASES).join(name)))
            .collect(),
        has_static_address: interfaces.any(|one| !one.addressing.addresses.is_empty()),
        hardware: hardware_name(&hardware::machine_ids()),
    }
}

fn target(machine: &Machine, progress: &Progress) -> Result<Disk> {
    let config = MachineDefinition::stored()?.config()?;
    match &config.install.image {
        Some(image) if *image != machine.version && progress.upload.is_none() => Err(anyhow!(
            "waits for {image} of machine.install.image, which `musterctl apply-config` sends"
        )),
        _ => install::choose_here(&config, progress.is_adopted),
    }
}

/// A seed that cannot be read only hides a hint: the node is started all the same.
fn installed_node(disk: Disk) -> InstalledNode {
    let seed = disk.partition(seed::PARTITION).and_then(|one| Seed::read(Path::new(&one.path)));
    let seed = seed.unwrap_or_default();
    let is_foreign = MachineDefinition::stored().is_ok_and(|own| {
        let admins = admins::named_in(&own.node_file);
        own.config().is_ok_and(|config| seed.is_of_another_cluster(&config.cluster.name, &admins))
    });
    InstalledNode {
        disk: disk.path,
        is_foreign,
        cluster: seed.cluster,
        hand_overs: seed.hand_overs.unwrap_or(0),
    }
}
