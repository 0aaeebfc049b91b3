//! The operator call for access to Kubernetes.

use std::net::{IpAddr, SocketAddr};

use muster_config::ClusterConfig;
use muster_kubernetes::api::rbac;
use muster_kubernetes::spec::API_SERVER_NAME;
use muster_messages::operator as wire;
use muster_messages::operator::kubeconfig_request::Role;
use muster_pki::leaf::{self, CertificateProfile};
use muster_state::rotation::RotatedKey;
use muster_state::{AuditAction, ClusterState, Member};
use muster_types::UnixMillis;
use muster_types::error::chain;
use muster_types::kubernetes::API_SERVER_PORT;
use tonic::Status;

use super::OperatorContext;
use super::context::CallContext;
use super::etcd::lifetime;
use crate::config::agreed;
use crate::pki::kubernetes_keys::NOT_ENABLED;
use crate::process::clock;

impl OperatorContext {
    pub(super) async fn kubeconfig(
        &self,
        caller: &CallContext,
        request: wire::KubeconfigRequest,
    ) -> Result<wire::KubeconfigReply, Status> {
        let group = match request.role() {
            Role::Unspecified => return Err(Status::invalid_argument("no role is given")),
            Role::Admin => rbac::ADMINS,
            Role::View => rbac::VIEWERS,
        };
        let key = leaf::public_key_of_request(&request.certificate_request)
            .map_err(|error| Status::invalid_argument(chain(&error)))?;
        let lifetime = self.within_access(caller, lifetime(request.ttl_ms)?);
        let state = self.operations.current().await?;
        let authorities = state.kubernetes().and(state.authorities());
        let authority =
            &authorities.ok_or_else(|| Status::failed_precondition(NOT_ENABLED))?.kubernetes;
        let runs_here = self.node.status.get(|node| node.kubernetes.specs.is_some());
        let address = state
            .member(&self.group.me())
            .and_then(|me| me.addresses.first())
            .filter(|_| runs_here);
        let own = address.map(|own| url_of(own.ip()));
        let config = agreed::of_state(&state).unwrap_or_default();
        let shared =
            config.api_access_of(state.members().map(|one| (&one.name, one.role))).server();
        // After its demotion, a node has a certificate for its address too: that of its kubelet.
        let tls_server_name = if shared.is_none() { API_SERVER_NAME } else { "" };
        let server = shared.or(own).ok_or_else(|| {
            Status::unavailable("this node runs no API server; see `musterctl status`")
        })?;
        let operator = state
            .operator(&caller.key)
            .ok_or_else(|| Status::unauthenticated("no longer an operator"))?;
        let user = format!("muster:{}", operator.name);
        let subject = format!("user {user} in {group} for {} s", lifetime.as_secs());
        let profile = CertificateProfile::KubernetesClient {
            user,
            group: Some(group),
            node_group: None,
            lifetime,
        };
        let leaf = leaf::issue(authority, &profile, &key, clock::now())
            .map_err(|error| Status::internal(chain(&error)))?;
        let action = self
            .operations
            .record_audit(caller, AuditAction::KubernetesCertificate, &subject)
            .await?;
        action.finish(Ok(())).await?;
        Ok(wire::KubeconfigReply {
            certificate_pem: leaf.to_pem(),
            authority_pem: state.trusted_pem(RotatedKey::Authority(authority.kind())),
            tls_server_name: tls_server_name.to_owned(),
            depends_on: only_node(&state, &config, &server)
                .map_or_default(|it| it.name.to_string()),
            server,
            expires_ms: UnixMillis::from(leaf.not_after).as_millis(),
        })
    }
}

fn url_of(address: IpAddr) -> String {
    format!("https://{}", SocketAddr::new(address, API_SERVER_PORT))
}

/// Returns the node without which `server` does not answer: the only one that can have its address, or the whole control
/// plane.
fn only_node<'a>(
    state: &'a ClusterState,
    config: &ClusterConfig,
    server: &str,
) -> Option<&'a Member> {
    let can_have_it = |node: &Member| {
        let floating = config.api_access_of([(&node.name, node.role)]).floating.into_keys();
        let mut all = node.addresses.iter().map(SocketAddr::ip).chain(floating);
        all.any(|address| url_of(address) == server)
    };
    let only = |fits: &dyn Fn(&Member) -> bool| {
        let mut found = state.members().filter(|node| fits(node));
        found.next().filter(|_| found.next().is_none())
    };
    only(&can_have_it).or_else(|| only(&Member::is_control_plane))
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::{TestReplica, address, id};

    use super::*;

    #[test]
    fn a_url_depends_on_the_only_node_that_can_serve_it() {
        let depends_on = |founders, text: &str, server: &str| {
            let config = ClusterConfig::parse(&[("a.yaml".to_owned(), text.to_owned())].into());
            let state = TestReplica::founded(founders).state;
            only_node(&state, &config.unwrap(), server).map(|node| node.id)
        };
        let (floating, named) = ("https://10.9.0.5:6443", "https://api.example");
        let vip = "{machine: {network: {interfaces: [{vip: {ip: 10.9.0.5}}]}}}";
        assert_eq!(depends_on(3, "{}", &url_of(address(2).ip())), Some(id(2)));
        assert_eq!([floating, named].map(|url| depends_on(3, vip, url)), [None; 2]);
        assert_eq!([floating, named].map(|url| depends_on(1, vip, url)), [Some(id(1)); 2]);
        let name = TestReplica::founded(3).state.member(&id(3)).unwrap().name.clone();
        let patch = format!("patches: [{{match: {{name: {name}}}, patch: {vip}}}]");
        assert_eq!(depends_on(3, &patch, floating), Some(id(3)));
    }
}
