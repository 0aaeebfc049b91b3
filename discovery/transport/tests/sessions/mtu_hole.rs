//! The search for an MTU hole, over real sockets on loopback.

use muster_kit::cable::UdpProxy;
use muster_kit::{TestNode, bounded};
use muster_transport::mtu_hole;
use tokio::net::{TcpListener, TcpStream};

use crate::ANY;

#[tokio::test]
async fn a_path_that_loses_large_packets_is_found_with_the_size_that_arrives() {
    let node = TestNode::start(ANY);
    let cable = UdpProxy::to(node.address).await;
    let search = async || bounded("the search", mtu_hole::find(cable.address, 1500)).await.unwrap();
    assert_eq!(search().await, None, "all packets arrive");
    // IP and UDP have 28 bytes.
    cable.lose_above(1400 - 28);
    assert_eq!(search().await, Some(1400));
    cable.cut();
    assert_eq!(search().await, None, "nothing arrives: the size is not the cause");
}

#[tokio::test]
async fn the_largest_packet_of_a_connection_fits_the_interface() {
    let listener = TcpListener::bind(ANY).await.unwrap();
    let connection = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let largest = mtu_hole::largest_packet(&connection).unwrap();
    assert!((1200..=65_536).contains(&largest), "{largest}");
}
