//! Tasks of a worker: the cluster view, its reports, the relay for operators.

use std::sync::Arc;

use muster_gossip::Gossip;

use super::{MemberRuntime, MemberTasks};
use crate::api::relay;
use crate::audit::file::{self as audit_file, AuditSource};
use crate::config::source::WorkerConfigSource;
use crate::history::witness;
use crate::membership::cluster_view::ClusterViewWatcher;
use crate::membership::report;

impl MemberRuntime {
    /// Starts a worker's tasks.
    pub(super) fn worker(self, member_tasks: &mut MemberTasks, gossip: &Gossip) {
        let MemberTasks { tasks, stop, config, .. } = member_tasks;
        let trust = self.trust_store.trust();
        let me = self.me();
        let own = self.status.reader();
        let source = WorkerConfigSource {
            endpoint: self.endpoint.clone(),
            trust: trust.clone(),
            status: self.status.reader(),
            current: config.clone(),
        };
        tasks.spawn("config", source.run(stop.clone()));
        if let Some(path) = self.prepared.config.audit.file {
            let source = AuditSource::ControlPlane(self.endpoint.clone(), trust.clone());
            tasks.spawn(
                "audit-file",
                audit_file::run(path, source, self.status.clone(), stop.clone()),
            );
        }
        let (node, trust_store) = (Arc::clone(&self.node), self.trust_store.clone());
        tasks.spawn("witness", witness::run(me, node, trust_store, stop.clone()));
        let watcher = ClusterViewWatcher {
            me,
            endpoint: self.endpoint.clone(),
            trust: trust.clone(),
            liveness: gossip.liveness(),
            trust_store: self.trust_store,
            status: self.status,
        };
        tasks.spawn("view", watcher.run(stop.clone()));
        tasks.spawn(
            "report",
            report::run_on_worker(self.endpoint, trust.clone(), own, stop.clone()),
        );
        tasks.spawn(
            "relay",
            relay::serve(self.operator_port, trust, gossip.liveness(), stop.clone()),
        );
    }
}
