//! kube-proxy. It has no configuration file, with which it would ignore the operator's flags.

use muster_init::supervisor::Privileges;
use muster_init::units::UnitName;
use muster_types::kubernetes::PROXY;

use super::definition::{Definition, Dependency, Renderer, UnitProbe};
use crate::spec::KeyFile::{Authority, ProxyClient};

pub(super) static UNIT: Definition = Definition {
    name: UnitName::new(PROXY),
    after: Dependency::Api,
    keys: &[Authority, ProxyClient],
    ports: &[10256, 10249],
    privileges: Privileges::Inherited,
    check: UnitProbe::Http,
    read_once: None,
    render,
};

fn render(unit: &mut Renderer<'_>) {
    let spec = unit.spec;
    unit.kubeconfig(&["kubeconfig"], ProxyClient);
    unit.flag("hostname-override", &spec.name);
    unit.flag("bind-address", spec.address);
    unit.flag("cluster-cidr", spec.network.pods);
    unit.flag("proxy-mode", "iptables");
    // Leaves the size of the table to `machine.sysctls`. In a container it cannot be set.
    unit.flag("conntrack-max-per-core", 0);
}
