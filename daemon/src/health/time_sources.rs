//! The rule about what corrects the clocks of the nodes with Muster OS.

use muster_messages::operator::{NodeStatusReply, TimeSource};

use super::finding::{RuleOutcome, found};
use super::inputs::HealthInputs;

/// Nodes that a finding names.
const MAX_NAMES: usize = 5;

/// Returns true if Muster sets the node's clock.
pub(super) fn is_managed(node: &NodeStatusReply) -> bool {
    node.os.is_some() && node.time_source() != TimeSource::Unspecified
}

pub(super) fn without_time_server(inputs: &HealthInputs) -> RuleOutcome {
    let managed = inputs.answering().filter(|node| is_managed(node));
    let with = |source| {
        let nodes = managed.clone().filter(|node| node.time_source() == source);
        names(&nodes.map(|node| node.name.as_str()).collect::<Vec<_>>())
    };
    let control_plane = inputs.state.members().filter(|member| member.is_control_plane());
    let servers: Vec<_> = control_plane
        .filter_map(|member| inputs.node(member.name.as_str()))
        .filter(|node| node.time_source() == TimeSource::Ntp)
        .map(|node| node.name.as_str())
        .collect();
    let followers = with(TimeSource::Cluster).map(|nodes| match names(&servers) {
        Some(servers) => {
            format!("no time server answers {nodes}; the time comes from {servers}, with NTP")
        }
        None => format!(
            "no time server answers {nodes}; the time is the cluster's own, and may drift; set \
             machine.time.servers, or correct it with `musterctl time set`"
        ),
    });
    let alone = with(TimeSource::None).map(|nodes| {
        format!("neither a time server nor the control plane tells {nodes} the time; set machine.time.servers")
    });
    found(followers.into_iter().chain(alone))
}

fn names(all: &[&str]) -> Option<String> {
    let (listed, rest) = all.split_at(MAX_NAMES.min(all.len()));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    (!all.is_empty()).then(|| listed.join(", ") + &more)
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::OsStatus;
    use muster_state::fixtures::TestReplica;

    use super::*;

    #[test]
    fn the_field_is_named_only_without_an_outside_source() {
        let state = TestReplica::founded(3).state;
        let outcome = |sources: [TimeSource; 3], os: Option<OsStatus>| {
            let node = |(member, source): (&muster_state::Member, TimeSource)| NodeStatusReply {
                name: member.name.to_string(),
                time_source: source.into(),
                os: os.clone(),
                ..Default::default()
            };
            let nodes = state.members().zip(sources).map(node).collect();
            match without_time_server(&HealthInputs {
                nodes,
                ..HealthInputs::new(&state, state.now())
            }) {
                RuleOutcome::Checked(findings) => Some(
                    findings
                        .iter()
                        .map(|one| one.text.contains("machine.time.servers"))
                        .collect::<Vec<_>>(),
                ),
                _ => None,
            }
        };
        let (ntp, cluster, os) =
            (TimeSource::Ntp, TimeSource::Cluster, || Some(OsStatus::default()));
        assert_eq!(outcome([ntp; 3], os()), Some(vec![]));
        assert_eq!(outcome([cluster, ntp, cluster], os()), Some(vec![false]));
        assert_eq!(outcome([cluster; 3], os()), Some(vec![true]));
        assert_eq!(outcome([ntp, ntp, TimeSource::None], os()), Some(vec![true]));
        assert_eq!(outcome([TimeSource::None; 3], None), Some(vec![]));
    }
}
