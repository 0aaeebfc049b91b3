//! Bounds on everything in the replicated state. A command that exceeds one is refused. Those of
//! what also crosses the network outside of commands are `muster_types::limits`.

use std::time::Duration;

pub use muster_types::limits::{
    MAX_ADDRESSES, MAX_BIRTH_CERTIFICATE, MAX_BLOCKED, MAX_DESCRIPTION, MAX_FOUNDERS,
    MAX_FOUNDING_OPERATORS, MAX_MEMBERS, MAX_NAME, MAX_RELEASES, MAX_VERSION,
};

/// Identities ever admitted: members and removed nodes together. This bounds the tombstones, which
/// are kept indefinitely.
pub const MAX_IDENTITIES: usize = 100_000;
/// Tokens at one time; beyond it, the oldest token that is no longer valid is evicted.
pub const MAX_TOKENS: usize = 4096;
/// Operators at one time. Those of the founding are [`MAX_FOUNDING_OPERATORS`] at most.
pub const MAX_OPERATORS: usize = 256;
/// Names and roles of nodes that one operator is limited to.
pub const MAX_OPERATOR_NODES: usize = 64;
/// Uses that one token may be given.
pub const MAX_TOKEN_USES: u32 = 1_000_000;
/// The longest ttl of a token or of an operator with an expiry: ten years.
pub const MAX_TTL: Duration = Duration::from_hours(10 * 365 * 24);
/// Audit entries kept about operators' actions.
pub const MAX_AUDIT_OPERATORS: usize = 2_000;
/// Audit entries kept about changes by members and by the cluster itself.
pub const MAX_AUDIT_NODES: usize = 1_000;
/// Audit entries kept about rejected peers and refused joins.
pub const MAX_AUDIT_REJECTIONS: usize = 500;
/// Audit entries kept about operators' denied calls.
pub const MAX_AUDIT_DENIALS: usize = 500;
/// Audit entries kept in all.
pub const MAX_AUDIT_ENTRIES: usize =
    MAX_AUDIT_OPERATORS + MAX_AUDIT_NODES + MAX_AUDIT_REJECTIONS + MAX_AUDIT_DENIALS;
/// Observations about nodes that are kept as events.
pub const MAX_OBSERVATIONS: usize = 2_000;
/// Bytes of an audit entry's actor, action or subject.
pub const MAX_AUDIT_TEXT: usize = 128;
/// Bytes of an audit entry's outcome.
pub const MAX_AUDIT_OUTCOME: usize = 512;
/// Versions of the configuration that are kept.
pub const MAX_REVISIONS: usize = 1_000;
/// Bytes of all versions that are kept.
pub const MAX_REVISION_BYTES: usize = 4 << 20;
/// Bytes of one version.
pub const MAX_CONFIG: usize = 512 << 10;
/// The shortest and the longest trial of a configuration.
pub const MIN_TRIAL: Duration = Duration::from_secs(10);
pub const MAX_TRIAL: Duration = Duration::from_hours(24);
/// Archives of images, and the bytes of all of them. Each node keeps them next to containerd's copy.
pub const MAX_IMAGE_ARCHIVES: usize = 16;
pub const MAX_IMAGE_ARCHIVE_BYTES: u64 = 4 << 30;
/// Bytes of the names of the images in one archive: more than a hundred usual ones.
pub const MAX_IMAGE_NAMES: usize = 8 << 10;
/// Removed nodes listed in the view of the cluster, the latest first.
pub const MAX_VIEW_REMOVED: usize = 1024;
/// Rollouts that are kept after their end, and the nodes in all of them. Since feature level 3, the last
/// restart by an updater is kept in addition.
pub const MAX_ROLLOUTS: usize = 20;
pub const MAX_ROLLOUT_NODES: usize = 20_000;
/// The longest time that a rollout waits for one node.
pub const MAX_ROLLOUT_TIME: Duration = Duration::from_hours(24);
/// Maintenance windows of a rollout, and checks of the operator.
pub const MAX_ROLLOUT_CONDITIONS: usize = 8;
/// Bytes of each.
pub const MAX_ROLLOUT_CONDITION: usize = 512;
/// Pods of one node that a rollout waits for. kubelet runs 110 by default.
pub const MAX_NOTED_PODS: usize = 500;
/// Bytes of the name of an object of Kubernetes.
pub const MAX_OBJECT_NAME: usize = 253;
/// Bytes of the reason for a pause or a failure.
pub const MAX_ROLLOUT_REASON: usize = 512;

/// Age up to which `status` shows a refusal. One that is repeated is recorded every ten minutes.
pub const RECENT_REFUSAL: Duration = Duration::from_mins(11);

/// The same for a peer without a valid token, which is recorded once an hour.
pub const RECENT_STRANGER: Duration = Duration::from_mins(61);

/// Refusals that `status` shows.
pub const MAX_RECENT_REFUSALS: usize = 10;
