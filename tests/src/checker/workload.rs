//! The clients' operations. Every value is written once, through one node. A write without an
//! acknowledgement is not retried, because it may have taken effect.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use muster_messages::operator::{CreateTokenRequest, ListTokensRequest, MembersRequest};
use muster_pki::token::Token;
use muster_services::operator::operator_client::OperatorClient;
use muster_units::units::etcd::client::MemberClient;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::access::{CALL_TIMEOUT, ClusterAccess};
use super::history::{ClusterIdReport, OperationHistory, ReadOperation, WriteOperation};

/// Shortest pause of a client after an answer, and its pause after a failure.
const PAUSE: Duration = Duration::from_millis(60);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(250);

/// Number of values from which slowed clients pause a millisecond longer for each further one, and the limit of that.
const LONG_HISTORY: u64 = 1_000;
const MAX_HISTORY_PAUSE_MS: u64 = 2_000;

/// Keys of the clients' values in etcd.
const KEYS: &[u8] = b"/checker/set/";
const REGISTER: &[u8] = b"/checker/register";

/// Shared by all clients: the clock, the counter of values, the history.
#[derive(Debug)]
pub(super) struct Recorder {
    start: Instant,
    next: AtomicU64,
    /// Milliseconds that each client pauses in addition.
    pub(super) extra_pause: AtomicU64,
    /// True if the writers of tokens keep their rate in a long history.
    pub(super) keeps_write_rate: AtomicBool,
    /// True if a client of each node calls every read of the API in turn.
    pub(super) polls: AtomicBool,
    history: Mutex<OperationHistory>,
    leader: Mutex<Option<String>>,
}

impl Recorder {
    pub(super) fn new(start: Instant) -> Self {
        Self {
            start,
            next: AtomicU64::new(1),
            extra_pause: AtomicU64::new(0),
            keeps_write_rate: AtomicBool::new(false),
            polls: AtomicBool::new(false),
            history: Mutex::default(),
            leader: Mutex::default(),
        }
    }

    /// Microseconds since the beginning, starting at 1.
    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX).saturating_add(1)
    }

    fn value(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    fn record(&self, record: impl FnOnce(&mut OperationHistory)) {
        record(&mut self.history.lock().unwrap_or_else(PoisonError::into_inner));
    }

    pub(super) fn history(&self) -> OperationHistory {
        self.history.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the number of acknowledged writes of one kind.
    pub(super) fn acknowledged(&self, of: fn(&OperationHistory) -> &[WriteOperation]) -> usize {
        let history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        of(&history).iter().filter(|write| write.acknowledged.is_some()).count()
    }

    /// Returns the additional pause after an operation. Zero unless the clients are slowed.
    ///
    /// Lists and new tokens cost more as the history grows. At a fixed rate they prolong the test, and so the history.
    fn extra_pause_after(&self, work: Operation) -> Duration {
        let mut millis = self.extra_pause.load(Ordering::Relaxed);
        let keeps_rate = match work {
            Operation::WriteEtcd | Operation::ReadMembers | Operation::Poll => true,
            Operation::WriteTokens => self.keeps_write_rate.load(Ordering::Relaxed),
            Operation::ReadTokens | Operation::ReadEtcd => false,
        };
        if millis > 0 && !keeps_rate {
            let excess = self.next.load(Ordering::Relaxed).saturating_sub(LONG_HISTORY);
            millis += excess.min(MAX_HISTORY_PAUSE_MS);
        }
        Duration::from_millis(millis)
    }

    /// Last known leader.
    pub(super) fn leader(&self) -> Option<String> {
        self.leader.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Client of one node.
#[derive(Clone)]
pub(super) struct Client {
    node: String,
    access: ClusterAccess,
    operator: OperatorClient<Channel>,
    etcd: MemberClient,
    recorder: Arc<Recorder>,
}

/// Operation that a client repeats.
#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    WriteTokens,
    ReadTokens,
    WriteEtcd,
    ReadEtcd,
    ReadMembers,
    Poll,
}

impl Operation {
    pub(super) const ALL: [Self; 6] = [
        Self::WriteTokens,
        Self::ReadTokens,
        Self::WriteEtcd,
        Self::ReadEtcd,
        Self::ReadMembers,
        Self::Poll,
    ];
}

impl Client {
    pub(super) fn new(node: &str, access: &ClusterAccess, recorder: &Arc<Recorder>) -> Self {
        Self {
            node: node.to_owned(),
            access: access.clone(),
            operator: access.operator(node),
            etcd: access.etcd(node),
            recorder: Arc::clone(recorder),
        }
    }

    /// Works until `stop`. A call in progress is finished.
    pub(super) async fn work(mut self, work: Operation, stop: watch::Receiver<bool>) {
        let mut round = 0;
        while !*stop.borrow() {
            round += 1;
            let start = Instant::now();
            let done = match work {
                Operation::WriteTokens => self.write_token().await,
                Operation::ReadTokens => self.read_tokens().await,
                Operation::WriteEtcd => self.write_etcd().await,
                Operation::ReadEtcd => self.read_etcd().await,
                Operation::ReadMembers => self.read_members().await,
                Operation::Poll if self.recorder.polls.load(Ordering::Relaxed) => {
                    Box::pin(super::reads::poll(&mut self.operator, round)).await;
                    Ok(())
                }
                Operation::Poll => Ok(()),
            };
            if done.is_err() {
                // The address may have changed, and etcd's client has a fixed one.
                self.etcd = self.access.etcd(&self.node);
            }
            // Reads grow with the history. At a fixed rate they would take all of a slow machine.
            let pause = (start.elapsed() * 2).clamp(PAUSE, PAUSE_AFTER_FAILURE);
            let extra = self.recorder.extra_pause_after(work);
            sleep(extra + if done.is_ok() { pause } else { PAUSE_AFTER_FAILURE }).await;
        }
    }

    /// Reads everything once more.
    pub(super) async fn read_all(&mut self) -> Result<()> {
        self.etcd = self.access.etcd(&self.node);
        self.read_tokens().await?;
        self.read_keys().await?;
        self.read_register().await?;
        self.read_members().await
    }

    async fn write_token(&mut self) -> Result<()> {
        let (value, token) = (self.recorder.value(), Token::generate());
        let request = CreateTokenRequest {
            id: token.id().to_string(),
            verifier: token.verifier().to_bytes().to_vec(),
            roles: token_roles(),
            description: value.to_string(),
            ..CreateTokenRequest::default()
        };
        let began = self.recorder.now();
        let answer = with_timeout(self.operator.create_token(request)).await;
        self.record_write(value, began, answer.is_ok(), |history| &mut history.tokens.writes);
        answer.map(|_| ())
    }

    async fn write_etcd(&mut self) -> Result<()> {
        let value = self.recorder.value();
        let key = [KEYS, value.to_string().as_bytes()].concat();
        let began = self.recorder.now();
        let answer = with_timeout(self.etcd.put(&key, b"")).await;
        self.record_write(value, began, answer.is_ok(), |history| &mut history.keys.writes);
        answer?;
        let value = self.recorder.value();
        let began = self.recorder.now();
        let answer = with_timeout(self.etcd.put(REGISTER, value.to_string().as_bytes())).await;
        self.record_write(value, began, answer.is_ok(), |history| &mut history.register.writes);
        answer.map(|_| ())
    }

    fn record_write(
        &self,
        value: u64,
        began: u64,
        is_acknowledged: bool,
        of: impl FnOnce(&mut OperationHistory) -> &mut Vec<WriteOperation>,
    ) {
        let acknowledged = is_acknowledged.then(|| self.recorder.now());
        let write = WriteOperation { value, began, acknowledged, node: self.node.clone() };
        self.recorder.record(|history| of(history).push(write));
    }

    async fn read_tokens(&mut self) -> Result<()> {
        let began = self.recorder.now();
        let answer =
            with_timeout(self.operator.list_tokens(ListTokensRequest {})).await?.into_inner();
        let ours =
            answer.tokens.iter().filter(|token| token.roles == token_roles() && !token.founding);
        let seen: BTreeSet<u64> = ours.map(|token| number(&token.description)).collect();
        let read = self.read(seen, began);
        self.recorder.record(|history| history.tokens.reads.push(read));
        Ok(())
    }

    async fn read_etcd(&mut self) -> Result<()> {
        self.read_keys().await?;
        self.read_register().await
    }

    async fn read_keys(&mut self) -> Result<()> {
        let began = self.recorder.now();
        let found = with_timeout(self.etcd.list(KEYS)).await?;
        let names = found.iter().map(|(key, _)| String::from_utf8_lossy(&key[KEYS.len()..]));
        let seen: BTreeSet<u64> = names.map(|name| number(&name)).collect();
        let read = self.read(seen, began);
        self.recorder.record(|history| history.keys.reads.push(read));
        Ok(())
    }

    async fn read_register(&mut self) -> Result<()> {
        let began = self.recorder.now();
        let found = with_timeout(self.etcd.get(REGISTER)).await?;
        let seen = found.map(|value| number(&String::from_utf8_lossy(&value)));
        let read = self.read(seen, began);
        self.recorder.record(|history| history.register.reads.push(read));
        Ok(())
    }

    fn read<T>(&self, seen: T, began: u64) -> ReadOperation<T> {
        ReadOperation { seen, began, ended: self.recorder.now(), node: self.node.clone() }
    }

    async fn read_members(&mut self) -> Result<()> {
        let answer =
            with_timeout(self.operator.members(MembersRequest::default())).await?.into_inner();
        if !answer.stale && !answer.leader.is_empty() {
            *self.recorder.leader.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(answer.leader);
        }
        let report = ClusterIdReport {
            node: self.node.clone(),
            cluster: answer.cluster_id,
            at: self.recorder.now(),
        };
        self.recorder.record(|history| history.cluster_ids.push(report));
        Ok(())
    }
}

/// Returns the roles of the clients' tokens. Tokens with others are not theirs.
fn token_roles() -> Vec<i32> {
    vec![muster_messages::hello::NodeRole::Worker.into()]
}

/// Returns the written value, or a number that is never written.
fn number(text: &str) -> u64 {
    text.parse().unwrap_or(u64::MAX)
}

async fn with_timeout<T, E: std::error::Error + Send + Sync + 'static>(
    call: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    Ok(timeout(CALL_TIMEOUT, call).await.context("no answer in time")??)
}
