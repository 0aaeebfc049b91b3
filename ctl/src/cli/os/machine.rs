//! A session with a machine in maintenance mode. The machine proves itself before it is told anything.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use muster_os::maintenance::PORT;
use muster_os::maintenance::client::{CallerSecrets, MaintenanceSession, Provenance};
use muster_os::maintenance::messages::{MachineDescription, MaintenanceAction, Reply, Transfer};
use muster_os::maintenance::proof::{image_key, machine_key, normalize_code};
use muster_os::recovery::DiskSecret;
use muster_os::run::reason;
use muster_os::status::StateCode;
use muster_pki::operator::OperatorIdentity;
use muster_types::Role;
use muster_types::text::sanitize;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use super::error::OsError;
use crate::cli::confirm::confirm;
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::clock::now;
use crate::context::ClusterContext;
use crate::files;
use crate::output::print_notice;

/// Time limit for a machine to describe itself.
pub(super) const TIMEOUT: Duration = Duration::from_secs(15);

/// How a machine and its operator prove themselves.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct MachineAccessOptions {
    /// For a machine in maintenance mode: read the code on its console from standard input, in place of your key
    #[arg(long)]
    pub(crate) code: bool,
    /// For such a machine: go on although it cannot prove that it has an image of yours
    #[arg(long, short, conflicts_with = "code")]
    pub(crate) insecure: bool,
    /// For such a machine with an encrypted disk: file with a recovery key, in place of your key
    #[arg(long, value_name = "FILE", value_parser = parse::path)]
    pub(crate) recovery_key: Option<PathBuf>,
}

/// Parses an address, which may be link-local as in `fe80::1%eth0`.
pub(super) fn parse_address(text: &str) -> Result<SocketAddr, String> {
    let resolved = text.parse().ok().or_else(|| (text, PORT).to_socket_addrs().ok()?.next());
    resolved.ok_or_else(|| "expected an address as `musterctl discover` shows it".to_owned())
}

/// Returns the description of a machine, which anybody may ask for.
pub(super) fn describe(address: SocketAddr, timeout: Duration) -> io::Result<MachineDescription> {
    let session = MaintenanceSession::open(address, &OperatorIdentity::generate(), now(), timeout)?;
    // A medium beside an encrypted disk has an envelope too, whatever its own state is.
    let state_code = session.envelope().map_or(session.machine().state_code, |_| StateCode::Locked);
    Ok(MachineDescription { state_code, ..session.machine().clone() })
}

/// Opens the envelope of a disk with a file of recovery keys.
pub(super) fn open_envelope(envelope: &str, key_file: &Path) -> Result<DiskSecret, CommandFailure> {
    let keys = files::read(key_file, files::MAX_KEY_FILE)?;
    let secret = DiskSecret::unwrap_with(envelope, &keys);
    Ok(secret
        .map_err(|why| OsError::RecoveryKey { path: key_file.to_owned(), why: reason(&why) })?)
}

/// Returns true if the machine at this address answers in maintenance mode, and is no ready member. One with a full disk is both.
pub(crate) fn needs_adoption(address: SocketAddr) -> bool {
    describe(address, TIMEOUT / 3).is_ok_and(|machine| machine.state_code != StateCode::Ready)
}

/// Completes the commands in a machine's words. It does not know at which of its addresses it was reached.
pub(super) fn with_address(words: &str, address: impl std::fmt::Display) -> String {
    let complete = |part: &str| {
        let is_command = part.starts_with("musterctl");
        if is_command { part.replace(" ADDRESS", &format!(" {address}")) } else { part.to_owned() }
    };
    sanitize(words).split('`').map(complete).collect::<Vec<_>>().join("`")
}

/// A machine, and the credentials for it.
pub(super) struct MaintainedMachine {
    pub(super) address: SocketAddr,
    pub(super) operator: OperatorIdentity,
    code: Option<Zeroizing<String>>,
    is_insecure: bool,
    pub(super) recovery_key: Option<PathBuf>,
}

impl MaintainedMachine {
    pub(super) fn new(
        address: SocketAddr,
        options: MachineAccessOptions,
        context: &ClusterContext,
    ) -> Result<Self, CommandFailure> {
        Self::of(address, options, context.identity()?)
    }

    pub(super) fn of(
        address: SocketAddr,
        options: MachineAccessOptions,
        operator: OperatorIdentity,
    ) -> Result<Self, CommandFailure> {
        let mut code = None;
        if options.code {
            print_notice(&format!("Type the code on the console of {}:", address.ip()));
            let mut line = Zeroizing::new(String::new());
            io::stdin()
                .read_line(&mut line)
                .map_err(|error| OsError::Failed { address, why: error.to_string() })?;
            code = Some(Zeroizing::new(normalize_code(&line)));
        }
        Ok(Self {
            address,
            operator,
            code,
            is_insecure: options.insecure,
            recovery_key: options.recovery_key,
        })
    }

    fn unreachable(&self, error: &io::Error) -> OsError {
        OsError::Unreachable { address: self.address, why: error.to_string() }
    }

    pub(super) const fn has_code(&self) -> bool {
        self.code.is_some()
    }

    /// Opens a session in which the machine has proved the code, if there is one, and nothing else.
    pub(super) fn connect(&self) -> Result<MaintenanceSession, OsError> {
        let opened = MaintenanceSession::open(self.address, &self.operator, now(), TIMEOUT);
        let session = opened.map_err(|error| self.unreachable(&error))?;
        match &self.code {
            Some(code) if !session.shows(code) => Err(OsError::WrongCode(self.address)),
            _ => Ok(session),
        }
    }

    pub(super) fn open(&self) -> Result<MaintenanceSession, OsError> {
        self.open_as(Role::Worker)
    }

    /// Opens a session with a machine that is to get the secrets of this role. Whoever is root on a worker has its key.
    pub(super) fn open_as(&self, role: Role) -> Result<MaintenanceSession, OsError> {
        let session = self.connect()?;
        match session.provenance(&self.operator) {
            _ if self.has_code() || self.is_insecure => Ok(session),
            Some(Provenance::Machine { role: Role::Worker, .. }) if role != Role::Worker => {
                Err(OsError::WasWorker(self.address))
            }
            Some(_) => Ok(session),
            None => Err(OsError::Unproven(self.address)),
        }
    }

    /// Returns the key with which the machine of this session is to prove itself in a role. It is for the hardware that
    /// the machine has proved, if it has.
    pub(super) fn key_for(&self, session: &MaintenanceSession, role: Role) -> String {
        let id = match session.provenance(&self.operator) {
            Some(Provenance::Machine { id, .. }) => id,
            _ => session.machine().hardware_ids().into_iter().next().unwrap_or_default(),
        };
        machine_key(&image_key(&self.operator), &id, role)
    }

    /// Tells the operator which node this is, and what it does. An address alone is easily mistyped.
    pub(super) fn introduce(&self) -> Result<MachineDescription, OsError> {
        let machine = self.open()?.machine().clone();
        if !machine.name.is_empty() {
            let kind = if machine.is_member { "the member" } else { "the machine" };
            let MachineDescription { name, state, .. } = &machine;
            let state = with_address(state, self.address.ip());
            print_notice(&sanitize(&format!(
                "{} is {kind} {name}. State: {state}",
                self.address.ip()
            )));
        }
        Ok(machine)
    }

    /// Asks before a change of this machine. `question` gets the words that name it.
    pub(super) fn confirm(
        &self,
        yes: bool,
        reason: &str,
        question: impl FnOnce(&str) -> String,
    ) -> Result<(), CommandFailure> {
        let (name, address) = (self.introduce()?.name, self.address.ip());
        let named =
            if name.is_empty() { address.to_string() } else { format!("{name} at {address}") };
        Ok(confirm(yes, reason, &question(&named))?)
    }

    /// Makes a request in a new session, and returns the machine's words.
    pub(super) fn request(
        &self,
        action: MaintenanceAction,
        transfer: impl FnOnce(&mut dyn Transfer) -> io::Result<()>,
    ) -> Result<String, CommandFailure> {
        self.request_in(self.open()?, action, transfer)
    }

    /// Makes a request whose reply is JSON.
    pub(super) fn request_json<T: DeserializeOwned>(
        &self,
        action: MaintenanceAction,
    ) -> Result<T, CommandFailure> {
        let invalid =
            |_| OsError::Failed { address: self.address, why: "its answer is invalid".to_owned() };
        Ok(serde_json::from_str(&self.request(action, |_| Ok(()))?).map_err(invalid)?)
    }

    pub(super) fn request_in(
        &self,
        session: MaintenanceSession,
        action: MaintenanceAction,
        transfer: impl FnOnce(&mut dyn Transfer) -> io::Result<()>,
    ) -> Result<String, CommandFailure> {
        let (address, code) = (self.address, self.code.as_ref().map(|code| code.as_str()));
        let envelope = session.open_envelope().zip(self.recovery_key.as_deref());
        let disk = envelope.map(|(envelope, file)| open_envelope(envelope, file)).transpose()?;
        let secrets =
            CallerSecrets { code, passphrase: disk.as_ref().map(|disk| &*disk.passphrase) };
        let line = |text: &str| with_address(text, address.ip());
        let lines = |text: &str| text.lines().map(line).collect::<Vec<_>>().join("\n");
        let reply = match session
            .request(action, secrets, transfer)
            .map_err(|error| self.unreachable(&error))?
        {
            Reply::Done(text) => Ok(lines(&text)),
            Reply::Refused(why) => Err(OsError::Refused { address, why: line(&why) }),
            Reply::Failed(why) => Err(OsError::Failed { address, why: lines(&why) }),
            Reply::Continue => {
                Err(OsError::Failed { address, why: "its answer is invalid".to_owned() })
            }
        };
        Ok(reply?)
    }
}

/// What a machine does after a request.
#[derive(Debug, serde::Serialize)]
pub(super) struct MachineOutcome {
    pub(super) address: IpAddr,
    pub(super) outcome: String,
}

impl crate::output::Render for MachineOutcome {
    fn text(&self) -> String {
        format!("{} {}", self.address, self.outcome)
    }
}
