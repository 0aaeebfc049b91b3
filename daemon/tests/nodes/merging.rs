//! What a holder of a token can do with the messages by which clusters become one.

use muster_messages::hello::{
    AnchorRequest, Candidate, ClusterStanding, FormerMembers, GiveWayNotice, GreetRequest,
    NodeRole, Referral, RenewRequest, candidate,
};
use muster_pki::token::Token;
use muster_state::command::{MemberReport, RevokeToken};
use muster_state::feature_level::MERGING;
use muster_state::merging::Standing;
use muster_state::{AuditActor, Command};
use muster_transport::hello::HelloSession;
use muster_types::Role;
use tonic::Code;

use crate::support::{Lab, LabOptions, new_token};

type Test<T = ()> = anyhow::Result<T>;

/// An unclaimed cluster of node 0. The machines 1 and 2 are no members.
async fn lab() -> Test<Lab> {
    let lab = Lab::founded(LabOptions { founders: 1, workers: 2, ..LabOptions::default() }).await;
    let Command::Report(report) = lab.numbered_write(7) else { unreachable!() };
    let report = MemberReport { feature_level: Some(MERGING), ..report };
    lab.group(0).propose(Command::Report(report)).await?.into_result()?;
    Ok(lab)
}

async fn dial(lab: &Lab, from: usize) -> Test<HelloSession> {
    Ok(lab.nodes[from].endpoint().dial_hello(lab.nodes[0].plan.address).await?)
}

async fn proved(lab: &Lab, token: &Token) -> Test<HelloSession> {
    let session = dial(lab, 1).await?;
    session.prove(token).await?;
    Ok(session)
}

/// The greeting of a claimed cluster of the same file, with the lowest id.
fn greeting(lab: &Lab) -> GreetRequest {
    let candidate = Candidate {
        name: "other".to_owned(),
        role: NodeRole::ControlPlane.into(),
        state: candidate::State::Member.into(),
        cluster_id: vec![0; 32],
        standing: ClusterStanding::Claimed.into(),
        birth_fields: lab.nodes[0].hello().birth_fields.clone().into_iter().collect(),
        ..Candidate::default()
    };
    GreetRequest { candidate: Some(candidate), ..GreetRequest::default() }
}

async fn referral(lab: &Lab, at: usize) -> Test<Option<Referral>> {
    Ok(dial(lab, at).await?.client().renew(RenewRequest::default()).await?.into_inner().referral)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_claimed_cluster_can_be_pinned_and_no_greeting_moves_it() -> Test {
    let lab = lab().await?;
    let session = proved(&lab, &lab.token).await?;
    let successor = || lab.nodes[0].status.reader().get(|node| node.successor.clone());
    let looks = AnchorRequest { only_looks: true, ..AnchorRequest::default() };
    assert!(session.client().anchor(looks).await?.into_inner().peers.is_empty());

    let mut of_other_file = greeting(&lab);
    let fields = &mut of_other_file.candidate.as_mut().unwrap().birth_fields;
    fields.insert("cluster.clusterName".to_owned(), "another".to_owned());
    session.client().greet(of_other_file).await?;
    assert_eq!(successor(), None);
    session.client().greet(greeting(&lab)).await?;
    let before = successor();
    assert!(before.is_some());

    // As a `musterctl` of 0.2.0 asks.
    let anchor = session.client().anchor(AnchorRequest::default()).await?.into_inner();
    assert!(!anchor.peers.is_empty());
    assert_eq!(lab.group(0).state().standing(), Standing::Claimed);
    session.client().greet(greeting(&lab)).await?;
    assert_eq!(successor(), before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_founding_token_names_former_members_and_its_revocation_ends_that() -> Test {
    let lab = lab().await?;
    let (lesser, create) = new_token(&[Role::Worker], None);
    lab.group(0).propose(create).await?.into_result()?;
    let notice =
        GiveWayNotice { cluster_id: vec![0; 32], signer: vec![1; 32], signature: vec![2; 64] };
    let members = FormerMembers { notice: Some(notice), nodes: vec![lab.id(2).to_vec()] };
    let handover = GreetRequest { former_members: Some(members), ..greeting(&lab) };

    let refused = proved(&lab, &lesser).await?.client().greet(handover.clone()).await;
    assert_eq!(refused.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(referral(&lab, 2).await?, None);

    let session = proved(&lab, &lab.token).await?;
    session.client().greet(handover.clone()).await?;
    let index = lab.group(0).state().index();
    session.client().greet(handover).await?;
    assert_eq!(lab.group(0).state().index(), index, "a repetition writes nothing");
    assert_eq!(referral(&lab, 1).await?, None);
    assert_eq!(referral(&lab, 2).await?.unwrap().verifier, *lab.token.verifier().to_bytes());

    let revoke = RevokeToken { token: lab.token.id().clone(), by: AuditActor::Cluster };
    lab.group(0).propose(Command::RevokeToken(revoke)).await?.into_result()?;
    assert_eq!(referral(&lab, 2).await?, None);
    Ok(())
}
