//! The clients of the last release, while its cluster is upgraded under load: its `musterctl`, readers of its JSON,
//! and a client that knows only its .proto files. `tests/other-versions.sh previous` builds it.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use muster_state::feature_level::SUPPORTED;
use muster_tests::checker::clients::WorkloadClients;
use muster_tests::lab::inside;
use muster_tests::operator::OperatorCredentials;
use muster_tests::releases::{self, all_are_complete, spread, trust_releases, write_program};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, scenario};
use prost::Message as _;
use protox::prost_reflect::{self, DynamicMessage, MessageDescriptor, ServiceDescriptor};
use serde_json::Value;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Request, Status};

use super::versions::{Upgrade, ctl_of, finish_with, operate};

/// Commands with JSON, each with the call behind it and a text of its reply.
const READS: [(&str, &str, &str); 13] = [
    ("version", "Version", "version"),
    ("members", "Members", "worker-1"),
    ("status", "Status", "worker-1"),
    ("services -n cp-1", "NodeStatus", "etcd"),
    ("health", "Health", "passed:true"),
    ("token list", "ListTokens", "everyday"),
    ("pki show", "ShowPki", "fingerprint"),
    ("operator list", "ListOperators", "admin"),
    ("audit", "ListAudit", "create-token"),
    ("config history", "ConfigHistory", "version:1"),
    ("config status", "ConfigStatus", "worker-1"),
    ("etcd members", "EtcdMembers", "cp-3"),
    ("etcd status", "EtcdStatus", "cp-3"),
];

/// Paths of fields, alone and with their types.
type Fields = BTreeSet<String>;

fn add_json_fields(path: &str, value: &Value, fields: &mut Fields) {
    fields.insert(path.to_owned());
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            for item in items {
                add_json_fields(&format!("{path}[]"), item, fields);
            }
            "array"
        }
        Value::Object(members) => {
            for (name, value) in members {
                add_json_fields(&format!("{path}.{name}"), value, fields);
            }
            "object"
        }
    };
    fields.insert(format!("{path}: {kind}"));
}

fn json_fields(
    cluster: &LabCluster,
    client: DaemonVersion,
    node: &str,
    line: &str,
) -> Result<Fields> {
    let json = ctl_of(cluster, client, node, &format!("{line} -o json"))?.json()?;
    let mut fields = Fields::new();
    add_json_fields(line, &json, &mut fields);
    Ok(fields)
}

/// Codec of a call by its description. Holds that of the reply.
#[derive(Clone)]
struct DynamicCodec(MessageDescriptor);

impl Codec for DynamicCodec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        self.clone()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Encoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, item: DynamicMessage, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(to).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        let decoded = DynamicMessage::decode(self.0.clone(), from);
        decoded.map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

/// A client made from the released .proto files.
struct ProtoClient {
    service: ServiceDescriptor,
    credentials: OperatorCredentials,
}

impl ProtoClient {
    fn of(cluster: &LabCluster) -> Result<Self> {
        let program = DaemonVersion::Previous.musterd()?;
        let mut compiler =
            protox::Compiler::new([program.with_file_name("../source/proto/messages/proto")])?;
        let pool = compiler.open_file("muster/operator/v1/operator.proto")?.descriptor_pool();
        let service =
            pool.get_service_by_name("muster.operator.v1.Operator").context("no service")?;
        Ok(Self { service, credentials: OperatorCredentials::of(cluster)? })
    }

    /// Makes a call whose request is given in protobuf's text format.
    fn call(
        &self,
        cluster: &LabCluster,
        node: &str,
        name: &str,
        request: &str,
    ) -> Result<DynamicMessage> {
        let method = self.service.methods().find(|one| one.name() == name).context("no call")?;
        let request = Request::new(DynamicMessage::parse_text_format(method.input(), request)?);
        let path = format!("/{}/{name}", self.service.full_name()).parse()?;
        let address = cluster.node(node).host.address();
        inside(&cluster.operator, || async {
            let mut client = tonic::client::Grpc::new(self.credentials.channel(address).await?);
            client.ready().await?;
            Ok(client.unary(request, path, DynamicCodec(method.output())).await?.into_inner())
        })
    }
}

/// Checks that a reply has only enum values that the release knows.
fn assert_known_values(message: &DynamicMessage) -> Result<()> {
    for (field, value) in message.fields() {
        for value in value.as_list().unwrap_or(std::slice::from_ref(value)) {
            match (field.kind(), value) {
                (_, prost_reflect::Value::Message(inner)) => assert_known_values(inner)?,
                (prost_reflect::Kind::Enum(kind), prost_reflect::Value::EnumNumber(number)) => {
                    ensure!(kind.get_value(*number).is_some(), "{} is {number}", field.full_name());
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// Uses every client of the release through one node.
fn assert_clients_work(cluster: &LabCluster, client: &ProtoClient, node: &str) -> Result<()> {
    operate(cluster, DaemonVersion::Previous, node)?;
    for (_, call, text) in READS {
        eventually(call, || {
            let reply = client.call(cluster, node, call, "")?;
            ensure!(reply.to_string().contains(text), "no {text:?} in {reply}");
            assert_known_values(&reply)
        })?;
    }
    eventually("a write of each client", || {
        let create = "token create --role control-plane -o json";
        let token = ctl_of(cluster, DaemonVersion::Previous, node, create)?.json()?;
        let request = format!("id: {}", token["details"]["id"]);
        let reply = client.call(cluster, node, "RevokeToken", &request)?.to_string();
        ensure!(reply.contains("REVOKED"), "{reply}");
        Ok(())
    })
}

/// Checks that this `musterctl` prints every field that the released one prints, with the same type.
fn assert_json_kept(cluster: &LabCluster, node: &str) -> Result<()> {
    for (line, ..) in READS {
        eventually(line, || {
            let released = json_fields(cluster, DaemonVersion::Previous, node, line)?;
            let present = json_fields(cluster, DaemonVersion::Current, node, line)?;
            let lost: Vec<_> = released.difference(&present).collect();
            ensure!(lost.is_empty(), "lost: {lost:?}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn the_last_release_is_upgraded_under_load_and_its_clients_keep_working() {
    scenario("released", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.nodes.values_mut().for_each(|node| node.version = DaemonVersion::Previous);
        cluster.start_all()?;
        cluster.until_complete()?;
        let client = ProtoClient::of(&cluster)?;
        let mut upgrade = Upgrade { clients: WorkloadClients::of(&cluster)?, cluster };
        let ask = |cluster: &LabCluster, line: &str| {
            eventually(line, || ctl_of(cluster, DaemonVersion::Previous, "cp-1", line)?.json())
        };
        let level = |cluster: &LabCluster| {
            ask(cluster, "version -o json")?["featureLevels"]["current"]
                .as_u64()
                .context("no level")
        };
        let released = level(&upgrade.cluster)?;

        upgrade.install("cp-1", DaemonVersion::Current)?;
        assert_clients_work(&upgrade.cluster, &client, "cp-1")?;
        upgrade.install("cp-2", DaemonVersion::Current)?;
        assert_clients_work(&upgrade.cluster, &client, "cp-3")?;
        assert_json_kept(&upgrade.cluster, "cp-3")?;
        upgrade.install("cp-3", DaemonVersion::Current)?;
        ensure!(level(&upgrade.cluster)? == released, "the level has risen by itself");

        // A recent commit as the previous version has the present level from the start.
        let refusal = finish_with(&upgrade.cluster, u32::try_from(released)?)?;
        ensure!(released == u64::from(SUPPORTED.0) || refusal.is_some(), "raised unconfirmed");
        let finished = ask(&upgrade.cluster, "upgrade finish --yes -o json")?;
        ensure!(finished["featureLevel"] == SUPPORTED.0, "{finished}");
        // The worker still has the release, and relays.
        assert_clients_work(&upgrade.cluster, &client, "worker-1")?;
        upgrade.cluster.stop("worker-1")?;
        upgrade.cluster.node_mut("worker-1").version = DaemonVersion::Current;
        upgrade.cluster.start("worker-1")?;
        upgrade.configure_through("cp-1")?;
        // It applies the entries of both levels again, and compares its state.
        upgrade.install("cp-2", DaemonVersion::Current)?;
        assert_json_kept(&upgrade.cluster, "cp-2")?;
        upgrade.finish()
    });
}

#[test]
fn nodes_of_the_last_release_take_a_new_release_and_exchange_releases_with_new_nodes() {
    scenario("released-compression", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        cluster.nodes.values_mut().for_each(|node| node.version = DaemonVersion::Previous);
        cluster.start_all()?;
        cluster.until_complete()?;
        trust_releases(&cluster)?;
        let build = |cluster: &LabCluster, version: &str| {
            write_program(cluster, version, "musterd", 8 << 20)?;
            releases::build(cluster, version)
        };
        spread(lab, &cluster, &build(&cluster, "9.3.0")?)?;

        // The worker then fetches from a node of the other version, in each direction.
        for (versions, release) in [
            ([DaemonVersion::Previous, DaemonVersion::Current], "9.3.1"),
            ([DaemonVersion::Current, DaemonVersion::Previous], "9.3.2"),
        ] {
            for (name, version) in ["cp-1", "worker-1"].into_iter().zip(versions) {
                cluster.stop(name)?;
                cluster.node_mut(name).version = version;
                cluster.start(name)?;
            }
            cluster.until_complete()?;
            spread(lab, &cluster, &build(&cluster, release)?)?;
        }

        // The released musterctl reads a file that this one has built.
        let file = build(&cluster, "9.3.3")?.display().to_string();
        let import = format!("release import {file}");
        ctl_of(&cluster, DaemonVersion::Previous, "cp-1", &import)?.success()?;
        ensure!(cluster.run("release list")?.success()?.contains("9.3.3"));
        eventually("the worker's copy", || all_are_complete(&cluster))
    });
}
