//! Operators that are added, changed and removed while the cluster runs.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_messages::OperatorMethod;
use muster_messages::operator::access::Role;
use muster_messages::operator::describe_machine_request::Subject;
use muster_messages::operator::{DescribeMachineRequest, ReadFileRequest, Scope};
use muster_pki::operator::OperatorIdentity;
use muster_services::operator::operator_client::OperatorClient;
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::lab::inside;
use muster_tests::operator::OperatorCredentials;
use muster_tests::{ClusterPlan, LabCluster, scenario, until};
use muster_types::wire::NODE_METADATA;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

/// Exit code of a refusal.
const REFUSED: i32 = 5;

/// Time limit for a refusal, which comes before anything is done.
const REFUSAL: Duration = Duration::from_secs(5);

/// The node that every call names.
const TARGET: &str = "cp-1";

/// An operator, and the calls that it may make.
struct Caller {
    name: &'static str,
    /// Arguments of `operator add`; `None` for a key that the cluster does not know.
    access: Option<&'static [&'static str]>,
    may: fn(OperatorMethod) -> bool,
}

fn may(call: OperatorMethod, role: Role) -> bool {
    call.roles().contains(&role)
}

const CALLERS: [Caller; 9] = [
    Caller {
        name: "an-admin",
        access: Some(&["--role", "admin"]),
        may: |call| may(call, Role::Admin),
    },
    Caller {
        name: "an-operator",
        access: Some(&["--role", "operator"]),
        may: |call| may(call, Role::Operator),
    },
    Caller {
        name: "a-reader",
        access: Some(&["--role", "reader"]),
        may: |call| may(call, Role::Reader),
    },
    Caller {
        name: "a-backup",
        access: Some(&["--role", "backup"]),
        may: |call| may(call, Role::Backup),
    },
    Caller {
        name: "expired",
        access: Some(&["--role", "admin", "--expires", "1ms"]),
        may: |_| false,
    },
    Caller {
        name: "of-this-node",
        access: Some(&["--role", "admin", "--nodes", TARGET]),
        may: |call| call.scope() != Scope::Cluster,
    },
    Caller {
        name: "of-others",
        access: Some(&["--role", "admin", "--nodes", "cp-2,role=worker"]),
        may: |call| call.scope() == Scope::Read,
    },
    Caller {
        name: "a-ups",
        access: Some(&["--role", "shutdown"]),
        may: |call| may(call, Role::Shutdown),
    },
    Caller { name: "stranger", access: None, may: |_| false },
];

/// Makes a key and, unless the cluster must not know it, adds its operator.
fn add(cluster: &LabCluster, caller: &Caller) -> Result<OperatorIdentity> {
    let file = cluster.operator.dir().join(caller.name);
    let key = cluster.ctl(&["operator", "keygen", &file.display().to_string()])?.success()?;
    if let Some(access) = caller.access {
        let add = [&["operator", "add", caller.name, "--key", key.trim()], access].concat();
        cluster.ctl(&add)?.success()?;
    }
    Ok(OperatorIdentity::from_pem(&std::fs::read_to_string(file)?)?)
}

/// Makes a call with an empty request, and reads the first reply. Without a refusal in time, the call is
/// allowed.
async fn call(channel: &Channel, method: OperatorMethod) -> Code {
    let answered = async {
        let mut client = Grpc::new(channel.clone());
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut request = Request::new(());
        request.metadata_mut().insert(NODE_METADATA, TARGET.parse().expect("a node name"));
        let (path, codec) = (PathAndQuery::from_static(method.path()), ProstCodec::default());
        // A single reply is a stream of one.
        let reply = client.server_streaming::<(), (), _>(request, path, codec).await?;
        reply.into_inner().message().await.map(drop)
    };
    match timeout(REFUSAL, answered).await {
        Ok(Err(status)) => status.code(),
        Ok(Ok(())) | Err(_) => Code::Ok,
    }
}

/// Returns the calls whose answer at this node differs from what the contract says.
async fn wrong_answers(
    caller: &Caller,
    credentials: &OperatorCredentials,
    node: Ipv4Addr,
) -> Vec<String> {
    let channel = credentials.channel(node).await;
    let mut wrong = Vec::new();
    for method in OperatorMethod::ALL.iter().copied() {
        let code = match &channel {
            Ok(channel) => call(channel, method).await,
            Err(_) => Code::Unavailable,
        };
        // The connection of an unknown key ends in the handshake.
        let refusals: &[Code] = match caller.access {
            Some(_) => &[Code::PermissionDenied, Code::Unauthenticated],
            None => &[Code::Unavailable, Code::Unknown],
        };
        if refusals.contains(&code) == (caller.may)(method) {
            wrong.push(format!("{} of {} at {node}: {code:?}", method.as_str(), caller.name));
        }
    }
    wrong
}

/// The calls and the rules come from the contract, so a new call is tested too.
fn every_call_of_every_operator_has_the_answer_of_the_contract(cluster: &LabCluster) -> Result<()> {
    let admin = OperatorCredentials::of(cluster)?;
    let mut callers = BTreeMap::new();
    for caller in &CALLERS {
        callers.insert(caller.name, admin.with_key(add(cluster, caller)?));
    }
    for node in ["cp-2", "worker-1"] {
        let address = cluster.node(node).host.address();
        let mut wrong = Vec::new();
        for caller in &CALLERS {
            let credentials = callers.get(caller.name).context("it was added")?;
            let answers = async || Ok(wrong_answers(caller, credentials, address).await);
            wrong.extend(inside(&cluster.operator, answers)?);
        }
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
    cluster.until_healthy()
}

/// Another person with contexts of its own.
struct Person<'a> {
    cluster: &'a LabCluster,
    config: PathBuf,
}

impl Person<'_> {
    fn ctl(&self, args: &[&str]) -> Result<CommandOutput> {
        let mut command = self.cluster.operator.command(binary("musterctl")?);
        output_of(command.args(args).env("MUSTER_CONFIG", &self.config))
    }
}

/// The bug: only `musterctl` left the arguments out, and only if it was asked to.
#[test]
fn only_an_admin_gets_the_arguments_of_processes() {
    scenario("arguments", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let admin = OperatorCredentials::of(&cluster)?;
        for caller in &CALLERS[..3] {
            let credentials = admin.with_key(add(&cluster, caller)?);
            let reply = inside(&cluster.operator, async || {
                let mut client = credentials.connect(cluster.node("cp-1").host.address()).await?;
                let request = DescribeMachineRequest { subject: Subject::Processes.into() };
                Ok(client.describe_machine(request).await?.into_inner())
            })?;
            let shows = |text| reply.processes.iter().any(|one| one.command.contains(text));
            ensure!(
                shows("musterd") && shows("--state-dir") == (caller.name == "an-admin"),
                "{}",
                caller.name
            );
        }
        Ok(())
    });
}

fn bob_gets_access_and_loses_it(cluster: &LabCluster) -> Result<()> {
    let path = |name: &str| cluster.operator.dir().join(name).display().to_string();
    let bob = Person { cluster, config: cluster.operator.dir().join("bobs-contexts") };
    let key = bob.ctl(&["operator", "keygen", &path("bob.key")])?.success()?;
    let add = ["operator", "add", "bob", "--key", key.trim(), "--role", "reader", "--out"];
    cluster.ctl(&[&add[..], &[&path("for-bob")]].concat())?.success()?;
    bob.ctl(&["context", "add", &path("for-bob"), "--key", &path("bob.key")])?.success()?;
    ensure!(bob.ctl(&["operator", "keygen"])?.success()? == key, "the context has another key");
    bob.ctl(&["members"])?.success()?;

    let defrag = ["etcd", "defrag", "-n", "cp-1"];
    let refused = bob.ctl(&defrag)?.failure(REFUSED)?;
    ensure!(refused.contains("operator bob has the role reader"), "{refused}");
    let change = ["operator", "change", "bob"];
    cluster.ctl(&[&change[..], &["--role", "operator", "--nodes", "cp-1"]].concat())?.success()?;
    bob.ctl(&defrag)?.success()?;
    let refused = bob.ctl(&["etcd", "defrag", "-n", "cp-2"])?.failure(REFUSED)?;
    ensure!(refused.contains("operator bob is limited to cp-1"), "{refused}");

    // A certificate cannot be revoked, so it ends with the access.
    cluster
        .ctl(&[
            "operator",
            "change",
            "bob",
            "--role",
            "admin",
            "--nodes",
            "all",
            "--expires",
            "1h",
        ])?
        .success()?;
    let out = cluster.operator.dir().join("etcd-of-bob").display().to_string();
    until("bob's certificate", HEALTHY, || {
        bob.ctl(&["etcd", "client-config", "--ttl", "9h", "--out", &out])?.success()
    })?;
    let lasts = |seconds| {
        muster_tests::lab::run(
            "openssl",
            &["x509", "-in", &format!("{out}/client.crt"), "-checkend", seconds],
        )
        .is_ok()
    };
    ensure!(lasts("60") && !lasts("7200"), "the certificate outlives the access");
    let refused = bob.ctl(&["token", "create", "--role", "control-plane"])?.failure(REFUSED)?;
    ensure!(refused.contains("your own access ends before"), "{refused}");
    bob.ctl(&["token", "create", "--role", "control-plane", "--ttl", "10m"])?.success()?;

    cluster.ctl(&[&change[..], &["--expires", "2s"]].concat())?.success()?;
    let listed = cluster.ctl(&["operator", "list"])?.success()?;
    ensure!(listed.contains("bob"), "{listed}");
    until("bob's access to end", HEALTHY, || match bob.ctl(&["members"]) {
        Ok(output) if output.err.contains("the access of operator bob has expired") => Ok(()),
        other => Err(format!("{other:?}")),
    })?;
    cluster.ctl(&["operator", "remove", "bob"])?.success()?;
    for node in cluster.names() {
        let endpoint = cluster.node(&node).host.address().to_string();
        let refused = bob.ctl(&["members", "-e", &endpoint])?.failure(REFUSED)?;
        ensure!(refused.contains("does not know this operator's key"), "{node}: {refused}");
    }
    Ok(())
}

/// Makes the calls as an admin that loses its role when `demote` is called.
fn while_demoted(
    cluster: &LabCluster,
    name: &'static str,
    calls: impl AsyncFnOnce(Channel, &dyn Fn() -> Result<()>) -> Result<()> + Send,
) -> Result<()> {
    let key = add(cluster, &Caller { name, ..CALLERS[0] })?;
    let credentials = OperatorCredentials::of(cluster)?.with_key(key);
    // That node has applied a change when it has listed the operators.
    let at_target = |line: &[&str]| {
        cluster.ctl_at(TARGET, line)?.success()?;
        cluster.ctl_at(TARGET, &["operator", "list"])?.success().map(drop)
    };
    at_target(&["version"])?;
    inside(&cluster.operator, async || {
        let channel = credentials.channel(cluster.node(TARGET).host.address()).await?;
        calls(channel, &|| at_target(&["operator", "change", name, "--role", "reader"])).await
    })
}

/// The bug: access was checked only at the headers, so a former admin got a certificate for etcd.
fn a_request_that_is_held_back_needs_the_access_at_its_end(cluster: &LabCluster) -> Result<()> {
    while_demoted(cluster, "holds-back", async |channel, demote| {
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        let mut client = Grpc::new(channel.clone());
        client.ready().await?;
        let path = PathAndQuery::from_static(OperatorMethod::EtcdClientConfig.path());
        let request = Request::new(ReceiverStream::new(receiver));
        let held = client.client_streaming::<_, (), (), _>(request, path, ProstCodec::default());
        let (reply, sent) = tokio::join!(biased; held, async move {
            // The node has seen the headers when it answers a later call of that connection.
            ensure!(call(&channel, OperatorMethod::Version).await == Code::Ok);
            demote()?;
            Ok(sender.send(()).await?)
        });
        ensure!(
            reply.as_ref().is_err_and(|error| error.code() == Code::PermissionDenied),
            "{reply:?}"
        );
        sent
    })
}

/// The bug: a former admin got the rest of the file.
fn a_secret_file_ends_with_the_role(cluster: &LabCluster) -> Result<()> {
    let path = cluster.operator.dir().join("secret");
    // Larger than all buffers on its way.
    std::fs::File::create(&path)?.set_len(64 << 20)?;
    while_demoted(cluster, "reads-slowly", async |channel, demote| {
        let request = ReadFileRequest { path: path.display().to_string() };
        let mut pieces = OperatorClient::new(channel).read_file(request).await?.into_inner();
        pieces.message().await?;
        demote()?;
        loop {
            match pieces.message().await {
                Ok(piece) => ensure!(piece.is_some(), "the whole file was read"),
                Err(error) if error.code() == Code::PermissionDenied => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    })
}

fn the_last_admin_stays(cluster: &LabCluster) -> Result<()> {
    let refused = cluster.ctl(&["operator", "remove", "an-admin"])?;
    refused.success().context("there is another admin")?;
    for change in [
        &["remove", "admin"][..],
        &["change", "admin", "--role", "reader"],
        &["change", "admin", "--nodes", "role=control-plane"],
        &["change", "admin", "--expires", "1h"],
    ] {
        let refused = cluster.ctl(&[&["operator"], change].concat())?.failure(1)?;
        ensure!(refused.contains("admin is the last admin"), "{refused}");
    }
    cluster.ctl(&["operator", "list"])?.success().map(drop)
}

#[test]
fn operators_come_and_go_while_the_cluster_runs() {
    scenario("operators", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        every_call_of_every_operator_has_the_answer_of_the_contract(&cluster)?;
        bob_gets_access_and_loses_it(&cluster)?;
        a_request_that_is_held_back_needs_the_access_at_its_end(&cluster)?;
        a_secret_file_ends_with_the_role(&cluster)?;
        the_last_admin_stays(&cluster)
    });
}
