//! Workloads keep running while a cluster of the last release is upgraded node by node, and while a cluster of feature
//! level 5 gets the defaults of level 6.

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use muster_state::feature_level::SUPPORTED;
use muster_tests::lab::{Lab, inside};
use muster_tests::old_states::{self, RELEASE_0_1};
use muster_tests::pods::LabPod;
use muster_tests::releases::{import_script, start_with_slots};
use muster_tests::{
    ClusterPlan, DaemonVersion, LabCluster, LabHost, eventually, exclusive_scenario,
};
use muster_types::VERSION;
use serde_json::{Value, json};

use super::availability::repeat_during;
use super::chart_records;
use super::kubectl::{Kubectl, until_ready};

const SERVER: &str = "exec httpd -f -p 8080 -h /etc";
const IDLE: &str = "exec sleep 100000";
const NODE_PORT: u16 = 30080;

/// A host of the lab has this address, in place of a cloud's metadata service.
const METADATA: [u8; 4] = [169, 254, 169, 254];

/// A firewall of the host that forwards nothing by itself.
const FIREWALL: &str = "nft 'table inet host { chain forward { type filter hook forward priority 0; policy drop; }; }'";

/// The rule of docs/guide/networking.md for [`NODE_PORT`].
const OPENING: &str = "nft add rule inet host forward ct status dnat meta l4proto tcp ct original proto-dst 30080 accept";

const MAY_LIST_PODS: &str = "auth can-i list pods --as=system:kube-proxy";

/// Uid and restarts of each pod.
const PODS: &str = "get pods -A -o jsonpath={..metadata.uid}/{..restartCount}/{..phase}";

struct Scene<'a> {
    lab: &'a Lab,
    kubectl: Kubectl,
    operator: LabHost,
}

#[test]
fn workloads_keep_running_and_stay_confined_through_the_upgrade_and_its_finish() {
    exclusive_scenario("kubernetes-last-release", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1).kubernetes())?;
        for node in cluster.nodes.values_mut() {
            node.version = DaemonVersion::Previous;
        }
        start_with_slots(&mut cluster)?;
        import_script(&cluster, VERSION, "", DaemonVersion::Current)?;
        let scene =
            Scene { lab, kubectl: until_ready(&cluster)?, operator: cluster.operator.clone() };
        // One of the pods has a directory of its host.
        let label = "label namespace default pod-security.kubernetes.io/enforce=privileged";
        scene.kubectl.run(label)?.success()?;
        chart_records::install_before_upgrade(&cluster, &scene.kubectl)?;
        let server = scene.start_workloads()?;
        let (friend, stranger) = (scene.pod("friend")?, scene.pod("stranger")?);
        let policy_holds = || admits_only(server, &friend, &stranger);
        eventually("the policy", policy_holds)?;
        let before = scene.kubectl.run(PODS)?.success()?;
        repeat_during(policy_holds, || {
            upgrade(&cluster, "cp-1")?;
            upgrade(&cluster, "worker-1")?;
            let finished = cluster.run("upgrade finish --yes -o json")?.json()?;
            ensure!(finished["featureLevel"] == SUPPORTED.0, "{finished}");
            Ok(())
        })?;
        scene.only_new_namespaces_are_confined()?;
        let after = scene.kubectl.run(PODS)?.success()?;
        ensure!(after == before, "pods have restarted: {before} and {after}");
        chart_records::check_after_upgrade(&cluster, &scene.kubectl)?;
        cluster.until_healthy()
    });
}

#[test]
fn workloads_of_level_5_keep_running_and_are_confined_after_the_finish() {
    exclusive_scenario("kubernetes-level-5", |lab| {
        let mut cluster = old_states::unpack(lab, &old_states::plan().kubernetes(), RELEASE_0_1)?;
        let worker = cluster.node("worker-1").host.clone();
        let _service = stand_in_for_metadata(lab, &worker)?;
        worker.script(FIREWALL)?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let scene =
            Scene { lab, kubectl: until_ready(&cluster)?, operator: cluster.operator.clone() };
        let server = scene.start_workloads()?;
        let (friend, stranger) = (scene.pod("friend")?, scene.pod("stranger")?);
        let (agent, node_port) = (scene.pod("agent")?, SocketAddr::new(worker.ip(), NODE_PORT));
        let is_exposed = || {
            let from_outside = inside(&scene.operator, async || Ok(connects(node_port)))?;
            Ok([from_outside, agent.inside(|| Ok(connects((METADATA, 80).into())))?])
        };
        until_equal("the open paths of level 5", is_exposed, &[true; 2])?;
        let policy_holds = || admits_only(server, &friend, &stranger);
        eventually("the policy", policy_holds)?;
        let before = scene.kubectl.run(PODS)?.success()?;
        repeat_during(policy_holds, || {
            let plan = cluster.run("upgrade finish --dry-run -o json")?.json()?;
            ensure!(scene.level_of("default")?.is_empty() && scene.admits_privileged("default")?);
            ensure!(is_exposed()? == [true; 2], "a default has changed before the finish");
            scene.kubectl.until(MAY_LIST_PODS, "yes")?;
            let finished = cluster.run("upgrade finish --yes -o json")?.json()?;
            ensure!(
                finished["raised"] == true && finished["changes"] == plan["changes"],
                "{finished}"
            );
            has_item(&finished, "pod-security", "default")?;
            has_item(&finished, "firewall", "TCP 30080: NodePort of default/public")
        })?;
        scene.only_new_namespaces_are_confined()?;
        until_equal("the closed paths", is_exposed, &[false; 2])?;
        ensure!(
            inside(&worker, async || Ok(connects((METADATA, 80).into())))?,
            "the host is cut off"
        );
        worker.script(OPENING)?;
        until_equal("the opened port", is_exposed, &[true, false])?;
        eventually("the end of the right", || scene.kubectl.run(MAY_LIST_PODS)?.failure(1))?;
        // The worker learns of a new label without that right.
        scene.kubectl.run("label pod stranger role=friend")?.success()?;
        until_equal("the new friend", || stranger.inside(|| Ok(connects(server))), &true)?;
        let after = scene.kubectl.run(PODS)?.success()?;
        ensure!(after == before, "pods have restarted: {before} and {after}");
        scene.data_without_the_marker_is_labelled()?;
        cluster.until_healthy()
    });
}

fn admits_only(server: SocketAddr, friend: &LabPod, stranger: &LabPod) -> Result<()> {
    ensure!(friend.inside(|| Ok(connects(server) || connects(server)))?, "a pod is cut off");
    ensure!(!stranger.inside(|| Ok(connects(server)))?, "a pod is open");
    Ok(())
}

fn connects(to: SocketAddr) -> bool {
    TcpStream::connect_timeout(&to, Duration::from_secs(2)).is_ok()
}

fn until_equal<T: PartialEq + std::fmt::Debug>(
    what: &str,
    found: impl Fn() -> Result<T>,
    expected: &T,
) -> Result<()> {
    eventually(what, || {
        let found = found()?;
        ensure!(found == *expected, "{found:?}");
        Ok(())
    })
}

/// Routes the address from a node to a listener on another host of the lab.
fn stand_in_for_metadata(lab: &Lab, node: &LabHost) -> Result<TcpListener> {
    let (host, address) = (lab.host("metadata")?, IpAddr::from(METADATA));
    host.script(&format!("ip address add {address} dev lo"))?;
    node.script(&format!("ip route add {address} via {}", host.address()))?;
    inside(&host, async || Ok(TcpListener::bind((address, 80))?))
}

fn upgrade(cluster: &LabCluster, name: &str) -> Result<()> {
    let line = format!("upgrade --release {VERSION} -n {name} --allow-outage --settle 1s --watch");
    cluster.run(&line)?.success()?;
    cluster.until_members("its new version", |members| {
        let mut all = members["members"].as_array().into_iter().flatten();
        all.any(|member| member["name"] == name && member["version"] == VERSION)
    })?;
    cluster.until_healthy()
}

fn has_item(finished: &Value, id: &str, item: &str) -> Result<()> {
    let mut changes = finished["changes"].as_array().into_iter().flatten();
    let items = changes.find(|change| change["id"] == id).and_then(|one| one["items"].as_array());
    ensure!(items.is_some_and(|all| all.contains(&item.into())), "{item} is not in {finished}");
    Ok(())
}

impl Scene<'_> {
    /// Returns the address of a server on the worker that admits only `friend`.
    fn start_workloads(&self) -> Result<SocketAddr> {
        let pod = |name, node, script| LabPod::manifest(self.lab, ("default", name), node, script);
        let (mut friend, mut agent) =
            (pod("friend", "cp-1", IDLE), pod("agent", "worker-1", SERVER));
        friend["metadata"]["labels"]["role"] = "friend".into();
        agent["spec"]["volumes"] = json!([{"name": "host", "hostPath": {"path": "/run"}}]);
        agent["spec"]["containers"][0]["volumeMounts"] =
            json!([{"name": "host", "mountPath": "/host"}]);
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "friends"},
            "spec": {
                "podSelector": {"matchLabels": {"name": "server"}},
                "ingress": [{"from": [{"podSelector": {"matchLabels": {"role": "friend"}}}]}],
            },
        });
        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "public"},
            "spec": {"type": "NodePort", "selector": {"name": "agent"}, "ports": [{"port": 8080, "nodePort": NODE_PORT}]},
        });
        let items = [
            pod("server", "worker-1", SERVER),
            pod("stranger", "cp-1", IDLE),
            friend,
            agent,
            policy,
            service,
        ];
        let file = self.operator.dir().join("objects.json");
        std::fs::write(
            &file,
            json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string(),
        )?;
        let line = format!("apply --validate=false -f {}", file.display());
        eventually("the objects", || self.kubectl.run(&line)?.success())?;
        self.kubectl.until("get pods -o jsonpath={..phase}", &["Running"; 4].join(" "))?;
        let address = self.kubectl.run("get pod server -o jsonpath={.status.podIP}")?.success()?;
        Ok(SocketAddr::new(address.trim().parse()?, 8080))
    }

    fn pod(&self, name: &str) -> Result<LabPod> {
        eventually(name, || LabPod::find(self.lab, name))
    }

    fn level_of(&self, namespace: &str) -> Result<String> {
        let namespace = self.kubectl.run(&format!("get namespace {namespace} -o json"))?.json()?;
        let label = &namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"];
        Ok(label.as_str().unwrap_or_default().to_owned())
    }

    fn admits_privileged(&self, namespace: &str) -> Result<bool> {
        let line = format!(
            "run root -n {namespace} --image=muster.internal/busybox:1 --privileged --dry-run=server"
        );
        // A new namespace gets its service account a moment later.
        eventually("a verdict", || {
            let output = self.kubectl.run(&line)?;
            if output.err.contains("violates PodSecurity") {
                Ok(false)
            } else {
                output.success().map(|_| true)
            }
        })
    }

    /// A snapshot from before the finish has neither the marker nor the labels.
    fn data_without_the_marker_is_labelled(&self) -> Result<()> {
        self.kubectl.run("delete -n kube-system configmap muster-pod-security")?.success()?;
        until_equal("the label", || self.level_of("new"), &"privileged".to_owned())
    }

    /// Waits for nothing: `upgrade finish` has returned.
    fn only_new_namespaces_are_confined(&self) -> Result<()> {
        self.kubectl.run("create namespace new")?.success()?;
        ensure!(self.level_of("default")? == "privileged");
        // Pod Security needs 1.23.
        let is_enforced = super::machine::minor()? >= 23;
        for (namespace, is_admitted) in
            [("new", !is_enforced), ("default", true), ("kube-system", true)]
        {
            ensure!(self.admits_privileged(namespace)? == is_admitted, "{namespace}");
        }
        Ok(())
    }
}
