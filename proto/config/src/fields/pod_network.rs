//! Fields of the cluster's configuration for the built-in pod network.

use std::collections::BTreeMap;

use muster_types::FeatureLevel;
use muster_types::kubernetes::KUBELET;
use muster_types::number::parse_digits;
use muster_types::pod_network::{PodNetworkSettings, PodRouting};
use muster_types::text::quoted;

use super::super::field::RestartTarget::Kubernetes;
use super::super::field::{ChangeImpact, Field, FieldDefinition};
use super::super::kind::Kind;
use super::super::tree::YamlNode;
use super::cluster::SAME_FOR_ALL;
use super::table;

/// Every host of IPv4 accepts packets of this size (RFC 791).
const SMALLEST_MTU: u16 = 576;

pub(super) static ROUTING_KIND: Kind<PodRouting> =
    Kind::word(&["auto", "direct", "vxlan"], |text| {
        let found = PodRouting::ALL.into_iter().find(|routing| routing.as_str() == text);
        found.ok_or_else(|| format!("{} is not one of auto, direct, vxlan", quoted(text)))
    });

static MTU_KIND: Kind<u16> = Kind::integer("bytes", (SMALLEST_MTU as u64, 65_535), &[], |text| {
    let mtu = parse_digits(text).filter(|mtu| *mtu >= SMALLEST_MTU);
    mtu.ok_or_else(|| format!("{} is not a number from {SMALLEST_MTU} to 65535", quoted(text)))
});

table! {
    ROUTING: Option<PodRouting> =
        Field::optional("cluster.network.routing", &ROUTING_KIND, "as when Kubernetes first started")
        .level(FeatureLevel(5))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Restart(Kubernetes(KUBELET)))
        .doc("Way of packets to the pods of other nodes. `auto` uses VXLAN for nodes that are not on the link.")
        .example("vxlan");

    MTU: Option<u16> = Field::optional("cluster.network.mtu", &MTU_KIND, "that of the node, less VXLAN's headers")
        .level(FeatureLevel(5))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Restart(Kubernetes(KUBELET)))
        .doc("Upper limit for the MTU of pods, for a narrow path between nodes.")
        .example("1370");
}

pub(in super::super) fn read(tree: &YamlNode) -> PodNetworkSettings {
    PodNetworkSettings { routing: ROUTING.find(tree).flatten(), mtu: MTU.find(tree).flatten() }
}

pub(in super::super) fn has(path: &str) -> bool {
    ALL.iter().any(|field| field.path() == path)
}

/// Returns the settings that are made, as text, by their paths.
pub(in super::super) fn values(settings: PodNetworkSettings) -> BTreeMap<String, String> {
    let routing = settings.routing.map(|routing| (ROUTING.path(), routing.as_str().to_owned()));
    let mtu = settings.mtu.map(|mtu| (MTU.path(), mtu.to_string()));
    routing.into_iter().chain(mtu).map(|(path, text)| (path.to_owned(), text)).collect()
}

#[cfg(test)]
mod tests {
    use muster_types::Role;

    use super::*;
    use crate::{ClusterConfig, KubernetesSettings};

    #[test]
    fn both_settings_are_checked_and_need_a_rollout_of_kubelet() {
        let parse = |fields: &str| {
            let text = format!("cluster: {{network: {{{fields}}}}}");
            ClusterConfig::parse(&[("a.yaml".to_owned(), text)].into())
        };
        let config = parse("routing: vxlan, mtu: 1300").unwrap();
        let settings = config.settings(&"a".parse().unwrap(), Role::Worker).kubernetes;
        let expected = PodNetworkSettings { routing: Some(PodRouting::Vxlan), mtu: Some(1300) };
        assert_eq!(settings.pod_network, expected);
        let units: Vec<_> =
            settings.values().keys().map(|path| KubernetesSettings::unit_of(path)).collect();
        assert_eq!(units, [Some(KUBELET); 2]);
        for (wrong, message) in [("routing: bgp", "auto, direct, vxlan"), ("mtu: 575", "576")] {
            assert!(parse(wrong).unwrap_err().to_string().contains(message), "{wrong}");
        }
    }
}
