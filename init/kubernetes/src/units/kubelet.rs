//! kubelet. Its directory is the usual one, `/var/lib/kubelet`, because storage drivers expect that.

use muster_types::Role;
use muster_types::kubernetes::{CONTAINERD, KUBELET};
use muster_units::supervisor::Privileges;
use muster_units::units::UnitName;
use serde_json::{Value, json};

use super::definition::{CIPHER_SUITES, Renderer, StartDependency, UnitDefinition, UnitProbe};
use crate::api::nodes::STARTUP_TAINT;
use crate::minors;
use crate::spec::KeyFile::{Authority, KubeletClient, KubeletServer};
use crate::spec::NodeSpec;

pub(super) static UNIT: UnitDefinition = UnitDefinition {
    name: UnitName::new(KUBELET),
    after: StartDependency::Unit(UnitName::new(CONTAINERD)),
    keys: &[Authority, KubeletServer, KubeletClient],
    ports: &[10248, muster_types::kubernetes::KUBELET_PORT],
    privileges: Privileges::ContainerHost,
    check: UnitProbe::Node,
    invalid_flags: &["--healthz-port=-1"],
    render,
};

/// Returns true if a kubelet that was started with the first spec needs a restart for the server certificate of the
/// second.
pub(super) fn needs_restart(minor: u32, started: &NodeSpec, current: &NodeSpec) -> bool {
    let gates = started.flags.get(KUBELET).and_then(|flags| flags.get("feature-gates"));
    // An operator may have turned the reload off.
    let mut gates = gates.into_iter().chain(&started.documents.kubelet);
    let is_default =
        gates.all(|gates| !gates.contains("ReloadKubelet") && !gates.contains("AllBeta"));
    let reloads = minors::SERVER_CERTIFICATE_RELOAD.is_in(minor) && is_default;
    !reloads && started.keys.get(KubeletServer) != current.keys.get(KubeletServer)
}

fn render(unit: &mut Renderer<'_>) {
    let (spec, host) = (unit.spec, unit.host);
    let dns =
        if spec.network.has_dns { spec.dns_address() } else { spec.network.services.host(10) };
    // For the units and `musterd`: pods together get less than the machine has.
    let (cpu, memory) = match spec.role {
        Role::ControlPlane => ("250m", "1Gi"),
        Role::Worker => ("100m", "256Mi"),
    };
    let mut config = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": {"enabled": false},
            "webhook": {"enabled": true},
            "x509": {"clientCAFile": unit.key_path(Authority)},
        },
        "authorization": {"mode": "Webhook"},
        "readOnlyPort": 0,
        "tlsCertFile": unit.key_path(KubeletServer),
        "tlsPrivateKeyFile": unit.key_path(KubeletServer),
        "tlsMinVersion": "VersionTLS12",
        "tlsCipherSuites": CIPHER_SUITES,
        "clusterDomain": spec.network.dns_domain,
        "clusterDNS": [dns],
        "resolvConf": host.resolv_conf,
        "cgroupDriver": if host.has_systemd { "systemd" } else { "cgroupfs" },
        "failSwapOn": false,
        "kubeReserved": {"cpu": cpu, "memory": memory, "pid": "2000"},
        "podPidsLimit": 16_384,
        // The default is below /usr, which may be read-only.
        "volumePluginDir": "/var/lib/kubelet/volumeplugins",
    });
    let runtime = format!("unix://{}", host.runtime_socket());
    if unit.has(minors::CONTAINER_RUNTIME_FLAG) {
        unit.flag("container-runtime", "remote");
    }
    if unit.has(minors::RUNTIME_ENDPOINT_FIELD) {
        config["containerRuntimeEndpoint"] = runtime.into();
    } else {
        unit.flag("container-runtime-endpoint", runtime);
    }
    if unit.has(minors::SECCOMP_DEFAULT_FIELD) {
        config["seccompDefault"] = true.into();
    }
    if unit.has(minors::PROFILING_HANDLER_FIELD) {
        config["enableProfilingHandler"] = false.into();
    }
    if unit.has(minors::FAIL_CGROUP_V1_FIELD) {
        config["failCgroupV1"] = false.into();
    }
    if let Some(id) = &host.provider_id {
        config["providerID"] = id.as_str().into();
    }
    if let Some(Ok(fields)) = spec.documents.kubelet.as_deref().map(serde_json::from_str) {
        merge(&mut config, fields);
    }
    unit.file(&["config"], "config.json", config);
    unit.kubeconfig(&["kubeconfig"], KubeletClient);
    unit.flag("hostname-override", &spec.name);
    unit.list("node-ip", spec.addresses());
    if !host.labels.is_empty() {
        unit.list("node-labels", host.labels.iter().map(|(key, value)| format!("{key}={value}")));
    }
    if spec.is_tainted {
        unit.flag("register-with-taints", format!("{STARTUP_TAINT}=:NoSchedule"));
    }
}

/// Merges mappings key by key. Any other value replaces.
fn merge(config: &mut Value, added: Value) {
    match added {
        Value::Object(fields) if config.is_object() => {
            for (name, value) in fields {
                merge(&mut config[name], value);
            }
        }
        value => *config = value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_added_field_leaves_the_others_of_its_mapping() {
        let mut config = json!({"kubeReserved": {"cpu": "1", "pid": "2"}, "clusterDNS": ["a"]});
        merge(
            &mut config,
            json!({"kubeReserved": {"cpu": "3"}, "clusterDNS": ["b"], "maxPods": 7}),
        );
        assert_eq!(
            config,
            json!({"kubeReserved": {"cpu": "3", "pid": "2"}, "clusterDNS": ["b"], "maxPods": 7})
        );
    }

    #[test]
    fn only_a_kubelet_that_does_not_reload_its_certificate_needs_a_restart() {
        let (mut started, mut renewed) = (NodeSpec::example(), NodeSpec::example());
        renewed.keys.insert(KubeletClient, "new".to_owned());
        assert!(!needs_restart(20, &started, &renewed));
        renewed.keys.insert(KubeletServer, "new".to_owned());
        let needed = [20, 35, 36].map(|minor| needs_restart(minor, &started, &renewed));
        assert_eq!(needed, [true, true, false]);
        let gate = "ReloadKubeletServerCertificateFile=false".to_owned();
        started.flags.insert(KUBELET, [("feature-gates".to_owned(), gate)].into());
        assert!(needs_restart(36, &started, &renewed));
    }
}
