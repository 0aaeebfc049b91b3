//! The key exchange on the wire, as tshark reads it from the hellos of the servers.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, scenario};

/// The numbers in IANA's registry "TLS Supported Groups".
const X25519: &str = "29";
const X25519_MLKEM768: &str = "4588";

#[test]
fn new_programs_agree_on_the_hybrid_group_and_the_last_release_gets_x25519() {
    scenario("key-exchange", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.node_mut("cp-3").version = DaemonVersion::Previous;
        let host = cluster.node("cp-1").host.clone();
        let file = host.dir().join("capture");
        let mut dumpcap = host.command("dumpcap");
        dumpcap
            .args(["-q", "-i", "eth0", "-f", "port 50000", "-a", "duration:300", "-w"])
            .arg(&file);
        let mut capture = host.spawn(dumpcap, "dumpcap")?;
        eventually("the capture to begin", || Ok(fs::metadata(&file).map(drop)?))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.run(&format!("members --endpoint {}", host.address()))?.success()?;

        let groups = |protocol: &str, peer: &muster_tests::LabHost| -> Result<BTreeSet<String>> {
            let filter =
                format!("{protocol} && tls.handshake.type == 2 && ip.addr == {}", peer.address());
            let mut tshark = Command::new("tshark");
            tshark.args([
                "-n",
                "-d",
                "udp.port==50000,quic",
                "-d",
                "tcp.port==50000,tls",
                "-Y",
                &filter,
            ]);
            tshark
                .args(["-T", "fields", "-e", "tls.handshake.extensions_key_share_group", "-r"])
                .arg(&file);
            Ok(output_of(&mut tshark)?.success()?.lines().map(str::to_owned).collect())
        };
        // dumpcap gets its packets in batches, and drops the last one when it stops.
        eventually("the operator's handshake", || {
            ensure!(!groups("tcp", &cluster.operator)?.is_empty());
            Ok(())
        })?;
        capture.stop(Duration::from_secs(10))?;
        for (protocol, peer, expected) in [
            ("quic", &cluster.node("cp-2").host, X25519_MLKEM768),
            ("quic", &cluster.node("cp-3").host, X25519),
            ("tcp", &cluster.operator, X25519_MLKEM768),
        ] {
            let found = groups(protocol, peer)?;
            ensure!(found.iter().eq([expected]), "{protocol} with {}: {found:?}", peer.address());
        }
        Ok(())
    });
}
