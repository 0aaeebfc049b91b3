//! Reads and changes nftables, through the program `nft`.

use std::io;

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::host::KubernetesHost;
use crate::json::items;
use crate::program;

/// The output of a command `list`, without the elements of sets (libnftables-json(5)).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Listing(pub(super) Value);

impl Listing {
    pub(super) async fn of(host: &KubernetesHost, what: &[&str]) -> io::Result<Self> {
        list(host, what).await.map(Self)
    }

    /// Returns the objects of a kind, such as `chain` or `rule`.
    pub(super) fn all(&self, kind: &'static str) -> impl Iterator<Item = &Value> {
        items(&self.0["nftables"]).filter_map(move |object| object.get(kind))
    }
}

/// Reads the same output as [`Listing`] into a type that keeps only a part of it.
pub(super) async fn list<T: DeserializeOwned>(
    host: &KubernetesHost,
    what: &[&str],
) -> io::Result<T> {
    let arguments = [&["--json", "--terse", "list"], what].concat();
    Ok(serde_json::from_str(&program::run(&host.program("nft"), &arguments).await?)?)
}

/// Runs a script as one transaction.
pub(super) async fn run(host: &KubernetesHost, script: &str) -> io::Result<()> {
    let mut nft = program::command(&host.program("nft"));
    nft.args(["--file", "-"]);
    program::feed(nft, script).await
}

/// Returns a number that every transaction changes; `None` without nftables. It is much cheaper than a run of `nft`.
pub(crate) fn generation() -> Option<u32> {
    // linux/netfilter/nf_tables.h: `NFT_MSG_GETGEN` and `NFT_MSG_NEWGEN` of the subsystem 10.
    const GET: u16 = 0x0a10;
    const REPLY: u16 = 0x0a0f;
    const NLM_F_REQUEST: u16 = 1;
    let (family, flags) = (AddressFamily::NETLINK, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK);
    let socket = socket_with(family, SocketType::RAW, flags, Some(netlink::NETFILTER)).ok()?;
    let header = [&20_u32.to_ne_bytes()[..], &GET.to_ne_bytes(), &NLM_F_REQUEST.to_ne_bytes()];
    send(&socket, &[&header.concat()[..], &[0; 12]].concat(), SendFlags::empty()).ok()?;
    let mut reply = [0; 256];
    let (length, _) = recv(&socket, &mut reply[..], RecvFlags::empty()).ok()?;
    // The first attribute is `NFTA_GEN_ID`.
    let id = u32::from_be_bytes(reply[24..28].try_into().ok()?);
    (length >= 28 && reply[4..6] == REPLY.to_ne_bytes()).then_some(id)
}
