//! The actions of the audit log: every name that an entry can have. Those of commands and of the cluster
//! are listed here. Those that a call records itself come from its option `audit` in `operator.proto`.

use std::fmt;

macro_rules! actions {
    ($($variant:ident $name:literal $meaning:literal;)+) => {
        /// The action of an audit entry. Names are never changed: operators search for them.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum AuditAction {
            $($variant,)+
        }

        impl AuditAction {
            /// Every action, in the order of the guide.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// The name in the log.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// The meaning, for the guide.
            pub const fn meaning(self) -> &'static str {
                match self {
                    $(Self::$variant => $meaning,)+
                }
            }
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/call_actions.rs"));

with_call_actions! {
    AddOperator "add-operator" "an operator was added";
    ChangeOperator "change-operator" "the role, the nodes or the lifetime of an operator was changed";
    RemoveOperator "remove-operator" "an operator was removed";
    ConsentToReset "consent-to-reset" "root on a control-plane node consented to a new admin";
    ResetOperators "reset-operators" "a majority of them did, and the new admin was added";
    DenyCall "deny-call" "an operator made a call that it may not make, or asked for an invalid change";
    CreateToken "create-token" "a join token was created";
    RevokeToken "revoke-token" "a join token was revoked";
    ApproveNode "approve-node" "a machine with the founding token was allowed to join the control plane";
    PromoteNode "promote-node" "a worker became a control-plane node";
    DemoteNode "demote-node" "a control-plane node became a worker; one with a member of etcd also has an entry for the beginning";
    ReplaceNode "replace-node" "the cluster demoted a silent control-plane node, and promoted a standby";
    SetStandby "set-standby" "a worker became a standby for the control plane, or ceased to be one";
    FenceNode "fence-node" "the machine of a node was taken to be off, so its pods and volumes were released";
    LiftFence "lift-fence" "a fenced node had booted again, and was allowed to run pods";
    FollowObject "follow-object" "a change from the MusterConfig object began a step, ended or was resumed";
    RemoveNode "remove-node" "a node was removed; one with a member of etcd also has an entry for the beginning";
    DeclareDestroyed "declare-destroyed" "an admin said that the machine of a removed control-plane node is destroyed";
    EraseKeys "erase-keys" "a removed control-plane node confirmed that it has erased the keys of the CAs";
    OsMaintenance "os-maintenance" "a control-plane node admitted a request in the maintenance mode of Muster OS";
    Recover "recover" "the cluster was continued without its majority";
    EtcdRestore "etcd-restore" "a restore of etcd began, replaced the data, failed or was aborted";
    Rebuild "rebuild" "a new cluster took the keys, the operators and the configuration of a backup, or finished its rebuild";
    SetBackupKey "set-backup-key" "the cluster got a key for its backups, or the configuration replaced that key";
    TestSnapshot "test-snapshot" "a snapshot of etcd was requested as a test, and does not count as a backup";
    ApplyConfig "apply-config" "a new version of the configuration was made";
    ConfirmConfig "confirm-config" "a version on trial was confirmed";
    RevertConfig "revert-config" "a version on trial was not confirmed in time";
    ImportRelease "import-release" "a release was added to those that all nodes keep";
    TrustReleaseKeys "trust-release-keys" "the cluster began to trust the release keys that `init` chose, or the configuration replaced them";
    RemoveRelease "remove-release" "a release was removed from all nodes";
    RaiseFeatureLevel "raise-feature-level" "an upgrade was finished";
    StartRollout "start-rollout" "a rollout was started";
    PauseRollout "pause-rollout" "a rollout was paused, by an operator or by the leader";
    ResumeRollout "resume-rollout" "a rollout was continued, perhaps with its failed nodes";
    SkipNode "skip-node" "a node was left out of a rollout";
    AbortRollout "abort-rollout" "a rollout was ended";
    DisruptNode "disrupt-node" "a rollout restarted or upgraded a node, or restarted a unit";
    FailNode "fail-node" "a node works again, but what a rollout did to it had no effect";
    AddImageArchive "add-image-archive" "an archive of images was added to those that all nodes keep";
    RemoveImageArchive "remove-image-archive" "an archive of images was removed from all nodes";
    FoundCluster "found-cluster" "the cluster was founded";
    InstallAuthorities "install-authorities" "the first leader generated the authorities";
    EnableKubernetes "enable-kubernetes" "the networks and the encryption key of Kubernetes were set";
    Admit "admit" "a node joined, or was refused";
    RefuseStranger "refuse-stranger" "a peer without a valid token, or a removed node, was refused";
    MeetCluster "meet-cluster" "a node met another cluster that was founded with this cluster's token";
    ClaimCluster "claim-cluster" "an operator made the first call, or the cluster has data; it never gives way to another one";
    GiveWay "give-way" "this unclaimed cluster gave way to another one of its token";
    AbsorbCluster "absorb-cluster" "another cluster gave way, and named the machines that will join";
    EtcdStarted "etcd-started" "a founder's etcd has started";
    EtcdAdded "etcd-added" "a node's etcd was added as a learner";
    EtcdPromoted "etcd-promoted" "a node's etcd votes";
    EtcdRemoved "etcd-removed" "a node's etcd was removed";
    MissEntries "miss-entries" "only in a file: the node was away while the cluster dropped entries, or has joined another cluster";
}

impl fmt::Display for AuditAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const GUIDE: &str = "../../docs/reference/audit.md";

    #[test]
    fn the_guide_has_every_action() {
        let names: BTreeSet<_> = AuditAction::ALL.iter().map(|action| action.as_str()).collect();
        assert_eq!(names.len(), AuditAction::ALL.len(), "a name has one meaning");
        let mut table = "| action | meaning |\n|---|---|\n".to_owned();
        for action in AuditAction::ALL {
            let row = format!("| `{action}` | {} |\n", action.meaning());
            table.push_str(&row);
        }
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(GUIDE);
        let found = std::fs::read_to_string(&path).unwrap();
        let (begin, end) = ("<!-- begin actions: generated -->\n", "<!-- end actions -->");
        let (before, rest) = found.split_once(begin).expect("the table of actions");
        let (_, after) = rest.split_once(end).expect("the end of the table");
        let expected = format!("{before}{begin}\n{table}\n{end}{after}");
        if found != expected && std::env::var_os("MUSTER_BLESS").is_some() {
            std::fs::write(&path, &expected).unwrap();
            return;
        }
        assert!(found == expected, "{GUIDE} lacks an action; run this test with MUSTER_BLESS=1");
    }
}
