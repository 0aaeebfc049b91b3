//! Clients that lose their replies. Each makes a change, another operator overwrites it, and the client sends the
//! same request again through another node. Each object is a register: the change writes 1, the other operator 2.

use std::time::Instant;

use anyhow::{Context as _, Result};
use muster_messages::hello::NodeRole;
use muster_messages::operator as wire;
use muster_pki::operator::OperatorIdentity;
use muster_pki::token::Token;
use muster_types::wire::{NODE_METADATA, REQUEST_ID_METADATA};
use tonic::{Code, Request, Status};

use super::history::{
    OperationHistory, ReadOperation, RepeatedWrite, RetryHistory, WriteOperation,
};
use crate::cluster::{LabCluster, eventually};
use crate::lab::inside;
use crate::operator::{OperatorCredentials, OperatorGrpcClient};
use crate::{DaemonVersion, releases};

const RELEASE: &str = "0.7.0";

/// The node whose etcd the client stops.
const TARGET: &str = "cp-3";

#[derive(Debug, Clone, Copy)]
enum Change {
    RemoveRelease,
    ApplyConfig,
    AddOperator,
    RemoveOperator,
    CreateToken,
    StopUnit,
}

const CHANGES: [(&str, Change); 6] = [
    ("a removed release", Change::RemoveRelease),
    ("the configuration", Change::ApplyConfig),
    ("an added operator", Change::AddOperator),
    ("a removed operator", Change::RemoveOperator),
    ("a token", Change::CreateToken),
    ("a stopped unit", Change::StopUnit),
];

/// Clients between their first attempt and the second.
#[derive(Debug)]
pub struct LostReplies {
    credentials: OperatorCredentials,
    token: Token,
    /// Keys of the added and of the removed operator.
    keys: [String; 2],
    start: Instant,
    history: OperationHistory,
}

fn identified<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    // One id for all: it must not mix up different calls.
    request.metadata_mut().insert(REQUEST_ID_METADATA, 1.into());
    request
}

impl LostReplies {
    /// Makes each change through a node, and overwrites it.
    pub fn begin(cluster: &LabCluster, node: &str) -> Result<Self> {
        let mut this = Self {
            credentials: OperatorCredentials::of(cluster)?,
            token: Token::generate(),
            keys: [(); 2].map(|()| OperatorIdentity::generate().public_key().to_string()),
            start: Instant::now(),
            history: OperationHistory::default(),
        };
        releases::trust_releases(cluster)?;
        releases::import_script(cluster, RELEASE, "", DaemonVersion::Current)?;
        this.overwrite(cluster, Change::RemoveOperator)?;
        for (object, change) in CHANGES {
            let mut history = RetryHistory::default();
            let write = |value, began, acknowledged| WriteOperation {
                value,
                began,
                acknowledged,
                node: node.to_owned(),
            };
            history.register.writes.push(write(1, this.now(), None));
            let first = this.attempt(cluster, node, change)?.context(object)?;
            history.repeated.push(RepeatedWrite { value: 1, first, again: String::new() });
            history.register.reads.push(this.read(cluster, node, change)?);
            anyhow::ensure!(history.register.reads[0].seen == Some(1), "{object} is unchanged");
            let began = this.now();
            this.overwrite(cluster, change).context(object)?;
            history.register.writes.push(write(2, began, Some(this.now())));
            this.history.retried.insert(object, history);
        }
        Ok(this)
    }

    /// Sends each request again through a node, and reads its object.
    pub fn repeat(mut self, cluster: &LabCluster, node: &str) -> Result<OperationHistory> {
        for (object, change) in CHANGES {
            let again = self.attempt(cluster, node, change)?;
            let acknowledged = again.is_ok().then(|| self.now());
            let read = self.read(cluster, node, change)?;
            let history = self.history.retried.get_mut(object).context("it has begun")?;
            history.repeated[0].again = again.unwrap_or_else(|status| status.to_string());
            history.register.writes[0].acknowledged = acknowledged;
            history.register.reads.push(read);
        }
        Ok(self.history)
    }

    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Returns the first answer that does not ask for another attempt.
    fn attempt(
        &self,
        cluster: &LabCluster,
        node: &str,
        change: Change,
    ) -> Result<Result<String, Status>> {
        let address = cluster.node(node).host.address();
        eventually("an answer", || {
            inside(&cluster.operator, async || {
                match self.send(self.credentials.connect(address).await?, change).await {
                    Err(status) if status.code() == Code::Unavailable => Err(status.into()),
                    answer => Ok(answer),
                }
            })
        })
    }

    async fn send(&self, mut client: OperatorGrpcClient, change: Change) -> Result<String, Status> {
        fn shown(reply: tonic::Response<impl std::fmt::Debug>) -> String {
            format!("{:?}", reply.into_inner())
        }
        match change {
            Change::RemoveRelease => {
                let request = wire::RemoveReleaseRequest { version: RELEASE.into() };
                client.remove_release(identified(request)).await.map(shown)
            }
            Change::ApplyConfig => {
                let text = "machine: {nodeLabels: {owner: first}}\n".into();
                let files = vec![wire::ConfigFile { name: "a.yaml".into(), text }];
                let request = wire::ApplyConfigRequest { files, ..Default::default() };
                client.apply_config(identified(request)).await.map(shown)
            }
            Change::AddOperator => {
                let request = wire::AddOperatorRequest {
                    name: "added".into(),
                    public_key: self.keys[0].clone(),
                    role: wire::access::Role::Reader.into(),
                    ..Default::default()
                };
                client.add_operator(identified(request)).await.map(shown)
            }
            Change::RemoveOperator => {
                let request = wire::RemoveOperatorRequest { name: "removed".into() };
                client.remove_operator(identified(request)).await.map(shown)
            }
            Change::CreateToken => {
                let request = wire::CreateTokenRequest {
                    id: self.token.id().to_string(),
                    verifier: self.token.verifier().to_bytes().to_vec(),
                    roles: vec![NodeRole::Worker.into()],
                    ..Default::default()
                };
                client.create_token(identified(request)).await.map(shown)
            }
            Change::StopUnit => {
                let mut request = identified(wire::ControlUnitRequest {
                    unit: "etcd".into(),
                    action: wire::control_unit_request::Action::Stop.into(),
                    ..Default::default()
                });
                let node = tonic::metadata::MetadataValue::from_static(TARGET);
                request.metadata_mut().insert(NODE_METADATA, node);
                client.control_unit(request).await.map(shown)
            }
        }
    }

    fn overwrite(&self, cluster: &LabCluster, change: Change) -> Result<()> {
        let line = match change {
            Change::RemoveRelease => {
                format!("release import {}/{RELEASE}.release", cluster.operator.dir().display())
            }
            Change::ApplyConfig => {
                r#"config patch -p {"machine":{"nodeLabels":{"owner":"second"}}}"#.into()
            }
            Change::AddOperator => "operator remove added".into(),
            Change::RemoveOperator => {
                format!("operator add removed --role reader --key {}", self.keys[1])
            }
            Change::CreateToken => format!("token revoke {}", self.token.id()),
            Change::StopUnit => format!("service start etcd -n {TARGET}"),
        };
        cluster.run(&line)?.success().map(drop)
    }

    fn read(
        &self,
        cluster: &LabCluster,
        node: &str,
        change: Change,
    ) -> Result<ReadOperation<Option<u64>>> {
        let shows =
            |args: &[&str], text| anyhow::Ok(cluster.ctl_at(node, args)?.success()?.contains(text));
        let began = self.now();
        let is_changed = match change {
            Change::RemoveRelease => !shows(&["release", "list"], RELEASE)?,
            Change::ApplyConfig => shows(&["config", "get"], "first")?,
            Change::AddOperator => shows(&["operator", "list"], "added")?,
            Change::RemoveOperator => !shows(&["operator", "list"], "removed")?,
            Change::CreateToken => !shows(&["token", "list"], "revoked")?,
            Change::StopUnit => shows(&["services", "-n", TARGET], "stopped")?,
        };
        let seen = Some(if is_changed { 1 } else { 2 });
        Ok(ReadOperation { seen, began, ended: self.now(), node: node.to_owned() })
    }
}
