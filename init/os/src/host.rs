//! Makes the machine what its [`HostConfig`] says.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result};
use muster_config::HostConfig;
use muster_files::PRIVATE_MODE;

use crate::paths::RUN;
use crate::run::{names_in, read_text, reason, remove_file, run, write_file};
use crate::{data_disks, encryption, entries, extensions, hardware, network};

const NETWORK: &str = "/run/systemd/network";
const RESOLVER: &str = "/run/systemd/resolved.conf.d/muster.conf";
const CLOCK: &str = "/run/systemd/timesyncd.conf.d/muster.conf";

const DEFAULT_MTU: &str = "1500";

/// The services read their files as other users.
const PUBLIC_MODE: u32 = 0o644;

/// File in [`RUN`] with the settings of this boot, and their problems.
const BOOTED: &str = "booted.json";

/// Reasons by the paths of fields.
pub type HostProblems = BTreeMap<String, String>;

/// Returns the interfaces that this machine cannot have. Changes nothing.
pub fn network_problem(config: &HostConfig) -> Option<String> {
    let problems = network::render(config, &hardware::links()).problems;
    (!problems.is_empty()).then(|| problems.join("; "))
}

/// Returns the interfaces, disks and extensions that this machine cannot have. Changes nothing.
pub fn foresee_problems(config: &HostConfig) -> HostProblems {
    let configured = config.disks.as_deref().unwrap_or_default();
    let disks = configured.iter().filter_map(|disk| {
        Some((data_disks::problem_path(disk), reason(&data_disks::check(disk, configured).err()?)))
    });
    let network = network_problem(config).map(|why| ("machine.network".to_owned(), why));
    disks.chain(network).chain(extensions::missing(config)).collect()
}

/// Writes the files of the network, the resolver and the clock, before those services start. Returns the names of the
/// network's files that have changed or gone.
pub fn write_network(config: &HostConfig) -> Result<Vec<String>> {
    // No `..`: a new field must be applied here, or in `apply_at_boot`.
    let HostConfig {
        interfaces: _,
        nameservers,
        search_domains,
        time_servers,
        env: _,
        modules: _,
        kernel_args: _,
        disks: _,
        extensions: _,
        merged_lists: _,
    } = config;
    let files = network::render(config, &hardware::links()).files;
    let mut changed = Vec::new();
    for name in names_in(NETWORK).into_iter().filter(|name| !files.contains_key(name)) {
        remove_file(Path::new(NETWORK).join(&name))?;
        changed.push(name);
    }
    for (name, text) in files {
        changed.extend(update(&Path::new(NETWORK).join(&name), &text)?.then_some(name));
    }
    let servers: Vec<_> = nameservers.iter().flatten().map(ToString::to_string).collect();
    let words = |list: &Option<Vec<String>>| list.as_deref().unwrap_or_default().join(" ");
    let resolver =
        format!("[Resolve]\nDNS={}\nDomains={}\n", servers.join(" "), words(search_domains));
    changed.extend(update(Path::new(RESOLVER), &resolver)?.then(|| "systemd-resolved".to_owned()));
    let clock = format!("[Time]\nNTP={}\n", words(time_servers));
    changed.extend(update(Path::new(CLOCK), &clock)?.then(|| "systemd-timesyncd".to_owned()));
    Ok(changed)
}

fn update(path: &Path, text: &str) -> Result<bool> {
    // A bond that has lost its first member keeps that address until the next boot.
    let without_address = |text: &str| {
        text.lines().filter(|line| !line.starts_with("MACAddress=")).collect::<Vec<_>>().join("\n")
    };
    let differs = without_address(&read_text(path)) != without_address(text);
    if differs {
        write_file(path, text, PUBLIC_MODE)?;
    }
    Ok(differs)
}

fn links_with_mtu() -> BTreeSet<String> {
    let has_mtu = |name: &String| read_text(Path::new(NETWORK).join(name)).contains("MTUBytes=");
    let files = names_in(NETWORK).into_iter().filter(has_mtu);
    files
        .filter_map(|name| Some(name.strip_prefix("10-")?.strip_suffix(".network")?.to_owned()))
        .collect()
}

/// Returns true if two configurations give this machine different networks. Changes nothing.
pub fn changes_network(before: &HostConfig, after: &HostConfig) -> bool {
    let links = hardware::links();
    network::render(before, &links).files != network::render(after, &links).files
}

/// Applies the settings that need no reboot. Returns true if that may have cut the machine off.
pub fn apply_live(config: &HostConfig) -> Result<bool> {
    let with_mtu = links_with_mtu();
    let (services, files): (Vec<_>, Vec<_>) =
        write_network(config)?.into_iter().partition(|name| name.starts_with("systemd-"));
    // networkd neither changes nor deletes a device that it has created.
    for device in files.iter().filter_map(|name| name.strip_prefix("10-")?.strip_suffix(".netdev"))
    {
        if Path::new("/sys/class/net").join(device).exists() {
            run("networkctl", &["delete", "--", device])?;
        }
    }
    // Nor does it undo an MTU. A link may be gone by now.
    for link in with_mtu.difference(&links_with_mtu()) {
        std::fs::write(format!("/sys/class/net/{link}/mtu"), DEFAULT_MTU).ok();
    }
    if !files.is_empty() {
        run("networkctl", &["reload"])?;
    }
    for service in services {
        run("systemctl", &["restart", "--no-block", &service])?;
    }
    Ok(!files.is_empty())
}

/// Starts the extensions, loads the modules, mounts the disks and sets the proxy, before `musterd` starts. It can be
/// repeated. The problems of extensions stop no machine, so only [`booted`] has them.
pub fn apply_at_boot(config: &HostConfig) -> Result<HostProblems> {
    let extensions = Some(extensions::start(config));
    let mut problems = HostProblems::new();
    for module in config.modules.iter().flatten() {
        let words =
            ["--", &module.name].into_iter().chain(module.parameters.iter().map(String::as_str));
        if let Err(why) = run("modprobe", &words.collect::<Vec<_>>()) {
            problems.insert(format!("machine.kernel.modules.{}", module.name), reason(&why));
        }
    }
    let of_disks = data_disks::provide(config.disks.as_deref().unwrap_or_default());
    let variables = config.env.iter().flatten().map(|(name, value)| format!("{name}='{value}'\n"));
    write_file(Path::new(RUN).join("proxy"), variables.collect::<String>(), PRIVATE_MODE)?;
    let kernel_args = Some(entries::booted_arguments());
    let booted = HostConfig { kernel_args, extensions, ..config.clone() };
    let record =
        serde_json::to_vec(&(booted.at_boot(), &problems)).context("cannot encode the settings")?;
    write_file(Path::new(RUN).join(BOOTED), record, PRIVATE_MODE)?;
    // They are not in the record: `musterd` tries the disks again, and reports what still fails.
    problems.extend(of_disks);
    Ok(problems)
}

/// Returns what [`apply_at_boot`] has applied, what it could not, and what fails now of extensions and encryption.
pub fn booted() -> (HostConfig, HostProblems) {
    let (config, mut problems): (HostConfig, HostProblems) =
        serde_json::from_str(&read_text(Path::new(RUN).join(BOOTED))).unwrap_or_default();
    problems.extend(extensions::problems());
    problems.extend(encryption::problem());
    problems.extend(crate::system_disk::esp_problem());
    (config, problems)
}
