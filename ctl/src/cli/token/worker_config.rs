//! A worker's `node.yaml`. It is built field by field, so its token is its only secret.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use muster_config::{ConfigDocument, ConfigError, KubernetesConfig, MAX_BYTES, NodeConfig};
use muster_messages::hello::NodeRole;
use muster_messages::operator::access::Role as AccessRole;
use muster_messages::operator::{KubernetesStatusRequest, ListOperatorsRequest, OperatorAccount};
use muster_pki::token::Token;
use muster_types::{NodeName, Role, Subnet};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::{ApiClient, CallError};
use crate::files;

/// Most control-plane nodes that found a cluster, and enough endpoints for a worker.
const MAX_ENDPOINTS: usize = 7;

/// Error of `--node-config`. No token was created.
#[derive(Debug, thiserror::Error)]
pub(super) enum WorkerConfigError {
    #[error(
        "--node-config writes the file of a worker\n\
         try: only `--role worker`; a control-plane node takes the cluster's node.yaml with a new token"
    )]
    Role,
    #[error("invalid configuration:\n{}", .1.in_file(.0))]
    Invalid(String, ConfigError),
    #[error("{} is for the cluster {}, not for {}\ntry: another --from, or --context", .0.display(), .1, .2)]
    OtherCluster(PathBuf, String, String),
}

impl CommandError for WorkerConfigError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Role => ExitCode::Usage,
            Self::Invalid(..) | Self::OtherCluster(..) => ExitCode::Failed,
        }
    }
}

pub(super) fn check_roles(roles: &[Role]) -> Result<(), WorkerConfigError> {
    roles.iter().all(|role| *role == Role::Worker).then_some(()).ok_or(WorkerConfigError::Role)
}

/// The contents of the file, apart from the token.
pub(super) struct WorkerConfig {
    cluster_name: String,
    /// Addresses of the control-plane nodes.
    endpoints: Vec<SocketAddr>,
    /// The format requires an admin. It counts only at the bootstrap.
    admin: OperatorAccount,
    has_kubernetes: bool,
    /// What the file of `--from` says about this worker.
    model: Option<NodeConfig>,
}

impl WorkerConfig {
    /// Asks the cluster, and reads the file of `--from`.
    pub(super) async fn gather(
        api: &mut ApiClient,
        from: Option<&Path>,
        name: Option<&NodeName>,
    ) -> Result<Self, CommandFailure> {
        let model = from.map(|path| read_model(path, name)).transpose()?;
        let members = api.list_members().await?;
        let cluster_name = members.cluster_name;
        if let Some((path, model)) = from.zip(model.as_ref())
            && model.cluster.name != cluster_name
        {
            let other = model.cluster.name.clone();
            return Err(WorkerConfigError::OtherCluster(path.into(), other, cluster_name).into());
        }
        let planes = members.members.iter().filter(|one| one.role() == NodeRole::ControlPlane);
        let endpoints = planes.filter_map(|one| one.address.parse().ok()).take(MAX_ENDPOINTS);
        let listed = api.list_operators("list the operators", ListOperatorsRequest {}).await?;
        let admin = listed.operators.into_iter().find(|one| one.role() == AccessRole::Admin);
        Ok(Self {
            cluster_name,
            endpoints: endpoints.collect(),
            admin: admin.ok_or_else(|| api.invalid_reply("it lists no admin"))?,
            has_kubernetes: model.is_none() && has_kubernetes(api).await?,
            model,
        })
    }

    /// Returns the document, checked with the parser that nodes use.
    pub(super) fn render(&self, token: &Token) -> Result<Zeroizing<String>, CommandFailure> {
        let mut document = json!({
            "machine": {
                "type": "worker",
                "token": token.expose().to_string(),
                "discovery": {"mdns": false, "static": texts(&self.endpoints)},
            },
            "cluster": {
                "clusterName": self.cluster_name,
                "expect": self.endpoints.len().saturating_sub(1) | 1,
                "operators": [{"name": self.admin.name, "publicKey": self.admin.public_key, "role": "admin"}],
            },
        });
        if let Some(first) = self.endpoints.first() {
            document["machine"]["network"]["port"] = first.port().into();
        }
        if self.has_kubernetes {
            document["machine"]["kubernetes"]["binaries"] = "bundled".into();
        }
        if let Some(model) = &self.model {
            copy_settings(model, &mut document);
        }
        let text = Zeroizing::new(serde_saphyr::to_string(&document).map_err(io::Error::other)?);
        let check = |text: &str| text.parse::<Token>().map(drop).map_err(|e| e.to_string());
        ConfigDocument::parse(&text, &check)
            .map_err(|error| WorkerConfigError::Invalid("the new file".to_owned(), error))?;
        Ok(text)
    }
}

async fn has_kubernetes(api: &mut ApiClient) -> Result<bool, CallError> {
    let request = KubernetesStatusRequest::default();
    match api.kubernetes_status("ask for the status of Kubernetes", request).await {
        Ok(_) => Ok(true),
        Err(error) if error.has_code(tonic::Code::FailedPrecondition) => Ok(false),
        Err(error) => Err(error),
    }
}

fn read_model(path: &Path, name: Option<&NodeName>) -> Result<NodeConfig, CommandFailure> {
    let document = ConfigDocument::parse_without_token(&files::read(path, MAX_BYTES)?);
    let model = document.and_then(|document| {
        let name = name.cloned().or_else(|| document.hostname());
        // The patch that `init` writes for workers matches this name.
        document.effective(&name.unwrap_or_else(|| "worker-1".parse().expect("a node name")))
    });
    Ok(model.map_err(|error| WorkerConfigError::Invalid(path.display().to_string(), error))?)
}

/// Copies the settings that suit any worker and hold no secret.
fn copy_settings(model: &NodeConfig, document: &mut Value) {
    let machine = &mut document["machine"];
    machine["stateDir"] = json!(model.state_dir);
    machine["network"]["port"] = model.network.port.into();
    if !model.network.subnets.is_empty() {
        machine["network"]["subnets"] = texts(&model.network.subnets).into();
    }
    if let Some(port) = model.fleet_lock_port {
        machine["fleetLock"]["port"] = port.into();
    }
    if let Some(file) = &model.audit.file {
        machine["audit"]["file"] = json!(file);
    }
    let Some(KubernetesConfig { binaries, cri_socket, network, .. }) = &model.kubernetes else {
        return;
    };
    machine["kubernetes"]["binaries"] = json!(binaries);
    if let Some(socket) = cri_socket {
        machine["kubernetes"]["criSocket"] = json!(socket);
    }
    let joined = |subnets: Vec<Subnet>| texts(&subnets).join(",");
    document["cluster"]["network"] = json!({
        "podSubnet": joined(network.pod_subnets().collect()),
        "serviceSubnet": joined(network.service_subnets().collect()),
        "dnsDomain": network.dns_domain,
        "cni": {"name": if network.has_bridge { "bridge" } else { "none" }},
        "dns": {"disabled": !network.has_dns},
        "proxy": {"disabled": !network.has_proxy},
    });
}

fn texts(values: &[impl ToString]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use muster_config::SecretText;
    use muster_pki::encryption_key::EncryptionKey;

    use super::*;
    use crate::cli::init::NewCluster;

    #[test]
    fn a_worker_gets_the_endpoints_and_settings_but_no_secret_of_the_founders() {
        let key = EncryptionKey::generate().expose().to_string();
        let mut cluster = NewCluster::new("prod", 3, "admin");
        cluster.template.kubernetes = Some("/opt/k8s".into());
        cluster.template.encryption_key = Some(SecretText::new(key.clone()));
        let name = "worker-1".parse().unwrap();
        let read = |text: &str| ConfigDocument::parse_without_token(text)?.effective(&name);
        let mut model = read(&cluster.document().unwrap()).unwrap();
        let kubernetes = model.kubernetes.as_mut().unwrap();
        (kubernetes.network.has_bridge, kubernetes.network.has_proxy) = (false, false);
        let expected = KubernetesConfig { encryption_key: None, ..kubernetes.clone() };
        let public_key = model.cluster.operators[0].key.to_string();
        let config = WorkerConfig {
            cluster_name: "prod".to_owned(),
            endpoints: ["10.0.0.1:50000", "[fd00::2]:50000"].map(|it| it.parse().unwrap()).into(),
            admin: OperatorAccount { name: "admin".to_owned(), public_key, ..Default::default() },
            has_kubernetes: false,
            model: Some(model),
        };
        let token = Token::generate_join_only();
        let text = config.render(&token).unwrap();
        assert!(text.contains(&token.expose().to_string()));
        assert!(!text.contains(&key) && !text.contains(cluster.template.token.expose()));
        let worker = read(&text).unwrap();
        assert_eq!((worker.role, worker.kubernetes), (Role::Worker, Some(expected)));
        assert_eq!(worker.discovery.static_peers, ["10.0.0.1:50000", "[fd00::2]:50000"]);
    }
}
