//! `musterd identity`: the operator's decision about a machine that [`super::own_machine`] holds.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use muster_pki::Zeroizing;
use muster_pki::token::Token;
use muster_types::Role;

use super::args::{Args, STDIN};
use super::identity_args::{IdentityCommand, NewIdentity};
use super::prepare::{self, ConfigFile, load_membership};
use crate::config::worker_file;
use crate::machine::home::{self, Hardware, HomeMachine};
use crate::machine::identity;
use crate::machine::state_dir::StateDir;
use crate::membership::new_identity::{self, Forgets};
use crate::process::fatal::FatalError;

/// Time limit for a running `musterd` to erase its state, which may have many images.
const ERASE_TIMEOUT: Duration = Duration::from_mins(2);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Bytes of a file with a token.
const MAX_TOKEN_FILE: u64 = 1024;

/// What the command finds.
#[derive(Debug, Clone, Copy)]
struct Situation {
    /// `None` for a machine that belongs to no cluster.
    role: Option<Role>,
    hold: Option<Hold>,
    is_running: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hold {
    OtherHardware,
    HasTwin,
}

impl Situation {
    /// Returns the reason against a new identity. On the wrong machine it would erase the only copy.
    fn refusal(self, is_confirmed: bool) -> Option<&'static str> {
        match (self.hold, self.role) {
            (None, _) if self.is_running => Some(
                "musterd runs here, and does not take this machine for a copy; if it is one, stop musterd and \
                 repeat this",
            ),
            _ if is_confirmed => None,
            (None, Some(_)) | (Some(Hold::OtherHardware), Some(Role::ControlPlane)) => Some(
                "no other machine was seen to run as this member, so this may be the only copy of its data; after \
                 a new mainboard, run `musterd identity keep`; on a clone, repeat this with --yes",
            ),
            (Some(Hold::HasTwin), Some(Role::ControlPlane)) => Some(
                "this machine may have the newest or the only data of the control plane; check with `musterctl \
                 health` that the other machine serves them, and repeat this with --yes",
            ),
            _ => None,
        }
    }
}

/// Returns the text for the operator.
pub fn run(command: &IdentityCommand, args: &Args) -> Result<String, FatalError> {
    if args.check {
        return Err(FatalError::Machine("`identity` has no --check".to_owned()));
    }
    let state_dir = prepare::state_dir(args)?;
    StateDir::check_layout(&state_dir)?;
    if !state_dir.join("format").exists() {
        return Err(FatalError::Machine(format!(
            "no node has run from {}; name its directory with --state-dir",
            state_dir.display()
        )));
    }
    let record = HomeMachine::load(&state_dir).filter(|record| record.holds(&Hardware::read()));
    let hold = record.map(|it| if it.twin.is_some() { Hold::HasTwin } else { Hold::OtherHardware });
    match command {
        IdentityCommand::Keep if hold.is_none() => {
            Ok("the node belongs to this machine already; nothing was changed".to_owned())
        }
        IdentityCommand::Keep => {
            new_identity::remove(&[home::path(&state_dir)]).map_err(|error| {
                FatalError::state(
                    &state_dir,
                    format!("cannot delete {}: {error}", home::FILE),
                    &error,
                )
            })?;
            Ok("the node now belongs to this machine; it starts unless another machine runs it"
                .to_owned())
        }
        IdentityCommand::New(options) => options.run(&args.config, &state_dir, hold),
    }
}

impl NewIdentity {
    fn run(
        &self,
        config: &Path,
        state_dir: &Path,
        hold: Option<Hold>,
    ) -> Result<String, FatalError> {
        let is_running = StateDir::check_not_in_use(state_dir).is_err();
        if !new_identity::is_ordered(state_dir) {
            self.order(config, state_dir, hold, is_running)?;
        }
        if !is_running {
            new_identity::proceed(state_dir)?;
            return Ok("this is a new machine now; it joins when musterd starts".to_owned());
        }
        let deadline = Instant::now() + ERASE_TIMEOUT;
        while new_identity::is_ordered(state_dir) {
            if Instant::now() > deadline {
                return Err(FatalError::Missing(
                    "musterd has not erased the state yet; see `journalctl -u musterd`".to_owned(),
                ));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok("this is a new machine now, and it asks to join; see `musterctl status`".to_owned())
    }

    fn order(
        &self,
        config: &Path,
        state_dir: &Path,
        hold: Option<Hold>,
        is_running: bool,
    ) -> Result<(), FatalError> {
        let refuse = |why: &str| FatalError::Machine(format!("{why}; nothing was changed"));
        let membership = load_membership(state_dir)?;
        let known = identity::load(state_dir, membership.is_some())?;
        let role = membership.as_ref().map(|membership| membership.role);
        let former = known.as_ref().zip(membership.as_ref());
        let former = former.and_then(|((key, _), membership)| membership.name_of(&key.node_id()));
        let has_cluster =
            role.is_some() || known.is_some_and(|(_, own)| own.record.cluster_id().is_some());
        if let Some(why) = (Situation { role, hold, is_running }).refusal(self.yes) {
            return Err(refuse(why));
        }
        if self.name.is_some() && self.name == former {
            return Err(refuse("that is the name of the original; give another with --name"));
        }
        let file = ConfigFile::read_source(config)?;
        match &self.token_file {
            Some(path) => worker_file::replace_token(config, file.text(), &read_token(path)?)
                .map_err(|error| {
                    refuse(&format!("cannot rewrite {}: {error}", config.display()))
                })?,
            None if file.has_token() => {}
            None => {
                return Err(FatalError::Machine(format!(
                    "{} has no usable machine.token: a worker deletes the founding token after its join; nothing \
                     was changed\ntry: `musterctl token create --role worker`, then here `musterd identity new \
                     --token-file -`, which reads that token",
                    config.display()
                )));
            }
        }
        let what = if has_cluster { Forgets::Member } else { Forgets::Key };
        new_identity::order(state_dir, what, former, self.name.clone())
    }
}

fn read_token(path: &Path) -> Result<Token, FatalError> {
    let line = |source: &mut dyn io::Read| {
        let mut line = Zeroizing::new(String::new());
        let mut source = io::BufReader::new(io::Read::take(source, MAX_TOKEN_FILE));
        io::BufRead::read_line(&mut source, &mut line).map(|_| line)
    };
    let read = if path == Path::new(STDIN) {
        line(&mut io::stdin())
    } else {
        fs::File::open(path).and_then(|mut file| line(&mut file))
    };
    // The path is not shown: it may be the token itself.
    let refuse =
        |why: String| FatalError::Machine(format!("--token-file: {why}; nothing was changed"));
    let text = read.map_err(|error| refuse(format!("cannot read it: {error}")))?;
    text.trim().parse::<Token>().map_err(|error| refuse(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_may_be_the_only_copy_is_erased_only_with_yes_and_never_under_a_running_node() {
        let (worker, voter) = (Some(Role::Worker), Some(Role::ControlPlane));
        let cases = [
            (voter, Some(Hold::HasTwin), true, [false, true]),
            (worker, Some(Hold::HasTwin), true, [true, true]),
            (worker, Some(Hold::OtherHardware), true, [true, true]),
            (None, None, false, [true, true]),
            (voter, Some(Hold::OtherHardware), true, [false, true]),
            (worker, None, false, [false, true]),
            (worker, None, true, [false, false]),
        ];
        for (role, hold, is_running, expected) in cases {
            let situation = Situation { role, hold, is_running };
            let allowed = [false, true].map(|yes| situation.refusal(yes).is_none());
            assert_eq!(allowed, expected, "{situation:?}");
        }
    }
}
