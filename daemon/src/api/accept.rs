//! The accept loop of a TCP port. Does not read a byte.

use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

use muster_types::error::chain;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// Delay before the next accept if the machine is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Accepts connections until `stop`, and serves each with the future of `serve`, which limits their
/// number.
pub(super) async fn accept<F>(
    listener: TcpListener,
    serve: impl Fn(TcpStream, SocketAddr) -> F,
    stop: CancellationToken,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let mut served = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            Some(ended) = served.join_next() => {
                if let Err(panic) = ended {
                    std::panic::resume_unwind(panic.into_panic());
                }
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        let (stream, remote) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!(error = chain(&error), "cannot accept a connection");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        // A socket of IPv6 accepts IPv4 too.
        let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
        served.spawn(serve(stream, remote));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bug: the audit log had `::ffff:10.0.0.9` for such an operator.
    #[tokio::test]
    async fn a_caller_over_ipv4_has_that_address_on_a_socket_of_ipv6() {
        let listener = TcpListener::bind("[::ffff:127.0.0.1]:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let caller = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let stop = CancellationToken::new();
        let serve = |_, remote| {
            assert_eq!(remote, caller.local_addr().unwrap());
            stop.cancel();
            async {}
        };
        accept(listener, serve, stop.clone()).await;
    }
}
