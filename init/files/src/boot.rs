//! The kernel's boot id. A file that holds it tells whether the machine was rebooted since it was written.

use std::{fs, io};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Returns the UUID that the kernel drew for this boot, without a line end. Waits for no disk.
pub fn boot_id() -> io::Result<String> {
    match fs::read_to_string(BOOT_ID) {
        Ok(line) => Ok(line.trim().to_owned()),
        Err(error) => Err(io::Error::new(error.kind(), format!("cannot read {BOOT_ID}: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_boot_id_is_a_uuid_that_stays_the_same() {
        let id = boot_id().unwrap();
        assert!(id.len() == 36 && id.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-'), "{id:?}");
        assert_eq!(boot_id().unwrap(), id);
    }
}
