//! The API server's authorizers: Node and RBAC, and before them the denial of revoked certificates.
//!
//! Kubernetes has no authorizer that only denies. So a webhook that nothing can answer gets the requests of revoked
//! certificates, and its failure denies them, with status 500. No other request calls it.

use muster_types::kubernetes::API_SERVER;
use serde_json::{Value, json};

use super::definition::Renderer;
use crate::host::RUN_DIR;
use crate::minors::{AUTHORIZATION_CONFIG, AUTHORIZATION_CONFIG_V1};
use crate::spec::{NODE_GROUP_PREFIX, RevokedClient};

/// No process can listen on port 0. The path appears in the error that the client gets.
const NOWHERE: &str = "https://127.0.0.1:0/this-node-was-removed-from-the-cluster";

const KUBECONFIG: &str = "revoked.kubeconfig";

/// Clients in one condition. CEL parses at most 100,000 characters.
const MAX_CLIENTS: usize = 512;

/// Path of the file that the API server reloads.
pub(super) fn path() -> String {
    format!("{RUN_DIR}/{API_SERVER}/authorization.json")
}

pub(super) fn render(unit: &mut Renderer<'_>) {
    let gates = unit.spec.flags.get(API_SERVER).and_then(|flags| flags.get("feature-gates"));
    let is_gated = gates.is_some_and(|gates| {
        ["StructuredAuthorizationConfiguration=false", "AllBeta=false"]
            .iter()
            .any(|off| gates.contains(off))
    });
    if !unit.has(AUTHORIZATION_CONFIG) || is_gated && !unit.has(AUTHORIZATION_CONFIG_V1) {
        unit.flag("authorization-mode", "Node,RBAC");
        return;
    }
    unit.flag("authorization-config", path());
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "nowhere", "cluster": {"server": NOWHERE}}],
        "contexts": [{"name": "nowhere", "context": {"cluster": "nowhere"}}],
        "current-context": "nowhere",
    });
    unit.file(&[], KUBECONFIG, kubeconfig);
}

/// Returns the content of [`path`]. It has no webhook while nothing is revoked: `kubectl auth can-i --list` warns of one.
pub(super) fn configuration(minor: u32, revoked: &[RevokedClient]) -> Value {
    let denials = revoked.chunks(MAX_CLIENTS).enumerate().map(|(number, clients)| {
        json!({
            "type": "Webhook",
            "name": format!("removed-nodes-{number}"),
            "webhook": {
                "timeout": "1s",
                "failurePolicy": "Deny",
                "subjectAccessReviewVersion": "v1",
                "matchConditionSubjectAccessReviewVersion": "v1",
                "matchConditions": [{"expression": condition(clients)}],
                "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": format!("{RUN_DIR}/{API_SERVER}/{KUBECONFIG}")},
            },
        })
    });
    let usual = [json!({"type": "Node", "name": "node"}), json!({"type": "RBAC", "name": "rbac"})];
    let version = if AUTHORIZATION_CONFIG_V1.is_in(minor) { "v1" } else { "v1beta1" };
    json!({
        "apiVersion": format!("apiserver.config.k8s.io/{version}"),
        "kind": "AuthorizationConfiguration",
        "authorizers": denials.chain(usual).collect::<Vec<_>>(),
    })
}

/// Returns a CEL expression. A JSON list of strings is one of CEL.
fn condition(clients: &[RevokedClient]) -> String {
    let (mut groups, mut users) = (Vec::new(), Vec::new());
    for client in clients {
        match client {
            RevokedClient::Node(node) => groups.push(format!("{NODE_GROUP_PREFIX}{node}")),
            RevokedClient::UserWithoutNode(user) => users.push(user),
        }
    }
    let (groups, users) = (json!(groups), json!(users));
    format!(
        "request.groups.exists(g, g.startsWith('{NODE_GROUP_PREFIX}')) \
         ? request.groups.exists(g, g in {groups}) : request.user in {users}"
    )
}
