//! The operator's end of a session.

use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use muster_pki::operator::OperatorIdentity;
use muster_pki::tls::maintenance_client_config;
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use super::messages::{
    Hello, MachineDescription, MaintenanceAction, Reply, Request, Transfer, receive, send,
};
use super::proof::{Prover, SessionBinding, image_key};
use crate::recovery::DiskSecret;

/// Time limit for the machine's answer to a request. It may have to stop `musterd` first.
const REPLY_TIMEOUT: Duration = Duration::from_mins(2);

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

    /// Returns true if the machine has an image that this operator has made.
    pub fn is_of(&self, operator: &OperatorIdentity) -> bool {
        let proof = self.hello.image_proof.as_ref();
        proof.is_some_and(|proof| self.binding.check(&image_key(operator), Prover::Machine, proof))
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
        code: Option<&str>,
        transfer: impl FnOnce(&mut dyn Transfer) -> io::Result<()>,
    ) -> io::Result<Reply> {
        let code_proof = code.map(|code| self.binding.prove(code, Prover::Caller));
        self.stream.sock.set_read_timeout(Some(REPLY_TIMEOUT))?;
        send(&mut self.stream, &Request { code_proof, action })?;
        match receive(&mut self.stream)? {
            Reply::Continue => {}
            other => return Ok(other),
        }
        transfer(&mut self.stream)?;
        self.stream.flush()?;
        receive(&mut self.stream)
    }
}
