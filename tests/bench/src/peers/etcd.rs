//! etcd alone: members on hosts of the lab with static configuration, mutual TLS and etcd's own
//! defaults. Also clients of any etcd, including Muster's.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use muster_pki::authority::{Authority, AuthorityKind};
use muster_pki::leaf::{self, CertificateProfile, KeyPair};
use muster_pki::{CertificateDer, Zeroizing};
use muster_types::{ClusterId, NodeName};
use muster_units::units::etcd::client::{EtcdCallTimeouts, EtcdTls, MemberClient, MemberHealth};
use muster_units::units::etcd::credentials::{CredentialPaths, write};
use muster_units::units::etcd::{CertificateWithKey, EtcdCredentials, TrustedAuthorities};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::time::sleep;

use muster_tests::lab::{Lab, LabHost, LabProcess};
use muster_tests::operator::now;

/// Client port.
pub const CLIENT: u16 = 2379;
const PEER: u16 = 2380;

/// Interval between two probes of a member that does not serve yet.
const POLL: Duration = Duration::from_millis(5);

/// etcd member.
#[derive(Debug)]
pub struct EtcdNode {
    pub name: NodeName,
    pub host: LabHost,
    pub process: Option<LabProcess>,
}

/// etcd cluster.
#[derive(Debug)]
pub struct EtcdCluster {
    pub nodes: Vec<EtcdNode>,
    authority: Authority,
}

impl EtcdCluster {
    /// Makes hosts `etcd-1…` with certificates. Starts nothing.
    pub fn plan(lab: &Lab, members: u8) -> Result<Self> {
        let cluster = ClusterId::from_bytes([7; 32]);
        let authority = Authority::create(AuthorityKind::Etcd, "bench", &cluster, now());
        let mut nodes = Vec::new();
        for number in 1..=members {
            let name = format!("etcd-{number}");
            let host = lab.host(&name)?;
            nodes.push(EtcdNode { name: name.parse()?, host, process: None });
        }
        let etcd = Self { nodes, authority };
        for node in &etcd.nodes {
            write(&CredentialPaths::in_dir(node.host.dir()), &etcd.credentials(node)?)?;
        }
        Ok(etcd)
    }

    fn issue(&self, profile: &CertificateProfile) -> Result<CertificateWithKey> {
        let key = KeyPair::generate();
        Ok(CertificateWithKey::from_leaf(
            &leaf::issue(&self.authority, profile, &key.public(), now())?,
            &key,
        ))
    }

    fn authorities(&self) -> Result<TrustedAuthorities> {
        TrustedAuthorities::new(vec![self.authority.certificate().clone()]).context("there is one")
    }

    fn credentials(&self, node: &EtcdNode) -> Result<EtcdCredentials> {
        let (name, addresses) = (node.name.clone(), vec![node.host.address().into()]);
        let lifetime = Duration::from_hours(1);
        let server =
            CertificateProfile::EtcdServer { name: name.clone(), addresses: addresses.clone() };
        Ok(EtcdCredentials {
            authorities: self.authorities()?,
            server: self.issue(&server)?,
            peer: self.issue(&CertificateProfile::EtcdPeer { name, addresses })?,
            client: self.issue(&CertificateProfile::EtcdClient {
                common_name: "bench".to_owned(),
                lifetime,
            })?,
        })
    }

    /// Returns client credentials and trust for this cluster.
    pub fn tls(&self) -> Result<EtcdTls> {
        let lifetime = Duration::from_hours(1);
        let profile = CertificateProfile::EtcdClient { common_name: "bench".to_owned(), lifetime };
        Ok(EtcdTls::new(&self.authorities()?, &self.issue(&profile)?)?)
    }

    /// Starts a member with the settings that etcd's guide recommends for static members and TLS.
    pub fn start(&mut self, at: usize) -> Result<()> {
        let members: Vec<_> = self
            .nodes
            .iter()
            .map(|node| format!("{}=https://{}:{PEER}", node.name, node.host.address()))
            .collect();
        let node = &mut self.nodes[at];
        let (address, paths) = (node.host.address(), CredentialPaths::in_dir(node.host.dir()));
        let mut command = node.host.command("etcd");
        let mut set = |name: &str, value: &str| {
            command.arg(format!("--{name}={value}"));
        };
        set("name", node.name.as_str());
        set("data-dir", &node.host.dir().join("data").display().to_string());
        for (what, port) in [("peer", PEER), ("client", CLIENT)] {
            set(&format!("listen-{what}-urls"), &format!("https://{address}:{port}"));
        }
        set("initial-advertise-peer-urls", &format!("https://{address}:{PEER}"));
        set("advertise-client-urls", &format!("https://{address}:{CLIENT}"));
        set("initial-cluster", &members.join(","));
        set("initial-cluster-state", "new");
        set("initial-cluster-token", "bench");
        for (side, own) in [("", &paths.server), ("peer-", &paths.peer)] {
            set(&format!("{side}cert-file"), &own.display().to_string());
            set(&format!("{side}key-file"), &own.display().to_string());
            set(&format!("{side}trusted-ca-file"), &paths.authorities.display().to_string());
            set(&format!("{side}client-cert-auth"), "true");
        }
        set("logger", "zap");
        node.process = Some(node.host.spawn(command, "etcd")?);
        Ok(())
    }

    pub fn start_all(&mut self) -> Result<()> {
        (0..self.nodes.len()).try_for_each(|at| self.start(at))
    }

    /// Kills a member, like a power cut.
    pub fn kill(&mut self, at: usize) -> Result<()> {
        self.nodes[at].process.take().context("the member is not running")?.kill()
    }

    /// Returns the client addresses of the members, by name.
    pub fn endpoints(&self) -> BTreeMap<String, SocketAddr> {
        let endpoint = |node: &EtcdNode| {
            (node.name.to_string(), SocketAddr::new(node.host.address().into(), CLIENT))
        };
        self.nodes.iter().map(endpoint).collect()
    }
}

/// Returns the client address of a Muster node's etcd.
pub fn endpoint_of(host: &LabHost) -> SocketAddr {
    SocketAddr::new(host.address().into(), CLIENT)
}

/// Returns the credentials of a Muster node's etcd, which a client may use too. `None` before they
/// are written.
pub fn tls_of(host: &LabHost) -> Result<Option<EtcdTls>> {
    let paths = CredentialPaths::in_dir(&host.dir().join("state/etcd"));
    let read = |path: &Path| std::fs::read(path).ok();
    let (Some(own), Some(authorities)) = (read(&paths.server), read(&paths.authorities)) else {
        return Ok(None);
    };
    let chain: Vec<_> =
        CertificateDer::pem_slice_iter(&own).collect::<Result<_, _>>().context("server.pem")?;
    let key = PrivatePkcs8KeyDer::from_pem_slice(&own).context("key in server.pem")?;
    let key = Zeroizing::new(key.secret_pkcs8_der().to_vec());
    let trusted: Vec<_> =
        CertificateDer::pem_slice_iter(&authorities).collect::<Result<_, _>>().context("ca.crt")?;
    let trusted = TrustedAuthorities::new(trusted).context("ca.crt is empty")?;
    Ok(Some(EtcdTls::new(&trusted, &CertificateWithKey::new(chain, key))?))
}

/// Returns a client of one member.
pub fn member(endpoint: SocketAddr, tls: &EtcdTls) -> MemberClient {
    MemberClient::new(endpoint, tls, EtcdCallTimeouts::default())
}

/// Waits until a member answers a linearizable read.
pub async fn until_serving(endpoint: SocketAddr, tls: &EtcdTls) -> Instant {
    // A call to a member that has just started to listen must not wait long.
    let call = Duration::from_millis(500);
    let member =
        MemberClient::new(endpoint, tls, EtcdCallTimeouts { call, ..EtcdCallTimeouts::default() });
    loop {
        if let Ok(MemberHealth::Serving) = member.health().await {
            return Instant::now();
        }
        sleep(POLL).await;
    }
}

/// Returns the name of the leading member.
pub async fn leader(endpoints: &BTreeMap<String, SocketAddr>, tls: &EtcdTls) -> Result<String> {
    for (name, endpoint) in endpoints {
        let status = member(*endpoint, tls).status().await?;
        if status.leader == Some(status.id) {
            return Ok(name.clone());
        }
    }
    anyhow::bail!("no member of etcd leads")
}
