//! Decides from the disk and the spec whether a member may start. A recovery comes first.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use muster_types::error::chain;
use muster_types::kubernetes::CommandLineFlags;
use tokio::sync::watch;

use super::binary::{EtcdProgram, InstalledEtcdProgram, locate_blocking};
use super::dir::{EtcdDir, EtcdDirError, GenerationState};
use super::spec::EtcdSpec;
use super::start_record::StartRecord;
use super::upgrade::{VersionError, check_version};
use super::wal::WalError;
use super::{corruption_checks, recovery};
use crate::logs::ProcessLog;
use crate::supervisor::{CommandSpec, StartCheck, StartNote, StartRefusal, TakeoverCheck};
use crate::units::ProgramVersion;

/// Reason why a member must not start.
#[derive(Debug, thiserror::Error)]
pub enum StartCheckError {
    #[error(
        "the data of this etcd member is lost ({} is gone or incomplete); it must not start empty: \
         replace the member", path.display()
    )]
    DataLost { path: PathBuf },
    #[error(
        "{} holds etcd data without a start record: move it away or restore the record \
         (Muster OS: `musterctl reset` the node)",
        path.display()
    )]
    Unmanaged { path: PathBuf },
    #[error("{} was not completely restored from its snapshot: restore it first", path.display())]
    RestoreIncomplete { path: PathBuf },
    #[error("its data differ from those of the other members, as {} records", marker.display())]
    WrongData { marker: PathBuf },
    #[error("{} belongs to cluster {found}, not {wanted}", path.display())]
    OtherCluster { path: PathBuf, found: String, wanted: String },
    #[error(transparent)]
    Version(#[from] VersionError),
    #[error(transparent)]
    EtcdDir(#[from] EtcdDirError),
    #[error(transparent)]
    Wal(#[from] WalError),
}

impl From<StartCheckError> for StartRefusal {
    fn from(error: StartCheckError) -> Self {
        match error {
            StartCheckError::DataLost { .. } => Self::DataLost(error.to_string()),
            StartCheckError::Unmanaged { .. }
            | StartCheckError::RestoreIncomplete { .. }
            | StartCheckError::OtherCluster { .. }
            | StartCheckError::WrongData { .. }
            | StartCheckError::Version(_)
            | StartCheckError::EtcdDir(_) => Self::Forbidden(error.to_string()),
            StartCheckError::Wal(_) => Self::NotYet(chain(&error)),
        }
    }
}

impl EtcdDir {
    /// Checks that this member may start, and writes its start record. Runs before every start.
    pub fn check_start(&self, spec: &EtcdSpec) -> Result<(), StartCheckError> {
        let EtcdSpec { generation, name, initial, known_to_cluster, agreed_version, .. } = spec;
        let version = spec.binary.version;
        let path = self.data(*generation);
        let marker = self.wrong_data_marker(*generation);
        if marker.exists() {
            return Err(StartCheckError::WrongData { marker });
        }
        match self.generation_state(*generation)? {
            GenerationState::Unmanaged => Err(StartCheckError::Unmanaged { path }),
            GenerationState::Lost(_) => Err(StartCheckError::DataLost { path }),
            GenerationState::Absent | GenerationState::Started(_) if *known_to_cluster => {
                Err(StartCheckError::DataLost { path })
            }
            GenerationState::Started(record) if record.restored_from.is_some() => {
                Err(StartCheckError::RestoreIncomplete { path })
            }
            GenerationState::Absent | GenerationState::Started(_) => {
                check_version(version, None, *agreed_version)?;
                self.undo_first_start(*generation)?;
                let mut record = StartRecord::new(name.clone(), initial.clone());
                record.version = Some(version);
                Ok(self.write(*generation, &record)?)
            }
            GenerationState::Intact(record) if record.initial.token != initial.token => {
                let found = record.initial.token;
                Err(StartCheckError::OtherCluster { path, found, wanted: initial.token.clone() })
            }
            GenerationState::Intact(mut record) => {
                let agreed_version = record.agreed_version.max(*agreed_version);
                check_version(version, record.version, agreed_version)?;
                if record.had_data && record.version == Some(version) {
                    return Ok(());
                }
                (record.had_data, record.version) = (true, Some(version));
                Ok(self.write(*generation, &record)?)
            }
        }
    }
}

/// The check that the supervisor runs before every start. `command` returns the command for the
/// binary that is there now.
pub(super) fn start_check(
    dir: EtcdDir,
    spec: EtcdSpec,
    command: impl Fn(InstalledEtcdProgram) -> CommandSpec + Send + Sync + 'static,
    shared: StartContext,
) -> StartCheck {
    let StartContext { started, skips_comparison, other_voters, extra_flags, started_flags, log } =
        shared;
    Arc::new(move |next: &mut CommandSpec| {
        let binary = locate_blocking(EtcdProgram::Etcd, Some(&spec.binary.path))
            .map_err(|error| StartRefusal::NotYet(chain(&error)))?;
        let version = binary.version;
        let is_new = matches!(dir.generation_state(spec.generation), Ok(GenerationState::Absent));
        if is_new {
            // Runs on the child's thread, so it blocks nothing else.
            std::thread::sleep(spec.first_start_delay());
        }
        dir.check_start(&EtcdSpec { binary: binary.clone(), ..spec.clone() })?;
        *next = command(binary);
        let flags = extra_flags.borrow().clone();
        next.note = describe(next, &spec, &flags);
        recovery::run(&dir, &spec, next, &log).map_err(|e| StartRefusal::NotYet(chain(&e)))?;
        // Only at the node's start: a member that has failed the check must not get in while another one is off.
        let (is_first, others) = (started.borrow().is_none(), other_voters.borrow().clone());
        if skips_comparison.send_replace(false) {
            corruption_checks::skip_initial(next);
        } else if is_first && !is_new && !corruption_checks::all_listen(&others) {
            tracing::info!("another member is off, so etcd compares its data only later");
            corruption_checks::skip_initial(next);
        }
        // Of two values for a flag, etcd takes the last.
        next.arguments.extend(flags.iter().map(|(name, value)| format!("--{name}={value}").into()));
        started_flags.send_replace(Some(flags));
        started.send_replace(Some(version));
        Ok(())
    })
}

/// The check for the process of an earlier `musterd`. Writes nothing: the process has the data open.
pub(super) fn takeover_check(
    dir: EtcdDir,
    spec: EtcdSpec,
    command: impl Fn(InstalledEtcdProgram) -> CommandSpec + Send + Sync + 'static,
    shared: StartContext,
) -> TakeoverCheck {
    Arc::new(move |note: &StartNote| {
        // The plan forgets a recovery once another member has joined.
        if note.details["recovery"].as_u64() < spec.recovery.map(|timeline| timeline.0) {
            return Err(io::Error::other("its recovery"));
        }
        let binary = locate_blocking(EtcdProgram::Etcd, Some(&spec.binary.path));
        let binary = binary.map_err(io::Error::other)?;
        let data = dir.generation_state(spec.generation).map_err(io::Error::other)?;
        if !matches!(data, GenerationState::Intact(_))
            || dir.wrong_data_marker(spec.generation).exists()
        {
            return Err(io::Error::other("its data"));
        }
        shared.started.send_replace(Some(binary.version));
        let flags = shared.extra_flags.borrow().clone();
        let mut wanted = command(binary);
        wanted.note = describe(&wanted, &spec, &flags);
        shared.started_flags.send_replace(Some(flags));
        Ok(wanted)
    })
}

/// Returns all that etcd reads only at its start.
fn describe(command: &CommandSpec, spec: &EtcdSpec, flags: &CommandLineFlags) -> StartNote {
    let mut note = command.describe();
    for (name, value) in flags {
        note.add(name, value.as_bytes());
    }
    let authorities = spec.credentials.authorities.certificates().iter();
    note.add("its authorities", &authorities.map(AsRef::as_ref).collect::<Vec<&[u8]>>().concat());
    note.details = serde_json::json!({"recovery": spec.recovery});
    note
}

/// The parts of the unit that its start checks use.
#[derive(Debug, Clone)]
pub(super) struct StartContext {
    /// Version of the binary that was started last.
    pub(super) started: watch::Sender<Option<ProgramVersion>>,
    /// True if the next start does not compare its data with the other members'.
    pub(super) skips_comparison: watch::Sender<bool>,
    /// Peer addresses of the other voters.
    pub(super) other_voters: watch::Receiver<Vec<SocketAddr>>,
    /// The operator's flags for the next start, and those of the last one.
    pub(super) extra_flags: watch::Receiver<CommandLineFlags>,
    pub(super) started_flags: watch::Sender<Option<CommandLineFlags>>,
    pub(super) log: ProcessLog,
}

#[cfg(test)]
pub(super) mod tests;
