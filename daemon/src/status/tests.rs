use std::sync::Arc;
use std::time::Duration;

use muster_kubernetes::spec::NodeSpec;
use muster_types::Role;
use muster_units::units::{UnitHealth, UnitName, UnitPhase, UnitStatus, etcd};
use tokio::sync::watch;

use super::readiness::{RaftReadiness, ReadinessInputs, waiting_for};
use super::*;

fn running(health: UnitHealth) -> PublishedUnit {
    let status = UnitStatus { phase: UnitPhase::Running, health, ..UnitStatus::STOPPED };
    PublishedUnit { status, ..PublishedUnit::STOPPED }
}

/// A member whose etcd is healthy.
fn member() -> StatusWriter {
    let status = StatusWriter::new(None, Vec::new());
    status.set_member();
    status.register_unit(etcd::NAME).publish(running(UnitHealth::Healthy));
    status
}

fn inputs(role: Role, status: &StatusWriter) -> ReadinessInputs {
    let raft = RaftReadiness { stuck_for: None, has_live_leader: true, founded: true, votes: true };
    ReadinessInputs {
        is_history_open: false,
        role,
        node: status.reader().get(NodeStatus::clone),
        has_certificate: true,
        raft: (role == Role::ControlPlane).then_some(raft),
    }
}

fn ready() -> ReadinessInputs {
    inputs(Role::ControlPlane, &member())
}

#[test]
fn a_node_with_everything_waits_for_nothing() {
    assert_eq!(waiting_for(&ready()), None);
    let worker = StatusWriter::new(None, Vec::new());
    worker.set_member();
    assert!(waiting_for(&inputs(Role::Worker, &worker)).unwrap().contains("reply"));
    worker.set_clock_problem(Some("the right time".to_owned()));
    assert_eq!(waiting_for(&inputs(Role::Worker, &worker)).unwrap(), "the right time");
    worker.set_connected(true);
    assert_eq!(waiting_for(&inputs(Role::Worker, &worker)), None);
}

#[test]
fn a_skipped_scrub_keeps_the_result_of_the_one_before() {
    let status = member();
    for (check, is_ready) in
        [(LogCheck::Damaged("a bit".to_owned()), false), (LogCheck::Intact, true)]
    {
        status.set_log_check(check);
        status.set_log_check(LogCheck::NotChecked);
        assert_eq!(waiting_for(&inputs(Role::ControlPlane, &status)).is_none(), is_ready);
    }
}

#[test]
fn the_first_missing_thing_is_named_not_what_follows_from_it() {
    let mut inputs = ready();
    inputs.raft = None;
    assert!(waiting_for(&inputs).unwrap().contains("leader"));
    inputs.raft = Some(RaftReadiness {
        stuck_for: Some(Duration::from_secs(3)),
        has_live_leader: false,
        founded: true,
        votes: false,
    });
    assert!(waiting_for(&inputs).unwrap().starts_with("its disk"));
    inputs.node.stage = NodeLifecycleStage::Forming { waiting_for: Some("2 more".to_owned()) };
    assert_eq!(waiting_for(&inputs).unwrap(), "2 more");
    inputs.node.port_problem = Some("TCP port".to_owned());
    assert_eq!(waiting_for(&inputs).unwrap(), "TCP port");
    inputs.node.log_damage = Some("a bit".to_owned());
    assert!(waiting_for(&inputs).unwrap().contains("do not restart it; run `musterctl"));
    inputs.node.stage = NodeLifecycleStage::Removed;
    assert!(waiting_for(&inputs).unwrap().contains("was removed from the cluster"));
}

#[test]
fn a_unit_s_own_reason_is_passed_on() {
    let with_etcd = |unit: PublishedUnit| {
        let mut inputs = ready();
        inputs.node.units.insert(etcd::NAME, unit);
        inputs
    };
    let backing_off = UnitStatus {
        phase: UnitPhase::BackingOff,
        last_error: Some("disk is full".to_owned()),
        ..UnitStatus::STOPPED
    };
    let published = PublishedUnit { status: backing_off, ..PublishedUnit::STOPPED };
    assert_eq!(waiting_for(&with_etcd(published)).unwrap(), "etcd to restart: disk is full");
    let blocked =
        PublishedUnit { blocked: Some("its turn".to_owned()), ..running(UnitHealth::Healthy) };
    assert_eq!(waiting_for(&with_etcd(blocked)).unwrap(), "its turn");
}

/// A new unit is its folder in `muster_units::units` and the line that registers it.
#[test]
fn a_registered_unit_is_waited_for_without_another_line() {
    let status = member();
    assert_eq!(waiting_for(&inputs(Role::ControlPlane, &status)), None);
    let kubelet = status.register_unit(UnitName::new("kubelet"));
    assert_eq!(waiting_for(&inputs(Role::ControlPlane, &status)).unwrap(), "kubelet to start");
    kubelet.publish(running(UnitHealth::Waiting("no container runtime".to_owned())));
    let waits = waiting_for(&inputs(Role::ControlPlane, &status)).unwrap();
    assert_eq!(waits, "kubelet: no container runtime");
    kubelet.publish(running(UnitHealth::Healthy));
    assert_eq!(waiting_for(&inputs(Role::ControlPlane, &status)), None);
}

/// The bug: a node was ready while its DNS answered SERVFAIL for every service.
#[test]
fn dns_without_the_services_is_waited_for_but_hides_no_unit() {
    let status = member();
    status.set_kubernetes_specs(watch::channel(Arc::new(NodeSpec::example())).1);
    status.set_kubernetes_waiting(BuiltinKubernetesService::DnsZone, Some("DNS"));
    let server = status.register_unit(UnitName::new("kube-apiserver"));
    let condition = || waiting_for(&inputs(Role::ControlPlane, &status)).unwrap();
    assert_eq!(condition(), "kube-apiserver to start");
    server.publish(running(UnitHealth::Healthy));
    assert_eq!(condition(), "DNS");
}

#[test]
fn readers_are_notified_of_changes_only() {
    let status = StatusWriter::new(None, Vec::new());
    let etcd = status.register_unit(etcd::NAME);
    let mut reader = status.reader();
    etcd.publish(PublishedUnit::STOPPED);
    status.set_connected(false);
    status.set_waiting_for(Some("its tasks to start".to_owned()));
    assert!(!reader.node.has_changed().unwrap());
    status.set_waiting_for(None);
    assert!(reader.node.has_changed().unwrap());
    reader.get_and_update(|_| ());
    etcd.publish(running(UnitHealth::Unknown));
    assert!(reader.node.has_changed().unwrap());
}

/// The bug: etcd's relay went on dialling from the former one.
#[test]
fn a_new_local_address_is_a_change_although_the_announced_one_stays() {
    let status = member();
    let at = |last| OwnAddresses { local: [10, 0, 0, last].into(), announced: Vec::new() };
    status.set_addresses(&at(1));
    let mut addresses = status.reader().addresses();
    addresses.mark_unchanged();
    status.set_addresses(&at(2));
    assert!(addresses.has_changed().unwrap());
}
