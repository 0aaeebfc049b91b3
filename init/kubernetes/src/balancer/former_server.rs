//! The API's port on a worker that was a control-plane node. Kubeconfigs still name it, so it passes their connections to
//! the API servers. It holds no key, and its clients may be strangers.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use muster_types::kubernetes::API_SERVER_PORT;
use socket2::SockRef;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::buffer::RelayBuffer;
use super::{ApiServerBalancer, HOLD_TIME, RETRY_DELAY};
use crate::host::failed;
use crate::kept_sockets;

/// Most connections. They do not count against those of the node's own units.
const MAX_CONNECTIONS: usize = 512;

/// Time for a client to take the last reply, after its server has closed the connection.
const LINGER: Duration = Duration::from_secs(2);

impl ApiServerBalancer {
    /// Opens the API's port on this one address of the node.
    pub fn listen_as_former_server(address: IpAddr) -> io::Result<TcpListener> {
        let address = SocketAddr::new(address, API_SERVER_PORT);
        let listener =
            kept_sockets::tcp(address).map_err(failed(format!("listen on {address}")))?;
        // Connections inherit it. A client may vanish from an idle session of `kubectl exec`.
        SockRef::from(&listener).set_keepalive(true)?;
        Ok(listener)
    }

    /// Serves connections until the future is dropped.
    pub async fn serve_as_former_server(&self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        let accept = async {
            loop {
                tokio::select! {
                    Some(_) = connections.join_next() => {}
                    accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                        Ok((client, _)) => drop(connections.spawn(self.track(self.clone().pass_on(client)))),
                        Err(_) => sleep(RETRY_DELAY).await,
                    }
                }
            }
        };
        self.paused.run_until_cancelled(accept).await;
        // New connections wait in the socket for the next `musterd`, and the open ones go on until this one ends.
        std::future::pending::<()>().await;
    }

    /// Ends with the server's side of the connection, so the server's time limits hold for a silent client here too.
    async fn pass_on(self, mut client: TcpStream) -> io::Result<()> {
        let own = client.local_addr()?;
        let mut servers = self.servers.subscribe();
        let connect = async {
            // With an outdated list of servers, this node would connect to itself.
            servers.wait_for(|all| !all.0.contains_key(&own)).await.ok();
            self.connect().await
        };
        let (address, mut server) = timeout(HOLD_TIME, connect).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let ((from_client, mut to_client), (mut from_server, to_server)) =
            (client.split(), server.split());
        let replies = async {
            let mut buffer = RelayBuffer::new();
            while let bytes @ [_, ..] = buffer.read(&mut from_server).await? {
                to_client.write_all(bytes).await?;
            }
            to_client.shutdown().await?;
            sleep(LINGER).await;
            Ok(())
        };
        tokio::select! {
            ended = replies => ended,
            Err(error) = self.relay_requests(from_client, to_server, address) => Err(error),
            _ = servers.wait_for(|servers| servers.must_close(&address)) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::AsyncReadExt as _;
    use tokio::sync::watch;

    use super::*;
    use crate::balancer::servers::ServerHealth::Ready;
    use crate::balancer::servers::Servers;
    use crate::spec::NodeSpec;

    #[tokio::test]
    async fn a_connection_skips_the_own_port_and_ends_with_its_server_although_the_client_stays() {
        let (_sender, specs) = watch::channel(Arc::new(NodeSpec::example()));
        let balancer = ApiServerBalancer::new(&specs);
        let listen = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (port, server) = (listen().await, listen().await);
        let set = |only: &TcpListener| {
            balancer.servers.send_replace(Servers([(only.local_addr().unwrap(), Ready)].into()));
        };
        set(&port);
        let mut client = TcpStream::connect(port.local_addr().unwrap()).await.unwrap();
        let accepted = port.accept().await.unwrap().0;
        let mut task = JoinSet::from_iter([balancer.clone().pass_on(accepted)]);
        assert!(timeout(RETRY_DELAY, port.accept()).await.is_err(), "it has connected to itself");

        set(&server);
        let mut at_server = server.accept().await.unwrap().0;
        client.write_u8(1).await.unwrap();
        assert_eq!(at_server.read_u8().await.unwrap(), 1);
        at_server.write_u8(2).await.unwrap();
        drop(at_server);
        timeout(HOLD_TIME, task.join_next()).await.unwrap().unwrap().unwrap().unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 2);
    }
}
