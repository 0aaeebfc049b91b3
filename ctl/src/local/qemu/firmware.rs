//! Finds OVMF by the descriptors that distributions install with it (QEMU's `firmware.json`).

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

/// Directories of descriptors, the administrator's first.
const DIRECTORIES: [&str; 2] = ["/etc/qemu/firmware", "/usr/share/qemu/firmware"];

/// UEFI firmware for q35, without enrolled keys.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Firmware {
    pub(super) code: PathBuf,
    /// Template of the variables.
    pub(super) variables: PathBuf,
    /// It has Secure Boot, and so starts in setup mode.
    pub(super) is_secure: bool,
}

impl Firmware {
    pub(super) fn find(is_secure: bool) -> Option<Self> {
        let descriptors = DIRECTORIES.into_iter().flat_map(|directory| {
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
            paths.sort();
            paths
        });
        descriptors
            .filter_map(|path| {
                Self::described(&serde_json::from_slice(&fs::read(path).ok()?).ok()?)
            })
            .filter(|firmware| firmware.is_secure == is_secure)
            .find(|firmware| firmware.code.is_file() && firmware.variables.is_file())
    }

    /// Returns the firmware of a descriptor, if it is suitable.
    fn described(descriptor: &Value) -> Option<Self> {
        let has = |list: &Value, word: &str| items(list).iter().any(|item| item == word);
        let is_for_q35 = |target: &Value| {
            target["architecture"] == "x86_64" && has(&target["machines"], "pc-q35-*")
        };
        let is_secure = has(&descriptor["features"], "secure-boot");
        // Only machines with Secure Boot get SMM.
        let is_suitable = has(&descriptor["interface-types"], "uefi")
            && items(&descriptor["targets"]).iter().any(is_for_q35)
            && !has(&descriptor["features"], "enrolled-keys")
            && (is_secure || !has(&descriptor["features"], "requires-smm"));
        let file = |name: &str| {
            let file = &descriptor["mapping"][name];
            file["filename"].as_str().filter(|_| file["format"] == "raw").map(PathBuf::from)
        };
        let firmware =
            Self { code: file("executable")?, variables: file("nvram-template")?, is_secure };
        is_suitable.then_some(firmware)
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_uefi_without_keys_for_q35_in_raw_files_is_taken() {
        let plain = json!({
            "interface-types": ["uefi"],
            "mapping": {
                "executable": {"filename": "/code", "format": "raw"},
                "nvram-template": {"filename": "/vars", "format": "raw"},
            },
            "targets": [{"architecture": "x86_64", "machines": ["pc-i440fx-*", "pc-q35-*"]}],
            "features": ["acpi-s3"],
        });
        let expected =
            Firmware { code: "/code".into(), variables: "/vars".into(), is_secure: false };
        assert_eq!(Firmware::described(&plain), Some(expected));
        for (pointer, value) in [
            ("/interface-types/0", json!("bios")),
            ("/features/0", json!("enrolled-keys")),
            ("/features/0", json!("requires-smm")),
            ("/targets/0/architecture", json!("aarch64")),
            ("/targets/0/machines", json!(["microvm"])),
            ("/mapping/executable/format", json!("qcow2")),
            ("/mapping/nvram-template", json!(null)),
            ("", json!([])),
        ] {
            let mut other = plain.clone();
            *other.pointer_mut(pointer).unwrap() = value;
            assert_eq!(Firmware::described(&other), None, "{pointer}");
        }
    }
}
