//! Network policies on a control-plane node and a worker with dual stack.

mod evaluator;
mod forgery;
mod generator;
mod matrix;
mod packets;

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::lab::{AddressFamilies, Lab, inside};
use muster_tests::pods::LabPod;
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario, report, until};
use serde_json::{Value, json};

use self::evaluator::{Objects, list};
use self::generator::{Generator, NAMESPACES};
use self::matrix::{Member, PORTS, TIMEOUT};
use super::availability::repeat_during;
use super::kubectl::{Kubectl, configure, until_ready, until_shown};
use super::machine::{minor, pid, shell};

/// Namespace, name and node of the pods of the matrix, in the order in which the API lists them.
const PODS: [(&str, &str, &str); 4] =
    [("x", "a", "cp-1"), ("x", "b", "worker-1"), ("y", "c", "cp-1"), ("y", "d", "worker-1")];

const IDLE: &str = "exec sleep 100000";

struct Scene<'a> {
    lab: &'a Lab,
    cluster: LabCluster,
    kubectl: Kubectl,
    members: Vec<Member>,
}

#[test]
fn real_pods_reach_exactly_what_their_policies_allow() {
    exclusive_scenario("kubernetes-policy", |lab| {
        // Dual stack needs 1.21.
        let families = if minor()? > 20 { AddressFamilies::Both } else { AddressFamilies::Ipv4 };
        let plan = ClusterPlan { families, ..ClusterPlan::of(1).workers(1).kubernetes() };
        let mut cluster = LabCluster::plan(lab, &plan)?;
        cluster.node_mut("worker-1").is_under_init = true;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        let mut scene = Scene { lab, cluster, kubectl, members: Vec::new() };
        scene.start_members()?;
        ensure!(scene.until_matrix_agrees()? == 0);
        scene.a_new_cluster_refuses_a_privileged_pod_and_hides_pods_from_workers()?;
        scene.random_policies_agree_with_the_evaluator()?;
        scene.only_the_own_node_reaches_an_isolated_pod()?;
        scene.probes_and_policies_work_through_the_tunnel()?;
        scene.the_usual_rule_allows_dns_and_nothing_else_of_the_node()?;
        scene.a_hook_has_the_network_before_kubelet_reports_the_address()?;
        scene.the_table_returns_after_other_programs_have_changed_it()?;
        scene.a_repair_ends_the_forbidden_connections_of_the_gap()?;
        scene.health_names_a_watch_that_keeps_failing()?;
        scene.a_pod_is_never_open_from_its_start_through_a_restart_and_a_reboot()?;
        scene.health_names_policies_that_are_not_enforced()
    });
}

fn policy(name: &str, spec: &Value) -> Value {
    let metadata = json!({"namespace": "x", "name": name});
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec})
}

fn connects(pod: &LabPod, address: IpAddr, port: u16) -> Result<bool> {
    pod.inside(|| Ok(TcpStream::connect_timeout(&SocketAddr::new(address, port), TIMEOUT).is_ok()))
}

fn until_connects(pod: &LabPod, (address, port): (IpAddr, u16), expected: bool) -> Result<()> {
    eventually(&format!("a connection to {address}:{port} to be {expected}"), || {
        ensure!(connects(pod, address, port)? == expected);
        Ok(())
    })
}

impl Scene<'_> {
    fn apply(&self, items: &[Value]) -> Result<()> {
        let file = self.cluster.operator.dir().join("objects.json");
        std::fs::write(
            &file,
            json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string(),
        )?;
        let line = format!("apply --validate=false -f {}", file.display());
        eventually("the objects", || self.kubectl.run(&line)?.success().map(drop))
    }

    fn get(&self, kinds: &str) -> Result<Vec<Value>> {
        Ok(list(&self.kubectl.run(&format!("get {kinds} -A -o json"))?.json()?["items"]).to_vec())
    }

    fn start_members(&mut self) -> Result<()> {
        let mut random = Generator::new(0);
        let namespace = |name| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": random.labels()}});
        let mut objects = NAMESPACES.map(namespace).to_vec();
        for (namespace, name, node) in PODS {
            let mut pod = LabPod::manifest(self.lab, (namespace, name), node, IDLE);
            pod["metadata"]["labels"] = random.labels();
            pod["metadata"]["labels"]["name"] = name.into();
            pod["spec"]["containers"][0]["ports"] = random.container_ports();
            let ports = PORTS.map(|(protocol, port)| {
                json!({"name": format!("{protocol}-{port}").to_lowercase(), "protocol": protocol, "port": port})
            });
            let spec = json!({"selector": {"name": name}, "ports": ports});
            objects.push(json!({"apiVersion": "v1", "kind": "Service", "metadata": pod["metadata"], "spec": spec}));
            objects.push(pod);
        }
        self.apply(&objects)?;
        self.kubectl
            .until("get pods -A -o jsonpath={..phase}", &["Running"; PODS.len()].join(" "))?;
        for (pod, service) in self.get("pods")?.iter().zip(self.get("services -l name")?) {
            let service = service["spec"]["clusterIP"].as_str().context("no address")?.parse()?;
            self.members.push(Member::serve(self.lab, pod, service)?);
        }
        Ok(())
    }

    /// Returns the number of denied flows.
    fn until_matrix_agrees(&self) -> Result<usize> {
        let all = self.get("namespaces,pods,networkpolicies")?;
        let of = |kind: &str| all.iter().filter(|object| object["kind"] == kind).cloned().collect();
        let objects =
            Objects { namespaces: of("Namespace"), pods: of("Pod"), policies: of("NetworkPolicy") };
        eventually("the matrix", || matrix::compare(&self.members, &objects))
    }

    fn a_new_cluster_refuses_a_privileged_pod_and_hides_pods_from_workers(&self) -> Result<()> {
        self.kubectl.run("auth can-i list pods --as=system:kube-proxy")?.failure(1)?;
        let run = self
            .kubectl
            .run("run root --image=muster.internal/busybox:1 --privileged --dry-run=server")?;
        // Pod Security needs 1.23.
        ensure!(run.err.contains("violates PodSecurity \"baseline") == (minor()? >= 23), "{run:?}");
        Ok(())
    }

    fn random_policies_agree_with_the_evaluator(&self) -> Result<()> {
        let addresses: Vec<_> = self.members.iter().flat_map(|one| one.addresses.clone()).collect();
        let mut denied = Vec::new();
        for seed in 0..4 {
            self.apply(&Generator::new(seed).policies(&addresses))?;
            denied.push(self.until_matrix_agrees()?);
        }
        self.kubectl.run("label --overwrite namespaces,pods -n x --all a=2 b-")?.success()?;
        denied.push(self.until_matrix_agrees()?);
        report(format_args!("denied flows of each matrix: {denied:?}"));
        ensure!(denied.iter().filter(|count| **count > 0).count() > 2, "{denied:?}");
        self.kubectl.run("delete networkpolicies -A --all")?.success()?;
        ensure!(self.until_matrix_agrees()? == 0);
        Ok(())
    }

    /// The policy stays for the later steps. Pods of the host's network have the same sockets as their node.
    fn only_the_own_node_reaches_an_isolated_pod(&self) -> Result<()> {
        self.apply(&[policy(
            "deny",
            &json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}),
        )])?;
        ensure!(self.until_matrix_agrees()? > 0);
        for &address in &self.members[0].addresses {
            let reaches = |node: &str| {
                let connect = async || {
                    Ok(TcpStream::connect_timeout(&(address, 80).into(), 5 * TIMEOUT).is_ok())
                };
                inside(&self.cluster.node(node).host, connect)
            };
            ensure!(reaches("cp-1")? && !reaches("worker-1")?, "{address}");
        }
        Ok(())
    }

    /// All is denied at its start. The steps after it use VXLAN too.
    fn probes_and_policies_work_through_the_tunnel(&self) -> Result<()> {
        let patch = "cluster: {network: {routing: vxlan}}";
        self.cluster.ctl(&["config", "patch", "-p", patch])?.success()?;
        until_shown("musterctl config rollout", || self.cluster.ctl(&["config", "status"]))?;
        self.cluster.run("config rollout --settle 1s --allow-outage --watch")?.success()?;
        self.cluster.until_healthy()?;
        self.only_the_own_node_reaches_an_isolated_pod()
    }

    fn the_usual_rule_allows_dns_and_nothing_else_of_the_node(&self) -> Result<()> {
        let (pod, dns) = (&self.members[1].pod, IpAddr::from([169, 254, 20, 10]));
        let lookup = "exec -n x b -- timeout 3 nslookup kubernetes.default.svc.cluster.local";
        ensure!(!connects(pod, dns, 53)? && !self.kubectl.run(lookup)?.out.contains("10.96.0.1"));
        // Before 1.21 a namespace lacks this label.
        self.kubectl
            .run("label --overwrite namespace kube-system kubernetes.io/metadata.name=kube-system")?
            .success()?;
        let peer = json!({
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
            "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}},
        });
        self.apply(&[policy("dns", &json!({"podSelector": {}, "egress": [{"to": [peer]}]}))])?;
        until_connects(pod, (dns, 53), true)?;
        until_shown("10.96.0.1", || self.kubectl.run(lookup))?;
        // kubelet listens at every address.
        until_connects(&self.members[3].pod, (dns, 10250), true)?;
        ensure!(!connects(pod, dns, 10250)?);
        Ok(())
    }

    fn a_hook_has_the_network_before_kubelet_reports_the_address(&self) -> Result<()> {
        let mut pod = LabPod::manifest(self.lab, ("x", "hook"), "worker-1", IDLE);
        let script = "until nslookup kubernetes.default.svc.cluster.local | grep 10.96.0.1; do sleep 1; done";
        pod["spec"]["containers"][0]["lifecycle"] =
            json!({"postStart": {"exec": {"command": ["sh", "-c", script]}}});
        self.apply(&[pod])?;
        self.kubectl.until("get -n x pod hook -o jsonpath={.status.phase}", "Running")?;
        self.kubectl.run("delete -n x pod hook --wait=false")?.success().map(drop)
    }

    fn the_table_returns_after_other_programs_have_changed_it(&self) -> Result<()> {
        let (host, target) = (&self.cluster.node("worker-1").host, self.members[1].addresses[0]);
        let list = || shell(host, "nft list chain inet muster-policy forward-ingress")?.success();
        let before = list()?;
        for damage in ["flush chain inet muster-policy forward-ingress", "flush ruleset"] {
            shell(host, &format!("nft {damage}"))?.success()?;
            let start = Instant::now();
            until("the table", Duration::from_secs(15), || {
                list().ok().filter(|now| *now == before).ok_or(damage)
            })?;
            report(format_args!("the table is back {:.1?} after `nft {damage}`", start.elapsed()));
            ensure!(!connects(&self.members[3].pod, target, 80)?);
        }
        Ok(())
    }

    /// The pod x/b is isolated for ingress only, so its side of a connection would be allowed as a new one.
    fn a_repair_ends_the_forbidden_connections_of_the_gap(&self) -> Result<()> {
        let (server, client) = (&self.members[1], &self.members[3]);
        let spec =
            json!({"podSelector": {}, "ingress": [{"ports": [{"port": 92}]}], "egress": [{}]});
        self.apply(&[policy("gap", &spec)])?;
        let address = server.addresses[0];
        let listeners = server.pod.inside(|| {
            Ok([TcpListener::bind((address, 91))?, TcpListener::bind((address, 92))?])
        })?;
        let open = |index: usize| {
            let to = listeners[index].local_addr()?;
            let near = client.pod.inside(|| Ok(TcpStream::connect_timeout(&to, 5 * TIMEOUT)?))?;
            anyhow::Ok([listeners[index].accept()?.0, near])
        };
        let mut allowed = eventually("the allowed port", || open(1))?;
        let host = &self.cluster.node("worker-1").host;
        let musterd = pid(host, "musterd")?.to_string();
        let signal = |name: &str| output_of(Command::new("kill").args([name, &musterd]))?.success();
        signal("-STOP")?;
        let forbidden = host.script("nft delete table inet muster-policy").and_then(|_| open(0));
        signal("-CONT")?;
        let mut forbidden = forbidden?;
        // The server speaks first.
        let carries = |[from, to]: &mut [TcpStream; 2]| {
            to.set_read_timeout(Some(5 * TIMEOUT)).is_ok()
                && from.write_all(b"x").is_ok()
                && to.read(&mut [0; 64]).is_ok_and(|length| length > 0)
        };
        until("the end of the connection", Duration::from_secs(30), || {
            if carries(&mut forbidden) { Err("it carries data") } else { Ok(()) }
        })?;
        ensure!(!carries(&mut forbidden), "the connection has revived");
        forbidden.reverse();
        ensure!(!carries(&mut forbidden), "the client still reaches the server");
        ensure!(carries(&mut allowed), "an allowed connection has ended");
        self.kubectl.run("delete -n x networkpolicy gap")?.success().map(drop)
    }

    fn health_names_a_watch_that_keeps_failing(&self) -> Result<()> {
        let is_named = || {
            Ok::<_, anyhow::Error>(
                self.cluster.run("health")?.out.contains("worker-1 cannot watch"),
            )
        };
        self.cluster.run("service stop kube-apiserver -n cp-1 --yes")?.success()?;
        eventually("the condition", || is_named()?.then_some(()).context("it is missing"))?;
        self.cluster.run("service start kube-apiserver -n cp-1")?.success()?;
        eventually("its end", || (!is_named()?).then_some(()).context("it stays"))?;
        self.cluster.until_healthy()
    }

    /// The pod on the worker connects all the time. Only its own node can stop that, because its target is not isolated.
    fn a_pod_is_never_open_from_its_start_through_a_restart_and_a_reboot(&mut self) -> Result<()> {
        let (server, address) = (&self.members[2].pod, self.members[2].addresses[0]);
        let listener = server.inside(|| Ok(TcpListener::bind((address, 90))?))?;
        listener.set_nonblocking(true)?;
        let script =
            format!("while :; do nc -w 1 {address} 90 </dev/null & echo tried; sleep 0.2; done");
        self.apply(&[LabPod::manifest(self.lab, ("x", "eager"), "worker-1", &script)])?;
        self.until_eager_has_tried()?;
        let (client, target) = (&self.members[3].pod, self.members[1].addresses[0]);
        let is_closed = || {
            ensure!(!connects(client, target, 80)?, "a pod is open");
            Ok(())
        };
        repeat_during(is_closed, || {
            self.cluster.run("restart -n worker-1 --settle 1s --watch")?.success().map(drop)
        })?;
        self.cluster.reboot("worker-1")?;
        let state =
            "get -n x pod eager -o jsonpath={..restartCount}/{..containerStatuses[0].ready}";
        self.kubectl.until(state, "1/true")?;
        self.until_eager_has_tried()?;
        ensure!(listener.accept().is_err(), "the pod has connected");
        let rule = json!({"ports": [{"port": 90}]});
        self.apply(&[policy("eager", &json!({"podSelector": {}, "egress": [rule]}))])?;
        eventually("its first connection", || Ok(listener.accept().map(drop)?))
    }

    fn until_eager_has_tried(&self) -> Result<()> {
        eventually("the pod's attempts", || {
            ensure!(self.kubectl.run("logs -n x eager")?.out.matches("tried").count() > 5);
            Ok(())
        })
    }

    fn health_names_policies_that_are_not_enforced(&self) -> Result<()> {
        let (client, target) = (&self.members[2].pod, (self.members[0].addresses[0], 80));
        let may_read = "auth can-i list networkpolicies --as=system:kube-proxy";
        self.kubectl.until(may_read, "yes")?;
        // The API accepts this block only with a warning, and a later version may refuse it.
        let peers =
            json!([{"namespaceSelector": {}}, {"ipBlock": {"cidr": "::ffff:10.0.0.0/104"}}]);
        if minor()? < 36 {
            self.apply(&[policy(
                "odd",
                &json!({"podSelector": {}, "ingress": [{"from": peers}]}),
            )])?;
            until_shown("the policy x/odd allows nothing", || self.cluster.run("health"))?;
        }
        ensure!(!connects(client, target.0, target.1)?);
        configure(&self.cluster, "cluster: {networkPolicy: {enabled: false}}")?;
        until_connects(client, target, true)?;
        until_shown("policies exist, but nothing enforces them", || self.cluster.run("health"))?;
        eventually("the end of that right", || self.kubectl.run(may_read)?.failure(1))?;
        configure(&self.cluster, "cluster: {networkPolicy: {enabled: true}}")?;
        until_connects(client, target, false)
    }
}
