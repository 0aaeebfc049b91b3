//! kube-scheduler. It runs on every control-plane node, and elects a leader.

use muster_types::kubernetes::SCHEDULER;
use muster_units::units::UnitName;

use super::definition::{StartDependency, UnitDefinition, UnitProbe, own_user};
use crate::spec::KeyFile;

const KEYS: [KeyFile; 2] = KeyFile::of_controller(SCHEDULER);

pub(super) static UNIT: UnitDefinition = UnitDefinition {
    name: UnitName::new(SCHEDULER),
    after: StartDependency::Api,
    keys: &[KeyFile::Authority, KEYS[0], KEYS[1]],
    ports: &[10259],
    privileges: own_user(SCHEDULER),
    check: UnitProbe::Controller,
    invalid_flags: &["--secure-port=-1"],
    render: |unit| unit.controller(KEYS),
};
