//! Fuzz target for operators' requests: converts each message as its call does, and applies the
//! resulting command to the state. See `muster_fuzz`.

use std::time::Duration;

use muster_fuzz::{FuzzVerdict, refused, target};
use muster_messages::operator as wire;
use muster_types::{ClusterId, LogIndex, OperatorRole, PublicKey, UnixMillis};
use prost::Message as _;

use super::{config, etcd, operators, tokens};
use crate::operations::rollouts::request::RolloutRequest;
use muster_state::command::{FoundCluster, FoundingMember, PutOperator};
use muster_state::{
    AuditActor, ClusterState, Command, CommandOutcome, Operator, TimestampedCommand, limits, view,
};

fn key(number: u8) -> PublicKey {
    PublicKey::from_bytes([number; 32])
}

fn alice() -> AuditActor {
    AuditActor::Operator(key(2).into())
}

fn founded() -> ClusterState {
    let mut state = ClusterState::default();
    let admin = OperatorRole::Admin;
    let found = FoundCluster {
        cluster_id: ClusterId::from_bytes([9; 32]),
        cluster_name: "demo".to_owned(),
        certificate: vec![1],
        founders: vec![FoundingMember {
            public_key: key(1),
            name: "cp-1".parse().expect("a node name"),
            addresses: vec!["192.0.2.1:50000".parse().expect("an address")],
        }],
        operators: vec![Operator::of_founding(key(2).into(), "alice".to_owned(), admin)],
        token: "foundingaa".parse().expect("a token id"),
        verifier: muster_pki::token::TokenVerifier::from_bytes(&[1; 64]).expect("64 bytes"),
        config_digest: [5; 32],
        rebuild_of: None,
    };
    let command = Command::FoundCluster(Box::new(found));
    let now = UnixMillis::from_millis(1_700_000_000_000);
    let outcome = state.apply(LogIndex(1), &TimestampedCommand { now, command });
    assert_eq!(outcome, CommandOutcome::Done);
    state
}

/// Prefixes a message with the number of its kind.
fn kind(number: u8, message: &impl prost::Message) -> Vec<u8> {
    [vec![number], message.encode_to_vec()].concat()
}

/// Requests of each kind.
fn seeds() -> [Vec<u8>; 15] {
    let create = wire::CreateTokenRequest {
        id: "abcdefgh27".to_owned(),
        verifier: vec![2; 64],
        roles: vec![muster_messages::hello::NodeRole::Worker.into()],
        ttl_ms: 60_000,
        uses_allowed: 1,
        node_name: "worker-1".to_owned(),
        description: "for a worker".to_owned(),
    };
    let add = wire::AddOperatorRequest {
        name: "bob".to_owned(),
        public_key: muster_types::OperatorKey::from(key(3)).to_string(),
        role: wire::access::Role::Reader.into(),
        nodes: vec!["role=worker".to_owned()],
        ttl_ms: 60_000,
    };
    let change = wire::ChangeOperatorRequest {
        name: "alice".to_owned(),
        role: wire::access::Role::Admin.into(),
        limit: Some(wire::change_operator_request::NodeLimit::default()),
        ttl_ms: Some(0),
    };
    let rollout = wire::StartRolloutRequest {
        disruption: Some(wire::Disruption {
            kind: Some(wire::disruption::Kind::RestartNode(wire::disruption::RestartNode {})),
        }),
        nodes: vec!["role=control-plane".to_owned()],
        ..wire::StartRolloutRequest::default()
    };
    [
        kind(0, &create),
        kind(1, &wire::RevokeTokenRequest { id: "foundingaa".to_owned() }),
        kind(
            2,
            &wire::RemoveNodeRequest { node: "cp-1".to_owned(), force: true, ..Default::default() },
        ),
        kind(3, &wire::EtcdClientConfigRequest { ttl_ms: 1000, ..Default::default() }),
        kind(4, &wire::ListAuditRequest { limit: 10 }),
        kind(5, &wire::EtcdDisarmRequest { corrupt_member: "cp-1".to_owned() }),
        kind(6, &add),
        kind(7, &change),
        kind(8, &rollout),
        kind(
            9,
            &wire::ApplyConfigRequest {
                files: vec![wire::ConfigFile {
                    name: "a.yaml".to_owned(),
                    text: "machine: {nodeLabels: {a: b}}".to_owned(),
                }],
                trial_ms: 60_000,
                ..Default::default()
            },
        ),
        kind(10, &wire::GetConfigRequest { version: 1, show_secrets: true, compare_with: 1 }),
        kind(11, &wire::WatchEventsRequest { after: 1, follow: true }),
        kind(12, &wire::RemoveOperatorRequest { name: "alice".to_owned() }),
        kind(13, &wire::EffectiveConfigRequest { version: 1, show_secrets: true }),
        kind(14, &wire::WatchAuditRequest { after: 1 }),
    ]
}

#[test]
fn operator_request() {
    let founded = founded();
    target("operator_request").seeds(seeds()).memory(1 << 20, 128).run(move |bytes| {
        let Some((kind, body)) = bytes.split_first() else { return refused("empty input") };
        match kind % 15 {
            0 => created(&founded, body),
            1 => read(wire::RevokeTokenRequest::decode(body), |request| {
                tokens::parse_revoke_token(&request)
                    .map(drop)
                    .map_err(|status| status.message().to_owned())
            }),
            2 => read(wire::RemoveNodeRequest::decode(body), |request| {
                founded.find(&request.node).map(drop).map_err(|refusal| refusal.message)
            }),
            3 => read(wire::EtcdClientConfigRequest::decode(body), |request| {
                let lifetime =
                    etcd::lifetime(request.ttl_ms).map_err(|s| s.message().to_owned())?;
                assert!(lifetime <= Duration::from_hours(24 * 30) && !lifetime.is_zero());
                Ok(())
            }),
            4 => read(wire::ListAuditRequest::decode(body), |request| {
                assert!(
                    view::audit(&founded, request.limit, founded.now()).entries.len()
                        <= limits::MAX_AUDIT_ENTRIES
                );
                Ok(())
            }),
            5 => read(wire::EtcdDisarmRequest::decode(body), |_| Ok(())),
            6 => read(wire::AddOperatorRequest::decode(body), |request| {
                let put = operators::parse_add_operator(alice(), request);
                put_operator(&founded, put.map_err(|status| status.message().to_owned())?)
            }),
            7 => read(wire::ChangeOperatorRequest::decode(body), |request| {
                let known = founded.operator_by_name(&request.name).ok_or("unknown")?;
                let put = operators::parse_change_operator(alice(), known, request, founded.now());
                put_operator(&founded, put.map_err(|status| status.message().to_owned())?)
            }),
            kind @ 9.. => config_or_log(&founded, kind, body),
            _ => read(wire::StartRolloutRequest::decode(body), |request| {
                let start = RolloutRequest::parse(&founded, alice(), request).map(|it| it.start);
                let planned = start.and_then(|start| founded.planned_rollout(&start));
                let planned = planned.map_err(|refusal| refusal.message)?;
                assert!(planned.nodes.len() <= founded.members().len());
                Ok(())
            }),
        }
    });
}

fn read<T>(
    decoded: Result<T, prost::DecodeError>,
    look: impl FnOnce(T) -> Result<(), String>,
) -> FuzzVerdict {
    match decoded {
        Err(error) => refused(error),
        Ok(message) => match look(message) {
            Err(why) => refused(why),
            Ok(()) => FuzzVerdict::Accepted,
        },
    }
}

/// Applies a change of an operator at the level at which the state accepts it.
fn put_operator(founded: &ClusterState, put: PutOperator) -> Result<(), String> {
    let mut state = founded.clone();
    let by = muster_pki::identity::node_id(&key(1));
    let report = muster_state::MemberReport {
        node: by,
        addresses: vec!["192.0.2.1:50000".parse().expect("an address")],
        version: muster_types::VersionText::default(),
        feature_level: Some(muster_state::OPERATOR_CHANGES),
        config_version: muster_types::ConfigVersion::FIRST,
        etcd: None,
        checkpoint: None,
        releases: std::collections::BTreeSet::new(),
    };
    let now = state.now();
    let mut apply = |index, command| {
        state.apply(LogIndex(index), &TimestampedCommand { now, command }).into_result()
    };
    apply(2, Command::Report(report)).map_err(|refusal| refusal.message)?;
    let name = put.name.clone();
    apply(3, Command::PutOperator(put)).map_err(|refusal| refusal.message)?;
    let shown = view::operator(state.operator_by_name(&name).expect("just put"), now);
    assert!(
        shown.name.len() <= limits::MAX_NAME && shown.nodes.len() <= limits::MAX_OPERATOR_NODES
    );
    Ok(())
}

/// Checks that the state bounds each token that the call accepts, or refuses it with a reason.
fn created(founded: &ClusterState, body: &[u8]) -> FuzzVerdict {
    read(wire::CreateTokenRequest::decode(body), |request| {
        let verifier = request.verifier.clone();
        let create =
            tokens::parse_create_token(alice(), request).map_err(|s| s.message().to_owned())?;
        assert_eq!(verifier, *create.verifier.to_bytes());
        let mut state = founded.clone();
        let id = create.token.clone();
        let now = state.now().saturating_add(Duration::from_millis(1));
        let command = Command::CreateToken(create);
        let stamped = TimestampedCommand { now, command };
        if let CommandOutcome::Refused(refusal) = state.apply(LogIndex(2), &stamped) {
            return Err(refusal.message);
        }
        let token = state.token(&id).expect("just created");
        let shown = view::token(&id, token, now);
        assert!(shown.description.len() <= limits::MAX_DESCRIPTION && !shown.roles.is_empty());
        Ok(())
    })
}

/// Reads a request about the configuration, the events, the audit log or the removal of an operator.
fn config_or_log(state: &ClusterState, kind: u8, body: &[u8]) -> FuzzVerdict {
    let find = |version| {
        config::find(state, muster_types::ConfigVersion(version))
            .map(drop)
            .map_err(|status| status.to_string())
    };
    let is_after = |page: Option<wire::WatchAuditReply>, after| {
        assert!(page.is_none_or(|page| page.index > after));
        Ok(())
    };
    match kind {
        9 => read(wire::ApplyConfigRequest::decode(body), |request| {
            let apply =
                config::parse_apply(alice(), request).map_err(|status| status.to_string())?;
            state.check_config(&apply, state.now()).map_err(|refusal| refusal.message)?;
            muster_config::ClusterConfig::parse(&apply.files)
                .map(drop)
                .map_err(|_| "invalid".to_owned())
        }),
        10 => read(wire::GetConfigRequest::decode(body), |request| find(request.version)),
        11 => read(wire::WatchEventsRequest::decode(body), |request| {
            is_after(view::events_after(state, LogIndex(request.after), 9), request.after)
        }),
        12 => read(wire::RemoveOperatorRequest::decode(body), |request| {
            state.operator_by_name(&request.name).map(drop).ok_or("unknown".to_owned())
        }),
        13 => read(wire::EffectiveConfigRequest::decode(body), |request| find(request.version)),
        _ => read(wire::WatchAuditRequest::decode(body), |request| {
            is_after(view::audit_after(state, LogIndex(request.after), 9), request.after)
        }),
    }
}
