//! The nodes that `--node` selects. Makes no calls.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use muster_messages::hello::NodeRole;
use muster_messages::operator::Member;
use muster_types::{NodeId, NodeName, Role};

use super::error::CallError;

/// One item of `--node`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NodeArgument {
    /// `all`. A node of this name is selected by its id.
    All,
    /// `role=worker`.
    Role(Role),
    /// The name or the id of a node.
    Node(String),
    /// The address of a node, as `members` shows it.
    Address(IpAddr),
}

impl FromStr for NodeArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "all" {
            return Ok(Self::All);
        }
        if let Some(role) = text.strip_prefix("role=") {
            let role: Result<Role, _> = role.replace("controlplane", "control-plane").parse();
            return role.map(Self::Role).map_err(|error| format!("role: {error}"));
        }
        if let Ok(address) = text.parse() {
            return Ok(Self::Address(address));
        }
        if text.parse::<NodeId>().is_ok() {
            return Ok(Self::Node(text.to_owned()));
        }
        let name = text.parse::<NodeName>();
        let name = name.map_err(|error| format!("{error}, such as cp-1, all or role=worker"))?;
        Ok(Self::Node(name.into()))
    }
}

impl NodeArgument {
    fn selects(&self, member: &Member) -> bool {
        match self {
            Self::All => true,
            Self::Role(role) => NodeRole::role_of(member.role) == Some(*role),
            Self::Node(node) => member.name == *node || member.id == *node,
            Self::Address(ip) => member.address.parse().is_ok_and(|at: SocketAddr| at.ip() == *ip),
        }
    }

    /// Completes an id as tables show it, if no other member has it as its id or name.
    fn with_full_id(&self, members: &[Member]) -> Self {
        let Self::Node(text) = self else { return self.clone() };
        let mut found = members.iter().filter(|member| {
            let is_short_id = || member.id.parse().is_ok_and(|id: NodeId| id.short() == *text);
            member.name == *text || member.id.starts_with(text) && is_short_id()
        });
        found
            .next()
            .filter(|_| found.next().is_none())
            .map_or_else(|| self.clone(), |member| Self::Node(member.name.clone()))
    }

    /// Returns the reason why it selects nothing.
    fn unmatched(&self) -> String {
        match self {
            Self::All => "the cluster has no member".to_owned(),
            Self::Role(role) => format!("no member has the role {role}"),
            Self::Node(node) => format!("no member has the name or node id {node}"),
            Self::Address(ip) => format!("no member has the address {ip}"),
        }
    }
}

/// Returns the selected members, each once, in the order of the list.
pub(super) fn select(
    selectors: &[NodeArgument],
    members: &[Member],
) -> Result<Vec<Member>, CallError> {
    let selectors: Vec<_> = selectors.iter().map(|one| one.with_full_id(members)).collect();
    let is_unmatched = |selector: &&NodeArgument| !members.iter().any(|m| selector.selects(m));
    let unmatched: Vec<_> =
        selectors.iter().filter(is_unmatched).map(NodeArgument::unmatched).collect();
    if !unmatched.is_empty() {
        let known = members.iter().map(|member| member.name.clone()).collect();
        return Err(CallError::NoSuchNode { unmatched, known });
    }
    // A member that is down keeps its last address, which another one may have by now.
    for selector in &selectors {
        let NodeArgument::Address(address) = *selector else { continue };
        let owners = members.iter().filter(|member| selector.selects(member));
        let nodes: Vec<_> = owners.map(|member| member.name.clone()).collect();
        if nodes.len() > 1 {
            return Err(CallError::SharedAddress { address, nodes });
        }
    }
    let is_selected = |member: &&Member| selectors.iter().any(|one| one.selects(member));
    Ok(members.iter().filter(is_selected).cloned().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, letter: &str, role: NodeRole) -> Member {
        let id = letter.repeat(52);
        Member { name: name.to_owned(), id, role: role.into(), ..Member::default() }
    }

    fn selected(text: &str) -> Result<Vec<String>, String> {
        let members = [
            member("cp-1", "a", NodeRole::ControlPlane),
            member("worker-1", "b", NodeRole::Worker),
            member("worker-2", "c", NodeRole::Worker),
        ];
        let selectors: Vec<NodeArgument> =
            text.split(',').map(str::parse).collect::<Result<_, _>>()?;
        let selected = select(&selectors, &members).map_err(|error| error.to_string())?;
        Ok(selected.into_iter().map(|member| member.name).collect())
    }

    #[test]
    fn names_ids_roles_and_all_select_each_member_once() {
        let id = "c".repeat(52);
        for (text, names) in [
            ("cp-1", &["cp-1"][..]),
            (&id, &["worker-2"]),
            ("worker-1,cp-1,worker-1", &["cp-1", "worker-1"]),
            ("role=worker", &["worker-1", "worker-2"]),
            ("role=worker,all", &["cp-1", "worker-1", "worker-2"]),
        ] {
            assert_eq!(selected(text).unwrap(), names, "{text}");
        }
    }

    #[test]
    fn everything_that_selects_nothing_is_reported_with_the_known_names() {
        let error = selected("cp-8,cp-1,cp-9").unwrap_err();
        assert!(error.contains("id cp-8; no member has the name or node id cp-9\n"), "{error}");
        assert!(error.contains("members: cp-1, worker-1, worker-2"), "{error}");
        for (wrong, words) in [
            ("role=boss", "role: \"boss\" is not one of control-plane, worker"),
            ("UPPER", "is not a node name"),
            ("", "such as cp-1, all or role=worker"),
        ] {
            let error = selected(wrong).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }

    /// The bug: `reset -n ADDRESS --yes` of a dead node also wiped the one that had got its address.
    #[test]
    fn an_address_selects_only_one_member() {
        let at = |name, address: &str| Member {
            address: address.to_owned(),
            ..member(name, "a", NodeRole::Worker)
        };
        let members = [
            at("dead", "10.0.0.1:50000"),
            at("new", "10.0.0.1:50000"),
            at("other", "10.0.0.2:50000"),
        ];
        let selected = |text: &str| select(&[text.parse().unwrap()], &members);
        assert_eq!(selected("10.0.0.2").unwrap(), members[2..]);
        let error = selected("10.0.0.1").unwrap_err().to_string();
        assert!(error.contains("10.0.0.1: dead, new"), "{error}");
    }
}
