//! kube-controller-manager and kube-scheduler. Each runs on every control-plane node, and elects a leader.

use muster_init::units::UnitName;
use muster_types::kubernetes::{CONTROLLER_MANAGER, SCHEDULER};

use super::definition::{Definition, Dependency, Renderer, UnitProbe, own_user};
use crate::spec::KeyFile::{self, Authority, AuthorityKey, ServiceAccountKey, SigningAuthority};

const MANAGER_KEYS: [KeyFile; 2] = KeyFile::of_controller(CONTROLLER_MANAGER);
const SCHEDULER_KEYS: [KeyFile; 2] = KeyFile::of_controller(SCHEDULER);

pub(super) static CONTROLLER_MANAGER_UNIT: Definition = Definition {
    name: UnitName::new(CONTROLLER_MANAGER),
    after: Dependency::Api,
    keys: &[
        Authority,
        SigningAuthority,
        AuthorityKey,
        ServiceAccountKey,
        MANAGER_KEYS[0],
        MANAGER_KEYS[1],
    ],
    ports: &[10257],
    privileges: own_user(CONTROLLER_MANAGER),
    check: UnitProbe::Controller,
    render: render_controller_manager,
};

pub(super) static SCHEDULER_UNIT: Definition = Definition {
    name: UnitName::new(SCHEDULER),
    after: Dependency::Api,
    keys: &[Authority, SCHEDULER_KEYS[0], SCHEDULER_KEYS[1]],
    ports: &[10259],
    privileges: own_user(SCHEDULER),
    check: UnitProbe::Controller,
    render: |unit| render_common(unit, SCHEDULER_KEYS),
};

fn render_common(unit: &mut Renderer<'_>, [server, client]: [KeyFile; 2]) {
    unit.secure_serving(server);
    unit.flag("bind-address", "127.0.0.1");
    unit.kubeconfig(
        &["kubeconfig", "authentication-kubeconfig", "authorization-kubeconfig"],
        client,
    );
    // The authority of clients is given, so the start need not wait for the API server to publish it.
    unit.flag("authentication-skip-lookup", true);
    if unit.minor < 23 {
        // Otherwise it serves plain HTTP on all addresses.
        unit.flag("port", 0);
    }
}

fn render_controller_manager(unit: &mut Renderer<'_>) {
    render_common(unit, MANAGER_KEYS);
    unit.key(&["root-ca-file"], Authority);
    unit.key(&["cluster-signing-cert-file"], SigningAuthority);
    unit.key(&["cluster-signing-key-file"], AuthorityKey);
    unit.key(&["service-account-private-key-file"], ServiceAccountKey);
    unit.flag("use-service-account-credentials", true);
    // It creates an account and a token for each of its controllers first. At the default of 20 requests a second, no
    // node gets a subnet for some seconds. The API server's own limits protect that.
    unit.flag("kube-api-qps", 100);
    unit.flag("kube-api-burst", 200);
    unit.flag("allocate-node-cidrs", true);
    unit.list("cluster-cidr", unit.spec.network.pod_subnets());
    unit.list("service-cluster-ip-range", unit.spec.network.service_subnets());
    unit.flag("terminated-pod-gc-threshold", 1000);
    // It creates the default directory if that is missing, which its user may not.
    let plugins = "/run/muster/flex-volume";
    unit.writable = Some(plugins);
    unit.flag("flex-volume-plugin-dir", plugins);
}
