//! Carries out the effects that the agent has decided on.

use std::path::Path;

use anyhow::Context as _;
use muster_config::NodeConfig;
use muster_files::PRIVATE_MODE;
use muster_os::hardware::{self, Disk};
use muster_os::maintenance::proof::machine_key;
use muster_os::run::{remove_file, run, write_file};
use muster_os::seed::{self, Seed};
use muster_os::stored::{self, MachineDefinition, is_member, token_id};
use muster_os::system_disk::SystemDisk;
use muster_os::{guard, host, install};

use crate::console::log_error;
use crate::machine::{Machine, power, run_file};
use crate::step::{Effect, Failure, Phase};

/// Returns the phase after the effect. `upload`: the directory with an image that an operator has sent.
pub(crate) fn perform(machine: &Machine, effect: Effect, upload: Option<&Path>) -> Phase {
    let system = || machine.system.as_ref().context("it does not run from its disk");
    let carry_out = || -> Result<(), Failure> {
        match &effect {
            Effect::StoreName(name) => stored::keep_name(name)?,
            Effect::SetArguments => {
                guard::synchronize(system()?.booted, guard::wanted_arguments(), false)?;
            }
            Effect::Install(disk) => install(machine, disk, upload)?,
            Effect::HandOver(path) => hand_over(path)?,
            Effect::Start => start(machine, system()?)?,
            Effect::FallBack(_) => guard::give_up_trial(system()?.booted).map(drop)?,
            Effect::Reboot(_) => power("reboot")?,
        }
        Ok(())
    };
    let result = carry_out();
    effect.next_phase(result)
}

/// Makes a seed that of one node. Workloads may read it from now on, so it loses the key of the image.
fn dedicate(seed: &mut Seed, config: &NodeConfig) {
    let id = hardware::machine_ids().into_iter().next().unwrap_or_default();
    seed.image_key = seed.image_key.as_deref().map(|key| machine_key(key, &id, config.role));
    (seed.cluster, seed.rescue_key) = (Some(config.cluster.name.clone()), None);
}

fn install(machine: &Machine, disk: &Disk, upload: Option<&Path>) -> Result<(), Failure> {
    let (config, mut seed) = (MachineDefinition::stored()?.config()?, machine.read_seed()?);
    dedicate(&mut seed, &config);
    // Another image may be too old to reset the count.
    seed.hand_overs = upload.is_none().then_some(0);
    install::install(disk, upload, &config, &seed)
        .map_err(|why| Failure::Lasting(format!("cannot install itself: {why:#}")))?;
    hand_over(&disk.path)
}

fn hand_over(path: &str) -> Result<(), Failure> {
    let ask_firmware = || {
        let disk =
            hardware::disks().into_iter().find(|disk| disk.path == path).context("it is gone")?;
        let counted = disk.partition(seed::PARTITION).and_then(|partition| {
            Seed::update(Path::new(&partition.path), |seed| {
                seed.hand_overs = seed.hand_overs.map(|count| count.saturating_add(1));
            })
        });
        counted.unwrap_or_else(log_error);
        install::boot_next(&disk)
    };
    ask_firmware().map_err(|why| {
        Failure::Lasting(format!("has a node on {path}; remove the medium and reboot ({why:#})"))
    })
}

fn start(machine: &Machine, system: &SystemDisk) -> Result<(), Failure> {
    let config = MachineDefinition::stored()?.config()?;
    stored::keep_name(&config.name)?;
    rustix::system::sethostname(config.name.as_str().as_bytes())
        .context("cannot set the host name")?;
    machine.update_seed(|seed| dedicate(seed, &config))?;
    if machine.read_seed()?.former_token == Some(token_id(&config)) {
        stored::write(stored::JOIN_ONLY, "")?;
    } else {
        remove_file(stored::path(stored::JOIN_ONLY))?;
    }
    host::apply_live(&config.host)?;
    let problems = host::apply_at_boot(&config.host)?;
    if let Some((path, why)) = problems.first_key_value().filter(|_| !is_member()) {
        return Err(Failure::Lasting(format!("{path}: {why}")));
    }
    let slot = format!("{}={}\n", muster_boot::IMAGE_SLOT, system.booted);
    write_file(run_file("slot"), slot, PRIVATE_MODE)?;
    run("systemctl", &["start", "--no-block", "musterd"])?;
    machine.report().port = config.network.port;
    Ok(())
}
