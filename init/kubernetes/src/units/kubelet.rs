//! kubelet. Its directory is the usual one, `/var/lib/kubelet`, because storage drivers expect that.

use muster_init::supervisor::Privileges;
use muster_init::units::UnitName;
use muster_types::Role;
use muster_types::kubernetes::{CONTAINERD, KUBELET};
use serde_json::json;

use super::definition::{CIPHER_SUITES, Definition, Dependency, Renderer, UnitProbe};
use crate::spec::KeyFile::{Authority, KubeletClient, KubeletServer};

pub(super) static UNIT: Definition = Definition {
    name: UnitName::new(KUBELET),
    after: Dependency::Unit(UnitName::new(CONTAINERD)),
    keys: &[Authority, KubeletServer, KubeletClient],
    ports: &[10248, 10250],
    privileges: Privileges::ContainerHost,
    check: UnitProbe::Node,
    // Since 1.32 it reads the file again, but not for clients that connect by address, as the API server does.
    read_once: Some(KubeletServer),
    render,
};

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
    if unit.minor < 27 {
        unit.flag("container-runtime", "remote");
        unit.flag("container-runtime-endpoint", runtime);
    } else {
        config["containerRuntimeEndpoint"] = runtime.into();
        config["seccompDefault"] = true.into();
    }
    if unit.minor >= 21 {
        config["enableProfilingHandler"] = false.into();
    }
    if unit.minor >= 31 {
        config["failCgroupV1"] = false.into();
    }
    unit.file(&["config"], "config.json", config);
    unit.kubeconfig(&["kubeconfig"], KubeletClient);
    unit.flag("hostname-override", &spec.name);
    unit.list("node-ip", spec.addresses());
}
