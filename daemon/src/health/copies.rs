//! The findings about members whose disk is in two machines.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use muster_messages::operator as wire;
use muster_state::ClusterState;
use muster_types::NodeId;
use muster_types::address::parse_addresses;

/// Returns a finding for each machine that is held, and for each other member that runs twice, as any node has seen them.
pub(super) fn findings(state: &ClusterState, nodes: &[wire::NodeStatusReply]) -> Vec<String> {
    let mut findings = BTreeMap::new();
    for copied in nodes.iter().flat_map(|node| &node.copied_identities) {
        let id = NodeId::try_from(copied.node.as_slice()).ok();
        let Some(member) = id.and_then(|id| state.member(&id)) else { continue };
        let name = member.name.as_str();
        let held = parse_addresses(&copied.addresses).pop().filter(|_| copied.is_held);
        let answers = nodes.iter().any(|node| node.name == name && node.unreachable.is_empty());
        let original = member.addresses.first().filter(|_| answers);
        findings.entry((member.id, held)).or_insert_with(|| match (held, original) {
            (Some(copy), Some(original)) => held_copy(name, *original, copy),
            (Some(machine), None) => held_alone(name, machine),
            (None, _) => format!(
                "two machines have the identity of {name}: {}; if neither gives way within a minute, stop musterd \
                 on the copy and run `musterd identity new --yes` there (Muster OS: install it again from a medium)",
                copied.addresses.join(" and ")
            ),
        });
    }
    findings.into_values().collect()
}

fn held_copy(name: &str, original: SocketAddr, copy: SocketAddr) -> String {
    let ip = copy.ip();
    format!(
        "two machines have the identity of {name}: {original} and {copy}; {ip} is a copy, and starts nothing; switch \
         it off, or make it a new machine: run `musterd identity new` on it \
         (Muster OS: `musterctl os identity new {ip} --code`)"
    )
}

fn held_alone(name: &str, machine: SocketAddr) -> String {
    let ip = machine.ip();
    format!(
        "{ip} has the disk of {name}, or a copy of it, and starts nothing; if it replaces that machine, run `musterd \
         identity keep` on it; if it is a clone, `musterd identity new` \
         (Muster OS: `musterctl os identity keep {ip} --code`, or `new`)"
    )
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::{TestReplica, id, remove};

    use super::*;

    fn seen(is_held: bool) -> wire::NodeStatusReply {
        let addresses = vec!["192.0.2.99:50000".to_owned()];
        let copy = wire::CopiedIdentity { node: id(3).to_vec(), addresses, is_held };
        wire::NodeStatusReply { copied_identities: vec![copy], ..Default::default() }
    }

    #[test]
    fn the_copy_of_a_removed_node_is_not_reported() {
        let (mut replica, nodes) = (TestReplica::founded(3), [seen(false), seen(false)]);
        assert_eq!(findings(&replica.state, &nodes).len(), 1);
        replica.run(remove(3));
        assert!(findings(&replica.state, &nodes).is_empty());
    }

    #[test]
    fn keeping_the_identity_is_offered_only_while_the_member_does_not_answer() {
        let state = TestReplica::founded(3).state;
        assert!(findings(&state, &[seen(true)])[0].contains("identity keep"));
        let name = state.member(&id(3)).unwrap().name.to_string();
        let found = findings(&state, &[wire::NodeStatusReply { name, ..seen(true) }]);
        assert!(!found[0].contains("identity keep") && found[0].contains("identity new"));
    }
}
