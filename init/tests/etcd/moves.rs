use std::net::SocketAddr;

use anyhow::{Context, Result};
use muster_types::NodeId;
use muster_types::etcd::EtcdPeer;
use muster_units::units::etcd::{EtcdPeerRoute, EtcdPeerRoutes};

use crate::support::{TestCluster, TestEtcdNode, end_all, start_all, until};

/// Gives the members the peer URLs that Muster gives them.
fn name_peers(nodes: &mut [TestEtcdNode]) {
    let peer = |(node, number): (&TestEtcdNode, u8)| {
        let id = NodeId::from_bytes([number; 32]);
        EtcdPeer::new(node.spec.name.clone(), &id, node.spec.generation)
    };
    let peers: Vec<_> = nodes.iter().zip(1..).map(peer).collect();
    for node in nodes {
        node.spec.initial.members.clone_from(&peers);
    }
}

/// Puts each node at one of these pairs of peer and client address, and tells all of them.
fn place(
    cluster: &TestCluster,
    nodes: &mut [TestEtcdNode],
    at: &[(SocketAddr, SocketAddr)],
) -> Result<()> {
    let mut routes = EtcdPeerRoutes::default();
    let peers = nodes[0].spec.initial.members.clone();
    for ((node, peer), (address, client)) in nodes.iter_mut().zip(&peers).zip(at) {
        let host = peer.host().context("a URL of Muster")?;
        (node.spec.peer, node.spec.client) = (*address, *client);
        node.spec.credentials = cluster.authority.credentials(&[host.ip(), address.ip()])?;
        routes
            .members
            .insert(host, EtcdPeerRoute { name: peer.name.clone(), address: *address, node: None });
    }
    for node in nodes {
        let source = Some(node.spec.peer.ip());
        node.handle.set_peers(EtcdPeerRoutes { source, ..routes.clone() });
    }
    Ok(())
}

/// Each member finds another one where a third was before. etcd 3.4.23 applies messages that were
/// meant for another member, and panics: here their certificates keep them apart.
#[tokio::test]
async fn members_that_exchange_all_their_addresses_stay_the_same_members() -> Result<()> {
    let mut cluster = TestCluster::new()?;
    let mut nodes = cluster.founders(3).await?;
    name_peers(&mut nodes);
    let mut places: Vec<_> = nodes.iter().map(|node| (node.spec.peer, node.spec.client)).collect();
    place(&cluster, &mut nodes, &places)?;
    start_all(&nodes).await?;
    cluster.client(&nodes)?.put(b"kept", b"yes").await?;
    let ids = async |nodes: &[TestEtcdNode]| {
        let mut ids = Vec::new();
        for node in nodes {
            ids.push(node.member()?.status().await?.id);
        }
        anyhow::Ok(ids)
    };
    let before = ids(&nodes).await?;

    places.rotate_left(1);
    place(&cluster, &mut nodes, &places)?;
    for node in &nodes {
        node.start().await?;
    }
    for node in &nodes {
        let is_back = |status: &_| has_restarted(status);
        node.until("it to serve there", is_back).await?;
    }
    assert_eq!(ids(&nodes).await?, before);
    assert_eq!(cluster.client(&nodes)?.get(b"kept").await?.as_deref(), Some(&b"yes"[..]));
    // Any two of them are connected.
    nodes.pop().context("three")?.end().await?;
    let client = cluster.client(&nodes)?;
    until("the others to have a leader", async || Ok(client.put(b"kept", b"still").await?)).await?;
    end_all(nodes).await
}

fn has_restarted(status: &muster_units::units::etcd::EtcdStatus) -> bool {
    status.unit.restarts > 0 && status.unit.health.is_healthy()
}
