//! The machine's end of a session.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_pki::operator::operator_key_of;
use muster_types::OperatorKey;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::messages::{
    Hello, MachineDescription, MaintenanceAction, Reply, Request, Transfer, receive, send,
};
use super::proof::{Prover, SessionBinding};

/// Time limit until a caller is admitted.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(20);

/// Time limit of the rest, which may be the upload of an image.
const SESSION_TIMEOUT: Duration = Duration::from_hours(1);

/// Who may use a machine, and how it proves itself.
pub struct MachineAccess {
    pub code: String,
    pub image_key: Option<String>,
    /// Without one, only the code admits.
    pub operators: Vec<OperatorKey>,
    pub disk: DiskAccess,
}

/// Signs a message with the machine's TPM.
pub type TpmSigner = Box<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send>;

/// The state of the disk's encryption.
pub enum DiskAccess {
    Plain,
    /// The TPM has opened it, as it would for a thief of the machine, who also has the console.
    Open,
    Locked {
        envelope: String,
        sign: TpmSigner,
    },
}

impl std::fmt::Debug for DiskAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DiskAccess").finish_non_exhaustive()
    }
}

impl MachineAccess {
    /// Returns the reason against a caller who has proved these.
    fn refusal(&self, action: &MaintenanceAction, has_code: bool, has_key: bool) -> Option<&str> {
        use MaintenanceAction::{Backup, Logs, Reboot, Unlock, Wipe};
        match (action, &self.disk) {
            (Unlock { .. }, DiskAccess::Locked { .. }) => None,
            // Neither the log of a console nor an admin who was removed meanwhile must get the cluster's data.
            (Backup { .. }, _) if !(has_code && has_key) => {
                Some("a backup needs both an admin's key and the code")
            }
            _ if has_key => None,
            (Logs { .. } | Reboot | Wipe, _)
            | (_, DiskAccess::Plain | DiskAccess::Locked { .. })
                if has_code =>
            {
                None
            }
            _ if has_code => {
                Some("its disk is encrypted, so the code alone only reads logs, reboots and wipes")
            }
            _ if self.operators.is_empty() => Some("it takes no key"),
            _ => Some("it does not know this operator's key"),
        }
    }
}

/// Omits the secrets.
impl std::fmt::Debug for MachineAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MachineAccess").field("operators", &self.operators).finish_non_exhaustive()
    }
}

/// A socket with one deadline for all its calls, so that a slow stranger cannot keep it.
struct TimedSocket(TcpStream, Instant);

impl TimedSocket {
    fn left(&self) -> io::Result<Duration> {
        let left = self.1.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
    }
}

impl Read for TimedSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.set_read_timeout(Some(self.left()?.min(3 * ADMISSION_TIMEOUT)))?;
        self.0.read(buffer)
    }
}

impl Write for TimedSocket {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.0.set_write_timeout(Some(self.left()?))?;
        self.0.write(buffer)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Serves one connection. `act` runs only for an admitted caller, and may transfer the bytes that follow the request.
pub fn serve(
    (socket, tls): (TcpStream, Arc<ServerConfig>),
    (machine, access): (MachineDescription, &MachineAccess),
    act: impl FnOnce(MaintenanceAction, &mut dyn Transfer) -> Result<String, String>,
) -> io::Result<()> {
    let mut socket = TimedSocket(socket, Instant::now() + ADMISSION_TIMEOUT);
    let mut connection = ServerConnection::new(tls).map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket)?;
    }
    let binding = SessionBinding::of(&connection).map_err(io::Error::other)?;
    let caller =
        connection.peer_certificates().and_then(|chain| operator_key_of(chain.first()?).ok());
    let mut stream = StreamOwned::new(connection, socket);
    let prove = |secret: &String| binding.prove(secret, Prover::Machine);
    let (code_proof, image_proof) = (prove(&access.code), access.image_key.as_ref().map(prove));
    let (envelope, tpm_proof) = match &access.disk {
        DiskAccess::Locked { envelope, sign } => (Some(envelope.clone()), sign(&binding.for_tpm())),
        DiskAccess::Plain | DiskAccess::Open => (None, None),
    };
    send(&mut stream, &Hello { machine, code_proof, image_proof, envelope, tpm_proof })?;
    let Request { code_proof, action } = receive(&mut stream)?;
    let has_code =
        code_proof.is_some_and(|proof| binding.check(&access.code, Prover::Caller, &proof));
    let has_key = caller.is_some_and(|key| access.operators.contains(&key));
    if let Some(why) = access.refusal(&action, has_code, has_key) {
        return send(&mut stream, &Reply::Refused(why.to_owned()));
    }
    stream.sock.1 = Instant::now() + SESSION_TIMEOUT;
    send(&mut stream, &Reply::Continue)?;
    let reply = act(action, &mut stream).map_or_else(Reply::Failed, Reply::Done);
    send(&mut stream, &reply)
}
