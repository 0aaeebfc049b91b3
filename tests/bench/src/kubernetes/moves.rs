//! Applications with one replica on a machine that dies: the time until they answer from another one.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use muster_tests::database::Database;
use muster_tests::lab::inside;
use muster_tests::service_load::{ask, until_served_by};
use muster_tests::{LabHost, eventually};
use serde_json::json;
use tokio::time::{sleep, timeout};

/// More than Kubernetes needs to notice the loss and to end the pods' tolerations.
pub(super) const PATIENCE: Duration = Duration::from_mins(7);

/// Time limit of one request, and the pause after it.
const ATTEMPT: Duration = Duration::from_millis(100);

/// The Services of a Deployment and of the database.
pub(super) struct SingleReplicas([SocketAddr; 2]);

impl SingleReplicas {
    pub(super) fn deploy(
        kubectl: impl Fn(&str) -> Result<String>,
        database: &Database,
        client: &LabHost,
        victim: &LabHost,
    ) -> Result<Self> {
        let name = victim.name();
        let on_victim =
            json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [name]});
        let preferred = json!([{"weight": 100, "preference": {"matchExpressions": [on_victim]}}]);
        let affinity =
            json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}});
        let change = json!({"spec": {"replicas": 1, "template": {"spec": {"affinity": affinity}}}});
        let server = "--image=muster.internal/busybox:1 --replicas=0 -- httpd -f -p 8080 -h /etc";
        kubectl(&format!("create deployment web-one {server}"))?;
        kubectl(&format!("patch deployment web-one -p {change}"))?;
        kubectl("expose deployment web-one --port=80 --target-port=8080")?;
        kubectl(&format!("apply -f {}", database.manifest(name)?.display()))?;
        let service = |application: &str| {
            let address =
                kubectl(&format!("get service {application} -o jsonpath={{.spec.clusterIP}}"))?;
            let service = SocketAddr::new(address.trim().parse()?, 80);
            until_served_by(client, service, 1)?;
            let line = format!("get pods -l app={application} -o jsonpath={{..nodeName}}");
            let node = eventually("its node", || kubectl(&line))?;
            ensure!(node == name, "{application} runs on {node}");
            Ok(service)
        };
        Ok(Self([service("web-one")?, service("web-db")?]))
    }

    /// Returns the time from `cut` until each answers again; `None` for one that has not within [`PATIENCE`].
    pub(super) fn until_answers(
        &self,
        client: &LabHost,
        cut: Instant,
    ) -> Result<[Option<Duration>; 2]> {
        let first_answer = async |service| {
            while cut.elapsed() < PATIENCE {
                let answer = timeout(ATTEMPT, ask(service)).await.map_err(|late| anyhow!(late));
                if answer.flatten().is_ok() {
                    return Some(cut.elapsed());
                }
                sleep(ATTEMPT).await;
            }
            None
        };
        let [deployment, database] = self.0;
        inside(client, async || {
            Ok(tokio::join!(first_answer(deployment), first_answer(database)).into())
        })
    }
}
