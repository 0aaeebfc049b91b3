//! The settings in force: the operator's, on this node's disk, and the servers of a resolv.conf.

use std::net::{SocketAddr, SocketAddrV6};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_files::{PRIVATE_MODE, create_private_directory, parent, replace_if_changed};
use muster_types::dns::{DNS_PORT, DnsSettings, is_cluster_dns};
use rustix::net::netdevice::name_to_index;

pub(super) const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Most servers, as in resolv.conf(5).
const MAX_SERVERS: usize = 3;

/// The last settings of the operator. A new process serves pods before it has the cluster's configuration, and must
/// not send the names of a stub domain elsewhere meanwhile. All methods block.
#[derive(Debug, Clone)]
pub(super) struct LastSettings(pub(super) PathBuf);

impl LastSettings {
    pub(super) fn in_directory(state_dir: &Path) -> Self {
        Self(state_dir.join("dns.json"))
    }

    /// Returns the defaults if the file is missing or damaged.
    pub(super) fn read(&self) -> DnsSettings {
        serde_json::from_slice(&fs::read(&self.0).unwrap_or_default()).unwrap_or_default()
    }

    pub(super) fn write(&self, settings: &DnsSettings) -> io::Result<()> {
        create_private_directory(parent(&self.0))?;
        Ok(replace_if_changed(&self.0, &serde_json::to_vec(settings)?, PRIVATE_MODE)?)
    }
}

/// Fills in missing upstreams from the operator's file, or if that has none, from the machine's. Blocks.
pub(super) fn with_upstreams(mut settings: DnsSettings, of_machine: &Path) -> DnsSettings {
    for file in settings.resolv_conf.as_deref().into_iter().chain([of_machine]) {
        if settings.upstreams.is_empty() {
            // A comment may have any encoding.
            settings.upstreams =
                servers(&String::from_utf8_lossy(&fs::read(file).unwrap_or_default()));
        }
    }
    settings
}

/// Returns the servers in a resolv.conf, without this one.
pub(super) fn servers(resolv_conf: &str) -> Vec<SocketAddr> {
    let server =
        |line: &str| parse_server(line.strip_prefix("nameserver")?.split_whitespace().next()?);
    let all = resolv_conf.lines().filter_map(server);
    all.filter(|server| !is_cluster_dns(*server)).take(MAX_SERVERS).collect()
}

/// Reads an address. A link-local one has the name or the index of its interface after a `%`.
fn parse_server(text: &str) -> Option<SocketAddr> {
    let Some((address, interface)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, DNS_PORT));
    };
    let by_name = || name_to_index(UnixDatagram::unbound().ok()?, interface).ok();
    let index = interface.parse().ok().or_else(by_name)?;
    Some(SocketAddrV6::new(address.parse().ok()?, DNS_PORT, 0, index).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_never_forwards_to_itself() {
        let servers = servers("search a\nnameserver 169.254.20.10\nnameserver ::1 # own\n");
        assert_eq!(servers, ["[::1]:53".parse().unwrap()]);
    }

    #[test]
    fn a_link_local_server_has_its_interface() {
        let servers = servers("nameserver fe80::1%lo\nnameserver fe80::1%7\n");
        assert_eq!(servers, ["[fe80::1%1]:53", "[fe80::1%7]:53"].map(|one| one.parse().unwrap()));
    }

    #[test]
    fn the_upstreams_are_the_operators_then_those_of_kubelet_then_the_machines() {
        let dir = tempfile::tempdir().unwrap();
        let [machine, kubelet, missing] = ["a", "b", "c"].map(|name| dir.path().join(name));
        fs::write(&machine, "nameserver 192.0.2.1").unwrap();
        fs::write(&kubelet, "nameserver 192.0.2.2").unwrap();
        for (upstream, resolv_conf, expected) in [
            (None, None, "192.0.2.1:53"),
            (None, Some(missing), "192.0.2.1:53"),
            (None, Some(kubelet.clone()), "192.0.2.2:53"),
            ("192.0.2.3:54".parse().ok(), Some(kubelet), "192.0.2.3:54"),
        ] {
            let upstreams = upstream.into_iter().collect();
            let settings = DnsSettings { upstreams, resolv_conf, ..DnsSettings::default() };
            assert_eq!(with_upstreams(settings, &machine).upstreams, [expected.parse().unwrap()]);
        }
    }

    #[test]
    fn the_last_settings_are_read_as_they_were_written() {
        let dir = tempfile::tempdir().unwrap();
        let file = LastSettings::in_directory(dir.path());
        assert_eq!(file.read(), DnsSettings::default());
        let servers = vec!["192.0.2.1:53".parse().unwrap(), "[fe80::1%7]:54".parse().unwrap()];
        let settings = DnsSettings {
            upstreams: servers.clone(),
            resolv_conf: Some("/etc/pods".into()),
            stub_domains: [("corp.example".to_owned(), servers)].into(),
            hosts: [("nas.example".to_owned(), vec![[192, 0, 2, 7].into()])].into(),
            cache_size: 7,
        };
        file.write(&settings).unwrap();
        let sample = muster_compat::check("node/dns-settings.json", &fs::read(&file.0).unwrap());
        let newer = String::from_utf8(sample).unwrap().replacen('{', r#"{"new":1,"#, 1);
        fs::write(&file.0, newer).unwrap();
        assert_eq!(file.read(), settings);
    }
}
