//! The machine's end of a session.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::run::reason;
use muster_pki::operator::operator_key_of;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::access::{Caller, DiskAccess, MachineAccess};
use super::messages::{
    Hello, MachineDescription, MaintenanceAction, Reply, Request, Transfer, receive, send,
};
use super::proof::{Prover, SessionBinding};

/// Time limit until a caller is admitted.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(20);

/// Time limit of the rest, which may be the upload of an image.
const SESSION_TIMEOUT: Duration = Duration::from_hours(1);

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
/// `access` is asked again for the request: the mode may have ended since the greeting, or an admin may have been removed.
pub fn serve(
    (socket, tls): (TcpStream, Arc<ServerConfig>),
    machine: MachineDescription,
    access: impl Fn() -> MachineAccess,
    act: impl FnOnce(MaintenanceAction, Caller, &mut dyn Transfer) -> Result<String>,
) -> io::Result<()> {
    let address = socket.peer_addr()?.ip().to_canonical();
    let mut socket = TimedSocket(socket, Instant::now() + ADMISSION_TIMEOUT);
    let mut connection = ServerConnection::new(tls).map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket)?;
    }
    let binding = SessionBinding::of(&connection).map_err(io::Error::other)?;
    let key = connection.peer_certificates().and_then(|chain| operator_key_of(chain.first()?).ok());
    let mut stream = StreamOwned::new(connection, socket);
    send(&mut stream, &hello(machine, &access(), binding))?;
    let Request { code_proof, passphrase_proof, action } = receive(&mut stream)?;
    let access = access();
    let proves = |secret: &str, proof: Option<Vec<u8>>| {
        proof.is_some_and(|proof| binding.check(secret, Prover::Caller, &proof))
    };
    let has_recovery_key = match &access.disk {
        DiskAccess::Open(Some(open)) => proves(&open.passphrase, passphrase_proof),
        _ => false,
    };
    let caller =
        Caller { address, key, has_code: proves(&access.code, code_proof), has_recovery_key };
    if let Some(why) = access.refusal(&action, caller) {
        return send(&mut stream, &Reply::Refused(why.to_owned()));
    }
    stream.sock.1 = Instant::now() + SESSION_TIMEOUT;
    send(&mut stream, &Reply::Continue)?;
    let reply = act(action, caller, &mut stream)
        .map_or_else(|error| Reply::Failed(reason(&error)), Reply::Done);
    send(&mut stream, &reply)
}

fn hello(machine: MachineDescription, access: &MachineAccess, binding: SessionBinding) -> Hello {
    let prove = |secret: &String| binding.prove(secret, Prover::Machine);
    let (code_proof, image_proof) = (prove(&access.code), access.image_key.as_ref().map(prove));
    let (envelope, tpm_proof, open_envelope) = match &access.disk {
        DiskAccess::Locked { envelope, sign } => {
            (Some(envelope.clone()), sign(&binding.for_tpm()), None)
        }
        DiskAccess::Open(open) => (None, None, open.as_ref().map(|open| open.envelope.clone())),
        DiskAccess::Plain => (None, None, None),
    };
    Hello { machine, code_proof, image_proof, envelope, tpm_proof, open_envelope }
}
