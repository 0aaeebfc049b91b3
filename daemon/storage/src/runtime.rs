//! openraft's runtime: tokio, without openraft's own timeouts of RPCs.
//!
//! openraft 0.9 drops an append after `heartbeat_interval` and a vote request after `election_timeout_min`. Both must
//! be shorter than the leader's lease. So a quick failover would exclude slow links and disks.

use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};

/// [`TokioRuntime`], except that two timeouts never expire. The network must limit its RPCs itself.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RaftRuntime;

impl RaftRuntime {
    /// The `heartbeat_interval` that leaves the timeout of appends to the network.
    pub const NO_APPEND_TIMEOUT: Duration = Duration::from_millis(440);

    /// The `election_timeout_min` that leaves the timeout of vote requests to the network.
    pub const NO_VOTE_TIMEOUT: Duration = Duration::from_millis(441);
}

impl AsyncRuntime for RaftRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiver<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        let is_of_rpc = [Self::NO_APPEND_TIMEOUT, Self::NO_VOTE_TIMEOUT].contains(&duration);
        TokioRuntime::timeout(if is_of_rpc { Duration::MAX } else { duration }, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn oneshot<T: OptionalSend>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>) {
        TokioRuntime::oneshot()
    }
}
