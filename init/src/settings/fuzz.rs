//! Fuzz target of the record of settings. `muster_fuzz` defines a target.

use std::path::Path;

use muster_fuzz::{FuzzVerdict, refused, target};

use super::record::Record;

#[test]
fn settings_record() {
    let path = Path::new("settings.json");
    target("settings_record").seed(super::compat::record().to_bytes()).run(|bytes| {
        match Record::parse(path, bytes) {
            Ok(record) => {
                let again = Record::parse(path, &record.to_bytes()).expect("just encoded");
                assert_eq!(again, record);
                FuzzVerdict::Accepted
            }
            Err(error) => refused(error),
        }
    });
}
