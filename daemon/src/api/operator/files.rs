//! Operator calls about the files of one node: which role may read which file. The node itself answers
//! them, without following links, so a path names the same file here and there.

use futures::StreamExt as _;
use muster_machine::files::parse_path;
use muster_messages::{OperatorMethod, operator as wire};
use muster_services::BoxStream;
use muster_state::AuditAction;
use muster_types::OperatorKey;
use tonic::Status;

use super::OperatorContext;
use super::audit::subject_on;
use super::context::CallContext;
use crate::raft::RaftGroup;

/// Files that every role with these calls may read, and directories of them, with a final slash. None of
/// them has a secret: not /proc/sys/net, which has the key of TCP Fast Open, nor /etc/fstab, which may
/// have passwords.
const PUBLIC: [&str; 25] = [
    "/etc/hostname",
    "/etc/hosts",
    "/etc/resolv.conf",
    "/etc/sysctl.conf",
    "/etc/sysctl.d/",
    "/proc/buddyinfo",
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/filesystems",
    "/proc/interrupts",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/pressure/",
    "/proc/softirqs",
    "/proc/stat",
    "/proc/swaps",
    "/proc/sys/fs/",
    "/proc/sys/kernel/",
    "/proc/sys/vm/",
    "/proc/uptime",
    "/proc/version",
    "/proc/vmstat",
    "/sys/devices/system/",
    "/sys/fs/cgroup/",
    "/usr/lib/os-release",
];

/// Returns true for a file that every role may read, and for a directory of them.
fn is_public(path: &str) -> bool {
    PUBLIC.iter().any(|public| match public.strip_suffix('/') {
        Some(directory) => path == directory || path.starts_with(public),
        None => path == *public,
    })
}

impl OperatorContext {
    pub(super) async fn list_files(
        &self,
        caller: &CallContext,
        request: wire::ListFilesRequest,
    ) -> Result<wire::ListFilesReply, Status> {
        self.check_path(caller, &request.path)?;
        self.call_target(caller, OperatorMethod::ListFiles, &request).await
    }

    pub(super) async fn read_file(
        &self,
        caller: &CallContext,
        request: wire::ReadFileRequest,
    ) -> Result<BoxStream<wire::ReadFileReply>, Status> {
        let node = self.target(caller)?;
        let replies = self.stream_from_target(caller, OperatorMethod::ReadFile, &request);
        if self.check_path(caller, &request.path)? {
            return replies.await;
        }
        let subject = subject_on(&request.path, &self.operations.name(&node));
        let action = self.operations.record_audit(caller, AuditAction::ReadFile, &subject).await?;
        match replies.await {
            Ok(replies) => {
                // The check of the stream knows only the call, which other roles may make too.
                let (group, key) = (self.group.clone(), caller.key);
                let checked =
                    replies.map(move |piece| check_secret(&group, &key, &request.path).and(piece));
                Ok(action.finish_with(Box::pin(checked)))
            }
            failed => action.finish(failed).await,
        }
    }

    /// Rejects a path that the caller's role may not read. Returns true if every role may.
    fn check_path(&self, caller: &CallContext, path: &str) -> Result<bool, Status> {
        let path = parse_path(path).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if is_public(path) {
            return Ok(true);
        }
        check_secret(&self.group, &caller.key, path).map(|()| false)
    }
}

/// Rejects an operator that may read only public files.
fn check_secret(group: &RaftGroup, key: &OperatorKey, path: &str) -> Result<(), Status> {
    let what = format!(
        "{}, because it may have secrets; others may read: {}",
        muster_types::text::sanitize(path),
        PUBLIC.join(" ")
    );
    let allowed = group.state().authorize_secret(key, wire::Scope::Node, &what);
    allowed.map_err(|error| Status::permission_denied(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_public_path_has_secrets() {
        for public in ["/etc/hosts", "/proc/sys/vm", "/proc/sys/vm/swappiness", "/proc/meminfo"] {
            assert!(is_public(public), "{public}");
        }
        for secret in [
            "/",
            "/etc",
            "/etc/shadow",
            "/etc/hosts.secret",
            "/etc/muster/node.yaml",
            "/var/lib/muster/identity.key",
            "/proc/1/environ",
            "/proc/sys/net/ipv4/tcp_fastopen_key",
            "/proc/sys/vmx",
            "/proc/kcore",
            "/root/.ssh/id_ed25519",
        ] {
            assert!(!is_public(secret), "{secret}");
        }
    }
}
