//! The real `CoreDNS` on a host of the lab: as the reference for Muster's DNS, and as an upstream.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::ctl::output_of;
use crate::eventually;
use crate::lab::{LabHost, LabProcess};
use crate::machines::in_workspace;

/// Returns the program that `prepare_coredns` of tests/common.sh has fetched.
pub fn program() -> Result<PathBuf> {
    let path = in_workspace("target/coredns/coredns");
    ensure!(path.exists(), "{} is missing: run `tests/run.sh kubernetes`", path.display());
    Ok(path)
}

/// Returns the plugins of kubeadm's Corefile that take part in an answer. Records have the plugin's own time to live.
pub fn usual_plugins(kubeconfig: &Path, context: &str, upstream: SocketAddr) -> String {
    format!(
        "kubernetes cluster.local in-addr.arpa ip6.arpa {{\nkubeconfig {} {context}\npods insecure\n\
         fallthrough in-addr.arpa ip6.arpa\n}}\nforward . {upstream} {{\nmax_concurrent 1000\n}}\n\
         cache 30\nloadbalance",
        kubeconfig.display()
    )
}

/// Serves until dropped. Each zone has its plugins. Returns once it listens.
pub fn serve(host: &LabHost, address: SocketAddr, zones: &[(&str, &str)]) -> Result<LabProcess> {
    let (ip, port) = (address.ip(), address.port());
    let block = |(zone, plugins): &(&str, &str)| {
        format!("{zone}:{port} {{\nbind {ip}\nerrors\n{plugins}\n}}\n")
    };
    let name = format!("coredns-{port}");
    let file = host.dir().join(format!("{name}.conf"));
    std::fs::write(&file, zones.iter().map(block).collect::<String>())?;
    let mut command = host.client(program()?);
    command.arg("-conf").arg(file);
    let process = host.spawn(command, &name)?;
    eventually("CoreDNS to listen", || {
        let sockets = output_of(host.client("ss").args(["-Hlun", "src", &address.to_string()]))?;
        ensure!(!sockets.success()?.is_empty(), "{}", std::fs::read_to_string(process.log())?);
        Ok(())
    })?;
    Ok(process)
}
