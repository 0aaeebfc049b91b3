//! Variables by which `muster-init` describes itself to the `musterd` that it starts.

use std::ffi::OsString;
use std::path::PathBuf;

use crate::record::BootSlot;

/// Description of the `muster-init` that started this program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitEnvironment {
    /// State directory whose slots it uses.
    pub state_dir: PathBuf,
    /// Slot of the started program.
    pub slot: BootSlot,
    /// Path of the installed program.
    pub installed: PathBuf,
}

impl InitEnvironment {
    const STATE_DIR: &str = "MUSTER_INIT_STATE_DIR";
    const SLOT: &str = "MUSTER_INIT_SLOT";
    const INSTALLED: &str = "MUSTER_INIT_INSTALLED";

    /// Variables for the program.
    pub fn variables(self) -> [(&'static str, OsString); 3] {
        [
            (Self::STATE_DIR, self.state_dir.into()),
            (Self::SLOT, self.slot.as_str().into()),
            (Self::INSTALLED, self.installed.into()),
        ]
    }

    /// Reads the variables. `None` if one is missing: `muster-init` has not started this program.
    pub fn read(variable: impl Fn(&'static str) -> Option<OsString>) -> Option<Self> {
        Some(Self {
            state_dir: variable(Self::STATE_DIR)?.into(),
            slot: variable(Self::SLOT)?.to_str()?.parse().ok()?,
            installed: variable(Self::INSTALLED)?.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn musterd_reads_what_muster_init_has_set() {
        for slot in [BootSlot::Installed, BootSlot::A, BootSlot::B] {
            let (state_dir, installed) =
                ("/var/lib/muster".into(), "/usr/local/bin/musterd".into());
            let environment = InitEnvironment { state_dir, slot, installed };
            let mut variables = BTreeMap::from(environment.clone().variables());
            let read = |variables: &BTreeMap<&str, OsString>| {
                InitEnvironment::read(|name| variables.get(name).cloned())
            };
            assert_eq!(read(&variables), Some(environment));
            variables.remove(InitEnvironment::SLOT);
            assert_eq!(read(&variables), None);
        }
    }
}
