//! A worker's last spec on its disk, with the keys of kubelet and kube-proxy. It starts them while no control-plane node
//! with a quorum issues new ones. The identity key beside the file can request the same certificates.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use muster_files::{PRIVATE_MODE, replace_if_changed};
use muster_kubernetes::registry_logins::RegistryLogins;
use muster_kubernetes::spec::{KeyFile, KubernetesKeyFiles, NodeSpec};
use muster_pki::leaf::LeafCertificate;
use muster_pki::{CertificateDer, Zeroizing};
use muster_types::kubernetes::{ClusterNetwork, CommandLineFlags, UNITS};
use muster_types::pod_network::PodNetworkSettings;
use muster_types::{NodeName, Role, UnitDocuments};
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};

const KEYS: [KeyFile; 4] =
    [KeyFile::Authority, KeyFile::KubeletServer, KeyFile::KubeletClient, KeyFile::ProxyClient];

/// The file. All methods block.
#[derive(Debug, Clone)]
pub(super) struct SavedSpec(PathBuf);

/// Its content, as JSON. Fields are only added.
#[derive(Serialize, Deserialize)]
struct Record {
    name: NodeName,
    address: IpAddr,
    secondary_address: Option<IpAddr>,
    network: ClusterNetwork,
    flags: BTreeMap<String, CommandLineFlags>,
    #[serde(default)]
    documents: UnitDocuments,
    keys: BTreeMap<String, String>,
    #[serde(default)]
    pod_network: PodNetworkSettings,
    #[serde(default)]
    enforces_policies: bool,
    #[serde(default)]
    registry_logins: RegistryLogins,
}

impl SavedSpec {
    pub(super) fn in_directory(state_dir: &Path) -> Self {
        Self(state_dir.join("kubelet.json"))
    }

    pub(super) fn write(&self, spec: NodeSpec) -> io::Result<()> {
        let NodeSpec {
            name,
            address,
            secondary_address,
            network,
            flags,
            documents,
            keys,
            pod_network,
            registry_logins,
            ..
        } = spec;
        let flags = flags.into_iter().map(|(unit, flags)| (unit.to_owned(), flags)).collect();
        let keys = KEYS.map(|file| (file.as_str().to_owned(), keys.get(file).to_owned())).into();
        let enforces_policies = spec.enforces_policies;
        let record = Record {
            name,
            address,
            secondary_address,
            network,
            flags,
            documents,
            keys,
            pod_network,
            enforces_policies,
            registry_logins,
        };
        Ok(replace_if_changed(
            &self.0,
            &Zeroizing::new(serde_json::to_vec(&record)?),
            PRIVATE_MODE,
        )?)
    }

    /// Returns `None` if the file is missing or damaged, or its certificates are not valid for this address and time.
    pub(super) fn read(&self, own: IpAddr, now: SystemTime) -> Option<NodeSpec> {
        let Record {
            name,
            address,
            secondary_address,
            network,
            mut flags,
            documents,
            keys: mut texts,
            pod_network,
            enforces_policies,
            registry_logins,
        } = serde_json::from_slice(&Zeroizing::new(fs::read(&self.0).ok()?)).ok()?;
        let mut keys = KubernetesKeyFiles::default();
        for file in KEYS {
            keys.insert(file, texts.remove(file.as_str())?);
        }
        let client =
            CertificateDer::from_pem_slice(keys.get(KeyFile::KubeletClient).as_bytes()).ok()?;
        let client = LeafCertificate::from_chain(vec![client]).ok()?;
        let flags =
            UNITS.iter().filter_map(|unit| Some((unit.name, flags.remove(unit.name)?))).collect();
        let spec = NodeSpec {
            name,
            role: Role::Worker,
            cluster: None,
            address,
            secondary_address,
            network,
            dns: None,
            is_tainted: false,
            enforces_policies,
            flags,
            pod_network,
            documents,
            revoked: Vec::new(),
            keys,
            registry_logins,
        };
        (address == own && (client.not_before..client.not_after).contains(&now)).then_some(spec)
    }

    pub(super) fn delete(&self) -> io::Result<()> {
        match crate::machine::overwrite::erase_file(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use muster_pki::leaf::{KeyPair, NODE_LIFETIME};
    use muster_state::fixtures::{START, TestReplica, enable_kubernetes, id, install, report};
    use muster_state::{Command, MemberReport};
    use muster_types::FeatureLevel;
    use muster_types::kubernetes::KUBELET;

    use super::*;
    use crate::pki::kubernetes_keys::{KubernetesCertificateIssuer, NodeKeys};

    #[test]
    fn a_spec_is_read_back_only_while_its_certificates_are_valid() {
        let mut replica = TestReplica::founded(1);
        replica.done(Command::Report(MemberReport {
            feature_level: Some(FeatureLevel(2)),
            ..report(1)
        }));
        replica.done(install(0, 1));
        replica.done(enable_kubernetes("10.244.0.0/16", 1));
        let (now, key) = (START.into(), KeyPair::generate());
        let issuer = KubernetesCertificateIssuer::new(&replica.state, &id(1), &[], now).unwrap();
        let keys = NodeKeys::from_reply(issuer.join(&key.public()).unwrap(), &key).unwrap().keys;
        let flags = [(KUBELET, [("max-pods".to_owned(), "7".to_owned())].into())].into();
        let documents =
            UnitDocuments { kubelet: Some("{}".to_owned()), ..UnitDocuments::default() };
        let mut spec = NodeSpec {
            role: Role::Worker,
            enforces_policies: true,
            keys,
            flags,
            documents,
            ..NodeSpec::example()
        };
        spec.registry_logins = serde_json::from_str(r#"{"a": {"password": "b"}}"#).unwrap();
        let (dir, address) = (tempfile::tempdir().unwrap(), spec.address);
        let saved = SavedSpec::in_directory(dir.path());
        saved.write(spec.clone()).unwrap();
        assert_eq!(fs::metadata(&saved.0).unwrap().permissions().mode() & 0o777, 0o600);
        let newer = fs::read_to_string(&saved.0).unwrap().replacen('{', r#"{"new":1,"#, 1);
        fs::write(&saved.0, &newer).unwrap();
        assert_eq!(saved.read(address, now), Some(spec));
        assert_eq!(saved.read(address, now + NODE_LIFETIME), None);
        assert_eq!(saved.read([192, 0, 2, 99].into(), now), None);
        fs::write(&saved.0, &newer[..newer.len() / 2]).unwrap();
        assert_eq!(saved.read(address, now), None);
        saved.delete().unwrap();
        assert!(!saved.0.exists());
    }
}
