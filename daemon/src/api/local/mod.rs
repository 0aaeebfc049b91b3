//! Operators' calls about this node, which it answers itself, in either role. They come from the
//! operator API of this node, or from another one over the node API. The caller's role was checked
//! before. Only a dry run of flags, and the calls about images and debug containers, run a program.

mod debug;
mod disks;
mod dry_run;
mod files;
#[cfg(test)]
mod fuzz;
mod images;
mod journal;
mod kernel_log;
mod kubernetes;
mod logs;
mod node_file;
mod probe;
mod recovery;
mod reply;
mod shutdown;
mod units;

use std::sync::Arc;

use futures::future::BoxFuture;
use muster_kubernetes::preflight;
use muster_messages::{OperatorMethod, operator as wire};
use muster_os::paths::is_muster_os;
use muster_services::BoxStream;
use muster_types::error::chain;
use muster_types::kubernetes::{CONTAINERD, KUBELET};
use muster_units::units::UnitName;
use muster_units::units::version_rules::containerd_warning;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

pub use reply::ReplyStream;

use crate::disruption::participant::Participant;
use crate::health::node_status;
use crate::operations::LocalCalls;
use crate::status::LocalNode;
use probe::ProbeLimiter;
use reply::{blocking, streamed, unary};

/// Answers the calls about this node.
#[derive(Debug)]
pub struct NodeCalls {
    pub(super) node: Arc<LocalNode>,
    pub(super) participant: Arc<Participant>,
    /// Permits of open streams.
    streams: Arc<Semaphore>,
    probes: ProbeLimiter,
}

/// Maximum number of streams that operators may have open about this node. Each may hold some hundred
/// KiB, and keep a deleted log file on the disk.
const MAX_STREAMS: usize = 64;

impl NodeCalls {
    pub fn new(participant: Arc<Participant>) -> Self {
        Self {
            node: Arc::clone(&participant.node),
            participant,
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
            probes: ProbeLimiter::default(),
        }
    }

    async fn node_status(
        &self,
        request: wire::NodeStatusRequest,
    ) -> Result<wire::NodeStatusReply, Status> {
        let system = rustix::system::sysinfo();
        let resources = rustix::fs::statvfs(&self.node.paths.state_dir).ok().map(|disk| {
            // Without inodes, no new file can use the free blocks. Some file systems count none.
            let has_inodes = disk.f_favail >= (disk.f_files / 20).min(4096);
            wire::NodeResources {
                memory: system.totalram.saturating_mul(system.mem_unit.into()),
                disk: disk.f_blocks.saturating_mul(disk.f_frsize),
                disk_free: if has_inodes { disk.f_bavail.saturating_mul(disk.f_frsize) } else { 0 },
                usage: muster_machine::usage().ok(),
            }
        });
        Ok(wire::NodeStatusReply {
            resources,
            boot: self.participant.boot_status().await,
            machine_warnings: self.machine_warnings().await,
            os: if is_muster_os() { blocking(os_status).await.ok() } else { None },
            ..node_status::answer(&self.node, request).await
        })
    }

    /// Inspects the machine for each call, so that a warning ends with its cause.
    async fn machine_warnings(&self) -> Vec<String> {
        if self.node.paths.kubernetes.is_none() {
            return Vec::new();
        }
        let specs = self.node.status.get(|node| node.kubernetes.specs.clone());
        let current = specs.map(|specs| Arc::clone(&specs.borrow()));
        let found = blocking(move || preflight::warnings(current.as_deref())).await;
        let outdated = self.node.status.get(|node| {
            let version = |unit| *node.kubernetes.versions.get(&UnitName::new(unit))?;
            containerd_warning(version(CONTAINERD)?, version(KUBELET)?)
        });
        let runtime = self.node.status.get(|node| node.kubernetes.runtime.clone());
        let of_images = runtime.map_or_default(|runtime| runtime.images.problems.borrow().clone());
        found.unwrap_or_default().into_iter().chain(outdated).chain(of_images).collect()
    }

    async fn describe_machine(
        &self,
        request: wire::DescribeMachineRequest,
    ) -> Result<wire::DescribeMachineReply, Status> {
        let describe = move || {
            let mut reply = muster_machine::describe(&request)?;
            disks::add_ids(&mut reply.disks);
            Ok::<_, muster_machine::DescribeError>(reply)
        };
        let described = blocking(describe).await?;
        described.map_err(|error| Status::failed_precondition(chain(&error)))
    }

    async fn probe(
        &self,
        request: wire::ProbeRequest,
    ) -> Result<BoxStream<wire::ProbeReply>, Status> {
        self.probes.run(request).await
    }

    /// Returns a permit for one more stream.
    fn stream_permit(&self) -> Result<OwnedSemaphorePermit, Status> {
        Arc::clone(&self.streams).try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!(
                "operators have {MAX_STREAMS} open streams about this node; close one"
            ))
        })
    }

    /// Answers a call: the bare name of its method, and the encoded request. The replies are encoded
    /// too, and produced only as fast as they are read.
    pub async fn call(
        self: &Arc<Self>,
        method: &str,
        request: &[u8],
    ) -> Result<ReplyStream, Status> {
        let known = OperatorMethod::ALL.iter().find(|call| call.as_str() == method);
        self.answer(*known.ok_or_else(|| not_answered(method))?, request).await
    }
}

/// Answers each call with the option `forwarded` or `node_handler` by the method of [`NodeCalls`] that has its
/// name. A call without such a method does not compile.
macro_rules! answer_node_calls {
    (
        unary { $($call:ident $method:ident $request:ty, $reply:ty;)* }
        streamed { $($stream_call:ident $stream_method:ident $stream_request:ty, $item:ty;)* }
    ) => {
        impl NodeCalls {
            async fn answer(
                self: &Arc<Self>,
                call: OperatorMethod,
                request: &[u8],
            ) -> Result<ReplyStream, Status> {
                match call {
                    $(OperatorMethod::$call => {
                        unary::<$request, $reply>(request, async |request| {
                            self.$method(request).await
                        })
                        .await
                    })*
                    $(OperatorMethod::$stream_call => {
                        streamed::<$stream_request, $item, _>(request, async |request| {
                            self.$stream_method(request).await
                        })
                        .await
                    })*
                    _ => Err(not_answered(call.as_str())),
                }
            }
        }
    };
}

muster_services::for_each_node_call!(answer_node_calls);

impl LocalCalls for NodeCalls {
    fn answer_locally(
        self: Arc<Self>,
        method: OperatorMethod,
        request: Vec<u8>,
    ) -> BoxFuture<'static, Result<ReplyStream, Status>> {
        Box::pin(async move { self.answer(method, &request).await })
    }
}

/// Blocks.
fn os_status() -> wire::OsStatus {
    wire::OsStatus {
        secure_boot: muster_os::secure_boot::is_enabled(),
        encrypted: muster_os::encryption::is_active(),
        platform: muster_os::platform::name().unwrap_or_default(),
        extensions: muster_os::extensions::active(),
    }
}

fn not_answered(method: &str) -> Status {
    Status::unimplemented(format!(
        "this node's musterd does not answer {method}; it may be older than the one that asks"
    ))
}
