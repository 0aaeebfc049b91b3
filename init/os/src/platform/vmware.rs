//! The guestinfo of `VMware`, with the keys of cloud-init, through `vmware-rpctool` of open-vm-tools.

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::document::{ReadFile, parse};
use super::{network_config, nocloud, user_data};
use crate::hardware::Link;
use crate::run::{reason, run};
use crate::stored::PlatformFacts;

pub(super) const USER_DATA: &str = "guestinfo.userdata";

const METADATA: &str = "guestinfo.metadata";

/// A guest cannot delete a key, so cloud-init writes this empty document.
const ERASED: &str = "---";

pub(super) struct GuestInfo {
    pub(super) program: String,
}

impl Default for GuestInfo {
    fn default() -> Self {
        Self { program: "vmware-rpctool".to_owned() }
    }
}

impl GuestInfo {
    pub(super) fn get(&self, key: &str) -> Result<Option<Vec<u8>>> {
        match run(&self.program, &[&format!("info-get {key}")]) {
            Ok(value) if ["", ERASED].contains(&value.trim()) => Ok(None),
            Ok(value) => Ok(Some(value.into_bytes())),
            Err(why) if reason(&why).ends_with("No value found") => Ok(None),
            Err(why) => Err(why).with_context(|| format!("cannot read {key}")),
        }
    }

    /// The hypervisor answers any process of the machine, also one in a pod, and no firewall is between them.
    pub(super) fn erase_user_data(&self) -> Result<()> {
        if self.get(USER_DATA)?.is_none() {
            return Ok(());
        }
        run(&self.program, &[&format!("info-set {USER_DATA} {ERASED}")]).map(drop)
    }
}

/// The encoding of a value is plain from its bytes, so the keys that name it are not read.
pub(super) fn facts(read: ReadFile<'_>, links: &[Link]) -> Result<PlatformFacts> {
    let decode = |name: &str, bytes| parse(name, &user_data::unwrap(name, bytes)?);
    let metadata = read(METADATA)?.map_or(Ok(Value::Null), |bytes| decode(METADATA, bytes))?;
    let network = match &metadata["network"] {
        Value::String(encoded) => decode("its network", encoded.clone().into_bytes()),
        plain => Ok(plain.clone()),
    };
    let network = network.and_then(|config| network_config::convert(&config, links));
    Ok(nocloud::from_metadata(&metadata, network))
}
