//! Nodes of different versions, and replicas that differ. For a cluster at a higher feature level than
//! this build supports, this build is the older version.

use std::process::ExitCode;
use std::sync::Arc;

use crate::support::{Lab, LabOptions};
use muster_kit::{bounded, until};
use muster_messages::node::RaftMessage;
use muster_state::feature_level::SUPPORTED;
use muster_state::{Command, MemberReport};
use muster_storage::{SLED, StoreIdentity};
use muster_types::FeatureLevel;
use musterd::machine::state_dir::StateDir;
use musterd::membership::report;
use musterd::process::fatal::FatalError;
use musterd::raft::codec::encode;
use musterd::raft::controllers::{checkpoint, feature_level};
use musterd::raft::types::RaftStorage;
use openraft::rt::WatchReceiver as _;
use openraft::storage::RaftStateMachine as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::Code;

type Test = anyhow::Result<()>;

const NEWER: FeatureLevel = FeatureLevel(SUPPORTED.0 + 1);

/// The reports of newer nodes, by which the cluster reaches their level.
async fn raise_level(lab: &Lab) -> Test {
    for at in 0..3 {
        let Command::Report(report) = lab.numbered_write(7) else { unreachable!() };
        let report = MemberReport {
            node: lab.id(at),
            version: "9.0.0".into(),
            feature_level: Some(NEWER),
            ..report
        };
        lab.group(0).propose(Command::Report(report)).await?.into_result()?;
    }
    Ok(())
}

async fn fatal_message(fatal: &mut mpsc::Receiver<FatalError>) -> String {
    let fatal = bounded("the node stops", fatal.recv()).await.unwrap();
    let (code, expected) = (fatal.exit_code(), ExitCode::from(78));
    assert_eq!(format!("{code:?}"), format!("{expected:?}"), "{fatal}");
    fatal.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_too_old_for_the_cluster_stops_and_does_not_start_again() -> Test {
    let lab = Lab::founded(LabOptions::default()).await;
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("state");
    let state_dir = Arc::new(StateDir::open(&path)?);
    let (fatal_sender, mut fatal) = mpsc::channel(1);
    let mut tasks = JoinSet::new();
    let stop = CancellationToken::new();
    tasks.spawn(feature_level::run(lab.group(1), state_dir, fatal_sender, stop));
    raise_level(&lab).await?;
    let stopped = fatal_message(&mut fatal).await;
    assert!(stopped.contains("install musterd 9.0.0"), "{stopped}");
    let refused = StateDir::check(&path).unwrap_err().to_string();
    assert!(refused.contains("install musterd 9.0.0"), "{refused}");
    Ok(())
}

/// It was "malformed append", and the leader repeated it indefinitely.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_only_newer_nodes_can_read_is_not_malformed() -> Test {
    let lab = Lab::founded(LabOptions::default()).await;
    let (dir, stop) = (tempfile::tempdir()?, CancellationToken::new());
    let state_dir = Arc::new(StateDir::open(&dir.path().join("state"))?);
    let (fatal_sender, mut fatal) = mpsc::channel(1);
    let mut tasks = JoinSet::new();
    tasks.spawn(feature_level::run(lab.group(1), state_dir, fatal_sender, stop));
    let mut client = lab.nodes[0].client(&lab.nodes[1]);
    let append = RaftMessage {
        body: encode(&"unknown"),
        feature_level: NEWER.into(),
        ..RaftMessage::default()
    };
    let refused = client.append_entries(append).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    let stopped = fatal_message(&mut fatal).await;
    assert!(stopped.contains("the version of the other control-plane nodes"), "{stopped}");
    Ok(())
}

/// Flips a bit of the replicated state in a stopped node's newest snapshot, as bad memory might.
async fn corrupt_state(lab: &Lab, at: usize) -> Test {
    let identity = StoreIdentity { node: lab.id(at), cluster: lab.cluster };
    let dir = lab.nodes[at].raft_dir();
    let opened = until("the store is closed", async || {
        let opened: Result<RaftStorage, _> = muster_storage::open(&dir, &identity, SLED);
        opened.ok()
    })
    .await;
    let mut machine = opened.machine;
    let snapshot = machine.get_current_snapshot().await?.expect("a snapshot");
    let mut body = snapshot.snapshot;
    let mut state = body.state.to_vec();
    let name = state.windows(4).position(|name| name == b"demo").expect("the cluster's name");
    state[name] ^= 1;
    body.state = state.into();
    machine.install_snapshot(&snapshot.meta, body).await?;
    Ok(())
}

/// Compares a node's replica with the others', as `musterd` does. Returns the tasks, which must end before
/// the node is killed, and the reason to stop.
fn compare(lab: &Lab, at: usize) -> (JoinSet<()>, mpsc::Receiver<FatalError>) {
    let (group, stop) = (lab.group(at), CancellationToken::new());
    let (mut tasks, (fatal_sender, fatal)) = (JoinSet::new(), mpsc::channel(1));
    tasks.spawn(checkpoint::watch(group.clone(), fatal_sender, stop.clone()));
    tasks.spawn(report::run(group, lab.nodes[at].status.reader(), stop));
    (tasks, fatal)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_state_differs_from_the_others_stops() -> Test {
    // The leader keeps half as many entries, so node 2 does not get a snapshot that repairs it.
    let mut lab = Lab::founded(LabOptions { snapshot_every: 50, ..LabOptions::default() }).await;
    for number in 0..60 {
        lab.group(0).propose(lab.numbered_write(number)).await?.into_result()?;
    }
    until("a snapshot", async || lab.group(2).metrics().borrow_watched().snapshot).await;
    lab.kill(2);
    corrupt_state(&lab, 2).await?;
    lab.restart(2).await;
    let mut others = [compare(&lab, 0), compare(&lab, 1)];
    let (_tasks, mut fatal) = compare(&lab, 2);
    lab.group(0).propose(Command::Checkpoint).await?.into_result()?;
    let stopped = fatal_message(&mut fatal).await;
    assert!(stopped.contains("differs from that of the other control-plane nodes"), "{stopped}");
    assert!(stopped.contains("start musterd again"), "they run the same version: {stopped}");
    let state = lab.group(0).catch_up().await?;
    assert_eq!(state.diverged().map(|(node, _)| *node).collect::<Vec<_>>(), [lab.id(2)]);
    assert!(others.iter_mut().all(|(_, fatal)| fatal.try_recv().is_err()));
    Ok(())
}

/// The bug: the two then outvoted the sound node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_node_takes_the_snapshot_of_a_leader_whose_state_differs() -> Test {
    let mut lab = Lab::founded(LabOptions { snapshot_every: 50, ..LabOptions::default() }).await;
    let (mut sound, _fatal) = compare(&lab, 1);
    sound.spawn(checkpoint::propose(lab.group(1), CancellationToken::new()));
    lab.group(1).propose(Command::Checkpoint).await?.into_result()?;
    lab.kill(2);
    for number in 0..60 {
        lab.group(0).propose(lab.numbered_write(number)).await?.into_result()?;
    }
    for at in 0..2 {
        until("a shorter log", async || lab.group(at).metrics().borrow_watched().purged).await;
    }
    lab.kill(0);
    corrupt_state(&lab, 0).await?;
    lab.restart(0).await;
    while lab.leader_among(&[0, 1]).await != 0 {
        lab.group(1).hand_over().await;
    }
    let mut wrong = JoinSet::new();
    wrong.spawn(checkpoint::propose(lab.group(0), CancellationToken::new()));
    lab.restart(2).await;
    let is_disputed = || lab.group(0).state().agrees_with(&lab.id(1)) == Some(false);
    until("the dispute", async || is_disputed().then_some(())).await;

    lab.group(0).hand_over().await;
    let caught_up = async || lab.number(&lab.group(2).state()).filter(|number| *number == 59);
    until("the snapshot of the sound node", caught_up).await;
    lab.assert_equal(&[1, 2]).await;
    Ok(())
}
