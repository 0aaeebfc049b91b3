//! The files of units that wait for their turn, among the settings of this machine. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_config::{ManagedFile, NodeSettings};
use muster_kubernetes::spec::UnitSettings;
use muster_types::kubernetes::UNITS;
use muster_types::{UnitFile, UnitFiles};
use muster_units::settings::{DesiredSettings, ManagedResource, ResourceContent};
use muster_units::units::etcd;

use super::{agreed, registries};
use crate::machine::kept_settings::SettingsByUnit;
use crate::status::ConfigStatus;

/// Replaces the files that units must not see yet by those that they keep. `own`: the settings that `desired` is from.
pub(super) fn apply(own: &NodeSettings, kept: &SettingsByUnit, desired: &mut DesiredSettings) {
    let held = own.held_files(|unit| kept.get(unit).map(|kept| (&kept.flags, &kept.documents)));
    for (path, file) in held {
        let file = file.map(|UnitFile { content, mode }| ManagedFile { content, mode });
        let file = file.filter(|file| agreed::refusal(&path, file).is_none());
        let resource = ManagedResource::File(path);
        let fallback = desired.fallback.as_mut().map(|fallback| &mut fallback.settings);
        for settings in fallback.into_iter().chain([&mut desired.settings]) {
            settings.remove(&resource);
            if let Some(ManagedFile { content, mode }) = &file {
                settings.insert(resource.clone(), ResourceContent::of_file(content, *mode));
            }
        }
    }
}

/// Returns the files with which each unit would start now. Leaves out a unit whose settings are not known.
pub(super) fn of_next_starts(
    kept: &SettingsByUnit,
    status: &ConfigStatus,
) -> BTreeMap<&'static str, UnitFiles> {
    let current = (!status.digest.is_empty()).then_some(&status.documents);
    let files = UNITS.iter().filter_map(|unit| {
        let documents = kept.get(unit.name).map(|kept| &kept.documents).or(current)?;
        Some((unit.name, documents.files_of(unit.name).clone()))
    });
    files.collect()
}

/// Splits the settings of a node into those of its units.
pub(super) fn by_unit(own: &NodeSettings) -> SettingsByUnit {
    let mut flags = own.kubernetes.flags.clone();
    flags.insert(etcd::NAME.as_str(), own.etcd_flags.clone());
    let documents = own.unit_documents();
    let logins = registries::logins(&own.kubernetes);
    let units = UNITS.iter().map(|unit| unit.name).chain([etcd::NAME.as_str()]);
    let select =
        |unit| UnitSettings::select(unit, &flags, &documents, own.kubernetes.pod_network, &logins);
    units.map(|unit| (unit, Arc::new(select(unit)))).collect()
}
