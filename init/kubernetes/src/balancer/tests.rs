//! The balancer with real sockets. The test is the servers, and sets their health.

use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::ServerHealth::{Down, Ready};
use super::*;
use crate::spec::NodeSpec;

async fn listen() -> (SocketAddr, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (listener.local_addr().unwrap(), listener)
}

/// Returns false if the connection is closed.
async fn passes(client: &mut TcpStream, server: &mut TcpStream) -> bool {
    client.write_u8(7).await.ok();
    server.read_u8().await.is_ok_and(|byte| byte == 7)
}

#[tokio::test]
async fn a_connection_waits_for_a_server_and_ends_only_with_its_own() {
    let (_sender, specs) = watch::channel(Arc::new(NodeSpec::example()));
    let balancer = Balancer::new(&specs);
    let ((endpoint, listener), (a, one), (b, other)) =
        (listen().await, listen().await, listen().await);
    let _task = JoinSet::from_iter([balancer.clone().serve(listener)]);
    let set = |all: &[(SocketAddr, ServerHealth)]| {
        balancer.servers.send_replace(Servers(all.iter().copied().collect()));
    };

    set(&[(a, Down), (b, Down)]);
    let mut first = TcpStream::connect(endpoint).await.unwrap();
    set(&[(a, Ready), (b, Down)]);
    let mut at_one = one.accept().await.unwrap().0;
    assert!(passes(&mut first, &mut at_one).await);
    set(&[(a, Ready)]);
    assert!(passes(&mut first, &mut at_one).await, "another server was removed");

    set(&[(a, Down), (b, Ready)]);
    assert!(first.read_u8().await.is_err(), "its server is silent");
    let mut second = TcpStream::connect(endpoint).await.unwrap();
    let mut at_other = other.accept().await.unwrap().0;
    assert!(passes(&mut second, &mut at_other).await);
    set(&[(a, Ready)]);
    assert!(second.read_u8().await.is_err(), "its server was removed");
}
