//! Encoded samples of what the Raft log and its snapshots hold. See `muster_compat`.

use muster_compat::{check, sample, with_new_fields_msgpack};
use muster_release::Version;
use muster_types::etcd::{EtcdDataState, EtcdGeneration};
use muster_types::kubernetes::UpgradeStage;
use muster_types::{
    ConfigVersion, DurationMillis, FeatureLevel, LogIndex, NodeSelector, OperatorKey, OperatorRole,
    P256Point, Role,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{decode, encode};
use crate::command::{
    AddRelease, AdmitMember, ApplyConfig, ConfirmConfig, ConsentToReset, ControlRollout,
    CreateToken, EndTrial, FoundCluster, FoundingMember, PutOperator, RaiseFeatureLevel,
    RecordAudit, RemoveMember, RemoveOperator, RemoveRelease, RevokeToken, RolloutAction,
    RolloutStep, StartRollout, StepRollout, TokenGrant,
};
use crate::etcd::{EtcdChange, EtcdReport};
use crate::fixtures::{
    ADMIN, START, TestReplica, address, admit, by, create, etcd_id, found, founding_token, grant,
    id, key, name, operator_key, release, report, token_id, verifier,
};
use crate::merging::tests as merging;
use crate::rollout::samples::{newer_starts, reencryption, starts_in_stages};
use crate::tests::{events, image_archives};
use crate::{
    AuditActor, ClusterState, Command, CommandOutcome, CommandRefusal, MemberReport, Operator,
    PowerAction, RefusalKind, Release, ResetConsent, Rollout, StateCheckpoint, TimestampedCommand,
    Tombstone,
};

/// Fields of the state whose keys are data.
const MAPS: [&str; 13] = [
    "by_node",
    "config_files",
    "consents",
    "files",
    "operators",
    "members",
    "removed",
    "tokens",
    "founders",
    "nodes",
    "leftover_members",
    "reported",
    "diverged",
];

/// Checks that the sample is what `value` encodes to, and that it decodes to `value`, also with
/// fields that this version does not know.
fn guarded<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(name: &str, value: &T) {
    let bytes = check(&format!("state/{name}.hex"), &encode(value));
    assert_eq!(decode::<T>(&bytes, "sample").unwrap(), *value, "{name}");
    let extended = with_new_fields_msgpack(&bytes, &MAPS);
    assert_ne!(extended, bytes, "{name}");
    assert_eq!(decode::<T>(&extended, "sample").unwrap(), *value, "{name} with new fields");
}

fn etcd_report() -> EtcdReport {
    EtcdReport {
        generation: EtcdGeneration::FIRST,
        data: EtcdDataState::Present,
        version: "3.4.23".into(),
    }
}

fn full_report(number: u8) -> MemberReport {
    MemberReport {
        feature_level: Some(FeatureLevel::FIRST),
        etcd: Some(etcd_report()),
        checkpoint: Some(StateCheckpoint { index: LogIndex(1), digest: u64::from(number / 2) }),
        ..report(number)
    }
}

fn apply_config() -> ApplyConfig {
    ApplyConfig {
        files: [("cluster.yaml".to_owned(), "machine: {sysctls: {vm.swappiness: 1}}".to_owned())]
            .into(),
        base: Some(ConfigVersion(1)),
        trial: Some(DurationMillis::from_millis(300_000)),
        message: "less swapping".to_owned(),
        by: by(ADMIN),
    }
}

/// Every command but [`Command::InstallAuthorities`], whose keys are random.
fn commands() -> Vec<(&'static str, Command)> {
    let (node, generation, member_id) = (id(4), EtcdGeneration::FIRST, etcd_id(44));
    let raise = RaiseFeatureLevel { level: FeatureLevel(2), by: by(ADMIN) };
    let founders =
        vec![FoundingMember { public_key: key(1), name: name(1), addresses: vec![address(1)] }];
    let operator = |n, role| Operator::of_founding(operator_key(n), format!("person-{n}"), role);
    let grant = TokenGrant {
        roles: [Role::ControlPlane, Role::Worker].into(),
        ttl: Some(DurationMillis::from_millis(3_600_000)),
        uses_allowed: Some(3),
        node_name: Some(name(7)),
        description: "rack 7".to_owned(),
    };
    let (token, verifier) = (token_id("abcdefgh27"), verifier(2));
    let create = CreateToken { token, verifier, grant, by: by(ADMIN) };
    let point = P256Point::from_sec1(&[&[3], &[7; 32][..]].concat()).unwrap();
    let by_p256 = AuditActor::Operator(OperatorKey::P256(point));
    let by_p256 = RevokeToken { token: founding_token(), by: by_p256 };
    let by_cluster = RevokeToken { token: founding_token(), by: AuditActor::Cluster };
    let admission = AdmitMember { version: "0.1.0".into(), ..admit(7, Role::Worker) };
    let removal = RemoveMember { force: true, ..RemoveMember::new(node, AuditActor::Node(id(1))) };
    let mut commands = vec![
        (
            "found-cluster",
            Command::FoundCluster(Box::new(FoundCluster {
                founders,
                operators: vec![
                    operator(201, OperatorRole::Admin),
                    operator(202, OperatorRole::Operator),
                    operator(203, OperatorRole::Reader),
                ],
                ..found(1)
            })),
        ),
        ("admit", Command::Admit(admission)),
        ("remove", Command::Remove(removal)),
        ("remove-with-decided-index", crate::tests::registry::decided_removal()),
        ("report", Command::Report(full_report(1))),
        ("report-of-a-worker", Command::Report(report(7))),
        ("create-token", Command::CreateToken(create)),
        ("revoke-token", Command::RevokeToken(by_cluster)),
        ("revoke-token-by-p256", Command::RevokeToken(by_p256)),
        ("etcd-started", Command::Etcd(EtcdChange::Started { node, generation, member_id })),
        ("etcd-added", Command::Etcd(EtcdChange::Added { node, generation, member_id })),
        ("etcd-promoted", Command::Etcd(EtcdChange::Promoted { node, generation, member_id })),
        ("etcd-removed", Command::Etcd(EtcdChange::Removed { node, generation })),
        (
            "record-audit",
            Command::RecordAudit(RecordAudit {
                by: id(1),
                operator: Some(operator_key(ADMIN)),
                action: "etcd-snapshot".to_owned(),
                subject: "cp-1".to_owned(),
                outcome: "begun".to_owned(),
                address: None,
                is_denial: false,
            }),
        ),
        ("barrier", Command::Barrier),
        ("raise-feature-level", Command::RaiseFeatureLevel(raise)),
        ("checkpoint", Command::Checkpoint),
    ];
    commands.extend(commands_of_level_two().into_iter().chain(crate::rollout::samples::commands()));
    commands.extend(newer_starts().into_iter().chain(reencryption()).chain(starts_in_stages()));
    commands.extend(events::samples().into_iter().chain(image_archives::samples()));
    commands.extend(later_commands());
    commands
}

fn later_commands() -> Vec<(&'static str, Command)> {
    let release = Release { kubernetes: Some(Version::new(1, 34, 3)), ..release(2) };
    let mut commands = vec![("add-release-with-kubernetes", add(release))];
    commands.push(("enable-dual-stack", crate::tests::kubernetes::enable_dual_stack()));
    commands.extend(crate::restore::tests::samples().into_iter().chain(merging::samples()));
    commands.extend(crate::rebuild::tests::samples());
    commands.extend(crate::tests::pods::samples());
    commands.extend(crate::fencing::tests::samples());
    commands.push(("recover", Command::Recover(crate::recovery::tests::sample())));
    commands.push(("record-progress", Command::RecordProgress(crate::progress::tests::sample())));
    commands
}

fn add_release() -> Command {
    add(Release { blocked: vec![Version::new(0, 1, 3)], ..release(2) })
}

fn add(release: Release) -> Command {
    Command::AddRelease(Box::new(AddRelease { release, by: by(ADMIN) }))
}

fn founder_of_level_two() -> TestReplica {
    let mut replica = TestReplica::founded(1);
    let report = MemberReport { feature_level: Some(FeatureLevel(2)), ..report(1) };
    replica.done(Command::Report(report));
    replica
}

fn report_with_release() -> MemberReport {
    let releases = [release(2).digest].into();
    MemberReport { feature_level: Some(FeatureLevel(2)), releases, ..report(1) }
}

fn commands_of_level_two() -> [(&'static str, Command); 19] {
    let put = PutOperator {
        public_key: operator_key(210),
        name: "bob".to_owned(),
        role: OperatorRole::Reader,
        nodes: [NodeSelector::Name(name(1)), NodeSelector::Role(Role::Worker)].into(),
        ttl: Some(DurationMillis::from_millis(3_600_000)),
        replaces: Some(LogIndex(7)),
        by: by(ADMIN),
    };
    let consent =
        ResetConsent { public_key: operator_key(210), name: "bob".to_owned(), given_at: START };
    let consent = ConsentToReset { node: id(1), consent, signature: vec![7; 64] };
    let remove_operator = RemoveOperator { public_key: operator_key(210), by: by(ADMIN) };
    [
        ("once", once()),
        ("change-roles", crate::roles::tests::change(LogIndex(7), Some(3), Some(4))),
        ("set-standby", crate::roles::tests::standby(4, true)),
        ("record-node-file", crate::roles::tests::node_file(4, "{}")),
        (
            "set-first-release-keys",
            crate::first_release_keys::tests::set(&[crate::first_release_keys::tests::KEY]),
        ),
        ("record-object-change", crate::gitops::tests::sample()),
        ("declare-destroyed", crate::tests::key_holders::destroyed(4, ADMIN)),
        ("list-applicant", Command::ListApplicant(admit(4, Role::ControlPlane))),
        (
            "approve-applicant",
            Command::ApproveApplicant(crate::command::ApproveApplicant {
                node: id(4),
                by: by(ADMIN),
            }),
        ),
        ("put-operator", Command::PutOperator(put)),
        ("remove-operator", Command::RemoveOperator(remove_operator)),
        ("consent-to-reset", Command::ConsentToReset(consent)),
        ("apply-config", Command::ApplyConfig(Box::new(apply_config()))),
        (
            "confirm-config",
            Command::ConfirmConfig(ConfirmConfig { version: ConfigVersion(3), by: by(ADMIN) }),
        ),
        ("end-trial", Command::EndTrial(EndTrial { version: ConfigVersion(3) })),
        ("enable-kubernetes", crate::fixtures::enable_kubernetes("10.244.0.0/16", 1)),
        ("add-release", add_release()),
        (
            "remove-release",
            Command::RemoveRelease(RemoveRelease { digest: release(2).digest, by: by(ADMIN) }),
        ),
        ("report-with-releases", Command::Report(report_with_release())),
    ]
}

fn once() -> Command {
    Command::Once(Box::new(crate::command::IdentifiedCommand {
        id: crate::command::RequestId::of(&[b"sample"]).step(1),
        known_index: LogIndex(7),
        command: Command::Barrier,
        reply: Some(vec![8, 200]),
    }))
}

#[test]
fn kept_results_are_read_as_they_were_written() {
    let mut replica = TestReplica::founded(1);
    replica
        .done(Command::Report(MemberReport { feature_level: Some(FeatureLevel(5)), ..report(1) }));
    replica.done(once());
    guarded("kept-results", &replica.state.requests);
}

#[test]
fn key_holders_are_read_as_they_were_written() {
    let mut replica = crate::tests::key_holders::cluster(6);
    replica.run(crate::fixtures::remove(4));
    guarded("key-holder", &replica.state.key_holders[0]);
}

#[test]
fn first_release_keys_are_read_as_they_were_written() {
    use crate::first_release_keys::tests::{KEY, set};
    let mut replica = crate::tests::key_holders::cluster(7);
    replica.done(set(&[KEY]));
    // A list of texts has no fields to add.
    let keys = &replica.state.first_release_keys;
    let bytes = check("state/first-release-keys.hex", &encode(keys));
    assert_eq!(&decode::<Option<Vec<_>>>(&bytes, "sample").unwrap(), keys);
}

#[test]
fn the_merging_is_read_as_it_was_written() {
    let mut replica = merging::unclaimed();
    for (_, command) in merging::samples() {
        replica.done(command);
    }
    guarded("merging", &replica.state.merging);
}

#[test]
fn applicants_are_read_as_they_were_written() {
    let mut replica = TestReplica::founded(1);
    let feature_level = FeatureLevel(6);
    replica.done(Command::Report(MemberReport { feature_level: Some(feature_level), ..report(1) }));
    let asks = AdmitMember { feature_level, ..admit(4, Role::ControlPlane) };
    replica.done(Command::ListApplicant(asks));
    guarded("applicant", &replica.state.applicants[&id(4)]);
}

#[test]
fn commands_are_read_as_they_were_written() {
    for (name, command) in commands() {
        let stamped = TimestampedCommand { now: START, command };
        guarded(&format!("command-{name}"), &stamped);
    }
}

/// A new variant without a sample fails to compile here.
#[test]
fn every_command_has_a_sample() {
    let kind = |command: &Command| match command {
        Command::FoundCluster(_) => 0,
        Command::InstallAuthorities(_) => 1,
        Command::Admit(_) => 2,
        Command::ListApplicant(_) => 36,
        Command::ApproveApplicant(_) => 35,
        Command::Remove(_) => 3,
        Command::Report(_) => 4,
        Command::CreateToken(_) => 5,
        Command::RevokeToken(_) => 6,
        Command::Etcd(EtcdChange::Started { .. }) => 7,
        Command::Etcd(EtcdChange::Added { .. }) => 8,
        Command::Etcd(EtcdChange::Promoted { .. }) => 9,
        Command::Etcd(EtcdChange::Removed { .. }) => 10,
        Command::RecordAudit(_) => 11,
        Command::Barrier => 12,
        Command::RaiseFeatureLevel(_) => 13,
        Command::Checkpoint => 14,
        Command::PutOperator(_) => 15,
        Command::RemoveOperator(_) => 16,
        Command::ConsentToReset(_) => 17,
        Command::ApplyConfig(_) => 18,
        Command::ConfirmConfig(_) => 19,
        Command::EndTrial(_) => 20,
        Command::StartRollout(_) => 21,
        Command::ControlRollout(_) => 22,
        Command::StepRollout(_) => 23,
        Command::AddRelease(_) => 24,
        Command::RemoveRelease(_) => 25,
        Command::EnableKubernetes(_) => 26,
        Command::RecordEvent(_) => 27,
        Command::Recover(_) => 28,
        Command::DeclareDestroyed(_) => 34,
        Command::RestoreEtcd(_) => 32,
        Command::AddImageArchive(_) => 29,
        Command::RemoveImageArchive(_) => 30,
        Command::Once(_) => 33,
        Command::ChangeSlot(_) => 31,
        Command::ChangeRoles(_) => 37,
        Command::SetStandby(_) => 38,
        Command::RecordObjectChange(_) => 39,
        Command::RecordNodeFile(_) => 40,
        Command::SetFirstReleaseKeys(_) => 41,
        Command::RecordProgress(_) => 42,
        Command::GiveWay(_) => 43,
        Command::AbsorbCluster(_) => 44,
        Command::SetBackupKey(_) => 45,
        Command::BeginRebuild(_) => 46,
        Command::FinishRebuild(_) => 47,
        Command::Fencing(_) => 48,
    };
    let mut kinds: Vec<_> = commands().iter().map(|(_, command)| kind(command)).collect();
    let installed = sample("state/command-install-authorities.hex");
    let installed: TimestampedCommand = decode(&installed, "sample").unwrap();
    kinds.push(kind(&installed.command));
    kinds.sort_unstable();
    kinds.dedup();
    assert_eq!(kinds, (0..49).collect::<Vec<_>>());
}

/// The sample was written once: the authorities in it have random keys.
#[test]
fn authorities_are_read_as_they_were_written() {
    let file = "state/command-install-authorities.hex";
    if std::env::var_os(muster_compat::BLESS).is_some() {
        let command = crate::fixtures::install(0, 1);
        muster_compat::write_once(file, &encode(&TimestampedCommand { now: START, command }));
    }
    let bytes = sample(file);
    let read: TimestampedCommand = decode(&bytes, "sample").unwrap();
    assert_eq!(encode(&read), bytes, "this build writes another encoding");
    let extended = with_new_fields_msgpack(&bytes, &MAPS);
    assert_eq!(decode::<TimestampedCommand>(&extended, "sample").unwrap(), read);
    let Command::InstallAuthorities(install) = &read.command else { panic!("{read:?}") };
    assert_eq!(install.by, id(1));
    let mut replica = TestReplica::founded(1);
    replica.done(read.command.clone());
    let subjects = install.authorities.all().map(|authority| authority.kind().to_string());
    assert_eq!(subjects, ["machine", "etcd", "kubernetes", "front-proxy"]);
}

/// A backup is restored years later. The sample was written once: it has random keys.
#[test]
fn the_state_in_a_backup_is_read_as_it_was_written() {
    let file = "state/backed-up-state.hex";
    if std::env::var_os(muster_compat::BLESS).is_some() {
        muster_compat::write_once(file, &encode(&crate::rebuild::tests::rotating(2).backed_up()));
    }
    let bytes = sample(file);
    let read: crate::command::BackedUpState = decode(&bytes, "sample").unwrap();
    assert_eq!(encode(&read), bytes, "this build writes another encoding");
    let kubernetes = read.inherited.kubernetes.unwrap();
    assert_eq!(read.inherited.operators.len(), 3);
    assert_eq!(kubernetes.rotation.unwrap().phase, crate::rotation::RotationPhase::Issue);
}

#[test]
fn outcomes_are_read_as_they_were_written() {
    let refusal = CommandRefusal::new(RefusalKind::QuorumAtRisk, "etcd would lose its quorum");
    let outcomes = [
        ("admitted", CommandOutcome::Admitted { node: id(7), already_member: true }),
        ("removed", CommandOutcome::Removed { node: id(7), name: name(7) }),
        ("refused", CommandOutcome::Refused(refusal)),
    ];
    for (name, outcome) in outcomes {
        guarded(&format!("outcome-{name}"), &outcome);
    }
    let plain = [("done", CommandOutcome::Done), ("unchanged", CommandOutcome::Unchanged)];
    for (name, outcome) in plain {
        let bytes = check(&format!("state/outcome-{name}.hex"), &encode(&outcome));
        assert_eq!(decode::<CommandOutcome>(&bytes, "sample").unwrap(), outcome);
    }
    guarded("etcd-report", &etcd_report());
}

/// The kinds of refusal are names in the encoding. A new one without a sample fails to compile here.
#[test]
fn refusals_keep_their_kinds() {
    let kinds = [
        RefusalKind::NotFounded,
        RefusalKind::AlreadyFounded,
        RefusalKind::Conflict,
        RefusalKind::NotNow,
        RefusalKind::NameTaken,
        RefusalKind::Removed,
        RefusalKind::Token,
        RefusalKind::Invalid,
        RefusalKind::NotAMember,
        RefusalKind::NoSuchToken,
        RefusalKind::LastControlPlane,
        RefusalKind::QuorumAtRisk,
        RefusalKind::Full,
        RefusalKind::NotAllowed,
        RefusalKind::Stale,
        RefusalKind::Outdated,
        RefusalKind::NotEnabled,
        RefusalKind::LastAdmin,
        RefusalKind::NoSuchOperator,
        RefusalKind::AwaitsAdmin,
    ];
    let number = |kind: &RefusalKind| match kind {
        RefusalKind::NotFounded => 0,
        RefusalKind::AlreadyFounded => 1,
        RefusalKind::Conflict => 2,
        RefusalKind::NotNow => 3,
        RefusalKind::NameTaken => 4,
        RefusalKind::Removed => 5,
        RefusalKind::Token => 6,
        RefusalKind::Invalid => 7,
        RefusalKind::NotAMember => 8,
        RefusalKind::NoSuchToken => 9,
        RefusalKind::LastControlPlane => 10,
        RefusalKind::QuorumAtRisk => 11,
        RefusalKind::Full => 12,
        RefusalKind::NotAllowed => 13,
        RefusalKind::Stale => 14,
        RefusalKind::Outdated => 15,
        RefusalKind::NotEnabled => 16,
        RefusalKind::LastAdmin => 17,
        RefusalKind::NoSuchOperator => 18,
        RefusalKind::AwaitsAdmin => 19,
        RefusalKind::Unknown => 20,
    };
    let numbers: Vec<_> = kinds.iter().map(number).collect();
    assert_eq!(numbers, (0..20).collect::<Vec<_>>());
    // Later kinds have a sample of their own.
    for (file, kinds) in [
        ("refusal-kinds", &kinds[..17]),
        ("refusal-kinds-2", &kinds[17..19]),
        ("refusal-kinds-3", &kinds[19..]),
    ] {
        let bytes = check(&format!("state/{file}.hex"), &encode(&kinds.to_vec()));
        assert_eq!(decode::<Vec<RefusalKind>>(&bytes, "sample").unwrap(), kinds);
    }
}

/// A leader may refuse a command for a reason that the proposer does not know.
#[test]
fn a_refusal_of_an_unknown_kind_keeps_its_message() {
    let refusal = CommandRefusal::new(RefusalKind::Stale, "read on");
    let mut bytes = encode(&CommandOutcome::Refused(refusal.clone()));
    let at = bytes.windows(5).position(|name| name == b"Stale").unwrap();
    bytes[at..at + 5].copy_from_slice(b"Newer");
    let read: CommandOutcome = decode(&bytes, "outcome").unwrap();
    let unknown = CommandRefusal { kind: RefusalKind::Unknown, ..refusal };
    assert_eq!(read, CommandOutcome::Refused(unknown));
}

/// A state with an entry in each of its collections, by commands.
fn state() -> ClusterState {
    let mut replica = TestReplica::founded(3);
    for number in 1..=3 {
        let change = EtcdChange::Started {
            node: id(number),
            generation: EtcdGeneration::FIRST,
            member_id: etcd_id(u64::from(number)),
        };
        replica.done(Command::Report(full_report(number)));
        replica.done(Command::Etcd(change));
    }
    replica
        .done(create("abcdefgh27", TokenGrant { uses_allowed: Some(2), ..grant(&[Role::Worker]) }));
    for (number, role) in [(4, Role::ControlPlane), (7, Role::Worker), (8, Role::Worker)] {
        replica.done(Command::Admit(admit(number, role)));
    }
    replica.done(crate::fixtures::remove(8));
    replica.done(crate::fixtures::remove(3));
    replica.done(Command::RevokeToken(RevokeToken { token: founding_token(), by: by(ADMIN) }));
    replica.state
}

/// The same with an operator that was added.
fn state_with_operators() -> ClusterState {
    let mut replica = TestReplica::founded(1);
    let report = MemberReport { feature_level: Some(FeatureLevel(2)), ..full_report(1) };
    replica.done(Command::Report(report));
    let put = commands().into_iter().find_map(|(_, command)| match command {
        Command::PutOperator(put) => Some(PutOperator { replaces: None, ..put }),
        _ => None,
    });
    replica.done(Command::PutOperator(put.unwrap()));
    replica.state
}

#[test]
fn a_state_is_read_as_it_was_written() {
    guarded("cluster-state", &state());
    guarded("cluster-state-operators", &state_with_operators());
    guarded("cluster-state-with-config", &state_with_config());
    guarded("cluster-state-with-rollout", &state_with_rollout());
    guarded("rollouts-with-holds", &crate::rollout::samples::with_holds(&state_with_rollout()));
    guarded("cluster-state-with-release", &state_with_release());
    guarded("cluster-state-with-kubernetes", &state_with_kubernetes());
    guarded("cluster-state-with-image-archive", &image_archives::sample_state());
    guarded("cluster-state-empty", &ClusterState::default());
}

/// These fields are left out while they have their default, so the states above lack them.
#[test]
fn optional_fields_are_read_as_they_were_written() {
    let reset = Some(PowerAction::Reboot);
    let tombstone = Tombstone {
        name: name(4),
        removed_index: LogIndex(9),
        removed_at: START,
        reset,
        erases_keys: false,
    };
    guarded("tombstone-with-reset", &tombstone);
    guarded("tombstone-with-erasure", &Tombstone { erases_keys: true, ..tombstone });

    let rollout = Rollout::clone(state_with_rollout().rollout().unwrap());
    let stage = Some(UpgradeStage::Controllers);
    guarded("rollout-in-stages", &Rollout { stage, ..rollout.clone() });
    let reason = crate::rollout::PauseReason::OldApiServer { node: id(1) };
    guarded("pause-for-an-old-api-server", &reason);
    let mut removed = ClusterState::default();
    removed.audit.removed_releases.push((release(2).digest, release(2).version));
    guarded("cluster-state-with-removed-release", &removed);
    guarded("rollout-with-pods", &crate::tests::pods::sample_rollout());
    guarded("rollout-reencrypted", &Rollout { has_reencrypted: true, ..rollout });

    let mut replica = TestReplica::with_etcd(3);
    replica.done(Command::Recover(crate::recovery::tests::sample()));
    guarded("cluster-state-recovered", &replica.state);
}

/// A state with Kubernetes, a checkpoint and a pending reset of the operators.
fn state_with_kubernetes() -> ClusterState {
    let mut replica = founder_of_level_two();
    replica.done(crate::fixtures::enable_kubernetes("10.244.0.0/16", 1));
    replica.run(Command::Checkpoint);
    let consent =
        ResetConsent { public_key: operator_key(9), name: "alice".to_owned(), given_at: START };
    replica.state.consents.0.insert(id(1), consent);
    replica.state
}

/// A state at feature level 2, with a configuration on trial.
fn state_with_config() -> ClusterState {
    let mut replica = founder_of_level_two();
    replica.done(Command::ApplyConfig(Box::new(apply_config())));
    replica.state
}

/// A state with a rollout that has a node in the slot, and one that has ended.
fn state_with_rollout() -> ClusterState {
    let mut replica = founder_of_level_two();
    let samples = crate::rollout::samples::commands();
    let start = |nonce| {
        samples.iter().find_map(|(_, command)| match command {
            Command::StartRollout(start) => {
                Some(Command::StartRollout(Box::new(StartRollout { nonce, ..(**start).clone() })))
            }
            _ => None,
        })
    };
    replica.done(start(1).unwrap());
    let rollout = replica.index;
    let abort = RolloutAction::Abort { force: false };
    replica.done(Command::ControlRollout(ControlRollout { rollout, action: abort, by: by(ADMIN) }));
    replica.done(start(2).unwrap());
    let grant = RolloutStep::Grant { node: id(1), instance: 5 };
    replica.done(Command::StepRollout(StepRollout { rollout: replica.index, step: grant }));
    replica.state
}

/// A state at feature level 2, with a release that a node holds.
fn state_with_release() -> ClusterState {
    let mut replica = founder_of_level_two();
    replica.done(add_release());
    replica.done(Command::Report(report_with_release()));
    replica.state
}

/// The rest of a state is unchanged by commands of later versions that it skipped; what a state
/// lacks takes its default.
#[test]
fn a_state_without_its_fields_is_the_empty_one() {
    let empty_map = [0x80];
    assert_eq!(decode::<ClusterState>(&empty_map, "state").unwrap(), ClusterState::default());
}
