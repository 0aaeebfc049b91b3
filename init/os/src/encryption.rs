//! The encryption of the configuration and the state (docs/design/18-protection.md). Both have one random passphrase. The TPM
//! opens only the configuration, which has the passphrase. So a forged configuration does not open the state.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use muster_age::Recipients;
use muster_boot::Digest;
use muster_config::DEFAULT_STATE_DIR;
use muster_files::PRIVATE_MODE;

use crate::hardware::DATA_PARTITION;
use crate::image::{OsImage, running_pcr_key};
use crate::luks::{self, Binding, Volume};
use crate::paths::{CONFIG, RUN};
use crate::recovery::{DiskSecret, is_passphrase, new_passphrase};
use crate::run::{names_in, read_text, reason, remove_file, run, write_file};
use crate::secure_boot;
use crate::stored::NAME;
use crate::tpm::{self, MachineKey};

const FIELD: &str = "machine.systemDiskEncryption";

/// Names of the open volumes.
const CONFIG_VOLUME: &str = "muster-config";
const STATE_VOLUME: &str = "muster-var";

/// Files of an encrypted configuration: the passphrase, the order to format the state, and the digest of the envelope.
const PASSPHRASE: &str = "disk.key";
const NEW_STATE: &str = "new-state";
const ENVELOPE: &str = "envelope";

/// Exists if the TPM has not opened the configuration in this boot.
const LOCKED: &str = "/run/muster-os/locked";

/// Has the recovery keys that open the disk, or the reason why it is not up to date.
const RECOVERY: &str = "/run/muster-os/recovery.json";

fn stored(name: &str) -> String {
    format!("{CONFIG}/{name}")
}

/// Returns true if the configuration is encrypted, and open. No file decides it: a thief can damage each.
pub fn is_active() -> bool {
    Path::new(&luks::mapped(CONFIG_VOLUME)).exists()
}

/// Returns the path of the passphrase. A thief could make a volume for one that they have emptied.
fn key_file() -> Result<String> {
    let path = stored(PASSPHRASE);
    let is_whole = fs::read(&path).is_ok_and(|bytes| is_passphrase(&bytes));
    is_whole.then_some(path).with_context(|| format!("its {PASSPHRASE} is damaged"))
}

/// Returns the passphrase of the open disk.
pub fn passphrase() -> Result<String> {
    key_file().map(read_text)
}

/// Returns the passphrase of the data partitions. With that of the state, a pod's files could be put in its place.
pub(crate) fn data_passphrase() -> Result<String> {
    Ok(Digest::of(format!("muster-os data 1 {}", passphrase()?).as_bytes()).to_string())
}

pub(crate) fn data_envelope(keys: &[String]) -> Result<String> {
    DiskSecret { machine_key: Vec::new(), ..secret(data_passphrase()?) }.wrap(keys)
}

/// Returns true if the machine waits for a recovery key.
pub fn is_locked() -> bool {
    Path::new(LOCKED).exists()
}

/// Returns true if the state is not yet encrypted like the configuration.
pub fn is_state_pending() -> bool {
    Path::new(&stored(NEW_STATE)).exists()
}

/// What decides whether a machine can have the encryption that its configuration asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ability {
    Encrypted,
    Able,
    /// Its disk has had secrets in the clear.
    HasRun,
    Unsigned,
    NoTpm,
}

fn refusal(is_wanted: bool, ability: Ability) -> Option<String> {
    let why = match (is_wanted, ability) {
        (false, Ability::Encrypted) => "is missing, and the disk is encrypted; keep the field",
        (false, _) | (true, Ability::Encrypted | Ability::Able) => return None,
        (true, Ability::HasRun) => {
            "cannot be added to a node that has run; use `musterctl reset` or `musterctl os wipe` first"
        }
        (true, Ability::Unsigned) => "needs a signed image: deploy/os/build.sh --secure-boot",
        (true, Ability::NoTpm) => {
            "needs a TPM 2.0, and the machine has none; enable it in the firmware"
        }
    };
    Some(format!("{FIELD} {why}"))
}

/// Refuses a configuration with these recovery keys, unless the machine has or can get the encryption that it means.
pub fn check(keys: &[String]) -> Result<()> {
    Recipients::parse(keys).context(FIELD)?;
    let ability = if is_active() {
        Ability::Encrypted
    } else if running_pcr_key().is_none() {
        Ability::Unsigned
    } else if !tpm::is_present() {
        Ability::NoTpm
    } else if Path::new(DEFAULT_STATE_DIR).join("log").exists() {
        Ability::HasRun
    } else {
        Ability::Able
    };
    refusal(!keys.is_empty(), ability).map_or(Ok(()), |why| Err(anyhow!(why)))
}

/// Refuses an image for which the TPM would not open a disk that this one has sealed.
pub fn check_policy(image: &OsImage) -> Result<()> {
    if image.pcr_key == running_pcr_key() {
        return Ok(());
    }
    Err(anyhow!(
        "the TPM would not unlock the disk for this image; build it with --secure-boot and the keys of the running one"
    ))
}

fn secret(passphrase: String) -> DiskSecret {
    // Without that key, an admin needs the code on the console.
    let machine_key = MachineKey::load().map_or_default(|key| key.public);
    let name = Some(read_text(stored(NAME))).filter(|name| !name.is_empty());
    DiskSecret { passphrase, machine_key, node: name.unwrap_or_else(|| "unnamed".to_owned()) }
}

/// The files of a configuration that is about to be encrypted, in memory.
#[derive(Debug)]
pub(crate) struct NewConfig(String);

impl NewConfig {
    /// Takes the files that are mounted, and further ones.
    pub(crate) fn collect(further: &[(&str, &str)]) -> Result<Self> {
        let directory = format!("{RUN}/new-config");
        fs::remove_dir_all(&directory).ok(); // that of an attempt before
        let present =
            names_in(CONFIG).into_iter().filter(|name| Path::new(&stored(name)).is_file());
        let mut files = Vec::new();
        for name in present {
            files.push((
                fs::read(stored(&name)).with_context(|| format!("cannot read {name}"))?,
                name,
            ));
        }
        let passphrase = new_passphrase();
        let added = [further, &[(PASSPHRASE, &passphrase), (NEW_STATE, "")]].concat();
        files.extend(added.into_iter().map(|(name, text)| (text.into(), name.to_owned())));
        for (bytes, name) in files {
            write_file(format!("{directory}/{name}"), bytes, PRIVATE_MODE)?;
        }
        Ok(Self(directory))
    }

    /// Makes a device or a file the encrypted configuration. Returns it, opened.
    pub(crate) fn write(self, to: &str, keys: &[String], binding: Binding) -> Result<String> {
        let (volume, key_file) = (Volume(to), format!("{}/{PASSPHRASE}", self.0));
        volume.format(&key_file, "")?;
        volume.set_envelope(&secret(read_text(&key_file)).wrap(keys)?)?;
        volume.seal(&key_file, binding)?;
        volume.open(&key_file, Some(CONFIG_VOLUME))?;
        let device = luks::mapped(CONFIG_VOLUME);
        run("mkfs.ext4", &["-q", "-F", "-d", &self.0, &device])?;
        fs::remove_dir_all(&self.0).context("cannot forget the passphrase")?;
        Ok(device)
    }
}

/// Returns the device with the configuration's file system. An encrypted one is opened by the TPM.
pub(crate) fn open_config(partition: &str) -> Result<String> {
    let volume = Volume(partition);
    let is_encrypted = volume.exists();
    let unsealed =
        is_encrypted.then(|| tpm::begin_unsealing().and_then(|()| volume.unseal(CONFIG_VOLUME)));
    // Before any file system of this disk is read.
    tpm::end_unsealing()?;
    let Some(unsealed) = unsealed else { return Ok(partition.to_owned()) };
    let Err(error) = unsealed else {
        return Ok(luks::mapped(CONFIG_VOLUME));
    };
    volume.header()?;
    write_file(LOCKED, reason(&error), PRIVATE_MODE)?;
    let why = if !tpm::is_present() {
        "it finds no TPM"
    } else if tpm::has_foreign_input() {
        "its boot had arguments or credentials from outside of the image"
    } else if secure_boot::is_enabled() {
        "its TPM was cleared or replaced, or the keys or the dbx of Secure Boot have changed"
    } else {
        "Secure Boot is off, and the TPM refuses"
    };
    bail!(why)
}

/// Returns the words of the program that has failed to unseal.
pub fn unseal_error() -> String {
    read_text(LOCKED)
}

/// Returns the device with the state's file system, which is encrypted if the mounted configuration is.
pub(crate) fn open_state(partition: &str) -> Result<String> {
    if !is_active() {
        return Ok(partition.to_owned());
    }
    let (volume, key_file, device) = (Volume(partition), key_file()?, luks::mapped(STATE_VOLUME));
    if is_state_pending() {
        volume.format(&key_file, "")?;
    }
    volume.open(&key_file, Some(STATE_VOLUME))?;
    if is_state_pending() {
        let lazily = "lazy_itable_init=1,lazy_journal_init=1,nodiscard";
        run("mkfs.ext4", &["-q", "-F", "-m", "0", "-E", lazily, &device])?;
        remove_file(stored(NEW_STATE))?;
    }
    Ok(device)
}

/// Closes the volumes, which are not mounted.
pub fn close() -> Result<()> {
    [STATE_VOLUME, CONFIG_VOLUME].into_iter().try_for_each(luks::close)
}

/// Returns the envelope on a partition, if that is encrypted.
pub fn envelope(partition: &str) -> Option<String> {
    Some(Volume(partition)).filter(|volume| volume.exists())?.header().ok()?.envelope()
}

/// Completes the seal of an installer, and renews the envelope for other recovery keys or another TPM.
pub fn maintain(partition: &str, keys: &[String]) -> Result<()> {
    let result = renew(partition, keys);
    let record = serde_json::to_string(&result.as_ref().map(|()| keys).map_err(reason))
        .context("cannot encode the recovery keys")?;
    result.and(write_file(RECOVERY, record, PRIVATE_MODE))
}

fn maintained() -> Option<Result<Vec<String>, String>> {
    serde_json::from_str(&read_text(RECOVERY)).ok()
}

/// Returns true if the disk is not encrypted, or [`maintain`] has succeeded with these keys.
pub fn is_recoverable_with(keys: &[String]) -> bool {
    !is_active() || maintained().is_some_and(|known| known.is_ok_and(|known| known == keys))
}

/// Returns the field, and the reason why [`maintain`] has failed last.
pub(crate) fn problem() -> Option<(String, String)> {
    let why = maintained()?.err()?;
    Some((
        FIELD.to_owned(),
        format!("the seal or the recovery keys are not up to date, so keep the old keys: {why}"),
    ))
}

fn renew(partition: &str, keys: &[String]) -> Result<()> {
    let (volume, key_file) = (Volume(partition), key_file()?);
    let header = volume.header()?;
    if header.has_weak_seal() {
        volume.seal(&key_file, Binding::SecureBoot)?;
    }
    let secret = secret(read_text(&key_file));
    let digest = |envelope: &str| {
        let all = serde_json::json!([keys, secret.machine_key, secret.node, envelope]);
        Digest::of(all.to_string().as_bytes()).to_string()
    };
    if header.envelope().is_some_and(|envelope| digest(&envelope) == read_text(stored(ENVELOPE))) {
        return Ok(());
    }
    let envelope = secret.wrap(keys)?;
    volume.set_envelope(&envelope)?;
    renew_data_envelopes(keys)?;
    write_file(stored(ENVELOPE), digest(&envelope), PRIVATE_MODE)
}

/// Lets these recovery keys, and no others, open the data partitions that an encrypted node has open.
fn renew_data_envelopes(keys: &[String]) -> Result<()> {
    let _lock = crate::disk_lock::lock()?;
    let open = names_in("/dev/mapper").into_iter().filter(|name| name.starts_with(DATA_PARTITION));
    open.filter_map(|name| luks::backing_device(&name))
        .try_for_each(|device| Volume(&device).set_envelope(&data_envelope(keys)?))
}

/// Runs `work` with the passphrase in a file, after a check that changes nothing.
fn with_passphrase<T>(
    volume: Volume<'_>,
    passphrase: &str,
    work: impl FnOnce(&str) -> Result<T>,
) -> Result<T> {
    let file = format!("{RUN}/{PASSPHRASE}");
    write_file(&file, passphrase, PRIVATE_MODE)?;
    let checked = volume.open(&file, None).context("it does not take the key");
    let result = checked.and_then(|()| work(&file));
    remove_file(&file).and(result)
}

/// Seals a locked configuration to the TPM as it is now. The next boot opens it.
pub fn seal_again(partition: &str, passphrase: &str) -> Result<()> {
    if !tpm::is_present() {
        bail!("it finds no TPM; enable one, or move the disk to a machine that has one");
    }
    let volume = Volume(partition);
    // After a TPM was cleared the policy is the same, so systemd would keep the useless seal.
    with_passphrase(volume, passphrase, |file| {
        volume.remove_seal().and_then(|()| volume.seal(file, Binding::SecureBoot))
    })
}

/// Returns the device with the file system of an installed node's configuration, for a live system.
pub fn open_installed(partition: &str, passphrase: Option<&str>) -> Result<String> {
    let volume = Volume(partition);
    if !volume.exists() {
        return Ok(partition.to_owned());
    }
    let passphrase = passphrase.context("its disk is encrypted; add --recovery-key FILE")?;
    with_passphrase(volume, passphrase, |file| volume.open(file, Some(CONFIG_VOLUME)))?;
    Ok(luks::mapped(CONFIG_VOLUME))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encryption_is_neither_skipped_nor_dropped() {
        use Ability::{Able, Encrypted, HasRun, NoTpm, Unsigned};
        let accepted = |is_wanted| {
            let all = [Encrypted, Able, HasRun, Unsigned, NoTpm].into_iter();
            all.filter(|ability| refusal(is_wanted, *ability).is_none()).collect::<Vec<_>>()
        };
        assert_eq!(accepted(true), [Encrypted, Able]);
        assert_eq!(accepted(false), [Able, HasRun, Unsigned, NoTpm]);
    }
}
