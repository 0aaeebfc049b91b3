use std::time::Duration;

use muster_types::{DurationMillis, Role, UnixMillis};

use super::*;
use crate::TokenStatus;
use crate::command::{RevokeToken, TokenGrant};

fn revoke(token: &str) -> Command {
    Command::RevokeToken(RevokeToken { token: token_id(token), by: by(ADMIN) })
}

#[test]
fn a_token_is_valid_until_it_expires_is_used_up_or_revoked() {
    let mut replica = TestReplica::founded(1);
    let mut limited = grant(&[Role::Worker]);
    limited.ttl = Some(DurationMillis::from_millis(60_000));
    limited.uses_allowed = Some(1);
    replica.done(create("limitedaaa", limited));
    let created = replica.now;
    let later = |millis| created.saturating_add(Duration::from_millis(millis));
    let status = |replica: &TestReplica, now| {
        replica.state.token(&token_id("limitedaaa")).unwrap().status(now)
    };
    assert_eq!(status(&replica, later(59_999)), TokenStatus::Valid);
    assert_eq!(status(&replica, later(60_000)), TokenStatus::Expired);
    let mut admission = admit(2, Role::Worker);
    admission.token = token_id("limitedaaa");
    replica.done(Command::Admit(admission));
    assert_eq!(status(&replica, created), TokenStatus::UsedUp);
    replica.done(revoke("limitedaaa"));
    assert_eq!(status(&replica, created), TokenStatus::Revoked);
}

/// The bug: a machine lost power between the commit of its admission and its first write to disk. Its
/// token was used up, so it could not prove it again and never joined.
#[test]
fn a_member_may_prove_the_token_that_admitted_it_whatever_became_of_the_token() {
    let mut replica = TestReplica::founded(1);
    let mut once = grant(&[Role::Worker]);
    once.uses_allowed = Some(1);
    replica.done(create("onceaaaaaa", once));
    replica.done(create("otheraaaaa", grant(&[Role::Worker])));
    let may_prove = |replica: &TestReplica, token: &str, node: u8| {
        replica.state.provable_token(&token_id(token), &id(node), replica.now).is_some()
    };
    assert!(may_prove(&replica, "onceaaaaaa", 2) && may_prove(&replica, "onceaaaaaa", 3));
    let mut admission = admit(2, Role::Worker);
    admission.token = token_id("onceaaaaaa");
    replica.done(Command::Admit(admission));
    assert!(may_prove(&replica, "onceaaaaaa", 2) && !may_prove(&replica, "onceaaaaaa", 3));
    replica.done(revoke("onceaaaaaa"));
    replica.done(revoke("otheraaaaa"));
    assert!(may_prove(&replica, "onceaaaaaa", 2) && !may_prove(&replica, "otheraaaaa", 2));
    replica.done(remove(2));
    assert!(!may_prove(&replica, "onceaaaaaa", 2));
}

#[test]
fn creating_and_revoking_twice_is_harmless() {
    let mut replica = TestReplica::founded(1);
    let once = create("tokenaaaaa", grant(&[Role::Worker]));
    assert_eq!(replica.run(once.clone()), CommandOutcome::Done);
    let entry = replica.state.audit().next_back().unwrap();
    assert_eq!((entry.actor.as_str(), entry.subject.as_str()), ("admin", "token tokenaaaaa"));
    assert_eq!(replica.run(once.clone()), CommandOutcome::Unchanged);
    assert_eq!(
        replica.refused(create("tokenaaaaa", grant(&[Role::ControlPlane]))),
        refusal(RefusalKind::Conflict, "there is another token tokenaaaaa already; make a new one")
    );
    assert_eq!(replica.run(revoke("tokenaaaaa")), CommandOutcome::Done);
    assert_eq!(replica.run(revoke("tokenaaaaa")), CommandOutcome::Unchanged);
    assert_eq!(replica.run(once), CommandOutcome::Unchanged, "and it stays revoked");
    assert_eq!(
        replica.state.token(&token_id("tokenaaaaa")).unwrap().status(UnixMillis::default()),
        TokenStatus::Revoked
    );
    assert_eq!(
        replica.refused(revoke("unknownaaa")),
        refusal(
            RefusalKind::NoSuchToken,
            "there is no token unknownaaa; see `musterctl token list`"
        )
    );
}

#[test]
fn the_founding_token_can_be_revoked_like_any_other() {
    let mut replica = TestReplica::founded(1);
    replica.done(revoke("foundingaa"));
    assert_eq!(replica.refused(Command::Admit(admit(2, Role::Worker))).kind, RefusalKind::Token);
}

#[test]
fn a_grant_that_makes_no_sense_is_refused() {
    let mut replica = TestReplica::founded(1);
    let mut refused = |change: fn(&mut TokenGrant), message: &str| {
        let mut wrong = grant(&[Role::Worker]);
        change(&mut wrong);
        assert_eq!(
            replica.refused(create("tokenaaaaa", wrong)),
            refusal(RefusalKind::Invalid, message)
        );
    };
    refused(|g| g.roles.clear(), "a token admits at least one role: control-plane, worker");
    let life_span =
        "a token's ttl is 1 millisecond to 10 years; omit it for a token that never expires";
    refused(|g| g.ttl = Some(DurationMillis::default()), life_span);
    refused(|g| g.ttl = Some(DurationMillis::from_millis(u64::MAX)), life_span);
    let uses = "a token has 1 to 1000000 uses; omit the number for no limit";
    refused(|g| g.uses_allowed = Some(0), uses);
    refused(|g| g.uses_allowed = Some(1_000_001), uses);
    let line = "a token's description is one line of at most 256 bytes";
    refused(|g| g.description = "x".repeat(257), line);
    refused(|g| g.description = "a\nb".to_owned(), line);
}

#[test]
fn only_an_admin_makes_and_revokes_tokens() {
    let mut replica = TestReplica::founded(1);
    let Command::CreateToken(mut made) = create("tokenaaaaa", grant(&[Role::Worker])) else {
        unreachable!()
    };
    made.by = by(READER);
    assert_eq!(
        replica.refused(Command::CreateToken(made)),
        refusal(
            RefusalKind::NotAllowed,
            "operator reader has the role reader, which may not call CreateToken; ask an admin"
        )
    );
    let by = by(OPERATOR);
    let revoked = Command::RevokeToken(RevokeToken { token: founding_token(), by });
    assert_eq!(
        replica.refused(revoked),
        refusal(
            RefusalKind::NotAllowed,
            "operator operator has the role operator, which may not call RevokeToken; ask an admin"
        )
    );
}

#[test]
fn the_oldest_token_that_is_no_longer_valid_makes_room() {
    let mut replica = TestReplica::founded(1);
    let numbered = |number: usize| {
        let digits = [number / 676 % 26, number / 26 % 26, number % 26];
        let letters = digits.map(|d| char::from(b'a' + u8::try_from(d).unwrap()));
        format!("number2{}", letters.iter().collect::<String>())
    };
    for number in 1..4096 {
        replica.done(create(&numbered(number), grant(&[Role::Worker])));
    }
    assert_eq!(
        replica.refused(create("onemoreaaa", grant(&[Role::Worker]))),
        refusal(
            RefusalKind::Full,
            "the cluster holds 4096 valid tokens, the maximum; revoke some with `musterctl \
             token revoke`"
        )
    );
    replica.done(revoke(&numbered(9)));
    replica.done(revoke(&numbered(7)));
    replica.done(create("onemoreaaa", grant(&[Role::Worker])));
    assert!(replica.state.token(&token_id(&numbered(7))).is_none());
    assert!(replica.state.token(&token_id(&numbered(9))).is_some());
    assert_eq!(replica.state.tokens().len(), 4096);
}
