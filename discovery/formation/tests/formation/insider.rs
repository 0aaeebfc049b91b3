//! An attacker that holds the token and is no founder: it sends proposals that never complete, and
//! inquires about proposals that it has made up.

use std::time::Duration;

use muster_formation::birth::wire::to_wire;
use muster_formation::birth::{
    Ballot, Founder, FounderMessage, Proposal, ProposalDraft, config_digest,
};
use muster_messages::hello::{Candidate, GreetRequest, NodeRole, candidate::State};
use muster_pki::identity::IdentityKey;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::lab::{Config, Lab, address, name};

/// Address of the attacker, where nothing listens.
const NOWHERE: usize = 90;

#[derive(Debug, Clone, Copy)]
enum Attack {
    /// Proposals with the victims as founders.
    Propose,
    /// Proposals with a machine that does not exist: no majority could ever settle them.
    ProposeWithGhost,
    /// Proposals with a real machine at an epoch that it has not reached: it ignores inquiries.
    ProposeWithFutureEpoch,
    Inquire,
}

/// Returns one message for the victim, which names the victim's present epoch.
fn message(
    attack: Attack,
    config: &Config,
    attacker: &IdentityKey,
    [victim, other]: [Founder; 2],
) -> FounderMessage {
    let own = |identity: &IdentityKey, name: &str| Founder {
        public_key: identity.public_key(),
        name: name.parse().unwrap(),
        addresses: vec![address(NOWHERE)],
        epoch: 0,
    };
    let third = match attack {
        Attack::ProposeWithGhost => own(&IdentityKey::generate(), "ghost"),
        Attack::ProposeWithFutureEpoch => Founder { epoch: 1_000_000, ..other },
        Attack::Propose | Attack::Inquire => other,
    };
    let mut founders = vec![victim, third, own(attacker, "attacker")];
    founders.sort_by_key(Founder::id);
    let by = attacker.node_id();
    let draft = ProposalDraft {
        token_id: "abcdef".to_owned(),
        founders,
        nonce: rand::random(),
        config_digest: config_digest(&config.fields),
        proposer: by,
    };
    let proposal = Proposal::new(draft).unwrap().into();
    match attack {
        Attack::Propose | Attack::ProposeWithGhost | Attack::ProposeWithFutureEpoch => {
            FounderMessage::Propose(proposal)
        }
        Attack::Inquire => FounderMessage::Inquire { proposal, ballot: Ballot { round: 1, by } },
    }
}

/// Attacks every machine that runs, a hundred times per second each.
async fn attack(kind: Attack, lab: &Lab, config: &Config) {
    let attacker = IdentityKey::generate();
    let own = Candidate {
        name: "attacker".to_owned(),
        role: NodeRole::ControlPlane.into(),
        addresses: vec![address(NOWHERE).to_string()],
        state: State::Fresh.into(),
        birth_fields: config.fields.clone().into_iter().collect(),
        ..Candidate::default()
    };
    loop {
        let running = lab.machines.iter().enumerate();
        let running = running.filter_map(|(n, m)| Some((n, m.handle.clone()?)));
        let running: Vec<_> = running.collect();
        let mut calls = JoinSet::new();
        for (n, handle) in &running {
            let founder = |(n, handle): &(usize, muster_formation::Formation)| Founder {
                public_key: lab.machines[*n].public_key(),
                name: name(*n).parse().unwrap(),
                addresses: vec![address(*n)],
                epoch: handle.candidate().borrow().epoch,
            };
            let other = running.iter().find(|(other, _)| other != n).expect("two machines run");
            let founders = [founder(&(*n, handle.clone())), founder(other)];
            let message = to_wire(&message(kind, config, &attacker, founders));
            let (handle, key) = (handle.clone(), attacker.public_key());
            let greeting = GreetRequest { candidate: Some(own.clone()), ..GreetRequest::default() };
            calls.spawn(async move {
                let greeted = handle.greet(key, address(NOWHERE), greeting).await;
                timeout(Duration::from_millis(5), handle.birth(key, message)).await.ok();
                drop(greeted);
            });
        }
        calls.join_all().await;
        sleep(Duration::from_millis(10)).await;
    }
}

/// The bug: an inquiry about an unsigned proposal ends the receiver's epoch. In a loop on all founders,
/// every real proposal named an epoch that was over.
#[tokio::test(start_paused = true)]
async fn a_token_holder_that_is_no_founder_cannot_prevent_a_birth() {
    for kind in
        [Attack::Inquire, Attack::Propose, Attack::ProposeWithGhost, Attack::ProposeWithFutureEpoch]
    {
        let mut lab = Lab::new(3);
        let config = Config::new(3, 3);
        lab.start(0, &config);
        lab.start(1, &config);
        let early = attack(kind, &lab, &config);
        assert!(timeout(Duration::from_secs(30), early).await.is_err());
        lab.start(2, &config);
        tokio::select! {
            () = attack(kind, &lab, &config) => {}
            _ = lab.one_cluster(&[0, 1, 2], Duration::from_mins(2)) => {}
        }
        for (number, machine) in lab.machines[..3].iter().enumerate() {
            let epoch = machine.handle.as_ref().unwrap().candidate().borrow().epoch;
            assert!(epoch < 40, "{kind:?} ended {epoch} epochs of m{number}");
        }
    }
}
