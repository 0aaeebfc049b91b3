//! The sources that the server answers. Other machines on the link can reach its address too.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use muster_types::rate::RateLimiter;
use muster_units::facts::is_container_interface;
use tokio::time::Instant;

use crate::spec::NodeSpec;

/// Age at which a verdict is checked again. An address may move to another interface.
const VERDICT_TTL: Duration = Duration::from_secs(5);

/// Time for which a client without a query stays known, and so needs no lookup during a flood.
const CLIENT_IDLE_TIME: Duration = Duration::from_mins(5);

/// Most lookups at once, and on average in one second. Each blocks the receive loop for an exchange with the kernel.
const MAX_LOOKUPS: u16 = 256;

/// Most verdicts: the rejections of a flood within [`VERDICT_TTL`], and several times the pods of a node.
const MAX_VERDICTS: usize = 4096;

/// Returns true for this machine and the subnet of pods.
pub(super) fn is_configured(spec: &NodeSpec, source: IpAddr) -> bool {
    spec.network.pods.contains(source) || source == spec.address || source == spec.dns_address()
}

/// Returns true for a pod of another pod network, which may have addresses outside of the subnet of pods.
///
/// `interface_to` is asked for the way of the reply. That must be an interface for containers other than
/// `node_interface`, which has the node's address. So a forged source can direct a reply only at a pod or a container;
/// with an overlay, also at one of another node.
pub(super) fn is_routed_to_pod(
    spec: &NodeSpec,
    node_interface: Option<&str>,
    interface_to: impl FnOnce() -> Option<String>,
) -> bool {
    node_interface.filter(|_| !spec.network.has_bridge).is_some_and(|own| {
        interface_to().is_some_and(|name| name != own && is_container_interface(&name))
    })
}

#[derive(Debug)]
struct SourceVerdict {
    is_client: bool,
    checked_at: Instant,
    used_at: Instant,
}

/// Recent verdicts by source. Limits the rate of lookups, so that forged sources cannot delay known pods.
#[derive(Debug)]
pub(super) struct SourceCache {
    verdicts: BTreeMap<IpAddr, SourceVerdict>,
    /// Time at which old verdicts were last dropped.
    pruned_at: Option<Instant>,
    lookups: RateLimiter<()>,
}

impl Default for SourceCache {
    fn default() -> Self {
        let burst = u32::from(MAX_LOOKUPS);
        let lookups = RateLimiter::new(burst, Duration::from_secs(1) / burst, 1);
        Self { verdicts: BTreeMap::new(), pruned_at: None, lookups }
    }
}

impl SourceCache {
    /// Returns a recent verdict, or that of `look_up`. Beyond the limit of lookups, a known source keeps its verdict
    /// and any other is rejected.
    pub(super) fn is_client(
        &mut self,
        source: IpAddr,
        now: Instant,
        look_up: impl FnOnce() -> bool,
    ) -> bool {
        if self.pruned_at.is_none_or(|at| now >= at + Duration::from_secs(1)) {
            self.pruned_at = Some(now);
            self.verdicts.retain(|_, verdict| {
                now < verdict.used_at
                    + if verdict.is_client { CLIENT_IDLE_TIME } else { VERDICT_TTL }
            });
        }
        let may_look_up = !self.lookups.is_limited(&(), now.into_std());
        if let Some(verdict) = self.verdicts.get_mut(&source)
            && (!may_look_up || now < verdict.checked_at + VERDICT_TTL)
        {
            verdict.used_at = now;
            return verdict.is_client;
        }
        if !may_look_up {
            return false;
        }
        self.lookups.record((), now.into_std());
        let is_client = look_up();
        // A new source displaces no known one.
        if self.verdicts.len() < MAX_VERDICTS || self.verdicts.contains_key(&source) {
            self.verdicts
                .insert(source, SourceVerdict { is_client, checked_at: now, used_at: now });
        }
        is_client
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const POD: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 0, 7));

    /// The bug: the default pools of Calico and Cilium got no answer.
    #[test]
    fn a_pod_of_another_network_is_a_client_and_another_machine_is_not() {
        for (has_bridge, own, route, expected) in [
            (false, Some("eth0"), Some("cali0123"), true),
            (false, Some("eth0"), Some("cilium_host"), true),
            (false, Some("eth0"), Some("eth0"), false),
            (false, Some("eth0"), Some("eth1"), false),
            (false, Some("eth0"), None, false),
            (false, Some("veth0"), Some("veth0"), false),
            (false, None, Some("veth0"), false),
            (true, Some("eth0"), Some("docker0"), false),
        ] {
            let mut spec = NodeSpec::example();
            spec.network.has_bridge = has_bridge;
            assert!(!is_configured(&spec, POD) && is_configured(&spec, spec.address));
            let found = is_routed_to_pod(&spec, own, || route.map(str::to_owned));
            assert_eq!(found, expected, "{own:?} {route:?}");
        }
    }

    #[test]
    fn a_verdict_is_kept_for_a_few_seconds() {
        for first in [true, false] {
            let (mut cache, start) = (SourceCache::default(), Instant::now());
            assert_eq!(cache.is_client(POD, start, || first), first);
            assert_eq!(cache.is_client(POD, start + VERDICT_TTL / 2, || !first), first);
            assert_eq!(cache.is_client(POD, start + VERDICT_TTL, || !first), !first);
        }
    }

    /// The bug: each forged packet blocked the receive loop for a lookup. With an overlay, such a source may be a client.
    #[test]
    fn a_flood_causes_few_lookups_and_displaces_no_known_pod() {
        for is_routed in [false, true] {
            let (mut cache, mut now) = (SourceCache::default(), Instant::now());
            assert!(cache.is_client(POD, now, || true));
            let mut forged = (1..u32::MAX).map(|bits| IpAddr::from(bits.to_be_bytes()));
            for _ in 0..30 {
                now += Duration::from_secs(1);
                let mut lookups = 0;
                for source in forged.by_ref().take(2 * usize::from(MAX_LOOKUPS)) {
                    cache.is_client(source, now, || {
                        lookups += 1;
                        is_routed
                    });
                }
                assert_eq!(lookups, MAX_LOOKUPS);
                assert!(cache.is_client(POD, now, || false));
                assert!(cache.verdicts.len() <= MAX_VERDICTS);
            }
            assert!(cache.is_client(POD, now + CLIENT_IDLE_TIME, || true));
            assert_eq!(cache.verdicts.len(), 1);
        }
    }
}
