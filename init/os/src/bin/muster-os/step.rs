//! The agent's decisions: facts in, the next phase and at most one effect out. Pure.

#[cfg(test)]
mod tests;

use std::time::Duration;

use muster_os::hardware::Disk;
use muster_os::run::reason;
use muster_os::status::{StateCode, Status};
use muster_types::NodeName;

/// Time for which a machine without a name waits for a lease, which may have one.
const LEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for which a medium waits for an operator, if it has no configuration or that of another cluster.
const HANDOVER_DELAY: Duration = Duration::from_mins(2);

/// Hand-overs without a boot of the disk, after which a medium asks to be removed; and the pause before it tries again.
const MAX_HANDOVERS: u8 = 2;
const REMOVAL_DELAY: Duration = Duration::from_mins(10);

/// Time for which the list of disks must not change before an unattended installation. Disks behind an HBA come late.
const DISKS_STABLE: Duration = Duration::from_secs(15);

/// Time after which a member that is not ready opens its maintenance mode. It may be out of its cluster's reach,
/// or its `musterd` may hang before it speaks.
const UNREADY_LIMIT: Duration = Duration::from_mins(10);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Preparing,
    /// An effect has failed for this reason. It is tried again.
    Hindered(String),
    /// Only another configuration can help.
    Failed(String),
    /// `musterd` is started. It has been silent, or a member without being ready, since this time of the run.
    Started {
        unready_since: Option<Duration>,
    },
    /// The machine is to go down, for this reason.
    MustReboot(String),
    Rebooting(String),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    /// Time since the agent has started.
    pub(crate) elapsed: Duration,
    pub(crate) is_member: bool,
    /// This boot is on trial, and there is another entry.
    pub(crate) can_fall_back: bool,
    /// `None` until `musterd` has spoken.
    pub(crate) daemon: Option<Status>,
    pub(crate) storage: Storage,
    /// What the state partition lacks, if it is full.
    pub(crate) space_problem: Option<&'static str>,
    /// What the platform makes the machine wait for.
    pub(crate) platform: Option<String>,
    pub(crate) config: Config,
    /// `None` for a system that runs from its disk.
    pub(crate) medium: Option<Medium>,
}

#[derive(Debug, Clone, Default)]
pub(crate) enum Storage {
    #[default]
    Usable,
    Locked(String),
    Unusable(String),
}

#[derive(Debug, Clone, Default)]
pub(crate) enum Config {
    #[default]
    Absent,
    /// The machine has none, and has refused one for this reason.
    Refused(String),
    /// The stored one cannot be read, or the machine cannot become it now.
    Unusable(String),
    /// It leaves the name to the machine.
    Unnamed(Names),
    /// The state is not yet encrypted like the configuration.
    Encrypting,
    /// It has other arguments for the kernel than this boot.
    OtherArguments,
    Usable,
}

/// The names that a machine is offered.
#[derive(Debug, Clone)]
pub(crate) struct Names {
    pub(crate) platform: Option<NodeName>,
    /// The files of networkd's leases.
    pub(crate) leases: Vec<String>,
    pub(crate) has_static_address: bool,
    pub(crate) hardware: NodeName,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Medium {
    pub(crate) node: Option<InstalledNode>,
    /// An operator has made a request, so it does not hand over by itself.
    pub(crate) is_attended: bool,
    /// An operator has sent the configuration, so it may replace an installed node.
    pub(crate) is_adopted: bool,
    pub(crate) disks_unchanged_for: Duration,
    /// The disk to install on, or what the installation waits for. `None` without a usable configuration.
    pub(crate) target: Option<Result<Disk, String>>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct InstalledNode {
    pub(crate) disk: String,
    /// It is of another cluster than the medium.
    pub(crate) is_foreign: bool,
    /// The name of its cluster, if the disk tells.
    pub(crate) cluster: Option<String>,
    /// Times that the firmware was asked for the disk since that last booted.
    pub(crate) hand_overs: u8,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Effect {
    StoreName(NodeName),
    /// Write a boot entry with the kernel's arguments of the configuration.
    SetArguments,
    Install(Box<Disk>),
    /// Make the firmware start the node on this disk next.
    HandOver(String),
    Start,
    /// Let the next boot pass over this one, because of this obstacle.
    FallBack(String),
    Reboot(String),
}

/// The failure of an effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Failure {
    Passing(String),
    /// A repetition would fail too.
    Lasting(String),
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::Passing(reason(&error))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Show the status, and look again later.
    Wait { phase: Phase, status: Status, is_in_maintenance: bool },
    /// [`Effect::next_phase`] has the phase after it.
    Do(Effect),
}

pub(crate) fn step(phase: &Phase, facts: &Facts) -> Step {
    let wait =
        |status, is_in_maintenance| Step::Wait { phase: phase.clone(), status, is_in_maintenance };
    let obstacle = match phase {
        Phase::Preparing => match prepare(facts) {
            Ok(effect) => return Step::Do(effect),
            Err(obstacle) => obstacle,
        },
        Phase::Hindered(why) => Status::new(StateCode::Waiting, why),
        Phase::Failed(why) => return wait(Status::new(StateCode::Failed, why), true),
        Phase::Started { unready_since } => return follow_daemon(*unready_since, facts),
        Phase::MustReboot(why) => return Step::Do(Effect::Reboot(why.clone())),
        Phase::Rebooting(why) => return wait(rebooting(why), false),
    };
    // A member that has run must run with what is on trial too.
    if facts.is_member && facts.can_fall_back {
        return Step::Do(Effect::FallBack(obstacle.text));
    }
    Step::Wait { phase: Phase::Preparing, status: obstacle, is_in_maintenance: true }
}

fn rebooting(why: &str) -> Status {
    Status::new(StateCode::Rebooting, format!("reboots: {why}"))
}

fn follow_daemon(unready_since: Option<Duration>, facts: &Facts) -> Step {
    let status = facts.daemon.clone().unwrap_or_else(|| Status::new(StateCode::Starting, "starts"));
    let unready_since = matches!(status.code, StateCode::Starting | StateCode::Joined)
        .then(|| unready_since.unwrap_or(facts.elapsed));
    let is_in_maintenance = match unready_since {
        Some(since) => facts.elapsed > since + UNREADY_LIMIT,
        None => !matches!(status.code, StateCode::Ready | StateCode::Rebooting),
    };
    let phase = Phase::Started { unready_since };
    match &facts.space_problem {
        // The node may stay ready on its reserve, but no pod can start to make room.
        Some(why) => {
            let status = Status::new(status.code, format!("{}; {why}", status.text));
            Step::Wait { phase, status, is_in_maintenance: true }
        }
        None => Step::Wait { phase, status, is_in_maintenance },
    }
}

/// Returns the next effect on the way to a running `musterd`, or what the machine waits for.
fn prepare(facts: &Facts) -> Result<Effect, Status> {
    let waiting = |why: &str| Status::new(StateCode::Waiting, why);
    match &facts.storage {
        Storage::Usable => {}
        Storage::Locked(why) => {
            let text =
                format!("is locked: {why}; see `musterctl os unlock ADDRESS --recovery-key FILE`");
            return Err(Status::new(StateCode::Locked, text));
        }
        Storage::Unusable(why) => {
            let text = format!(
                "has no usable state: {why}; see `musterctl os logs ADDRESS` and `musterctl os fsck ADDRESS`"
            );
            return Err(Status::new(StateCode::UnusableState, text));
        }
    }
    if let Some(medium @ Medium { node: Some(node), is_adopted: false, .. }) = &facts.medium {
        return hand_over(medium, node, facts);
    }
    if let Some(why) = &facts.platform {
        return Err(waiting(why));
    }
    let absent = |why: &str| {
        Status::new(StateCode::NoConfiguration, format!("waits for a configuration{why}"))
    };
    match (&facts.config, &facts.medium) {
        (Config::Absent, _) => Err(absent("")),
        (Config::Refused(why), _) => Err(absent(&format!(": {why}"))),
        (Config::Unusable(why), _) => Err(waiting(why)),
        (Config::Unnamed(names), _) => names
            .choose(facts.elapsed)
            .map(Effect::StoreName)
            .ok_or_else(|| waiting("waits for DHCP")),
        // The next boot starts over, and would take the passphrase from a node that has run.
        (Config::Encrypting, _) => Ok(Effect::Reboot("its state is to be encrypted".to_owned())),
        (_, Some(medium)) => match &medium.target {
            Some(Err(why)) => Err(waiting(why)),
            Some(Ok(disk)) if medium.is_adopted || medium.disks_unchanged_for >= DISKS_STABLE => {
                Ok(Effect::Install(Box::new(disk.clone())))
            }
            _ => Err(waiting("waits until all its disks have appeared")),
        },
        // A member tries them in a rollout.
        (Config::OtherArguments, None) if !facts.is_member => Ok(Effect::SetArguments),
        (Config::OtherArguments | Config::Usable, None) => Ok(Effect::Start),
    }
}

fn hand_over(medium: &Medium, node: &InstalledNode, facts: &Facts) -> Result<Effect, Status> {
    let (disk, then) = (&node.disk, "which it starts after two minutes without a request");
    let (delay, text) = if node.hand_overs >= MAX_HANDOVERS {
        let text = "but the firmware keeps starting this medium; remove the medium and reboot";
        (REMOVAL_DELAY, format!("has a node on {disk}, {text}"))
    } else if node.is_foreign {
        let name = node.cluster.as_ref().map_or_default(|name| format!(", {name},"));
        let replace =
            "to replace it, use `musterctl apply-config --code` with machine.install.wipe: true";
        (
            HANDOVER_DELAY,
            format!("has a node of another cluster{name} on {disk}, {then}; {replace}"),
        )
    } else {
        let is_configured = !matches!(facts.config, Config::Absent | Config::Refused(_));
        let delay = if is_configured { Duration::ZERO } else { HANDOVER_DELAY };
        (delay, format!("has a node on {disk}, {then}"))
    };
    if medium.is_attended || facts.elapsed < delay {
        return Err(Status::new(StateCode::HasNode, text));
    }
    Ok(Effect::HandOver(disk.clone()))
}

impl Names {
    /// Returns the name of the platform or in a lease, or else that of the hardware; `None` while a lease may still come.
    fn choose(&self, elapsed: Duration) -> Option<NodeName> {
        let lines = self.leases.iter().flat_map(|lease| lease.lines());
        let offered = lines.filter_map(|line| line.strip_prefix("HOSTNAME=")?.split('.').next());
        let mut offered = offered.map(str::to_ascii_lowercase).filter(|name| name != "localhost");
        let is_settled =
            !self.leases.is_empty() || self.has_static_address || elapsed >= LEASE_TIMEOUT;
        let given = self.platform.clone().or_else(|| offered.find_map(|name| name.parse().ok()));
        given.or_else(|| is_settled.then(|| self.hardware.clone()))
    }
}

impl Effect {
    /// Returns the status to show before an effect that takes long, or that ends this process.
    pub(crate) fn announcement(&self) -> Option<Status> {
        match self {
            Self::Install(disk) => Some(Status::new(
                StateCode::Installing,
                format!("installs itself on {}", disk.summary()),
            )),
            Self::Reboot(why) => Some(rebooting(why)),
            _ => None,
        }
    }

    pub(crate) fn next_phase(self, result: Result<(), Failure>) -> Phase {
        let why = match (self, result) {
            (Self::StoreName(_), Ok(())) => return Phase::Preparing,
            (Self::Start, Ok(())) => return Phase::Started { unready_since: None },
            (Self::Reboot(why), Ok(())) => return Phase::Rebooting(why),
            (Self::SetArguments, Ok(())) => "the kernel gets its arguments".to_owned(),
            (Self::Install(disk), Ok(())) => format!("starts the node on {}", disk.path),
            (Self::HandOver(disk), Ok(())) => format!("starts the node on {disk}"),
            (Self::FallBack(why), Ok(())) => format!("gives up what it has booted: {why}"),
            // These would be repeated without a pause.
            (Self::FallBack(_) | Self::Reboot(_), Err(Failure::Passing(why)))
            | (_, Err(Failure::Lasting(why))) => return Phase::Failed(why),
            (_, Err(Failure::Passing(why))) => return Phase::Hindered(why),
        };
        Phase::MustReboot(why)
    }
}

/// Returns true once a boot on trial has come far enough. Until then its entries stay, and a timer reboots it.
pub(crate) fn has_passed_trial(
    is_image: bool,
    is_member: bool,
    daemon: Option<StateCode>,
    has_address: bool,
) -> bool {
    if is_image {
        // `musterd` has spoken, so `muster-init` counts the time.
        daemon.is_some_and(|code| code != StateCode::Stopped)
    } else if is_member {
        daemon == Some(StateCode::Ready)
    } else {
        has_address
    }
}
