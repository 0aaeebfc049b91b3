//! Bounds on everything that crosses the network, one answer each. A stranger's messages have at most
//! [`MAX_HELLO_MESSAGE`] bytes; its QUIC connection is bounded in
//! discovery/transport/src/endpoint/parameters.rs. Senders stay within them and
//! receivers refuse more. Bounds that only one crate knows (its queues, rates, the size of the
//! replicated state) are not here.

/// Founders of a cluster. Larger Raft groups gain nothing and cost a round trip; `cluster.expect`
/// is odd, because an even number survives no more failures.
pub const MAX_FOUNDERS: usize = 7;

/// Members of a cluster at one time.
pub const MAX_MEMBERS: usize = 10_000;

/// Addresses of one node, in a message, a proposal, the registry or a certificate.
pub const MAX_ADDRESSES: usize = 16;

/// Addresses of one node in gossip's metadata. Smaller, because a datagram of 1,150 bytes must also
/// hold other members' news; the first ones are the preferred ones.
pub const MAX_GOSSIP_ADDRESSES: usize = 8;

/// Bytes of a build's version text.
pub const MAX_VERSION: usize = 64;

/// Bytes of a version text in gossip's metadata. Smaller for the same reason as
/// [`MAX_GOSSIP_ADDRESSES`].
pub const MAX_GOSSIP_VERSION: usize = 32;

/// Operators in the file of the founders. Each is a birth field of every greeting.
pub const MAX_FOUNDING_OPERATORS: usize = 16;

/// Bytes of a node's, cluster's or operator's name: a DNS label (RFC 1035, section 2.3.4).
pub const MAX_NAME: usize = 63;

/// Bytes of a DNS name without a final dot: 255 in the encoding of RFC 1035, section 2.3.4.
pub const MAX_DNS_NAME: usize = 253;

/// Birth fields in a greeting.
pub const MAX_BIRTH_FIELDS: usize = 32;

/// Bytes of a birth field's name.
pub const MAX_FIELD_NAME: usize = 128;

/// Bytes of a birth field's value.
pub const MAX_FIELD_VALUE: usize = 1024;

/// Peers in one greeting.
pub const MAX_HINTS: usize = 64;

/// Bytes of the condition that a candidate waits for.
pub const MAX_WAITING_FOR: usize = 1024;

/// Bytes of a token's public id.
pub const MAX_TOKEN_ID: usize = 64;

/// Bytes of a token's description.
pub const MAX_DESCRIPTION: usize = 256;

/// Bytes of the reason with which a founder refuses a proposal.
pub const MAX_REASON: usize = 512;

/// Bytes of an encoded proposal. Those of this version have less than half of it; the rest is for
/// fields of newer versions. Two proposals and their signatures fit into [`MAX_HELLO_MESSAGE`].
pub const MAX_PROPOSAL: usize = 16 << 10;

/// Bytes of the encoded birth certificate.
pub const MAX_BIRTH_CERTIFICATE: usize = 64 << 10;

/// Bytes of a message that either side of a QUIC session decodes. Snapshots are streamed in smaller
/// pieces.
pub const MAX_MESSAGE: usize = 4 << 20;

/// Bytes of the cluster view, the one larger message: [`MAX_MEMBERS`], each with the longest name and
/// [`MAX_ADDRESSES`].
pub const MAX_VIEW: usize = 16 << 20;

/// Bytes of a reply that `musterctl` decodes. Some have an entry for each of [`MAX_MEMBERS`]: this
/// allows 13 KiB for each.
pub const MAX_OPERATOR_REPLY: usize = 128 << 20;

/// Bytes of a message from a peer without a certificate.
pub const MAX_HELLO_MESSAGE: usize = 64 << 10;

/// Levels of nesting in MessagePack. The decoder's default of 1,024 overflows a thread's stack.
pub const MAX_NESTING: usize = 64;

/// Keys that a cluster trusts for releases, and signatures of one release.
pub const MAX_RELEASE_KEYS: usize = 8;

/// Components of a release.
pub const MAX_COMPONENTS: usize = 16;

/// Bytes of a component's name.
pub const MAX_COMPONENT_NAME: usize = 32;

/// Versions from which a release refuses an upgrade.
pub const MAX_BLOCKED: usize = 64;

/// Releases of the catalogue. Each node keeps all of them.
pub const MAX_RELEASES: usize = 4;

/// Bytes of an archive of images. A node needs three times as much on its disk.
pub const MAX_IMAGE_ARCHIVE: u64 = 16 << 30;

/// Bytes of one chunk of it: the window of a call between nodes.
pub const MAX_IMAGE_CHUNK: usize = 1 << 20;

/// Bytes of one piece of the input or the output of a debug container: the capacity of a pipe.
pub const MAX_DEBUG_PIECE: usize = 64 << 10;

/// Bytes of one piece of a file that an operator reads. Small, because a node has many streams.
pub const MAX_FILE_PIECE: usize = 64 << 10;

/// Bytes of one piece of a log, for the same reason. A longer line has several pieces.
pub const MAX_LOG_PIECE: usize = 64 << 10;

/// Lines that the `tail` of a request for a log counts. More than both files of a log usually have;
/// bounds the memory of the search.
pub const MAX_LOG_TAIL: usize = 100_000;

/// Messages that the `tail` of a request for the kernel's log counts. Bounds the memory.
pub const MAX_KERNEL_TAIL: usize = 10_000;

/// Messages of the kernel in one reply. The kernel keeps a few thousand.
pub const MAX_KERNEL_MESSAGES: usize = 500;

/// Images in a reply. With the longest names they fit into one message.
pub const MAX_LISTED_IMAGES: usize = 5_000;

/// Audit entries or events in one message of a stream.
pub const MAX_STREAMED_ENTRIES: usize = 256;

/// Bytes of an encoded event that a node reports. Each becomes an entry of the Raft log.
pub const MAX_EVENT: usize = 1024;

/// Bytes of a chunk of a release. Small enough for one message between nodes, large enough that the
/// digests are a small part of a release. Manifests depend on it: it never changes.
pub const MAX_RELEASE_CHUNK: usize = 1 << 20;

/// Chunks that one request for a chunk of a release may name.
pub const MAX_WANTED_CHUNKS: usize = 64;

/// Bytes of a manifest for Kubernetes in a file. The definitions of a large operator have about 5 MiB.
pub const MAX_MANIFEST_FILE: usize = 16 << 20;

/// The times that a shutdown of the whole cluster may be given.
pub const SHUTDOWN_TIMES: std::ops::RangeInclusive<std::time::Duration> =
    std::time::Duration::from_secs(30)..=std::time::Duration::from_hours(1);
