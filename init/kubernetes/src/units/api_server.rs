//! kube-apiserver. It uses the etcd of its own node only, so a change of members restarts nothing.

pub(super) mod authentication;

use std::net::SocketAddr;

use muster_types::ETCD_CLIENT_PORT;
use muster_types::kubernetes::{API_SERVER, API_SERVER_PORT};
use muster_units::units::version_rules::etcd_reports_progress;
use muster_units::units::{UnitName, etcd};
use serde_json::{Value, json};

use super::authorization;
use super::definition::{Renderer, StartDependency, UnitDefinition, UnitProbe, own_user};
use crate::api::pod_security;
use crate::balancer::{SHUTDOWN_DELAY, SHUTDOWN_DELAY_FLAG};
use crate::minors;
use crate::spec::KeyFile::{
    ApiServer, ApiServerToEtcd, ApiServerToKubelet, Authority, EncryptionKeys, EtcdAuthority,
    FrontProxyAuthority, FrontProxyClient, ServiceAccountKey, ServiceAccountPublicKey,
};
use crate::spec::{API_SERVER_NAME, NodeSpec};

/// Directory of the audit log.
const AUDIT_DIR: &str = "/var/log/kube-apiserver";

pub(super) static UNIT: UnitDefinition = UnitDefinition {
    name: UnitName::new(API_SERVER),
    after: StartDependency::Unit(etcd::NAME),
    keys: &[
        Authority,
        EtcdAuthority,
        FrontProxyAuthority,
        ServiceAccountKey,
        ServiceAccountPublicKey,
        ApiServer,
        ApiServerToEtcd,
        ApiServerToKubelet,
        FrontProxyClient,
    ],
    ports: &[API_SERVER_PORT],
    privileges: own_user(API_SERVER),
    check: UnitProbe::ApiServer,
    // Before its validation it would create a certificate for any other port, and look for a default route.
    invalid_flags: &["--secure-port=0", "--advertise-address=192.0.2.1"],
    render,
};

fn render(unit: &mut Renderer<'_>) {
    let spec = unit.spec;
    unit.secure_serving(ApiServer);
    unit.flag("advertise-address", spec.address);
    unit.list("service-cluster-ip-range", spec.network.service_subnets());

    authentication::render(unit);
    authorization::render(unit);
    unit.flag("enable-admission-plugins", "NodeRestriction");
    // Drivers for networks and storage need it.
    unit.flag("allow-privileged", true);
    unit.flag(
        "service-account-issuer",
        format!("https://{API_SERVER_NAME}.{}", spec.network.dns_domain),
    );
    unit.key(&["service-account-key-file"], ServiceAccountPublicKey);
    unit.key(&["service-account-signing-key-file"], ServiceAccountKey);

    unit.key(&["kubelet-certificate-authority"], Authority);
    unit.key(&["kubelet-client-certificate", "kubelet-client-key"], ApiServerToKubelet);
    unit.flag("kubelet-preferred-address-types", "InternalIP");

    unit.key(&["requestheader-client-ca-file"], FrontProxyAuthority);
    unit.key(&["proxy-client-cert-file", "proxy-client-key-file"], FrontProxyClient);
    unit.flag("requestheader-allowed-names", "front-proxy-client");
    unit.flag("requestheader-username-headers", "X-Remote-User");
    unit.flag("requestheader-group-headers", "X-Remote-Group");
    unit.flag("requestheader-extra-headers-prefix", "X-Remote-Extra-");

    // After SIGTERM it fails `/readyz` and still serves, until every balancer has noticed.
    unit.flag(SHUTDOWN_DELAY_FLAG, format!("{}s", SHUTDOWN_DELAY.as_secs()));
    // Without one of these, open watches delay its exit by a minute. The second refuses the next request of each open
    // connection, and client-go then waits for 5 s.
    if unit.has(minors::WATCH_TERMINATION) {
        unit.flag("shutdown-watch-termination-grace-period", "1s");
    } else if unit.has(minors::SHUTDOWN_RETRY_AFTER) {
        unit.flag("shutdown-send-retry-after", true);
    }
    render_storage(unit);
    render_watch_list(unit);
    render_audit(unit);
    render_admission(unit);
}

/// Returns true if the server gets Muster's default of Pod Security in a cluster that confines pods.
pub(super) fn takes_pod_security_default(minor: u32, spec: &NodeSpec) -> bool {
    minors::POD_SECURITY.is_in(minor) && !pod_security::is_configured(spec)
}

fn render_admission(unit: &mut Renderer<'_>) {
    let plugins = unit.spec.documents.admission.iter().filter_map(|(name, text)| {
        Some(json!({"name": name, "configuration": serde_json::from_str::<Value>(text).ok()?}))
    });
    let mut plugins: Vec<_> = plugins.collect();
    if unit.spec.network.confines_pods && takes_pod_security_default(unit.minor, unit.spec) {
        let version = if unit.has(minors::POD_SECURITY_CONFIG_V1) { "v1" } else { "v1beta1" };
        let config = json!({
            "apiVersion": format!("pod-security.admission.config.k8s.io/{version}"),
            "kind": "PodSecurityConfiguration",
            // Only pods are refused. Without the warning, a Deployment would be accepted and stay empty.
            "defaults": {"enforce": "baseline", "warn": "baseline"},
            "exemptions": {"namespaces": [pod_security::EXEMPT_NAMESPACE]},
        });
        plugins.push(json!({"name": pod_security::PLUGIN, "configuration": config}));
    }
    if !plugins.is_empty() {
        let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": plugins});
        unit.file(&["admission-control-config-file"], "admission.json", config);
    }
}

fn render_storage(unit: &mut Renderer<'_>) {
    unit.flag(
        "etcd-servers",
        format!("https://{}", SocketAddr::new(unit.spec.address, ETCD_CLIENT_PORT)),
    );
    unit.key(&["etcd-cafile"], EtcdAuthority);
    unit.key(&["etcd-certfile", "etcd-keyfile"], ApiServerToEtcd);
    let keys = unit.spec.keys.get(EncryptionKeys).lines().filter_map(|line| line.split_once(' '));
    let keys: Vec<_> = keys.map(|(name, key)| json!({"name": name, "secret": key})).collect();
    let config = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        // The second provider reads a snapshot of a cluster without encryption.
        "resources": [{"resources": ["secrets"], "providers": [{"secretbox": {"keys": keys}}, {"identity": {}}]}],
    });
    unit.file(&["encryption-provider-config"], "encryption.json", config);
}

/// Turns streamed lists off for an etcd that cannot serve them, unless the operator has set the gate. With them, a watch
/// without a resource version fails (Kubernetes issue 134343).
fn render_watch_list(unit: &mut Renderer<'_>) {
    let has_gate = unit.has(minors::WATCH_LIST) && unit.has(minors::WATCH_LIST_IS_OPTIONAL);
    if !has_gate || unit.host.etcd_version.is_none_or(etcd_reports_progress) {
        return;
    }
    let given = unit.spec.flags.get(API_SERVER).and_then(|flags| flags.get("feature-gates"));
    let given = given.map_or("", String::as_str);
    let mut names = given.split(',').filter_map(|gate| gate.split_once('=')?.0.rsplit(':').next());
    if !names.any(|name| name.trim() == "WatchList") {
        // The API server rejects a mix of gates with and without this prefix.
        let prefix = if given.contains("kube:") { "kube:" } else { "" };
        unit.flag("feature-gates", format!("{prefix}WatchList=false"));
    }
}

/// Records changes and reads of secrets, without their content, unless the operator has a policy. Keeps at most 220 MB.
fn render_audit(unit: &mut Renderer<'_>) {
    let policy = json!({
        "apiVersion": "audit.k8s.io/v1",
        "kind": "Policy",
        "omitStages": ["RequestReceived"],
        "rules": [
            {
                "level": "Metadata",
                "resources": [{"resources": ["secrets", "pods/exec", "pods/attach", "pods/portforward", "pods/proxy", "services/proxy", "nodes/proxy"]}],
            },
            {"level": "None", "verbs": ["get", "list", "watch"]},
            {"level": "None", "resources": [{"group": "coordination.k8s.io"}, {"resources": ["events"]}]},
            {"level": "Metadata"},
        ],
    });
    match &unit.spec.documents.audit_policy {
        Some(given) => unit.file(&["audit-policy-file"], "audit-policy.json", given),
        None => unit.file(&["audit-policy-file"], "audit-policy.json", policy),
    }
    unit.writable = Some(AUDIT_DIR);
    unit.flag("audit-log-path", format!("{AUDIT_DIR}/audit.log"));
    unit.flag("audit-log-maxsize", 20);
    unit.flag("audit-log-maxbackup", 10);
    unit.flag("audit-log-maxage", 30);
}
