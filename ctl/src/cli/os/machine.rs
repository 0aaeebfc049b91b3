//! A session with a machine in maintenance mode. The machine proves itself before it is told anything.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use clap::Args;
use muster_os::maintenance::PORT;
use muster_os::maintenance::client::MaintenanceSession;
use muster_os::maintenance::messages::{MachineDescription, MaintenanceAction, Reply, Transfer};
use muster_os::maintenance::proof::normalize_code;
use muster_pki::operator::OperatorIdentity;
use muster_types::text::sanitize;
use zeroize::Zeroizing;

use super::error::OsError;
use crate::cli::failure::CommandFailure;
use crate::clock::now;
use crate::context::ClusterContext;
use crate::output::print_notice;

/// Time limit for a machine to describe itself.
pub(super) const TIMEOUT: Duration = Duration::from_secs(15);

/// How a machine and its operator prove themselves.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct MachineAccessOptions {
    /// For a machine in maintenance mode: read the code on its console from standard input, in place of your key
    #[arg(long)]
    pub(crate) code: bool,
    /// For such a machine: go on although it cannot prove that it has an image of yours
    #[arg(long, short, conflicts_with = "code")]
    pub(crate) insecure: bool,
}

/// Parses an address, which may be link-local as in `fe80::1%eth0`.
pub(super) fn parse_address(text: &str) -> Result<SocketAddr, String> {
    let resolved = text.parse().ok().or_else(|| (text, PORT).to_socket_addrs().ok()?.next());
    resolved.ok_or_else(|| "expected an address as `musterctl discover` shows it".to_owned())
}

/// Returns the description of a machine, which anybody may ask for.
pub(super) fn describe(address: SocketAddr, timeout: Duration) -> io::Result<MachineDescription> {
    let session = MaintenanceSession::open(address, &OperatorIdentity::generate(), now(), timeout)?;
    Ok(session.machine().clone())
}

/// Returns true if the machine at this address answers in maintenance mode.
pub(crate) fn is_in_maintenance(address: SocketAddr) -> bool {
    describe(address, TIMEOUT / 3).is_ok()
}

/// A machine, and the credentials for it.
pub(super) struct MaintainedMachine {
    pub(super) address: SocketAddr,
    pub(super) operator: OperatorIdentity,
    code: Option<Zeroizing<String>>,
    is_insecure: bool,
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
        Ok(Self { address, operator, code, is_insecure: options.insecure })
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
        let session = self.connect()?;
        if self.has_code() || self.is_insecure || session.is_of(&self.operator) {
            return Ok(session);
        }
        Err(OsError::Unproven(self.address))
    }

    /// Makes a request in a new session, and returns the machine's words.
    pub(super) fn request(
        &self,
        action: MaintenanceAction,
        transfer: impl FnOnce(&mut dyn Transfer) -> io::Result<()>,
    ) -> Result<String, OsError> {
        self.request_in(self.open()?, action, transfer)
    }

    pub(super) fn request_in(
        &self,
        session: MaintenanceSession,
        action: MaintenanceAction,
        transfer: impl FnOnce(&mut dyn Transfer) -> io::Result<()>,
    ) -> Result<String, OsError> {
        let (address, code) = (self.address, self.code.as_ref().map(|code| code.as_str()));
        let lines = |text: &str| text.lines().map(sanitize).collect::<Vec<_>>().join("\n");
        match session.request(action, code, transfer).map_err(|error| self.unreachable(&error))? {
            Reply::Done(text) => Ok(lines(&text)),
            Reply::Refused(why) => Err(OsError::Refused { address, why: sanitize(&why) }),
            Reply::Failed(why) => Err(OsError::Failed { address, why: lines(&why) }),
            Reply::Continue => {
                Err(OsError::Failed { address, why: "its answer is invalid".to_owned() })
            }
        }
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
