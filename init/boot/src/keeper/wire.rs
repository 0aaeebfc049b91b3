//! Messages between `musterd` and `muster-init`. They use a `SOCK_SEQPACKET` socket, which is the standard input of
//! `musterd`. A message is a process id of four bytes, then JSON, with descriptors attached.
//!
//! No rollout replaces `muster-init`, so an incompatible change needs another [`PROBE`].

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};

use rustix::io::retry_on_intr;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Argument with which `muster-init` asks a `musterd` whether it can take over what another one has left.
pub const PROBE: &str = "--takes-over-units";

/// Exit code for "yes". No other program ends with it by accident.
pub const TAKES_OVER: u8 = 87;

/// Most bytes of JSON in a message.
const MAX_BODY: usize = 128 << 10;

/// Most descriptors of a message.
const MAX_DESCRIPTORS: usize = 4;

/// A request of `musterd`. A reply is one [`KeptItem`] for each item, on the socket that is attached to the request.
#[derive(Debug, Serialize, Deserialize)]
pub enum KeeperRequest {
    /// Keep the attached socket, or a process. A process sends its own pidfd, the reading end of its output, and
    /// descriptors to close when it ends. It replaces any item of that name. No reply.
    Keep { name: String, note: String },
    /// Reply with all items.
    List,
    /// Stop these processes and close these sockets, then reply with them.
    Release { names: Vec<String> },
}

/// A process or a socket that `muster-init` keeps.
#[derive(Debug, Serialize, Deserialize)]
pub struct KeptItem {
    pub name: String,
    /// Text of one `musterd` for the next. It may have secrets.
    pub note: String,
    /// The status of a process that has ended, as wait(2) reports it.
    pub exit: Option<i32>,
}

/// A received message.
#[derive(Debug)]
pub struct KeeperMessage<T> {
    /// 0 unless it is about a process.
    pub pid: u32,
    pub body: T,
    pub descriptors: Vec<OwnedFd>,
}

pub fn socket_pair() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?)
}

pub fn encode(body: &impl Serialize) -> io::Result<Vec<u8>> {
    let bytes = serde_json::to_vec(body)?;
    if bytes.len() > MAX_BODY {
        return Err(io::Error::other(format!("muster-init keeps at most {MAX_BODY} bytes for it")));
    }
    Ok(bytes)
}

/// Sends an encoded body. Allocates nothing, so a child may call it between fork and exec.
pub fn send(
    socket: BorrowedFd<'_>,
    pid: u32,
    body: &[u8],
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let pid = pid.to_le_bytes();
    let parts = [IoSlice::new(&pid), IoSlice::new(body)];
    retry_on_intr(|| sendmsg(socket, &parts, &mut control, SendFlags::NOSIGNAL))?;
    Ok(())
}

/// Returns the next message; `None` once the other end is closed.
pub fn receive<T: DeserializeOwned>(
    socket: BorrowedFd<'_>,
    flags: RecvFlags,
) -> io::Result<Option<KeeperMessage<T>>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut pid = [0; 4];
    let mut body = vec![0; MAX_BODY];
    let mut parts = [IoSliceMut::new(&mut pid), IoSliceMut::new(&mut body)];
    let flags = flags | RecvFlags::CMSG_CLOEXEC;
    let received = retry_on_intr(|| recvmsg(socket, &mut parts, &mut control, flags))?;
    let Some(length) = received.bytes.checked_sub(pid.len()) else { return Ok(None) };
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            descriptors.extend(rights);
        }
    }
    // The parser's message may quote a secret.
    let body = serde_json::from_slice(&body[..length]).map_err(|_| io::ErrorKind::InvalidData)?;
    Ok(Some(KeeperMessage { pid: u32::from_le_bytes(pid), body, descriptors }))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd as _;

    use super::*;

    /// A `muster-init` stays while `musterd` is upgraded many times.
    #[test]
    fn the_messages_stay_as_the_first_muster_init_knows_them() {
        let (name, note) = ("etcd".to_owned(), "text".to_owned());
        let requests = [
            KeeperRequest::Keep { name: name.clone(), note: note.clone() },
            KeeperRequest::List,
            KeeperRequest::Release { names: vec![name.clone()] },
        ];
        let item = KeptItem { name, note, exit: Some(9) };
        let body = encode(&(requests, item)).unwrap();
        let sample = muster_compat::check("node/keeper-messages.json", &body);
        let (ours, theirs) = socket_pair().unwrap();
        send(ours.as_fd(), 7, &sample, &[ours.as_fd()]).unwrap();
        let message: KeeperMessage<(Vec<KeeperRequest>, KeptItem)> =
            receive(theirs.as_fd(), RecvFlags::empty()).unwrap().unwrap();
        assert_eq!((message.pid, message.body.1.exit, message.descriptors.len()), (7, Some(9), 1));
    }
}
