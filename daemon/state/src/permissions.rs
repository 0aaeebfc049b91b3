//! The check that an operator may make a call ([`ClusterState::authorize`]).
//!
//! The roles and the scope of each call are the options `access` and `scope` in
//! proto/messages/proto/muster/operator/v1/operator.proto. The check runs before each call and while a
//! stream is open (daemon/src/api/operator/access.rs), again on a node that answers a forwarded call
//! (daemon/src/api/node/mod.rs), and once more when an operator's command is applied.

use muster_messages::OperatorMethod;
use muster_messages::operator::Scope;
use muster_types::{NodeId, OperatorKey, OperatorRole, UnixMillis};

use super::{AuditActor, ClusterState, CommandRefusal, Operator, RefusalKind};

/// Returns true if an operator of this role may make this call.
pub fn allowed(role: OperatorRole, call: OperatorMethod) -> bool {
    call.roles().contains(&role.into())
}

/// A call that the caller may not make.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthorizationError {
    #[error(
        "{key} is not an operator of this cluster; an admin adds it with `musterctl operator add`"
    )]
    UnknownOperator { key: OperatorKey },
    #[error(
        "the access of operator {name} has expired; an admin extends it with `musterctl operator change \
         {name} --expires DURATION`"
    )]
    Expired { name: String },
    #[error("operator {name} has the role {role}, which may not call {}; ask an admin", .call.as_str())]
    RoleForbids { name: String, role: OperatorRole, call: OperatorMethod },
    #[error(
        "operator {name} is limited to {nodes}, and {} is about the whole cluster; ask an admin",
        .call.as_str()
    )]
    ClusterForbidden { name: String, nodes: String, call: OperatorMethod },
    #[error(
        "operator {name} is limited to {nodes} and may not call {} about another node; ask an admin",
        .call.as_str()
    )]
    NodeForbidden { name: String, nodes: String, call: OperatorMethod },
    #[error("operator {name} has the role {role}; only an admin may read {what}")]
    SecretForbidden { name: String, role: OperatorRole, what: String },
    #[error(
        "operator {name} is limited to some nodes; only an admin for all nodes may read {what}"
    )]
    ClusterSecretForbidden { name: String, what: String },
}

impl From<AuthorizationError> for CommandRefusal {
    fn from(error: AuthorizationError) -> Self {
        Self::new(RefusalKind::NotAllowed, error.to_string())
    }
}

impl ClusterState {
    /// Checks that the key is an operator's that may make the call at this time. `node`: the node that a
    /// call of [`Scope::Node`] is about; `None` for an unknown one.
    pub fn authorize(
        &self,
        key: &OperatorKey,
        call: OperatorMethod,
        node: Option<&NodeId>,
        now: UnixMillis,
    ) -> Result<&Operator, AuthorizationError> {
        let operator =
            self.operator(key).ok_or(AuthorizationError::UnknownOperator { key: *key })?;
        let name = || operator.name.clone();
        if operator.is_expired(now) {
            return Err(AuthorizationError::Expired { name: name() });
        }
        if !allowed(operator.role, call) {
            let role = operator.role;
            return Err(AuthorizationError::RoleForbids { name: name(), role, call });
        }
        let nodes = || {
            let nodes: Vec<_> = operator.nodes.iter().map(ToString::to_string).collect();
            nodes.join(", ")
        };
        let is_own = || {
            let node = node.and_then(|node| self.member(node));
            node.is_some_and(|node| operator.may_call_about(node))
        };
        match call.scope() {
            _ if !operator.is_limited() => Ok(operator),
            Scope::Read => Ok(operator),
            Scope::Node if is_own() => Ok(operator),
            Scope::Node => {
                Err(AuthorizationError::NodeForbidden { name: name(), nodes: nodes(), call })
            }
            Scope::Cluster | Scope::Unspecified => {
                Err(AuthorizationError::ClusterForbidden { name: name(), nodes: nodes(), call })
            }
        }
    }

    /// Checks that an operator whose call is authorized may read secrets with it: those of the call's node
    /// ([`Scope::Node`]), or of the cluster. `what` names them in the error.
    pub fn authorize_secret(
        &self,
        key: &OperatorKey,
        scope: Scope,
        what: &str,
    ) -> Result<(), AuthorizationError> {
        let operator =
            self.operator(key).ok_or(AuthorizationError::UnknownOperator { key: *key })?;
        let (name, role, what) = (operator.name.clone(), operator.role, what.to_owned());
        if role != OperatorRole::Admin {
            return Err(AuthorizationError::SecretForbidden { name, role, what });
        }
        if scope != Scope::Node && operator.is_limited() {
            return Err(AuthorizationError::ClusterSecretForbidden { name, what });
        }
        Ok(())
    }

    /// Checks the author of a command. Members and the cluster's controllers need no role.
    pub(super) fn authorize_actor(
        &self,
        by: &AuditActor,
        call: OperatorMethod,
    ) -> Result<(), CommandRefusal> {
        match by.operator() {
            Some(key) => Ok(self.authorize(key, call, None, self.now()).map(drop)?),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::access;

    use super::*;

    const ROLES: [OperatorRole; 5] = [
        OperatorRole::Admin,
        OperatorRole::Operator,
        OperatorRole::Reader,
        OperatorRole::Backup,
        OperatorRole::Shutdown,
    ];

    #[test]
    fn every_role_may_make_exactly_the_calls_that_the_contract_allows() {
        let roles = [
            access::Role::Admin,
            access::Role::Operator,
            access::Role::Reader,
            access::Role::Backup,
            access::Role::Shutdown,
        ];
        for call in OperatorMethod::ALL {
            for (role, of_contract) in ROLES.into_iter().zip(roles) {
                let expected = call.roles().contains(&of_contract);
                assert_eq!(allowed(role, *call), expected, "{role} {}", call.as_str());
            }
        }
    }

    #[test]
    fn the_roles_differ_as_the_guide_says() {
        for call in OperatorMethod::ALL {
            assert!(allowed(OperatorRole::Admin, *call), "admin {}", call.as_str());
            let [reader, operator] =
                [OperatorRole::Reader, OperatorRole::Operator].map(|role| allowed(role, *call));
            assert!(operator || !reader, "reader, but not operator: {}", call.as_str());
        }
        for call in [
            OperatorMethod::RemoveNode,
            OperatorMethod::CreateToken,
            OperatorMethod::RevokeToken,
            OperatorMethod::EtcdClientConfig,
            OperatorMethod::Kubeconfig,
            OperatorMethod::AddOperator,
            OperatorMethod::ChangeOperator,
            OperatorMethod::RemoveOperator,
        ] {
            for role in &ROLES[1..] {
                assert!(!allowed(*role, call), "{role} {}", call.as_str());
            }
        }
    }

    #[test]
    fn the_role_for_a_ups_may_only_shut_down_and_needs_its_feature_level() {
        let calls =
            OperatorMethod::ALL.iter().filter(|call| allowed(OperatorRole::Shutdown, **call));
        assert!(calls.eq(&[OperatorMethod::Version, OperatorMethod::ShutDownCluster]));
        let add = crate::Command::PutOperator(crate::command::PutOperator {
            public_key: crate::fixtures::operator_key(9),
            name: "ups".to_owned(),
            role: OperatorRole::Shutdown,
            nodes: [].into(),
            ttl: None,
            replaces: None,
            by: crate::fixtures::by(crate::fixtures::ADMIN),
        });
        let cluster = crate::tests::key_holders::cluster;
        assert_eq!(cluster(6).refused(add.clone()).kind, RefusalKind::NotEnabled);
        cluster(7).done(add);
    }

    const GUIDE: &str = "../../docs/reference/roles.md";
    const REGENERATE: &str = "MUSTER_BLESS=1 cargo test --workspace --lib permissions";

    /// The table of calls, roles and scopes in the guide.
    fn table() -> String {
        let mut text =
            "| call | admin | operator | reader | backup | shutdown | limited to nodes |\n\
                        |---|---|---|---|---|---|---|\n"
                .to_owned();
        for call in OperatorMethod::ALL {
            let marks = ROLES.map(|role| if allowed(role, *call) { "yes" } else { "" });
            let limited = match call.scope() {
                Scope::Read => "yes",
                Scope::Node => "its nodes",
                Scope::Cluster | Scope::Unspecified => "",
            };
            let row = format!("| `{}` | {} | {limited} |\n", call.as_str(), marks.join(" | "));
            text.push_str(&row);
        }
        text
    }

    #[test]
    fn the_guide_has_the_roles_of_every_call() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(GUIDE);
        let found = std::fs::read_to_string(&path).unwrap();
        let (begin, end) = ("<!-- begin calls: generated -->\n", "<!-- end calls -->");
        let (before, rest) = found.split_once(begin).expect("the table of calls");
        let (_, after) = rest.split_once(end).expect("the end of the table");
        let expected = format!("{before}{begin}\n{}\n{end}{after}", table());
        if found != expected && std::env::var_os("MUSTER_BLESS").is_some() {
            std::fs::write(&path, &expected).unwrap();
            return;
        }
        assert!(found == expected, "{GUIDE} differs from operator.proto; run `{REGENERATE}`");
    }
}
