//! The status of the service, by which `musterd install` tells a rejected node from one that waits.

use std::net::UdpSocket;
use std::os::unix::net::UnixDatagram;

use anyhow::{Context as _, Result, ensure};
use muster_pki::token::Token;
use muster_tests::lab::inside;
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, scenario};

/// Starts a node with this token. Returns the socket that stands for systemd.
fn start(cluster: &mut LabCluster, name: &str, token: &str) -> Result<UnixDatagram> {
    let (directory, mut document) = (cluster.node(name).host.dir().to_owned(), cluster.document()?);
    document["machine"]["token"] = token.into();
    cluster.write_config(&directory.join("node.yaml"), &document)?;
    let socket = UnixDatagram::bind(directory.join("notify"))?;
    socket.set_nonblocking(true)?;
    let musterd = DaemonVersion::default().musterd()?;
    let script =
        format!("NOTIFY_SOCKET={}/notify exec {} \"$@\"", directory.display(), musterd.display());
    cluster.write_hook(name, &script)?;
    cluster.node_mut(name).installed = Some(cluster.config.with_file_name(name));
    cluster.start_with(name, &directory.join("node.yaml"), &[])?;
    Ok(socket)
}

fn until_status(socket: &UnixDatagram, start: &str) -> Result<()> {
    eventually(start, || {
        let mut buffer = [0; 4096];
        let length = socket.recv(&mut buffer)?;
        let line = String::from_utf8_lossy(&buffer[..length]);
        ensure!(line.starts_with(&format!("STATUS={start}")), "{line}");
        Ok(())
    })
}

#[test]
fn a_node_with_a_revoked_an_unfit_or_a_wrong_token_says_that_it_is_rejected() {
    scenario("rejected", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(4))?;
        cluster.start("cp-1")?;
        let create = |role: &str| {
            let token = eventually("a token", || {
                cluster.run(&format!("token create --role {role}"))?.success()
            })?;
            anyhow::Ok(token.trim().to_owned())
        };
        let (revoked, unfit, valid) =
            (create("worker")?, create("control-plane")?, create("worker")?);
        let (id, _) = revoked.split_once('.').context("no id")?;
        cluster.run(&format!("token revoke {id}"))?.success()?;
        let wrong = Token::generate().expose();
        for (name, token) in [("worker-1", &revoked), ("worker-2", &unfit), ("worker-3", &*wrong)] {
            until_status(&start(&mut cluster, name, token)?, "is rejected")?;
        }
        until_status(&start(&mut cluster, "worker-4", &valid)?, "ready")
    });
}

/// The bug: it said nothing, so a machine of Muster OS never opened its maintenance mode.
#[test]
fn a_node_whose_port_is_busy_says_so() {
    scenario("busy-port-status", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let holder =
            inside(&cluster.node("cp-1").host, async || Ok(UdpSocket::bind("[::]:50000")?))?;
        let token = cluster.document()?["machine"]["token"].as_str().context("a token")?.to_owned();
        let socket = start(&mut cluster, "cp-1", &token)?;
        until_status(&socket, "waits for UDP")?;
        drop(holder);
        until_status(&socket, "ready")
    });
}
