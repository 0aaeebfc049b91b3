//! Checks of the nodes before a release is imported for them. Pure.

use std::collections::BTreeSet;

use muster_messages::operator::disruption::Kind;
use muster_messages::operator::rollout::Phase;
use muster_messages::operator::{Member, NodeStatusReply, Rollout};
use muster_release::version_rules::OLDEST_PEER;
use muster_release::{Architecture, Digest, ProgramVersion};
use muster_types::text::short_list;

use crate::cli::failure::{CommandError, ExitCode};
use crate::output::format_size;

/// Bytes that a node keeps free when it stores a release.
const DISK_RESERVE: u64 = 512 << 20;

/// Reason why the selected nodes cannot take a release.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PreflightError {
    #[error(
        "{node} is {own}, not {expected}\ntry: one upgrade for each architecture, with -n for its nodes"
    )]
    OtherNode { node: String, own: Architecture, expected: Architecture },
    #[error(
        "the release is for {release}, and the nodes are {nodes}\ntry: the release for {nodes}"
    )]
    OtherRelease { release: Architecture, nodes: Architecture },
    #[error(
        "{0} does not run under muster-init, which switches releases\n\
         try: start it with the supplied musterd.service, or select other nodes with -n"
    )]
    NoInit(String),
    #[error(
        "{node} has {} free in its state directory, and the release needs {}\n\
         try: free some space there, for example by removing one of `musterctl release list`",
        format_size(*free), format_size(*needed)
    )]
    DiskFull { node: String, free: u64, needed: u64 },
    #[error(
        "{node} does not get the release, so no rollout was started: {problem}\n\
         try: correct that, and repeat the command; `musterctl release list` shows all nodes"
    )]
    NotFetched { node: String, problem: String },
    #[error(
        "this version of Muster needs {OLDEST_PEER} or later on every node, and {} cannot run beside it; nothing was changed\n\
         try: first upgrade all nodes to {OLDEST_PEER}, with the musterctl of that version; remove those that are gone",
        short_list(.0)
    )]
    TooOld(Vec<String>),
}

impl CommandError for PreflightError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

/// Refuses a cluster with a member that is too old for this version, also one that is down or not selected.
pub(super) fn check_versions(members: &[Member]) -> Result<(), PreflightError> {
    let mut too_old = Vec::new();
    for Member { name, version, .. } in members {
        if version.parse().is_ok_and(|version: ProgramVersion| version < OLDEST_PEER) {
            too_old.push(format!("{name} ({version})"));
        }
    }
    if too_old.is_empty() { Ok(()) } else { Err(PreflightError::TooOld(too_old)) }
}

/// Returns the one architecture of the nodes.
pub(super) fn architecture(
    nodes: &[NodeStatusReply],
    given: Option<Architecture>,
) -> Result<Option<Architecture>, PreflightError> {
    let mut found = given;
    for node in nodes {
        let Ok(own) = node.architecture.parse() else { continue };
        let expected = *found.get_or_insert(own);
        if own != expected {
            return Err(PreflightError::OtherNode { node: node.name.clone(), own, expected });
        }
    }
    Ok(found)
}

pub(super) fn check_architecture(
    nodes: Option<Architecture>,
    release: Architecture,
) -> Result<(), PreflightError> {
    let other = nodes.filter(|nodes| *nodes != release);
    other.map_or(Ok(()), |nodes| Err(PreflightError::OtherRelease { release, nodes }))
}

/// Refuses a node that cannot store a release of this size, or cannot switch to it.
pub(super) fn check_nodes(
    nodes: &[NodeStatusReply],
    digest: &Digest,
    size: u64,
) -> Result<(), PreflightError> {
    for node in nodes {
        if node.boot.is_none() {
            return Err(PreflightError::NoInit(node.name.clone()));
        }
        let held = node.releases.iter().find(|kept| kept.release == digest.as_bytes());
        let lacking = size.saturating_sub(held.map_or(0, |kept| kept.held));
        let needed = lacking + DISK_RESERVE;
        if let Some(free) = node.resources.map(|resources| resources.disk_free)
            && lacking > 0
            && free < needed
        {
            return Err(PreflightError::DiskFull { node: node.name.clone(), free, needed });
        }
    }
    Ok(())
}

/// The state of an upgrade that an earlier command has begun.
#[derive(Debug, PartialEq)]
pub(super) enum UpgradeProgress<'a> {
    /// This rollout has all the nodes, and is not over.
    Open(&'a Rollout),
    /// The nodes run the release. The cluster may have forgotten the rollout.
    Done(Option<&'a Rollout>),
}

/// Returns `None` if a new rollout is needed.
pub(super) fn progress<'a>(
    version: &str,
    nodes: &[NodeStatusReply],
    rollouts: &'a [Rollout],
) -> Option<UpgradeProgress<'a>> {
    let is_of_version = |rollout: &&Rollout| {
        let kind = rollout.disruption.as_ref().and_then(|disruption| disruption.kind.as_ref());
        matches!(kind, Some(Kind::Upgrade(upgrade)) if upgrade.version == version)
    };
    let last = rollouts.iter().filter(is_of_version).max_by_key(|rollout| rollout.id);
    let runs_it = |node: &NodeStatusReply| {
        node.boot
            .as_ref()
            .filter(|boot| boot.failed_release != version)
            .is_some_and(|boot| boot.release == version && boot.attempts_left.is_none())
    };
    match last.map(|rollout| (rollout, rollout.phase())) {
        Some((rollout, Phase::Running | Phase::Paused)) => {
            let planned: BTreeSet<_> = rollout.nodes.iter().map(|node| &node.name).collect();
            let has_all = nodes.iter().all(|node| planned.contains(&node.name));
            has_all.then_some(UpgradeProgress::Open(rollout))
        }
        // Stages of Kubernetes may be left, although every node runs the release.
        Some((_, Phase::Aborted | Phase::Unspecified)) => None,
        Some((_, Phase::Finished)) | None => {
            nodes.iter().all(runs_it).then_some(UpgradeProgress::Done(last))
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::disruption::Upgrade;
    use muster_messages::operator::rollout::Node;
    use muster_messages::operator::{BootStatus, Disruption, NodeRelease, NodeResources};

    use super::*;

    fn node(name: &str, architecture: &str, release: &str) -> NodeStatusReply {
        NodeStatusReply {
            name: name.into(),
            architecture: architecture.into(),
            boot: Some(BootStatus { release: release.into(), ..BootStatus::default() }),
            ..NodeStatusReply::default()
        }
    }

    #[test]
    fn the_nodes_and_the_release_have_one_architecture() {
        let (amd, arm) = (Architecture::X86_64, Architecture::Aarch64);
        let nodes = [node("old", "", ""), node("a", "aarch64", ""), node("b", "x86_64", "")];
        assert_eq!(architecture(&nodes[..1], None), Ok(None));
        assert_eq!(architecture(&nodes[..1], Some(amd)), Ok(Some(amd)));
        assert_eq!(architecture(&nodes[..2], None), Ok(Some(arm)));
        assert!(
            architecture(&nodes[..2], Some(amd)).is_err() && architecture(&nodes, None).is_err()
        );
        assert!(
            check_architecture(Some(arm), amd).is_err() && check_architecture(None, amd).is_ok()
        );
    }

    #[test]
    fn a_node_needs_room_for_what_it_lacks_and_muster_init() {
        let digest = Digest::of(b"release");
        let check =
            |node: &NodeStatusReply, size| check_nodes(std::slice::from_ref(node), &digest, size);
        let mut node = node("a", "", "");
        node.resources = Some(NodeResources { disk_free: DISK_RESERVE + 10, ..Default::default() });
        assert_eq!(check(&node, 10), Ok(()));
        assert!(matches!(check(&node, 11), Err(PreflightError::DiskFull { .. })));
        let release = digest.as_bytes().to_vec();
        node.releases.push(NodeRelease { release, held: 1, ..NodeRelease::default() });
        assert_eq!(check(&node, 11), Ok(()));
        node.boot = None;
        assert_eq!(check(&node, 1), Err(PreflightError::NoInit("a".into())));
    }

    #[test]
    fn a_repetition_follows_an_open_rollout_and_continues_an_aborted_one() {
        let rollout = |phase: Phase| {
            let upgrade = Upgrade { version: "2".into(), ..Upgrade::default() };
            [Rollout {
                disruption: Some(Disruption { kind: Some(Kind::Upgrade(upgrade)) }),
                phase: phase.into(),
                nodes: vec![Node { name: "a".into(), ..Node::default() }],
                ..Rollout::default()
            }]
        };
        let nodes = [node("a", "", "2"), node("b", "", "1")];
        let [open, finished, aborted] =
            [Phase::Paused, Phase::Finished, Phase::Aborted].map(rollout);
        assert_eq!(progress("2", &nodes[..1], &open), Some(UpgradeProgress::Open(&open[0])));
        assert_eq!(progress("2", &nodes[..1], &[]), Some(UpgradeProgress::Done(None)));
        assert!(matches!(progress("2", &nodes[..1], &finished), Some(UpgradeProgress::Done(_))));
        assert_eq!(progress("2", &nodes[..1], &aborted), None);
        assert_eq!(progress("3", &nodes[..1], &open), None);
        for rollouts in [open, finished] {
            assert_eq!(progress("2", &nodes, &rollouts), None);
        }
    }
}
