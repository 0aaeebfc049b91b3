//! The operator's end of a session.

use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use muster_pki::operator::OperatorIdentity;
use muster_pki::tls::maintenance_client_config;
use muster_types::Role;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use super::messages::{
    Hello, MachineDescription, MaintenanceAction, Reply, Request, Transfer, receive, send,
};
use super::proof::{Prover, SessionBinding, image_key, machine_key};
use crate::recovery::DiskSecret;

/// Time limit for the machine's answer to a request. It may have to wait for the slot, and to stop `musterd`.
const REPLY_TIMEOUT: Duration = Duration::from_mins(4);

/// Hardware ids of a machine that are tried for its proof.
const MAX_IDS: usize = 256;

/// What a machine has proved to an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Provenance {
    /// It has an image of theirs, and no node has run on it.
    Image,
    /// It is the machine with this hardware id, which they have given this role.
    Machine { id: String, role: Role },
}

/// What a caller can prove, apart from the operator's key.
#[derive(Clone, Copy, Default)]
pub struct CallerSecrets<'a> {
    pub code: Option<&'a str>,
    /// Of the machine's open disk. It is proved, and not sent.
    pub passphrase: Option<&'a str>,
}

/// Omits the values.
impl std::fmt::Debug for CallerSecrets<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CallerSecrets").finish_non_exhaustive()
    }
}

/// A session with a machine that has described itself. Nothing of it is proven yet.
#[derive(Debug)]
pub struct MaintenanceSession {
    stream: StreamOwned<ClientConnection, TcpStream>,
    binding: SessionBinding,
    hello: Hello,
}

impl MaintenanceSession {
    pub fn open(
        address: SocketAddr,
        operator: &OperatorIdentity,
        now: SystemTime,
        timeout: Duration,
    ) -> io::Result<Self> {
        let mut socket = TcpStream::connect_timeout(&address, timeout)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(REPLY_TIMEOUT))?;
        let tls = Arc::new(maintenance_client_config(operator.self_signed(now)));
        let mut connection =
            ClientConnection::new(tls, ServerName::from(address.ip())).map_err(io::Error::other)?;
        while connection.is_handshaking() {
            connection.complete_io(&mut socket)?;
        }
        let binding = SessionBinding::of(&connection).map_err(io::Error::other)?;
        let mut stream = StreamOwned::new(connection, socket);
        let hello = receive(&mut stream)?;
        Ok(Self { stream, binding, hello })
    }

    pub const fn machine(&self) -> &MachineDescription {
        &self.hello.machine
    }

    /// Returns true if this is the machine whose console shows the code.
    pub fn shows(&self, code: &str) -> bool {
        self.binding.check(code, Prover::Machine, &self.hello.code_proof)
    }

    /// Returns `None` if the machine has no key that comes from this operator.
    pub fn provenance(&self, operator: &OperatorIdentity) -> Option<Provenance> {
        let (proof, image) = (self.hello.image_proof.as_ref()?, image_key(operator));
        let proves = |key: &str| self.binding.check(key, Prover::Machine, proof);
        if proves(&image) {
            return Some(Provenance::Image);
        }
        self.machine().hardware_ids().into_iter().take(MAX_IDS).find_map(|id| {
            let mut roles = [Role::ControlPlane, Role::Worker].into_iter();
            let role = roles.find(|role| proves(&machine_key(&image, &id, *role)))?;
            Some(Provenance::Machine { id, role })
        })
    }

    /// Returns the envelope of the machine's disk, if that is encrypted and open. Anybody can make one, so it proves no machine.
    pub fn open_envelope(&self) -> Option<&str> {
        self.hello.open_envelope.as_deref()
    }

    /// Returns the envelope of the machine's disk, if that is locked.
    pub fn envelope(&self) -> Option<&str> {
        self.hello.envelope.as_deref()
    }

    /// Returns true if the machine has the TPM that the secret was sealed to. A stolen disk does not prove that.
    pub fn has_tpm_of(&self, secret: &DiskSecret) -> bool {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, &secret.machine_key);
        let proof = self.hello.tpm_proof.as_ref();
        proof.is_some_and(|proof| key.verify(&self.binding.for_tpm(), proof).is_ok())
    }

    /// Makes the request. `transfer` sends or receives what follows it, once the caller is admitted.
    pub fn request(
        mut self,
        action: MaintenanceAction,
        secrets: CallerSecrets<'_>,
        transfer: impl FnOnce(&mut dyn Transfer) -> io::Result<()>,
    ) -> io::Result<Reply> {
        let prove = |secret: &str| self.binding.prove(secret, Prover::Caller);
        let (code_proof, passphrase_proof) =
            (secrets.code.map(prove), secrets.passphrase.map(prove));
        self.stream.sock.set_read_timeout(Some(REPLY_TIMEOUT))?;
        send(&mut self.stream, &Request { code_proof, passphrase_proof, action })?;
        match receive(&mut self.stream)? {
            Reply::Continue => {}
            other => return Ok(other),
        }
        transfer(&mut self.stream)?;
        self.stream.flush()?;
        receive(&mut self.stream)
    }
}
