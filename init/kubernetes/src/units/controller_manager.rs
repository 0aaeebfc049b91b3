//! kube-controller-manager. It runs on every control-plane node, and elects a leader.

use muster_types::kubernetes::CONTROLLER_MANAGER;
use muster_units::units::UnitName;

use super::definition::{Renderer, StartDependency, UnitDefinition, UnitProbe, own_user};
use crate::spec::KeyFile::{self, Authority, AuthorityKey, ServiceAccountKey, SigningAuthority};

const KEYS: [KeyFile; 2] = KeyFile::of_controller(CONTROLLER_MANAGER);

pub(super) static UNIT: UnitDefinition = UnitDefinition {
    name: UnitName::new(CONTROLLER_MANAGER),
    after: StartDependency::Api,
    keys: &[Authority, SigningAuthority, AuthorityKey, ServiceAccountKey, KEYS[0], KEYS[1]],
    ports: &[10257],
    privileges: own_user(CONTROLLER_MANAGER),
    check: UnitProbe::Controller,
    invalid_flags: &["--secure-port=-1"],
    render,
};

fn render(unit: &mut Renderer<'_>) {
    unit.controller(KEYS);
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
