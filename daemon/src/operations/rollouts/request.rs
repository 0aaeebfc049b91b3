//! Converts a request for a rollout to its command.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_messages::operator as wire;
use muster_messages::operator::disruption::{Kind, Reboot, RestartUnit, Rotate, Upgrade};
use muster_messages::operator::rollout_options::DrainPolicy as WirePolicy;
use muster_pki::authority::AuthorityKind;
use muster_pki::encryption_key::EncryptionKey;
use muster_release::{Architecture, Digest, Version};
use muster_state::command::StartRollout;
use muster_state::rollout::{Disruption, DrainPolicy, MaintenanceWindow, RolloutOptions, view};
use muster_state::rotation::{ReplacementKeys, RotatedKey, RotationPhase};
use muster_state::{AuditActor, ClusterState, CommandRefusal, PowerAction, RefusalKind};
use muster_types::error::chain;
use muster_types::kubernetes::is_worker_unit;
use muster_types::text::sanitize;
use muster_types::{DurationMillis, NodeId, NodeSelector};

use crate::config::agreed;
use crate::pki::certificate::generate_authorities;
use crate::process::clock::cluster_now;
use crate::status::MUSTERD;

/// Defaults of the options.
const SETTLE: Duration = Duration::from_secs(10);
pub(crate) const DEADLINE: Duration = Duration::from_mins(5);

/// Returns the nodes that these texts select, each once. `all` stands for an empty list.
pub(crate) fn select(
    state: &ClusterState,
    texts: &[String],
    all: &str,
) -> Result<Vec<NodeId>, CommandRefusal> {
    let mut nodes = Vec::new();
    let all = [all.to_owned()];
    for text in if texts.is_empty() { &all } else { texts } {
        let role = match text.parse() {
            Ok(NodeSelector::Role(role)) => Some(role),
            _ => None,
        };
        if text == "all" || role.is_some() {
            let selected =
                state.members().filter(|member| role.is_none_or(|role| member.role == role));
            let mut selected: Vec<_> = selected.collect();
            selected.sort_unstable_by_key(|member| &member.name);
            nodes.extend(selected.into_iter().map(|member| member.id));
        } else {
            nodes.push(state.find(text)?.id);
        }
    }
    let mut seen = BTreeSet::new();
    nodes.retain(|node| seen.insert(*node));
    Ok(nodes)
}

/// A rollout that is asked for, and has not been checked yet.
#[derive(Debug)]
pub(crate) struct RolloutRequest {
    pub(crate) start: StartRollout,
    /// The caller's consents and exceptions for an upgrade or a rollback.
    pub(super) upgrade: Upgrade,
    pub(super) is_dry_run: bool,
    /// The operator has chosen the order of the nodes.
    pub(crate) has_order: bool,
}

impl RolloutRequest {
    pub(crate) fn parse(
        state: &ClusterState,
        by: AuditActor,
        request: wire::StartRolloutRequest,
    ) -> Result<Self, CommandRefusal> {
        let upgrade = match request.disruption.as_ref().and_then(|it| it.kind.as_ref()) {
            Some(Kind::Upgrade(upgrade)) => upgrade.clone(),
            Some(Kind::Rollback(rollback)) => {
                Upgrade { skips_drain: rollback.skips_drain, ..Upgrade::default() }
            }
            _ => Upgrade::default(),
        };
        let is_dry_run = request.dry_run;
        let has_order = !request.order.is_empty() || !request.group_by.is_empty();
        Ok(Self { start: parse_start(state, by, request)?, upgrade, is_dry_run, has_order })
    }
}

fn parse_start(
    state: &ClusterState,
    by: AuditActor,
    request: wire::StartRolloutRequest,
) -> Result<StartRollout, CommandRefusal> {
    let kind = request.disruption.as_ref().and_then(|disruption| disruption.kind.as_ref());
    let allows_downgrade = matches!(kind, Some(Kind::Upgrade(upgrade)) if upgrade.allows_downgrade);
    let encryption_key = match kind {
        Some(Kind::Rotate(Rotate { encryption_key, .. })) if !encryption_key.is_empty() => {
            Some(encryption_key.parse().map_err(|error| invalid(chain(&error)))?)
        }
        _ => None,
    };
    let disruption =
        parse_disruption(state, request.disruption.and_then(|disruption| disruption.kind))?;
    let options = parse_options(request.options.unwrap_or_default())?;
    if request.nodes.is_empty()
        && matches!(disruption, Disruption::Shutdown | Disruption::Reset { .. })
    {
        return Err(invalid("a shutdown or a reset must name its nodes"));
    }
    let all = match &disruption {
        Disruption::RestartUnit { unit } if unit != MUSTERD && !is_worker_unit(unit) => {
            "role=control-plane"
        }
        _ => "all",
    };
    let mut nodes = select(state, &request.nodes, all)?;
    if !request.order.is_empty() {
        let places: BTreeMap<_, _> =
            select(state, &request.order, all)?.into_iter().zip(0..).collect();
        nodes.sort_by_cached_key(|node| places.get(node).copied().unwrap_or(usize::MAX));
    }
    if let Disruption::Upgrade { release } = &disruption
        && !allows_downgrade
    {
        state.check_not_older(release, &nodes)?;
    }
    let domains = domains(state, &nodes, &request.group_by)?;
    let replacement = matches!(disruption, Disruption::Rotate { .. })
        .then(|| new_keys(state, encryption_key))
        .flatten();
    let nonce = if request.nonce == 0 { rand::random() } else { request.nonce };
    Ok(StartRollout {
        domains,
        replacement,
        ..StartRollout::new(nonce, disruption, options, nodes, by)
    })
}

fn invalid(message: impl Into<String>) -> CommandRefusal {
    CommandRefusal::new(RefusalKind::Invalid, message)
}

fn parse_disruption(
    state: &ClusterState,
    kind: Option<Kind>,
) -> Result<Disruption, CommandRefusal> {
    Ok(match kind {
        Some(Kind::Reboot(Reboot { os })) => {
            Disruption::Reboot { os: Some(os).filter(|os| !os.is_empty()) }
        }
        Some(Kind::Shutdown(_)) => Disruption::Shutdown,
        Some(Kind::Reset(reset)) if reset.powers_off => {
            Disruption::Reset { then: PowerAction::PowerOff }
        }
        Some(Kind::Reset(_)) => Disruption::Reset { then: PowerAction::Reboot },
        Some(Kind::Rollback(rollback)) => {
            Disruption::Rollback { release: state.release_to_roll_back(&rollback.version)? }
        }
        Some(Kind::Rotate(rotate)) => parse_rotation(state, &rotate)?,
        Some(Kind::RestartNode(_)) => Disruption::RestartNode,
        Some(Kind::RestartUnit(RestartUnit { unit })) => Disruption::RestartUnit { unit },
        Some(Kind::Upgrade(upgrade)) => {
            Disruption::Upgrade { release: find_release(state, &upgrade)? }
        }
        Some(Kind::RestartMachine(_)) => {
            let message = "only the updater of a machine announces its restart, through FleetLock";
            return Err(CommandRefusal::new(RefusalKind::NotAllowed, message));
        }
        None => {
            let message =
                "this musterd does not know the kind of the rollout; musterctl may be newer";
            return Err(CommandRefusal::new(RefusalKind::Invalid, message));
        }
    })
}

fn parse_options(options: wire::RolloutOptions) -> Result<RolloutOptions, CommandRefusal> {
    let millis = |value, default: Duration| match value {
        0 => DurationMillis::from_millis(muster_types::time::whole_millis(default)),
        value => DurationMillis::from_millis(value),
    };
    for window in &options.windows {
        window.parse::<MaintenanceWindow>().map_err(|error| invalid(error.to_string()))?;
    }
    Ok(RolloutOptions {
        drain_policy: match options.drain_policy() {
            WirePolicy::Unspecified => DrainPolicy::Pause,
            WirePolicy::Skip => DrainPolicy::Skip,
            WirePolicy::Force => DrainPolicy::Force,
        },
        settle: millis(options.settle_ms, SETTLE),
        deadline: millis(options.deadline_ms, DEADLINE),
        max_unavailable: options.max_unavailable.max(1),
        canaries: Some(options.canaries).filter(|canaries| *canaries != 0),
        allow_outage: options.allow_outage,
        windows: options.windows,
        checks: options.checks,
        reboots: false,
    })
}

fn parse_rotation(state: &ClusterState, rotate: &Rotate) -> Result<Disruption, CommandRefusal> {
    let parse = |value: &i32| {
        view::KEYS.into_iter().find_map(|(key, known)| (*value == i32::from(known)).then_some(key))
    };
    let keys: Option<BTreeSet<_>> = rotate.keys.iter().map(parse).collect();
    let keys = keys.ok_or_else(|| invalid("this musterd does not know one of the keys"))?;
    let used_by_pods =
        [RotatedKey::Authority(AuthorityKind::Kubernetes), RotatedKey::ServiceAccount];
    let has_paused = state.rollouts().rev().find_map(|rollout| match rollout.disruption {
        Disruption::Rotate { pauses, .. } => Some(pauses),
        _ => None,
    });
    let pauses = rotate.pauses
        || state.rotation().is_some() && has_paused != Some(false)
        || state.kubernetes().is_some() && used_by_pods.iter().any(|key| keys.contains(key));
    Ok(Disruption::Rotate { keys, phase: RotationPhase::Trust, pauses })
}

fn new_keys(
    state: &ClusterState,
    encryption_key: Option<EncryptionKey>,
) -> Option<ReplacementKeys> {
    let (birth, present) = state.birth().zip(state.authorities())?;
    let authorities =
        generate_authorities(&birth.cluster_name, &birth.cluster_id, cluster_now(state).into());
    let cross_certificate = present.machine.cross_certify(&authorities.machine).to_vec();
    Some(ReplacementKeys { authorities, cross_certificate, encryption_key })
}

/// Numbers the values of a label, in the order of the nodes. Nodes without it are one domain.
fn domains(
    state: &ClusterState,
    nodes: &[NodeId],
    label: &str,
) -> Result<Vec<u16>, CommandRefusal> {
    if label.is_empty() {
        return Ok(Vec::new());
    }
    let config = agreed::of_state(state).map_err(invalid)?;
    let mut numbers = BTreeMap::new();
    let mut domains = Vec::new();
    for member in nodes.iter().filter_map(|node| state.member(node)) {
        let next = u16::try_from(numbers.len()).unwrap_or(u16::MAX);
        domains.push(
            *numbers
                .entry(config.settings(&member.name, member.role).labels.remove(label))
                .or_insert(next),
        );
    }
    if numbers.keys().all(Option::is_none) {
        return Err(invalid(format!(
            "no node has the label {:?} in machine.nodeLabels; set it with `musterctl config edit`",
            sanitize(label)
        )));
    }
    Ok(domains)
}

/// Returns the digest of a release for an architecture, by default this node's.
fn find_release(state: &ClusterState, upgrade: &Upgrade) -> Result<Digest, CommandRefusal> {
    let Upgrade { version, architecture, kubernetes, .. } = upgrade;
    let name = if architecture.is_empty() { std::env::consts::ARCH } else { architecture };
    let architecture = name.parse::<Architecture>().map_err(|error| invalid(error.to_string()))?;
    let mut releases =
        state.releases().iter().filter(|release| release.architecture == architecture);
    if !kubernetes.is_empty() {
        let wanted = format!("{}.", kubernetes.trim_start_matches('v'));
        let fits = |own: &Version| format!("{own}.").starts_with(&wanted);
        let found = releases.filter(|release| release.kubernetes.as_ref().is_some_and(fits));
        // Of several without Muster, the one that was imported last.
        let found = found.max_by_key(|release| {
            (
                &release.kubernetes,
                release.is_kubernetes_only(),
                (!release.is_kubernetes_only()).then_some(&release.version),
            )
        });
        return found.map(|release| release.digest).ok_or_else(|| {
            invalid(format!(
                "the cluster keeps no release with Kubernetes {:?} for {architecture}; `musterctl upgrade-k8s --to \
                 VERSION` downloads one",
                sanitize(kubernetes)
            ))
        });
    }
    // 0.2.0 also names 0.2.0+k8s.1.34.3, if there is no doubt.
    let prefix = format!("{}+", version.trim_start_matches(['v', 'V']));
    let mut builds = releases.clone().filter(|one| one.version.to_string().starts_with(&prefix));
    let only_build = builds.next().filter(|_| builds.next().is_none());
    let found = releases.clone().find(|release| release.has_version(version)).or(only_build);
    found.map(|release| release.digest).ok_or_else(|| {
        let known: Vec<_> = releases.by_ref().map(|release| release.version.to_string()).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        CommandRefusal::new(
            RefusalKind::Invalid,
            format!(
                "the cluster keeps no release {:?} for {architecture}; it has {known}; add one with \
                 `musterctl release import FILE`",
                sanitize(version)
            ),
        )
    })
}
