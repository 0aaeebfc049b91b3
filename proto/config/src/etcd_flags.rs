//! The flags that an operator may give to etcd. Only known ones pass: any other might change its members, data or trust.

use muster_types::kubernetes::CommandLineFlags;
use muster_types::number::parse_digits;
use muster_types::text::quoted;

use super::kind::Kind;
use super::value;

/// Name of the unit.
pub(super) const UNIT: &str = "etcd";

/// The smallest values of limits. Below them, etcd starts, but writes or watches of Kubernetes fail.
const MINIMUMS: [(&str, u64); 4] = [
    ("quota-backend-bytes", 16 << 20),
    ("max-request-bytes", 3 << 19),
    ("max-txn-ops", 128),
    ("max-concurrent-streams", 1000),
];

/// The flags for tuning, limits, logs and metrics of etcd 3.4 to 3.6, without the prefix `experimental-`.
const ALLOWED: &str = "auto-compaction-mode auto-compaction-retention backend-batch-interval backend-batch-limit \
    backend-bbolt-freelist-type bootstrap-defrag-threshold-megabytes compaction-batch-limit \
    compaction-sleep-interval distributed-tracing-address distributed-tracing-instance-id \
    distributed-tracing-sampling-rate distributed-tracing-service-name election-timeout enable-distributed-tracing \
    enable-lease-checkpoint enable-lease-checkpoint-persist enable-pprof grpc-keepalive-interval \
    grpc-keepalive-min-time grpc-keepalive-timeout heartbeat-interval initial-election-tick-advance \
    listen-metrics-urls log-level max-concurrent-streams max-request-bytes max-snapshots max-txn-ops max-wals \
    memory-mlock metrics quota-backend-bytes raft-read-timeout raft-write-timeout snapshot-catchup-entries \
    snapshot-count tls-min-version warning-apply-duration warning-unary-request-duration \
    watch-progress-notify-interval";

/// Parts of the names of other flags, with the reason against them. The first match counts.
const REASONS: [(&str, &str); 6] = [
    ("fsync", "a power cut would lose acknowledged writes"),
    ("corrupt hash-check feature-gates", "Muster relies on etcd's comparison of the members' data"),
    (
        "cert key-file ca-file crl tls auth san- cipher",
        "Muster manages etcd's certificates and trust",
    ),
    ("-dir", "Muster guards, snapshots and restores etcd's data in its own directory"),
    (
        "name urls cluster discovery reconfig pre-vote learners proxy",
        "Muster manages etcd's members and addresses",
    ),
    ("log", "Muster reads and rotates etcd's log"),
];

pub(super) static FLAG: Kind<String> =
    Kind::text(["flag", "flags"], "^[a-z][a-z0-9-]{0,99}$", |text| {
        let name = value::flag(text)?;
        let plain = text.strip_prefix("experimental-").unwrap_or(text);
        if ALLOWED.split(' ').any(|allowed| allowed == plain) {
            return Ok(name);
        }
        let reason =
            REASONS.iter().find(|(parts, _)| parts.split(' ').any(|part| text.contains(part)));
        Err(match reason {
            Some((_, reason)) => format!("{text} cannot be set: {reason}"),
            None => match value::nearest(plain, ALLOWED.split(' ')) {
                Some(known) => format!("{text} cannot be set, did you mean {known}?"),
                None => format!(
                    "{text} cannot be set: only flags for tuning, limits, logs and metrics can"
                ),
            },
        })
    });

/// Returns each flag whose value etcd would parse but not work with, and the reason.
pub(super) fn refused_values(flags: &CommandLineFlags) -> impl Iterator<Item = (&str, String)> {
    flags.iter().filter_map(|(flag, value)| {
        let wanted = match flag.as_str() {
            "auto-compaction-mode" if value != "periodic" => "periodic".to_owned(),
            "auto-compaction-retention"
                if parse_digits::<u32>(value.strip_suffix(['h', 'm', 's']).unwrap_or(value))
                    .is_none() =>
            {
                "a time such as 30m or 8h".to_owned()
            }
            _ => {
                let (_, minimum) = MINIMUMS.iter().find(|(name, _)| *name == flag.as_str())?;
                if parse_digits::<u64>(value).is_some_and(|number| number >= *minimum) {
                    return None;
                }
                format!("a number of at least {minimum}")
            }
        };
        Some((flag.as_str(), format!("must be {wanted}, not {}", quoted(value))))
    })
}
