//! The metrics that every node has.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use muster_gossip::{LivenessState, LivenessView};
use muster_kubernetes::balancer::ApiServerBalancer;
use muster_messages::operator as wire;
use muster_transport::endpoint::ClusterTrust;
use muster_types::Role;

use super::writer::MetricWriter;
use crate::status::controllers::keeps_failing;
use crate::status::{KubernetesStatus, NodeStatus, TelemetryStatus};

pub(super) fn identity(
    out: &mut MetricWriter<'_>,
    reply: &wire::NodeStatusReply,
    role: Role,
) -> fmt::Result {
    let labels = [
        ("name", reply.name.clone()),
        ("role", role.to_string()),
        ("version", reply.version.clone()),
    ];
    out.gauges(
        "muster_node_info",
        "Name and role of the node, and version of musterd.",
        [(labels, 1_u64)],
    )?;
    out.gauge("muster_node_ready", "1 if the node waits for nothing.", u64::from(reply.ready))
}

pub(super) fn members(
    out: &mut MetricWriter<'_>,
    trust: &ClusterTrust,
    liveness: &LivenessView,
) -> fmt::Result {
    use LivenessState::{Alive, Down, Suspect, Unknown};
    let states = [(Alive, "alive"), (Suspect, "suspect"), (Down, "down"), (Unknown, "unknown")];
    let members = trust.directory.iter();
    let members: Vec<_> = members
        .map(|(id, member)| (member.role, liveness.get(id).map_or(Unknown, |seen| seen.state)))
        .collect();
    let mut samples = Vec::new();
    for role in [Role::ControlPlane, Role::Worker] {
        for (state, word) in states {
            let count = members.iter().filter(|member| **member == (role, state)).count();
            samples.push(([("role", role.to_string()), ("state", word.to_owned())], count));
        }
    }
    out.gauges(
        "muster_members",
        "Members of the cluster, as this node's gossip sees them.",
        samples,
    )
}

pub(super) fn units(out: &mut MetricWriter<'_>, units: &[wire::Unit]) -> fmt::Result {
    let labelled = || units.iter().map(|unit| ([("unit", unit.name.as_str())], unit));
    let serves = |unit: &wire::Unit| {
        unit.waiting_for.is_empty() && unit.phase() == wire::unit::Phase::Running
    };
    let ready = labelled().map(|(labels, unit)| (labels, u64::from(serves(unit))));
    out.gauges("muster_unit_ready", "1 if the unit runs and passes its probe.", ready)?;
    let restarts = labelled().map(|(labels, unit)| (labels, u64::from(unit.restarts)));
    out.counters(
        "muster_unit_restarts",
        "Starts after a crash, a hang or a failed start.",
        restarts,
    )
}

pub(super) fn controllers(
    out: &mut MetricWriter<'_>,
    controllers: &[wire::ControllerStatus],
) -> fmt::Result {
    let labelled = || controllers.iter().map(|one| ([("controller", one.name.as_str())], one));
    let failing = labelled().map(|(labels, one)| (labels, u64::from(keeps_failing(one))));
    out.gauges("muster_controller_failing", "1 if its rounds have failed for 30 s.", failing)?;
    let failures = labelled().map(|(labels, one)| (labels, one.failures));
    out.counters("muster_controller_failures", "Rounds that have failed.", failures)
}

pub(super) fn certificates(out: &mut MetricWriter<'_>, leaves: &[wire::Leaf]) -> fmt::Result {
    // Two units may share one.
    let leaves: BTreeMap<_, _> =
        leaves.iter().map(|leaf| ([("certificate", leaf.name.as_str())], leaf)).collect();
    let ends = leaves.iter().map(|(labels, leaf)| (*labels, leaf.not_after_ms / 1000));
    out.gauges(
        "muster_certificate_expiry_timestamp_seconds",
        "End of a certificate of the node.",
        ends,
    )?;
    let renewals = leaves.iter().map(|(labels, leaf)| (*labels, leaf.renew_at_ms / 1000));
    out.gauges(
        "muster_certificate_renewal_timestamp_seconds",
        "Time from which the node renews it.",
        renewals,
    )
}

pub(super) fn config(
    out: &mut MetricWriter<'_>,
    status: &NodeStatus,
    reply: &wire::NodeStatusReply,
) -> fmt::Result {
    let of_group = status.group.as_ref().map(|group| group.state().config_version().0);
    let current = of_group.or(status.cluster_view.as_ref().map(|view| view.config_version));
    let applied = status.config.version.0;
    out.gauge(
        "muster_config_applied_version",
        "Version of the configuration that the node has applied.",
        applied,
    )?;
    out.gauge(
        "muster_config_current_version",
        "Newest version that the node knows of.",
        current.unwrap_or(applied),
    )?;
    let problems =
        reply.config.iter().flat_map(|config| config.problems.iter().chain(&config.pending));
    let problems = problems.filter(|problem| !problem.harmless).count();
    out.gauge(
        "muster_config_problems",
        "Settings that are pending on the node, or have failed.",
        problems,
    )
}

pub(super) fn log_destinations(
    out: &mut MetricWriter<'_>,
    telemetry: &TelemetryStatus,
) -> fmt::Result {
    let all = || {
        telemetry
            .log_destinations
            .iter()
            .map(|(to, status)| ([("destination", to.to_string())], status))
    };
    let up = all().map(|(labels, status)| (labels, u64::from(status.problem.borrow().is_none())));
    out.gauges(
        "muster_log_destination_up",
        "0 while the node cannot send to a log destination.",
        up,
    )?;
    let sent = all().map(|(labels, status)| (labels, status.sent_lines.load(Relaxed)));
    out.counters(
        "muster_log_lines_sent",
        "Lines that were written to the destination's socket.",
        sent,
    )?;
    let dropped = all().map(|(labels, status)| (labels, status.dropped_lines.load(Relaxed)));
    out.counters("muster_log_lines_dropped", "Lines that the node has given up sending.", dropped)
}

pub(super) fn dns(out: &mut MetricWriter<'_>, kubernetes: &KubernetesStatus) -> fmt::Result {
    let dns = kubernetes.dns.clone().unwrap_or_default();
    let mut count =
        |name, help, counter: &AtomicU64| out.counter(name, help, counter.load(Relaxed));
    count("muster_dns_replies", "Replies of the DNS server for pods.", &dns.replies)?;
    count("muster_dns_failures", "Replies with SERVFAIL.", &dns.failures)?;
    count("muster_dns_forwards", "Queries that were passed to other DNS servers.", &dns.forwards)?;
    count("muster_dns_cache_hits", "Queries that were answered from the cache.", &dns.cache_hits)?;
    count(
        "muster_dns_rejections",
        "Queries from other sources than pods and the machine.",
        &dns.rejections,
    )
}

pub(super) fn balancer(out: &mut MetricWriter<'_>, kubernetes: &KubernetesStatus) -> fmt::Result {
    let counts = kubernetes.balancer.as_ref().map_or_default(ApiServerBalancer::counts);
    out.gauge(
        "muster_balancer_servers",
        "API servers that the node's balancer knows.",
        counts.servers,
    )?;
    out.gauge(
        "muster_balancer_ready_servers",
        "API servers that pass its probe.",
        counts.ready_servers,
    )?;
    out.gauge(
        "muster_balancer_open_connections",
        "Connections through the balancer.",
        counts.open_connections,
    )?;
    out.counter(
        "muster_balancer_connections",
        "Connections that it has accepted.",
        counts.accepted_connections,
    )?;
    out.counter(
        "muster_balancer_failures",
        "Connections that no API server took.",
        counts.failed_connections,
    )
}
