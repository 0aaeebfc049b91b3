//! Fetches one release from the other members: first its manifest, then the chunks that are not on this node's
//! disk, each from another member if possible.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use muster_messages::node::{
    DescribeReleaseReply, DescribeReleaseRequest, FetchReleaseChunkReply, FetchReleaseChunkRequest,
};
use muster_release::{ChunkSet, Digest, SignedManifest};
use muster_services::node::node_client::NodeClient;
use muster_transport::endpoint::{Endpoint, NodeChannel};
use muster_types::NodeId;
use muster_types::error::chain;
use muster_types::limits::MAX_MESSAGE;
use muster_units::releases::{ReleaseError, StoredRelease};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};
use tracing::{info, warn};

use super::inputs::ReleaseController;
use super::sources::{Answer, MIN_POLL, Request, Sources, neighbours};
use crate::process::allocator::BulkTransfer;
use crate::releases::NO_KEYS;

/// Time limits for the answers of a member.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// Time without a new chunk after which the other releases and the configuration are looked at.
const MAX_STALL: Duration = Duration::from_secs(3);

/// Interval at which the progress is published.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which the signatures of a stored release are checked.
const VERIFY_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps a large cluster at 50 calls a second for a release that nobody signs again.
const VERIFY_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(20);

/// Members that are asked for a new manifest at a time. One that is off answers only with the time limit.
const MANIFEST_CALLS: usize = 4;

/// The fetch of one release. It remembers the members across interruptions.
#[derive(Debug, Default)]
pub(super) struct Fetch {
    sources: Sources,
    /// Position of the member that was asked last for the manifest.
    next_member: usize,
    /// The disk had no space for the release at the last attempt.
    pub(super) is_disk_full: bool,
    /// It is an archive of images, which has no signatures and is not in the node's status.
    is_of_images: bool,
    /// The reason why the last attempt to get an archive of images failed.
    problem: Option<String>,
    /// Time of the last check of its signatures.
    verified_at: Option<Instant>,
}

impl Fetch {
    /// Like [`Self::run`], for an archive of images or an uploaded manifest. Logs a new problem.
    pub(super) async fn run_for_images(&mut self, node: &ReleaseController, archive: &Digest) {
        self.is_of_images = true;
        let problem = self.run(node, archive).await.err();
        if let Some(reason) = problem.as_deref().filter(|_| problem != self.problem) {
            warn!(
                archive = archive.short(),
                reason, "cannot get an archive of images, or a manifest"
            );
        }
        self.problem = problem;
    }

    /// Fetches the release until it is complete, or until nothing has come for a while. Returns the reason.
    pub(super) async fn run(
        &mut self,
        node: &ReleaseController,
        release: &Digest,
    ) -> Result<(), String> {
        let stored = match node.releases.store().get(release) {
            Some(stored) => stored,
            None => self.begin(node, release, MANIFEST_CALLS).await?,
        };
        stored.set_uploaded_at(None);
        self.renew_signatures(node, &stored).await;
        if stored.is_complete() {
            return Ok(());
        }
        self.reuse(node, &stored).await?;
        self.fetch_chunks(node, &stored).await
    }

    /// Takes the chunks that are on this node's disk already.
    async fn reuse(
        &self,
        node: &ReleaseController,
        stored: &Arc<StoredRelease>,
    ) -> Result<(), String> {
        loop {
            let (releases, release) = (node.releases.clone(), Arc::clone(stored));
            let reused = tokio::task::spawn_blocking(move || releases.reuse(&release)).await;
            if reused.map_err(|error| error.to_string())?.map_err(|error| chain(&error))? {
                return Ok(());
            }
            if !self.is_of_images {
                node.publish(stored.digest(), None, false);
            }
        }
    }

    /// Asks the next member for its signatures if those of this node are no longer trusted. An operator may have
    /// imported the release again.
    async fn renew_signatures(&mut self, node: &ReleaseController, stored: &StoredRelease) {
        let members = u32::try_from(node.trust.borrow().directory.len()).unwrap_or(u32::MAX);
        let interval = VERIFY_INTERVAL.max(VERIFY_INTERVAL_PER_MEMBER * members);
        if self.is_of_images || self.verified_at.is_some_and(|at| at.elapsed() < interval) {
            return;
        }
        if node.releases.trusted().is_some_and(|trusted| stored.signed().verify(&trusted).is_err())
        {
            self.begin(node, &stored.digest(), 1).await.ok(); // an upgrade to it reports the lack
        }
        self.verified_at = Some(Instant::now());
    }

    /// Gets the manifest from any member, verifies it and reserves the space. `calls`: their number at a time.
    async fn begin(
        &mut self,
        node: &ReleaseController,
        release: &Digest,
        calls: usize,
    ) -> Result<Arc<StoredRelease>, String> {
        let trusted =
            if self.is_of_images { None } else { Some(node.releases.trusted().ok_or(NO_KEYS)?) };
        let members: Vec<_> = members(node).into_iter().collect();
        let mut asked = Vec::new();
        for at in (1..=members.len()).map(|step| (self.next_member + step) % members.len()) {
            let member = members[at];
            if !self.sources.is_rejected(&member) {
                asked.push(
                    async move { (at, describe(&node.endpoint, member, release, true).await) },
                );
            }
        }
        let mut replies = stream::iter(asked).buffer_unordered(calls);
        while let Some((at, reply)) = replies.next().await {
            self.next_member = at;
            let (member, Ok(reply)) = (members[at], reply) else { continue };
            let signed = SignedManifest::from_head(&reply.head);
            let Some(signed) = signed.ok().filter(|signed| signed.digest() == *release) else {
                log_rejection(member, release);
                self.sources.reject(member);
                continue;
            };
            // Another member may have more signatures.
            if let Some(trusted) = &trusted {
                signed.verify(trusted).map_err(|error| error.to_string())?;
            }
            let store = node.releases.store().clone();
            let created = tokio::task::spawn_blocking(move || store.create(&signed)).await;
            let created = created.map_err(|error| error.to_string())?;
            self.is_disk_full = matches!(created, Err(ReleaseError::DiskFull { .. }));
            return created.map_err(|error| chain(&error));
        }
        Err("no member that answers has it".to_owned())
    }

    async fn fetch_chunks(
        &mut self,
        node: &ReleaseController,
        stored: &Arc<StoredRelease>,
    ) -> Result<(), String> {
        let release = stored.digest();
        let len = stored.manifest().chunks().count();
        // Each node begins elsewhere.
        let first = usize::from(node.me.as_bytes()[0]) * len / 256;
        let (mut calls, mut fetching) = (JoinSet::new(), 0);
        // Those of an earlier attempt ended with it.
        self.sources.forget_requests();
        let (mut last_chunk, mut published) = (Instant::now(), Instant::now());
        node.releases.set_fetched(release);
        let mut transfer = None;
        while !stored.is_complete() {
            let now = Instant::now();
            self.sources.set_members(&members(node));
            while let Some(request) = self.sources.next(&stored.held(), first, now.into_std()) {
                let is_fetch = matches!(request, Request::Fetch(..));
                fetching += usize::from(is_fetch);
                let call = call(node.endpoint.clone(), request, Arc::clone(stored));
                calls.spawn(async move { (is_fetch, call.await) });
            }
            tokio::select! {
                Some(Ok((is_fetch, (member, result)))) = calls.join_next() => {
                    fetching -= usize::from(is_fetch);
                    let answer = result?;
                    if answer == Answer::Chunk {
                        last_chunk = Instant::now();
                        transfer.get_or_insert_with(BulkTransfer::begin);
                    }
                    if answer == Answer::Wrong {
                        log_rejection(member, &release);
                    }
                    self.sources.on_answer(member, answer, Instant::now().into_std());
                }
                () = sleep(MIN_POLL) => {}
            }
            // On a slow network a chunk takes longer, and has a time limit of its own.
            if last_chunk.elapsed() >= MAX_STALL && fetching == 0 {
                return Err("no member that answers has the rest".to_owned());
            }
            if !self.is_of_images && published.elapsed() >= PUBLISH_INTERVAL {
                node.publish(release, None, false);
                published = Instant::now();
            }
        }
        info!(release = release.short(), "this node has all of a release");
        Ok(())
    }
}

fn log_rejection(member: NodeId, release: &Digest) {
    let (member, release) = (member.short(), release.short());
    warn!(member, release, "member sent wrong bytes of a release; not asked for it again");
}

/// The members that this node may ask.
fn members(node: &ReleaseController) -> BTreeSet<NodeId> {
    let trust = node.trust.borrow();
    let members = trust.directory.keys().copied().collect();
    let control_plane = trust.control_plane().map(|(id, _)| *id).collect();
    neighbours(&node.me, &members, &control_plane)
}

fn client(endpoint: &Endpoint, member: NodeId) -> NodeClient<NodeChannel> {
    NodeClient::new(endpoint.release_channel(member)).max_decoding_message_size(MAX_MESSAGE)
}

async fn describe(
    endpoint: &Endpoint,
    member: NodeId,
    release: &Digest,
    with_head: bool,
) -> Result<DescribeReleaseReply, Status> {
    let request = DescribeReleaseRequest { release: release.as_bytes().to_vec(), with_head };
    let mut client = client(endpoint, member);
    let reply = timeout(DESCRIBE_TIMEOUT, client.describe_release(request)).await;
    let reply = reply.map_err(|_| Status::deadline_exceeded("no answer in time"))?;
    reply.map(tonic::Response::into_inner)
}

/// Makes a call and stores the chunk that it brings. An error is one of this node's disk.
async fn call(
    endpoint: Endpoint,
    request: Request,
    stored: Arc<StoredRelease>,
) -> (NodeId, Result<Answer, String>) {
    let (release, len) = (stored.digest(), stored.manifest().chunks().count());
    match request {
        Request::Describe(member) => {
            let answer = match describe(&endpoint, member, &release, false).await {
                Ok(reply) => {
                    ChunkSet::from_bytes(&reply.held, len).map_or(Answer::Wrong, Answer::Held)
                }
                Err(status) if status.code() == Code::NotFound => Answer::Held(ChunkSet::none(len)),
                Err(_) => Answer::Failed,
            };
            (member, Ok(answer))
        }
        Request::Fetch(member, wanted) => {
            let request = FetchReleaseChunkRequest {
                release: release.as_bytes().to_vec(),
                wanted: wanted.iter().filter_map(|number| u32::try_from(*number).ok()).collect(),
                // A node of 0.2.0 compresses only on request.
                accepts_compressed: true,
            };
            let mut client = client(&endpoint, member);
            match timeout(CHUNK_TIMEOUT, client.fetch_release_chunk(request)).await {
                Ok(Ok(reply)) => (member, store(stored, wanted, reply.into_inner()).await),
                Ok(Err(_)) | Err(_) => (member, Ok(Answer::Failed)),
            }
        }
    }
}

async fn store(
    stored: Arc<StoredRelease>,
    wanted: Vec<usize>,
    reply: FetchReleaseChunkReply,
) -> Result<Answer, String> {
    let FetchReleaseChunkReply { number, body } = reply;
    if body.is_empty() {
        return Ok(Answer::NoChunk);
    }
    let number = usize::try_from(number).ok().filter(|number| wanted.contains(number));
    let Some(number) = number else { return Ok(Answer::Wrong) };
    let written = tokio::task::spawn_blocking(move || stored.write(number, &body)).await;
    match written.map_err(|error| error.to_string())? {
        Ok(()) => Ok(Answer::Chunk),
        Err(ReleaseError::WrongChunk(_)) => Ok(Answer::Wrong),
        Err(error) => Err(chain(&error)),
    }
}
