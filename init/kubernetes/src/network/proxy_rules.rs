//! Notices that kube-proxy's rules are gone. With nftables it would write them again only after an hour.

use std::io;
use std::time::{Duration, Instant};

use muster_types::Subnet;
use muster_types::kubernetes::ClusterNetwork;

use super::firewall::{filter_of, iptables};
use super::nft::{self, Listing};
use crate::host::KubernetesHost;
use crate::json::text;

/// Time that a new process has for its first rules. It doubles after each restart that has brought none.
const FIRST_PATIENCE: Duration = Duration::from_secs(30);
const MAX_PATIENCE: Duration = Duration::from_mins(16);

/// The state of kube-proxy's rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProxyRules {
    Present,
    /// They may not be written yet.
    Missing,
    /// They have vanished together with Muster's.
    Flushed,
}

/// Decides on restarts of kube-proxy.
#[derive(Debug)]
pub struct ProxyWatchdog {
    /// The process, and the time from which its rules must exist.
    due: Option<(u32, Instant)>,
    patience: Duration,
    /// The last process was seen without rules.
    is_waiting: bool,
    /// A generation of nftables that had the rules.
    intact_generation: Option<u32>,
}

impl Default for ProxyWatchdog {
    fn default() -> Self {
        Self { due: None, patience: FIRST_PATIENCE, is_waiting: false, intact_generation: None }
    }
}

impl ProxyWatchdog {
    /// Returns true if the process with this id must be restarted.
    pub fn step(&mut self, pid: u32, rules: ProxyRules, now: Instant) -> bool {
        let due =
            self.due.filter(|(known, _)| *known == pid).map_or(now + self.patience, |(_, at)| at);
        let must_restart =
            rules == ProxyRules::Flushed || rules == ProxyRules::Missing && now >= due;
        (self.due, self.is_waiting) = (Some((pid, due)), rules != ProxyRules::Present);
        if rules == ProxyRules::Present {
            (self.due, self.patience) = (Some((pid, now)), FIRST_PATIENCE);
        } else if must_restart {
            self.due = Some((pid, now + self.patience));
            self.patience = (self.patience * 2).min(MAX_PATIENCE);
        }
        must_restart
    }

    /// Returns true while new rules are expected. Until they are seen, their loss would look like a slow start.
    pub fn expects_rules(&self) -> bool {
        self.is_waiting && self.patience <= 2 * FIRST_PATIENCE
    }

    /// Returns true if the chains that every packet for a Service passes have rules, in whichever mode.
    pub async fn has_rules(&mut self, host: &KubernetesHost, network: &ClusterNetwork) -> bool {
        let generation = nft::generation();
        if generation.is_some() && generation == self.intact_generation {
            return true;
        }
        let chains = Listing::of(host, &["chains"]).await.unwrap_or_default();
        let mut is_nftables = true;
        for pods in network.pod_subnets().collect::<Vec<_>>() {
            if !is_in_nftables(host, &chains, pods).await.unwrap_or_default() {
                is_nftables = false;
                if !is_in_iptables(host, pods).await.unwrap_or_default() {
                    return false;
                }
            }
        }
        // The legacy iptables has no generation.
        self.intact_generation = generation.filter(|_| is_nftables);
        true
    }
}

const fn family_of(pods: Subnet) -> &'static str {
    if pods.is_ipv6() { "ip6" } else { "ip" }
}

async fn is_in_nftables(host: &KubernetesHost, all: &Listing, pods: Subnet) -> io::Result<bool> {
    let family = family_of(pods);
    let own: Vec<_> = all
        .all("chain")
        .filter(|one| one["table"] == "kube-proxy" && one["family"] == family)
        .collect();
    let mut needed = Vec::new();
    for hook in ["prerouting", "output", "postrouting"] {
        match own.iter().find(|chain| chain["type"] == "nat" && chain["hook"] == hook) {
            Some(chain) => needed.push(text(&chain["name"])),
            None => return Ok(false),
        }
    }
    // Another version may have other names.
    let has = |name: &&str| own.iter().any(|chain| chain["name"] == *name);
    needed.extend(["services", "masquerading"].into_iter().filter(has));
    for name in needed {
        if Listing::of(host, &["chain", family, "kube-proxy", name]).await?.all("rule").count() == 0
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The mode ipvs has these rules too.
async fn is_in_iptables(host: &KubernetesHost, pods: Subnet) -> io::Result<bool> {
    let program = host.program(filter_of(pods));
    for (chain, part) in [
        ("PREROUTING", "KUBE-SERVICES"),
        ("OUTPUT", "KUBE-SERVICES"),
        ("POSTROUTING", "KUBE-POSTROUTING"),
        ("KUBE-SERVICES 1", "-A "),
    ] {
        if !iptables::run(&program, &format!("-t nat -S {chain}")).await?.contains(part) {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::ProxyRules::{Flushed, Missing, Present};
    use super::*;

    #[test]
    fn lost_rules_restart_at_once_and_rules_that_never_came_ever_later() {
        let (mut watchdog, start) = (ProxyWatchdog::default(), Instant::now());
        for (second, pid, rules, restarts) in [
            (0, 1, Missing, false),
            (4, 1, Present, false),
            (8, 1, Missing, true),
            (9, 1, Missing, false),
            (12, 2, Missing, false),
            (71, 2, Missing, false),
            (72, 2, Missing, true),
            (76, 3, Missing, false),
            (195, 3, Missing, false),
            (195, 3, Flushed, true),
            (200, 4, Present, false),
            (204, 5, Missing, false),
            (234, 5, Missing, true),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(watchdog.step(pid, rules, now), restarts, "{second}");
        }
    }
}
