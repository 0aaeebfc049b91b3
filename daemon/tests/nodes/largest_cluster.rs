//! The calls of a worker, and a rollout, in a cluster with the most members. The other workers are admitted and do not run.

use futures::{StreamExt as _, stream};
use muster_messages::hello::{RenewRequest, renew_reply};
use muster_messages::node::WatchRequest;
use muster_state::command::{AdmitMember, StartRollout};
use muster_state::feature_level::NEWER_ROLLOUTS;
use muster_state::rollout::{Disruption, RolloutOptions};
use muster_state::{AuditActor, Command, MemberReport};
use muster_types::limits::MAX_MEMBERS;
use muster_types::{DurationMillis, FeatureLevel, PublicKey, Role};
use prost::Message as _;

use crate::support::{Lab, LabOptions};

async fn admit(lab: &Lab, number: usize) {
    let admit = AdmitMember {
        public_key: PublicKey::try_from(format!("{number:032}").as_bytes()).unwrap(),
        name: format!("worker-{number}").parse().unwrap(),
        role: Role::Worker,
        addresses: vec![
            format!("127.99.{}.{}:50000", number / 250, 1 + number % 250).parse().unwrap(),
        ],
        version: "0.1.0".into(),
        feature_level: FeatureLevel::FIRST,
        token: lab.token.id().clone(),
        verified_by: lab.id(0),
    };
    lab.group(0).propose(Command::Admit(admit)).await.unwrap().into_result().unwrap();
}

/// The bugs: the reply to a renewal exceeded its limit, and each join sent all members to every worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn among_ten_thousand_a_worker_renews_and_receives_only_the_changes() -> anyhow::Result<()> {
    let lab = Lab::founded(LabOptions { founders: 1, workers: 1, ..LabOptions::default() }).await;
    let (founder, worker) = (&lab.nodes[0], &lab.nodes[1]);
    lab.admit(1).await;
    stream::iter(3..MAX_MEMBERS).for_each_concurrent(64, |number| admit(&lab, number)).await;

    let mut client = worker.client(founder);
    let mut deltas = client.watch(WatchRequest { accepts_deltas: true }).await?.into_inner();
    let whole = deltas.message().await?.unwrap();
    assert_eq!(whole.members.len(), MAX_MEMBERS - 1);
    admit(&lab, MAX_MEMBERS).await;
    let delta = deltas.message().await?.unwrap();
    assert_eq!((delta.is_delta, delta.members.len()), (true, 1));
    println!("a join: {} bytes instead of {}", delta.encoded_len(), whole.encoded_len());

    let session = worker.endpoint().dial_hello(founder.plan.address).await?;
    let outcome = session.client().renew(RenewRequest::default()).await?.into_inner().outcome;
    assert!(matches!(outcome, Some(renew_reply::Outcome::Renewed(_))), "{outcome:?}");
    start_largest_rollout(&lab).await;
    Ok(())
}

/// The bug: above about 5,100 nodes, the start of a rollout exceeded the limit of a command.
async fn start_largest_rollout(lab: &Lab) {
    let group = lab.group(0);
    // The report of the only founder sets the feature level.
    let Command::Report(report) = lab.numbered_write(1) else { unreachable!() };
    let report = MemberReport { feature_level: Some(NEWER_ROLLOUTS), ..report };
    group.propose(Command::Report(report)).await.unwrap().into_result().unwrap();
    let time = DurationMillis::from_millis;
    let options = RolloutOptions::new(time(1000), time(60_000));
    let nodes = group.state().members().map(|member| member.id).collect();
    let start = StartRollout {
        domains: (0..).take(MAX_MEMBERS).collect(),
        ..StartRollout::new(1, Disruption::RestartNode, options, nodes, AuditActor::Cluster)
    };
    group.propose(Command::StartRollout(Box::new(start))).await.unwrap().into_result().unwrap();
    assert_eq!(group.state().rollout().unwrap().nodes.len(), MAX_MEMBERS);
}
