//! The address of a machine that the others use, and nodes that look for members they do not know.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::lab::{AddressFamilies, LabHost, run};
use muster_tests::{
    ClusterPlan, DiscoveryMethod, LabCluster, PausedEtcd, PausedStep, eventually, scenario, until,
};
use musterd::machine::membership_file::NodeMembership;
use serde_json::{Value, json};

/// Runs `ip` on a host.
fn ip_on(host: &LabHost, arguments: &[&str]) -> Result<()> {
    let namespace = host.namespace_path();
    let namespace = namespace.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    run("ip", &[&["-n", namespace], arguments].concat()).map(drop)
}

/// Adds an interface with an address, and its carrier.
fn add_interface(host: &LabHost, name: &str, address: &str) -> Result<()> {
    let ip = |arguments: &[&str]| ip_on(host, arguments);
    ip(&["link", "add", name, "type", "bridge"])?;
    let (port, end) = (format!("{name}p"), format!("{name}e"));
    ip(&["link", "add", &port, "type", "veth", "peer", "name", &end])?;
    ip(&["link", "set", &end, "up"])?;
    ip(&["link", "set", &port, "master", name, "up"])?;
    ip(&["link", "set", name, "up"])?;
    ip(&["addr", "add", address, "dev", name])?;
    Ok(())
}

/// Returns the first address of each member, by name.
fn registered(cluster: &LabCluster) -> Result<Vec<(String, String)>> {
    let members = cluster.members()?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let list = members["members"].as_array().cloned().unwrap_or_default();
    Ok(list.iter().map(|member| (text(&member["name"]), text(&member["address"]))).collect())
}

fn assert_addresses(cluster: &LabCluster) -> Result<()> {
    for (name, address) in registered(cluster)? {
        let expected = SocketAddr::new(cluster.node(&name).host.ip(), 50000).to_string();
        ensure!(address == expected, "{name} is at {address}, not at {expected}");
    }
    Ok(())
}

/// The lowest address of a machine was announced: that of docker0, which all machines have. After a
/// restart, an address that had come later took its place.
#[test]
fn neither_bridges_nor_floating_addresses_are_announced() {
    scenario("announced-addresses", |lab| {
        let plan = ClusterPlan::of(3).workers(1).discovery(DiscoveryMethod::Mdns);
        let mut cluster = LabCluster::plan(lab, &plan)?;
        for (node, number) in cluster.nodes.values_mut().zip(201..=204) {
            // Leaves room for lower addresses in the subnet.
            node.host.change_address(Ipv4Addr::new(10, 77, 0, number))?;
            add_interface(&node.host, "docker0", "10.1.0.1/24")?;
            add_interface(&node.host, "br9", "10.2.0.1/24")?;
            // The kernel lets one socket listen for multicast on 20 interfaces.
            for number in 10..32 {
                add_interface(&node.host, &format!("a{number}"), &format!("10.5.{number}.1/24"))?;
            }
        }
        cluster.start_all()?;
        cluster.until_complete()?;
        assert_addresses(&cluster)?;
        eventually("the warning of too many interfaces", || {
            let log = std::fs::read_to_string(cluster.node("cp-1").host.dir().join("musterd.log"))?;
            let words = ["WARN", "mDNS does not use all interfaces", "igmp_max_memberships"];
            ensure!(log.lines().any(|line| words.iter().all(|word| line.contains(word))), "{log}");
            Ok(())
        })?;
        for (name, number) in cluster.names().into_iter().zip(101..=104) {
            let host = &cluster.node(&name).host;
            add_interface(host, "cni0", "10.3.0.1/24")?;
            add_interface(host, "wg0", "10.4.0.1/24")?;
            // As keepalived and kube-vip add them.
            for floating in [format!("10.77.0.{number}/24"), format!("10.0.0.{number}/32")] {
                ip_on(host, &["addr", "add", &floating, "dev", "eth0"])?;
            }
            cluster.kill(&name)?;
            cluster.start(&name)?;
            cluster.until_healthy()?;
        }
        assert_addresses(&cluster)
    });
}

/// The bug: the kernel takes the newest address of a subnet as its source, and the node announced that.
#[test]
fn a_floating_ipv6_address_with_the_prefix_of_its_subnet_is_not_announced() {
    scenario("floating-ipv6", |lab| {
        let plan = ClusterPlan { families: AddressFamilies::Ipv6, ..ClusterPlan::of(3) };
        let mut cluster = LabCluster::plan(lab, &plan)?;
        // The kernel counts the age of an address in steps of 10 ms.
        std::thread::sleep(Duration::from_millis(30));
        for (node, number) in cluster.nodes.values().zip(0xf1..) {
            ip_on(
                &node.host,
                &["addr", "add", &format!("fd77::{number:x}/64"), "dev", "eth0", "nodad"],
            )?;
        }
        cluster.start_all()?;
        cluster.until_healthy()?;
        assert_addresses(&cluster)
    });
}

/// The bug: the address of a virtual router is alone on its link, and was taken as the source of the route.
#[test]
fn the_address_of_a_virtual_router_is_not_announced() {
    scenario("virtual-router", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.node("cp-1").host.script(
            "ip link add vrrp.51 link eth0 address 00:00:5e:00:01:33 type macvlan; ip link set vrrp.51 up
             ip addr add 10.77.0.200/24 dev vrrp.51; ip route replace default dev vrrp.51",
        )?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        assert_addresses(&cluster)
    });
}

/// The bug: the floating address was there before the machine's own, and so counted as that.
#[test]
fn a_floating_ipv6_address_that_came_first_is_not_announced() {
    scenario("floating-first", |lab| {
        let plan = ClusterPlan { families: AddressFamilies::Ipv6, ..ClusterPlan::of(1) };
        let mut cluster = LabCluster::plan(lab, &plan)?;
        let host = &cluster.node("cp-1").host;
        host.script(&format!(
            "ip addr del {0}/64 dev eth0; ip addr add fd77::f1/64 dev eth0 nodad; sleep 0.1; ip addr add {0}/64 dev eth0",
            host.ip()
        ))?;
        eventually("the check for duplicates", || {
            ensure!(host.script("ip -6 addr show tentative")?.trim().is_empty());
            Ok(())
        })?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        assert_addresses(&cluster)
    });
}

/// The bug: DHCP was late, and the node kept the floating address with which it had joined.
#[test]
fn a_member_leaves_a_floating_address_once_the_machine_has_its_own() {
    scenario("floating-alone", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        let host = cluster.node("worker-1").host.clone();
        host.script(
            "ip -4 addr flush dev eth0; ip addr add 10.77.0.200/32 dev eth0; ip route add default dev eth0",
        )?;
        cluster.start_all()?;
        cluster.until_complete()?;
        host.script(&format!(
            "ip addr add {}/24 dev eth0 valid_lft 3600 preferred_lft 3600",
            host.ip()
        ))?;
        until("the own address", Duration::from_mins(1), || {
            assert_addresses(&cluster).map_err(|error| error.to_string())
        })
    });
}

/// The bug: the former address from gossip stayed in front of the registry's. The routes to pods use the first one.
#[test]
fn a_node_that_has_missed_a_move_takes_the_address_of_the_registry() {
    scenario("missed-move", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let [watcher, mut mover] =
            ["worker-1", "worker-2"].map(|name| cluster.node(name).host.clone());
        let until_known = |address: Ipv4Addr| {
            until("worker-1 to know the address", Duration::from_secs(90), || {
                let stored = NodeMembership::load(&watcher.dir().join("state/membership.json"));
                let directory = stored.ok().flatten().map_or_default(|stored| stored.directory());
                let entry = directory.values().find(|entry| entry.name.as_str() == "worker-2");
                let known = entry.map_or_default(|entry| entry.addresses.clone());
                if known.first().is_some_and(|first| first.ip() == address) {
                    Ok(())
                } else {
                    Err(known)
                }
            })
        };
        // The first move makes sure that the two have spoken.
        let (heard, missed) = (Ipv4Addr::new(10, 77, 0, 101), Ipv4Addr::new(10, 77, 0, 102));
        mover.change_address(heard)?;
        until_known(heard)?;
        lab.partition(&[&watcher], &[&mover])?;
        mover.change_address(missed)?;
        until_known(missed)
    });
}

/// The bug: only the flags of IPv6 addresses were read.
#[test]
fn a_deprecated_ipv4_address_is_not_announced() {
    scenario("deprecated-ipv4", |lab| {
        let mut cluster =
            LabCluster::plan(lab, &ClusterPlan::of(1).discovery(DiscoveryMethod::Mdns))?;
        let host = &cluster.node("cp-1").host;
        add_interface(host, "eth1", "10.6.0.1/24")?;
        ip_on(host, &["addr", "change", "10.6.0.1/24", "dev", "eth1", "preferred_lft", "0"])?;
        ip_on(host, &["route", "replace", "default", "dev", "eth1"])?;
        eventually("the carrier", || {
            let link = output_of(host.command("ip").args(["link", "show", "eth1"]))?.success()?;
            ensure!(link.contains("state UP"), "{link}");
            Ok(())
        })?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        assert_addresses(&cluster)
    });
}

/// Router advertisements come before the lease of DHCP. The member chose IPv6, and stayed there until its next start.
/// A new node would choose the second address of IPv4: it is the lowest, and has the default route.
#[test]
fn a_member_waits_for_its_address_family_and_keeps_its_address_across_restarts() {
    scenario("kept-address", |lab| {
        let mut cluster =
            LabCluster::plan(lab, &ClusterPlan::of(1).discovery(DiscoveryMethod::Mdns))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        cluster.stop("cp-1")?;
        let host = &cluster.node("cp-1").host;
        let (own, log) = (format!("{}/24", host.address()), host.dir().join("musterd.log"));
        let read_log = || std::fs::read_to_string(&log);
        ip_on(host, &["addr", "del", &own, "dev", "eth0"])?;
        ip_on(host, &["addr", "add", "fd00:9::1/64", "dev", "eth0", "nodad"])?;
        cluster.start("cp-1")?;
        let text = eventually("cp-1 to decide", || {
            let text = read_log()?;
            ensure!(text.contains("reach over IPv4") || text.contains("fd00:9::1"), "{text}");
            Ok(text)
        })?;
        ensure!(!text.contains("fd00:9::1"), "it chose IPv6: {text}");
        ip_on(&cluster.node("cp-1").host, &["addr", "add", &own, "dev", "eth0"])?;
        cluster.until_healthy()?;

        cluster.stop("cp-1")?;
        let host = &cluster.node("cp-1").host;
        add_interface(host, "eth1", "10.6.0.1/24")?;
        ip_on(host, &["route", "replace", "default", "dev", "eth1"])?;
        cluster.start("cp-1")?;
        cluster.until_healthy()?;

        // The switch boots last, and the other network is there.
        cluster.stop("cp-1")?;
        ip_on(&cluster.node("cp-1").host, &["link", "set", "eth0", "down"])?;
        let starts = || read_log().map(|text| text.matches(" starting name=").count());
        let before = starts()?;
        cluster.start("cp-1")?;
        eventually("the start", || {
            ensure!(starts()? > before, "not yet");
            Ok(())
        })?;
        ip_on(&cluster.node("cp-1").host, &["link", "set", "eth0", "up"])?;
        cluster.until_healthy()?;
        ensure!(!read_log()?.contains("now=10.6.0.1"), "it has moved at a start");
        ensure!(!read_log()?.contains("10.6.0.1:50000"), "it has moved");
        assert_addresses(&cluster)
    });
}

/// The machine does not have the address that it announces. Its start failed with "does another etcd
/// run?". `health` probes every port between all nodes, in both directions.
#[test]
fn a_founder_behind_a_router_that_translates_its_address_votes_in_raft_and_etcd() {
    scenario("translated-address", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        let host = &cluster.node("cp-3").host;
        lab.translate_address(host)?;
        let machine = json!({"network": {"addresses": [host.address()]}});
        let mut document = cluster.document()?;
        let patches = document["patches"].as_array_mut().context("a list of patches")?;
        patches.push(json!({"match": {"name": "cp-3"}, "patch": {"machine": machine}}));
        cluster.write_config(&cluster.config, &document)?;
        cluster.start_all()?;
        cluster.until_complete()?;
        assert_addresses(&cluster)?;
        // From here on every majority needs cp-3.
        cluster.stop("cp-1")?;
        eventually("a write through cp-3", || {
            cluster.ctl_at("cp-3", &["token", "create", "--role", "worker"])?.success()
        })?;
        eventually("a write to etcd", || cluster.etcd_put("translated", "yes"))
    });
}

/// Returns the entry of a member, as the node `asked` lists it.
fn listed(cluster: &LabCluster, asked: &str, name: &str) -> Result<Option<Value>> {
    let members = cluster.ctl_at(asked, &["members", "-o", "json"])?.json()?;
    let list = members["members"].as_array().context("no members")?;
    Ok(list.iter().find(|member| member["name"] == name).cloned())
}

/// Waits until a node lists itself with an entry that satisfies `fits`.
fn until_own_entry(cluster: &LabCluster, name: &str, fits: fn(&Value) -> bool) -> Result<()> {
    eventually(&format!("the entry of {name}"), || {
        let member = listed(cluster, name, name)?.context("not a member")?;
        ensure!(fits(&member), "{member}");
        Ok(())
    })
}

fn votes_in_raft(member: &Value) -> bool {
    member["raft"]["voter"] == true
}

fn votes_in_etcd(member: &Value) -> bool {
    member["etcd"] == "voter"
}

/// Removes a node through cp-4, and turns it off.
fn retire(cluster: &mut LabCluster, name: &str) -> Result<()> {
    eventually(&format!("the removal of {name}"), || {
        if listed(cluster, "cp-4", name)?.is_some() {
            cluster.ctl_at("cp-4", &["node", "remove", name, "--yes"])?.success()?;
        }
        Ok(())
    })?;
    cluster.kill(name)
}

/// Such a node believed only the keys that it knew, and those members were gone. Here worker-1 and cp-3 are off
/// while cp-4 and cp-5 replace cp-1 and cp-2.
#[test]
fn a_node_finds_back_after_the_control_plane_was_replaced() {
    scenario("replaced-control-plane", |lab| {
        let plan = ClusterPlan::of(5).workers(1).expect(1).discovery(DiscoveryMethod::Mdns);
        let mut cluster = LabCluster::plan(lab, &plan)?;
        let mut document = cluster.document()?;
        document["cluster"]["founders"] = json!(["cp-1"]);
        cluster.write_config(&cluster.config, &document)?;
        cluster.start("cp-1")?;
        cluster.until_healthy()?;
        cluster.start("worker-1")?;
        cluster.until_members("the worker to join", |members| {
            members["members"].as_array().is_some_and(|list| list.len() == 2)
        })?;
        // Without its membership on disk, it would return by its token.
        cluster.until_healthy()?;
        cluster.kill("worker-1")?;

        // etcd adds no member while a voter is off. So cp-2 stays its only learner, and cp-3 waits behind it.
        let learner = PausedEtcd::on(&cluster, "cp-2", PausedStep::Start)?;
        cluster.start_with("cp-2", &learner.config, &[])?;
        until_own_entry(&cluster, "cp-2", votes_in_raft)?;
        learner.until_reached()?;
        let waiting = PausedEtcd::on(&cluster, "cp-3", PausedStep::Start)?;
        cluster.start_with("cp-3", &waiting.config, &[])?;
        until_own_entry(&cluster, "cp-3", votes_in_raft)?;
        cluster.until_shown("status -n cp-3 -o json", "after cp-2")?;
        cluster.kill("cp-3")?;
        // After this restart no node has ever seen cp-3, so it is not known to be down.
        ["cp-1", "cp-2"].into_iter().try_for_each(|name| cluster.kill(name))?;
        cluster.start("cp-1")?;
        cluster.start_with("cp-2", &learner.config, &[])?;

        let new = ["cp-4", "cp-5"];
        new.iter().try_for_each(|name| cluster.start(name))?;
        new.iter().try_for_each(|name| until_own_entry(&cluster, name, votes_in_raft))?;
        retire(&mut cluster, "cp-2")?;
        new.iter().try_for_each(|name| until_own_entry(&cluster, name, votes_in_etcd))?;
        // As a learner, the dead node would have delayed them by its whole turn.
        let audit = eventually("the audit log", || cluster.ctl_at("cp-4", &["audit"])?.success())?;
        let was_added =
            |name| audit.lines().any(|line| line.contains("etcd-added") && line.contains(name));
        ensure!(was_added("cp-4") && !was_added("cp-3"), "etcd has added other nodes: {audit}");
        retire(&mut cluster, "cp-1")?;

        cluster.start("worker-1")?;
        cluster.start("cp-3")?;
        until_own_entry(&cluster, "cp-3", votes_in_etcd)?;
        cluster.until_healthy()
    });
}
