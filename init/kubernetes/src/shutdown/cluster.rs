//! The end of a node's pods when the whole cluster goes down. They stay in their Services, because other nodes may still
//! write to them. Each step ends in its time, and returns what went wrong.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures::future::join_all;
use muster_kubernetes_objects::Pod;
use muster_types::error::chain;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::warn;

use super::containers::{self, LateContainers, MIN_GRACE, POD_NAME, POD_UID};
use super::volumes::{MountTable, Volume, VolumeKind};
use crate::api::KubernetesApiClient;
use crate::cri::{Container, ContainerClient};
use crate::runtime::ContainerRuntime;
use crate::spec::{KeyFile, SpecReceiver};

/// Parts of a step's time after which its containers have ended, and its late ones. The rest is for the disks.
const SHARES: [f32; 2] = [0.6, 0.8];

/// Time from the end of a grace period until the runtime reports the kill.
const KILL_TIME: Duration = Duration::from_secs(3);

/// Time limit for giving up a volume. It may come on top of a step's time.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause before a runtime is asked again. It may be starting.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The pods of this node. kubelet must have ended: it would start them again.
#[derive(Debug)]
pub struct NodePods {
    socket: String,
    late: LateContainers,
}

impl NodePods {
    /// Asks the API for the sidecars and the critical pods. Without its answer in `limit`, they stop with the others.
    pub async fn list(specs: &SpecReceiver, runtime: &ContainerRuntime, limit: Duration) -> Self {
        let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}", specs.borrow().name);
        let mut kubelet = KubernetesApiClient::local(specs, KeyFile::KubeletClient);
        let mut late = LateContainers::default();
        match timeout(limit, Box::pin(kubelet.list(&path, |pod: Pod| late.add(&pod)))).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => warn!(error = chain(&error), "cannot list the pods"),
            Err(_) => warn!("cannot list the pods: Kubernetes has not answered in time"),
        }
        Self { socket: runtime.socket.clone(), late }
    }

    /// Stops the pods that use a volume of this kind, and unmounts those volumes.
    pub async fn release(&self, kind: VolumeKind, time: Duration) -> Vec<String> {
        let end = Instant::now() + time;
        let find = move || MountTable::read().map(|it| (it.clients(kind), it.volumes(kind)));
        let (pods, volumes) = match on_thread(end.max(soon()), find).await {
            Ok(found) => found,
            Err(error) => return vec![format!("cannot read the mounts: {error}")],
        };
        let mut problems = Vec::new();
        if !pods.is_empty() {
            problems = self.stop(Some(&pods), time).await;
        }
        let unmounts = volumes.into_iter().map(|volume| unmount(volume, end));
        problems.extend(join_all(unmounts).await.into_iter().flatten());
        problems
    }

    /// Stops every container that is left, and writes the caches of the local disks.
    pub async fn stop_rest(&self, time: Duration) -> Vec<String> {
        let end = Instant::now() + time;
        let mut problems = self.stop(None, time).await;
        let disks = match on_thread(end, || MountTable::read().map(|it| it.local())).await {
            Ok(disks) => disks,
            Err(error) => {
                problems.push(format!("cannot read the mounts: {error}"));
                return problems;
            }
        };
        let syncs = disks.into_iter().map(async |disk| {
            let source = disk.source.clone();
            let error = on_thread(end, move || disk.sync()).await.err()?;
            Some(format!("cannot sync {source}: {error}"))
        });
        problems.extend(join_all(syncs).await.into_iter().flatten());
        problems
    }

    /// Stops the containers of these pods; `None` stands for all.
    async fn stop(&self, pods: Option<&BTreeSet<String>>, time: Duration) -> Vec<String> {
        let ends = SHARES.map(|share| Instant::now() + time.mul_f32(share));
        let (client, mut running) = match self.running(ends[0]).await {
            Ok(found) => found,
            Err(error) => return vec![format!("cannot stop the pods: {}", chain(&error))],
        };
        if let Some(pods) = pods {
            running.retain(|one| one.labels.get(POD_UID).is_some_and(|uid| pods.contains(uid)));
        }
        let (last, first): (Vec<_>, Vec<_>) = running.iter().partition(|it| self.late.contains(it));
        let mut problems = Vec::new();
        for (group, end) in [first, last].into_iter().zip(ends) {
            let stops = group.into_iter().map(|one| stop_container(&client, one, end));
            problems.extend(join_all(stops).await.into_iter().flatten());
        }
        problems
    }

    async fn running(&self, end: Instant) -> io::Result<(ContainerClient, Vec<Container>)> {
        loop {
            let listed = timeout_at(end.max(soon()), async {
                let client = ContainerClient::connect(&self.socket).await?;
                client.running().await.map(|running| (client, running))
            });
            match Box::pin(listed).await? {
                Err(_) if Instant::now() + RETRY_PAUSE < end => sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
    }
}

fn soon() -> Instant {
    Instant::now() + ABANDON_TIMEOUT
}

async fn stop_container(client: &ContainerClient, one: &Container, end: Instant) -> Option<String> {
    let begun = Instant::now();
    let limit = end.saturating_duration_since(begun).saturating_sub(KILL_TIME);
    let stopped = timeout_at(end, Box::pin(containers::stop(client, one, limit, &[]))).await;
    let why = match stopped {
        Ok(true) if begun.elapsed() < limit.max(MIN_GRACE) => return None,
        Ok(true) => "was killed, because the time was over",
        Ok(false) | Err(_) => "has not ended",
    };
    let pod = one.labels.get(POD_NAME).map_or("", String::as_str);
    Some(format!("a container of the pod {pod} {why}"))
}

async fn unmount(volume: Volume, end: Instant) -> Option<String> {
    let (source, orderly) = (volume.source.clone(), volume.clone());
    let error = on_thread(end, move || orderly.unmount()).await.err()?;
    if let Err(error) = on_thread(soon(), move || volume.abandon()).await {
        warn!(source, error = chain(&error), "cannot detach a volume");
    }
    Some(format!("the volume {source} may have lost data: cannot unmount it: {error}"))
}

/// Runs `work`, which may never end. The runtime would wait for a blocking task of its own when `musterd` stops.
async fn on_thread<T: Send + 'static>(
    end: Instant,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || sender.send(work()).ok())?;
    timeout_at(end, result).await?.map_err(io::Error::other)?
}
