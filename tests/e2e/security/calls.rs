//! The commands of `musterctl` that call the cluster, with the call that decides whether a role may
//! run them.

use anyhow::{Result, ensure};
use muster_messages::OperatorMethod;

/// A command that calls the cluster.
pub(super) struct Row {
    /// The call that the fewest roles may make.
    pub(super) call: OperatorMethod,
    /// Its arguments. `OUT` is a directory for its files, `TOKEN` the id of a token.
    pub(super) line: &'static str,
    /// Exit code if the role suffices, in a cluster of one. Codes other than 0 are a permitted call
    /// that finds nothing to do: there is no node `cp-9`, and a cluster of one has no other member for
    /// etcd's leadership.
    pub(super) alone: i32,
    /// Exit codes of an admin in a cluster of several.
    pub(super) in_cluster: &'static [i32],
}

const fn row(
    call: OperatorMethod,
    line: &'static str,
    alone: i32,
    in_cluster: &'static [i32],
) -> Row {
    Row { call, line, alone, in_cluster }
}

macro_rules! without_settings {
    ($command:literal) => {
        concat!(
            $command,
            " --yes -f ",
            env!("CARGO_MANIFEST_DIR"),
            "/e2e/security/no-settings.yaml"
        )
    };
}

pub(super) const CREATE_TOKEN: &str = "token create --role worker";

const ADD_OPERATOR: &str = "operator add guest --key ecdsa-p256:AgcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH --role reader";

/// No node of the lab runs Muster OS.
const REPLACE_NODE_FILE: &str =
    concat!("os config --file ", env!("CARGO_MANIFEST_DIR"), "/../examples/one-node.yaml");

const IMPORT: &str = concat!(
    "release import ",
    env!("CARGO_MANIFEST_DIR"),
    "/compat/samples/release/muster.release"
);

/// No node has a containerd that would read the file.
const IMPORT_IMAGES: &str = concat!("image import ", env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");

const UPLOAD: &str =
    concat!("config upload ", env!("CARGO_MANIFEST_DIR"), "/../deploy/kubernetes/web.yaml");

/// The snapshot is of another cluster.
const RESTORE: &str =
    concat!("etcd restore ", env!("CARGO_MANIFEST_DIR"), "/../init/backup/samples/snapshot.gz");

/// No cluster of the tests waits for this backup.
const REBUILD: &str = concat!(
    "restore ",
    env!("CARGO_MANIFEST_DIR"),
    "/../init/backup/samples/cluster.backup --identity ",
    env!("CARGO_MANIFEST_DIR"),
    "/../init/backup/samples/cluster.identity"
);

/// Every command that calls the cluster. A call without a row fails the tests.
pub(super) const CALLS: &[Row] = &[
    row(OperatorMethod::Version, "version", 0, &[0]),
    row(OperatorMethod::FinishUpgrade, "upgrade finish --yes", 0, &[0]),
    row(OperatorMethod::Members, "members", 0, &[0]),
    row(OperatorMethod::Members, "node list", 0, &[0]),
    row(OperatorMethod::Members, "get nodes", 0, &[0]),
    row(OperatorMethod::Members, "describe cp-1", 0, &[0]),
    row(OperatorMethod::Members, "node show cp-1", 0, &[0]),
    row(OperatorMethod::Members, "debug bundle OUT/bundle.tar.gz", 0, &[0]),
    row(OperatorMethod::Status, "status", 0, &[0]),
    row(OperatorMethod::Status, "etcd snapshots", 0, &[0]),
    row(OperatorMethod::NodeStatus, "status -n cp-1", 0, &[0]),
    row(OperatorMethod::Health, "health", 0, &[0]),
    row(OperatorMethod::AdmitNode, "node admit cp-9", 1, &[1]),
    row(OperatorMethod::ChangeRole, "node promote cp-9", 1, &[1]),
    row(OperatorMethod::ChangeRole, "node demote cp-9", 1, &[1]),
    row(OperatorMethod::SetStandby, "node standby cp-9 --yes", 1, &[1]),
    row(OperatorMethod::FenceNode, "node fence cp-9 --yes", 1, &[1]),
    row(OperatorMethod::PlanStandby, "node standby cp-9 --dry-run", 1, &[1]),
    row(OperatorMethod::ResumeGitOps, "config resume", 1, &[1]),
    row(OperatorMethod::RemoveNode, "node remove cp-9 --yes", 1, &[1]),
    row(OperatorMethod::PlanRemoval, "node remove cp-9 --dry-run", 1, &[1]),
    row(OperatorMethod::DeclareDestroyed, "node destroyed cp-9", 1, &[1]),
    row(OperatorMethod::PlanRecovery, "recover", 0, &[0]),
    row(OperatorMethod::Recover, "recover --confirm 00000000", 1, &[1]),
    row(OperatorMethod::StartRollout, "restart --dry-run", 0, &[0]),
    row(OperatorMethod::StartRollout, "upgrade --release 9.9.9", 1, &[1]),
    // They end with their first call, because the cluster has no Kubernetes.
    row(OperatorMethod::KubernetesStatus, "upgrade-k8s --to 1.99", 1, &[1]),
    row(OperatorMethod::KubernetesStatus, "components outdated", 1, &[1]),
    row(OperatorMethod::StartRollout, "reboot -n all --dry-run", 1, &[1]),
    row(OperatorMethod::StartPrivilegedRollout, "shutdown cp-1 --dry-run", 1, &[1]),
    row(OperatorMethod::ShutDownCluster, "shutdown --cluster --dry-run", 1, &[1]),
    row(OperatorMethod::StartRollout, "rollback", 1, &[1]),
    row(OperatorMethod::StartPrivilegedRollout, "reset cp-1 --dry-run", 1, &[1]),
    row(OperatorMethod::StartPrivilegedRollout, "pki rotate machine --dry-run", 0, &[0]),
    row(OperatorMethod::StartPrivilegedRollout, "rotate-ca --kubernetes=false", 0, &[0]),
    row(OperatorMethod::StartPrivilegedRollout, "upgrade --os 13 --dry-run", 1, &[1]),
    row(OperatorMethod::WatchEvents, "events", 0, &[0]),
    row(OperatorMethod::ControlRollout, "rollout pause", 1, &[1]),
    row(OperatorMethod::ControlRollout, "rollout resume", 1, &[1]),
    row(OperatorMethod::ControlRollout, "rollout retry", 1, &[1]),
    row(OperatorMethod::ControlRollout, "rollout skip cp-1", 1, &[1]),
    row(OperatorMethod::ControlRollout, "rollout abort", 0, &[0]),
    row(OperatorMethod::ListRollouts, "rollout status", 0, &[0]),
    row(OperatorMethod::ListRollouts, "rollout list", 0, &[0]),
    // A cluster of one needs its only node.
    row(OperatorMethod::CheckDisruption, "node can-go cp-1", 1, &[0, 1]),
    row(OperatorMethod::CreateToken, CREATE_TOKEN, 0, &[0]),
    row(OperatorMethod::ListTokens, "token list", 0, &[0]),
    row(OperatorMethod::ListTokens, "get tokens", 0, &[0]),
    // In a cluster of several the token may have been revoked before.
    row(OperatorMethod::RevokeToken, "token revoke TOKEN", 0, &[0, 1]),
    row(OperatorMethod::ShowPki, "pki show", 0, &[0]),
    row(OperatorMethod::AddOperator, ADD_OPERATOR, 0, &[0]),
    row(OperatorMethod::ChangeOperator, "operator change nobody --role reader", 1, &[1]),
    row(OperatorMethod::RemoveOperator, "operator remove nobody", 1, &[1]),
    row(OperatorMethod::ListOperators, "operator list", 0, &[0]),
    row(OperatorMethod::ListOperators, "get operators", 0, &[0]),
    row(OperatorMethod::ListAudit, "audit", 0, &[0]),
    row(OperatorMethod::UploadManifest, UPLOAD, 0, &[0]),
    row(OperatorMethod::ApplyConfig, without_settings!("config apply"), 0, &[0]),
    row(OperatorMethod::ApplyConfig, without_settings!("apply"), 0, &[0]),
    row(OperatorMethod::ApplyConfig, r#"config patch --yes -p {"machine":null}"#, 0, &[0]),
    row(OperatorMethod::ApplyConfig, without_settings!("apply-config"), 0, &[0]),
    row(OperatorMethod::ApplyConfig, r#"patch mc -n cp-1 -p {"machine":{}}"#, 0, &[0]),
    row(OperatorMethod::ConfirmConfig, "config confirm", 0, &[0]),
    row(OperatorMethod::GetConfig, "config get", 0, &[0]),
    row(OperatorMethod::GetConfig, "get config", 0, &[0]),
    row(OperatorMethod::EffectiveConfig, "config get -n cp-1", 0, &[0]),
    row(OperatorMethod::EffectiveConfig, "get machineconfig -n cp-1", 0, &[0]),
    row(OperatorMethod::ConfigHistory, "config history", 0, &[0]),
    row(OperatorMethod::ConfigStatus, "config status", 0, &[0]),
    // The cluster trusts no key.
    row(OperatorMethod::ImportRelease, IMPORT, 1, &[1]),
    row(OperatorMethod::UploadReleaseChunk, IMPORT, 1, &[1]),
    row(OperatorMethod::ListReleases, "release list", 0, &[0]),
    row(OperatorMethod::RemoveRelease, "release remove 9.9.9", 1, &[1]),
    row(OperatorMethod::EtcdMembers, "etcd members", 0, &[0]),
    // It ends with the list, which has no such member.
    row(OperatorMethod::EtcdMembers, "etcd remove-member cp-9", 1, &[1]),
    row(OperatorMethod::EtcdStatus, "etcd status", 0, &[0]),
    row(OperatorMethod::EtcdSnapshot, "etcd snapshot OUT/snapshot", 0, &[0]),
    row(OperatorMethod::SetBackupKey, "backup key OUT/backup.key --yes", 0, &[0]),
    row(OperatorMethod::TakeBackup, "backup OUT/cluster.backup", 0, &[0]),
    row(OperatorMethod::PlanRebuild, REBUILD, 1, &[1]),
    row(OperatorMethod::BeginRebuild, REBUILD, 1, &[1]),
    row(OperatorMethod::FinishRebuild, REBUILD, 1, &[1]),
    row(OperatorMethod::PlanEtcdRestore, RESTORE, 1, &[1]),
    row(OperatorMethod::UploadEtcdBackup, RESTORE, 1, &[1]),
    row(OperatorMethod::RestoreEtcd, RESTORE, 1, &[1]),
    row(OperatorMethod::AbortEtcdRestore, "etcd restore --abort", 1, &[1]),
    row(OperatorMethod::EtcdRestoreStatus, "etcd restore --status", 0, &[0]),
    row(OperatorMethod::EtcdAlarms, "etcd alarms", 0, &[0]),
    row(OperatorMethod::EtcdDisarm, "etcd alarms --disarm", 0, &[0]),
    row(OperatorMethod::EtcdDefrag, "etcd defrag", 0, &[0]),
    row(OperatorMethod::EtcdForfeitLeadership, "etcd forfeit-leadership", 1, &[0]),
    row(OperatorMethod::EtcdClientConfig, "etcd client-config --out OUT/client", 0, &[0]),
    // These clusters run no Kubernetes.
    row(OperatorMethod::Kubeconfig, "kubeconfig OUT/kubeconfig --no-wait", 1, &[1]),
    row(OperatorMethod::KubernetesStatus, "kubernetes status", 1, &[1]),
    row(OperatorMethod::CordonNode, "cordon cp-1", 1, &[1]),
    row(OperatorMethod::UncordonNode, "uncordon cp-1", 1, &[1]),
    row(OperatorMethod::DrainNode, "drain cp-1", 1, &[1]),
    row(OperatorMethod::ListImages, "image list", 1, &[1]),
    row(OperatorMethod::PullImage, "image pull localhost/web:1", 1, &[1]),
    row(OperatorMethod::UnpackImages, "image unpack --all", 1, &[1]),
    row(OperatorMethod::UploadImageChunk, IMPORT_IMAGES, 1, &[1]),
    row(OperatorMethod::ImportImages, IMPORT_IMAGES, 1, &[1]),
    row(OperatorMethod::AddImageArchive, IMPORT_IMAGES, 1, &[1]),
    row(OperatorMethod::ListImageArchives, "image archives", 0, &[0]),
    row(OperatorMethod::RemoveImageArchive, "image archives --remove 5f0e3c1a9b27", 1, &[1]),
    row(OperatorMethod::RunDebugContainer, "debug cp-1 --image localhost/web:1", 1, &[1]),
    row(OperatorMethod::WriteDebugInput, "debug cp-1 --image localhost/web:1 --stdin", 1, &[1]),
    row(OperatorMethod::ListUnits, "services", 0, &[0]),
    row(OperatorMethod::ListUnits, "service list", 0, &[0]),
    row(OperatorMethod::ListUnits, "get services", 0, &[0]),
    row(OperatorMethod::ListUnits, "service status etcd", 0, &[0]),
    row(OperatorMethod::Logs, "logs musterd --tail all", 0, &[0]),
    row(OperatorMethod::KernelLog, "dmesg --tail 5", 0, &[0]),
    row(OperatorMethod::DescribeMachine, "processes", 0, &[0]),
    row(OperatorMethod::DescribeMachine, "memory", 0, &[0]),
    row(OperatorMethod::DescribeMachine, "cpu", 0, &[0]),
    row(OperatorMethod::DescribeMachine, "disks", 0, &[0]),
    row(OperatorMethod::DescribeMachine, "df", 0, &[0]),
    row(OperatorMethod::DescribeMachine, "mounts", 0, &[0]),
    row(OperatorMethod::DescribeMachine, "interfaces", 0, &[0]),
    row(OperatorMethod::DescribeMachine, "routes", 0, &[0]),
    row(OperatorMethod::DescribeMachine, "netstat", 0, &[0]),
    row(OperatorMethod::DescribeMachine, "time", 0, &[0]),
    row(OperatorMethod::SetTime, "time set", 1, &[1]),
    row(OperatorMethod::ReplaceNodeFile, REPLACE_NODE_FILE, 1, &[1]),
    row(OperatorMethod::WipeDisk, "wipe disk none -n cp-1 --yes", 1, &[1]),
    row(OperatorMethod::ListFiles, "ls /proc/sys/vm", 0, &[0]),
    row(OperatorMethod::ReadFile, "read /proc/uptime", 0, &[0]),
    row(OperatorMethod::Probe, "ping 127.0.0.1 --count 1", 0, &[0]),
    row(OperatorMethod::Probe, "probe 127.0.0.1 --dns", 0, &[0]),
    row(OperatorMethod::ControlUnit, "service restart etcd --yes", 0, &[0]),
    row(OperatorMethod::ControlUnit, "service stop etcd --yes", 0, &[0]),
    row(OperatorMethod::ControlUnit, "service start etcd", 0, &[0]),
];

/// Calls whose command does not end by itself. The tests in tests/e2e/security/audit.rs run it.
const ENDLESS: &[OperatorMethod] = &[OperatorMethod::WatchAudit];

/// Calls that have no command: any command of a new context makes them.
const IMPLICIT: &[OperatorMethod] = &[OperatorMethod::TrustFirstReleaseKeys];

/// Fails when the operator API has a call without a row.
pub(super) fn every_call_has_a_row() -> Result<()> {
    for call in OperatorMethod::ALL {
        let has_row = CALLS.iter().any(|row| row.call == *call)
            || ENDLESS.contains(call)
            || IMPLICIT.contains(call);
        ensure!(has_row, "the call {} has no row in CALLS", call.as_str());
    }
    Ok(())
}
