//! Encoded sample of the record of settings. See `muster_compat`.

use std::path::Path;

use muster_compat::{check, with_new_fields_json};
use muster_types::{ConfigVersion, UnixMillis};

use super::record::{Managed, Record, RecordReadError};
use super::{DesiredSettings, FallbackSettings, MachineSettings, ManagedResource, ResourceContent};

/// A record with a file that is managed, and one whose setting has ended.
pub(super) fn record() -> Record {
    let parameter = ManagedResource::KernelParameter("vm/swappiness".to_owned());
    let file = ManagedResource::File("/etc/motd".into());
    let settings = MachineSettings::from([(parameter, ResourceContent::of_kernel_parameter("10"))]);
    let at = UnixMillis::from_millis(1_700_000_000_000);
    let fallback =
        FallbackSettings { version: ConfigVersion(1), settings: MachineSettings::new(), at };
    let (content, original) =
        (ResourceContent::of_file("b", 0o644), Some(ResourceContent::of_file("a", 0o600)));
    let mut record = Record::default();
    record.desired =
        DesiredSettings { version: ConfigVersion(2), settings, fallback: Some(fallback) };
    record.managed.insert(file, Managed { content, original, is_written: true });
    record
}

#[test]
fn a_record_is_read_as_it_was_written() {
    let path = Path::new("settings.json");
    let sample = check("settings/record.json", &record().to_bytes());
    assert_eq!(Record::parse(path, &sample).unwrap(), record());
    let extended = with_new_fields_json(&sample, &["managed", "settings"]);
    assert_eq!(Record::parse(path, &extended).unwrap(), record());
    let newer = Record::parse(path, br#"{"format": 2, "everythingElse": "differs"}"#).unwrap_err();
    assert!(matches!(newer, RecordReadError::Newer { .. }), "{newer}");
}
