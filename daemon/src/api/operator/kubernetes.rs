//! The operator call for access to Kubernetes.

use std::net::SocketAddr;

use muster_kubernetes::api::rbac;
use muster_messages::operator as wire;
use muster_messages::operator::kubeconfig_request::Role;
use muster_pki::leaf::{self, CertificateProfile};
use muster_state::AuditAction;
use muster_state::rotation::RotatedKey;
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
        let own =
            address.map(|own| format!("https://{}", SocketAddr::new(own.ip(), API_SERVER_PORT)));
        let shared = agreed::of_state(&state).ok().and_then(|config| {
            config.api_access_of(state.members().map(|one| (&one.name, one.role))).server()
        });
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
            server,
            expires_ms: UnixMillis::from(leaf.not_after).as_millis(),
        })
    }
}
