//! The rule about components that upstream no longer fixes, or that Muster does not know yet. Pure.

use std::collections::BTreeMap;

use muster_kubernetes::units::unknown_minor_warning;
use muster_types::kubernetes::KUBELET;
use muster_types::text::short_list;
use muster_units::units::ProgramVersion;
use muster_units::units::version_rules::end_of_life;

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;

pub(super) fn unsupported(inputs: &HealthInputs) -> RuleOutcome {
    let units = inputs.answering().flat_map(|node| {
        node.unit_versions
            .iter()
            .map(|(unit, version)| (node.name.as_str(), unit.as_str(), version.as_str()))
    });
    let etcd = inputs.state.members().filter_map(|member| {
        Some((member.name.as_str(), "etcd", member.etcd.as_ref()?.version.as_str()))
    });
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for (node, program, version) in units.chain(etcd) {
        let Ok(version) = version.parse::<ProgramVersion>() else { continue };
        let ended = end_of_life(program, version, inputs.now)
            .map(|text| (text, "upgrade-k8s --to stable --dry-run"));
        let unknown = || Some((unknown_minor_warning(version).filter(|_| program == KUBELET)?, ""));
        if let Some(finding) = ended.or_else(unknown) {
            nodes.entry(finding).or_default().push(node.to_owned());
        }
    }
    let finding = |((text, next), nodes): ((String, &str), Vec<String>)| {
        Finding::from(format!("{text} ({})", short_list(&nodes))).with_next(next)
    };
    found(nodes.into_iter().map(finding))
}
