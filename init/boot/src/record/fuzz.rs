//! Fuzz target of the boot record. `muster_fuzz` defines a target.

use std::time::Duration;

use muster_fuzz::{FuzzVerdict, refused, target};
use muster_types::{FeatureLevel, UnixMillis};

use crate::record_file::{encode, parse, seal, unseal};
use crate::step::{BootAction, BootEvent, BootFacts, step};

/// For any record there is a program to start, and the record stays consistent.
#[test]
fn boot_record() {
    let seed = unseal(&encode(&super::compat::record())).expect("just encoded");
    target("boot_record").seed(seed).run(|bytes| {
        // With the right checksum, so that the parser behind it is fuzzed as well.
        let bytes = if bytes.starts_with(b"{\"") { seal(bytes) } else { bytes.to_vec() };
        let mut record = match parse(&bytes) {
            Ok(record) => record,
            Err(error) => return refused(muster_types::error::chain(&error)),
        };
        assert_eq!(parse(&encode(&record)).expect("just encoded"), record);
        let now = UnixMillis::default();
        let facts = BootFacts { now, data_level: FeatureLevel(2), installed: None };
        let mut event = BootEvent::Start;
        for _ in 0..4 {
            let BootAction::Run { slot, .. } = step(&mut record, event, &facts) else { break };
            assert!(record.is_consistent(), "{record:?}");
            let (ran, reason) = (Duration::from_secs(1), "it ended".to_owned());
            event = BootEvent::Ended { slot, ran, reason, is_final: false };
        }
        FuzzVerdict::Accepted
    });
}
