use muster_config::ClusterConfig;

use super::*;

fn rendered(interfaces: &str) -> NetworkFiles {
    let text = format!("machine: {{network: {{interfaces: {interfaces}}}}}");
    let config = ClusterConfig::parse(&[("a.yaml".to_owned(), text)].into()).unwrap();
    let link = |name: &str, mac: &str| Link {
        name: name.to_owned(),
        mac: mac.to_owned(),
        driver: "igb".to_owned(),
        ..Link::default()
    };
    let links = [link("eth0", "02:00:00:00:00:0a"), link("enx02000000000b", "02:00:00:00:00:0b")];
    render(&config.settings(&"a".parse().unwrap(), muster_types::Role::Worker).host, &links)
}

#[test]
fn a_static_interface_has_no_dhcp_and_the_others_keep_it() {
    let files = rendered(
        "[{deviceSelector: {hardwareAddr: '*:0A'}, mtu: 9000, addresses: [10.0.0.2/24], routes: [{gateway: 10.0.0.1}]}]",
    )
    .files;
    assert_eq!(
        files["10-eth0.network"],
        "[Match]\nName=eth0\n[Link]\nMTUBytes=9000\n[Network]\nDHCP=no\nIPv6AcceptRA=no\nAddress=10.0.0.2/24\n\
         [Route]\nGateway=10.0.0.1\nGatewayOnLink=yes\n"
    );
    assert!(files["90-others.network"].contains("DHCP=ipv4"));
    assert!(rendered("[{interface: eth0}]").files["10-eth0.network"].contains("DHCP=ipv4"));
}

#[test]
fn a_bridge_on_a_bond_has_the_address_of_the_first_member_in_any_order() {
    let bond = "{interface: bond0, bond: {interfaces: [enx02000000000b, eth0]}}";
    let bridge = "{interface: br0, bridge: {interfaces: [bond0]}}";
    let found = rendered(&format!("[{bond}, {bridge}]"));
    assert_eq!(found, rendered(&format!("[{bridge}, {bond}]")));
    for netdev in ["10-bond0.netdev", "10-br0.netdev"] {
        assert!(found.files[netdev].contains("MACAddress=02:00:00:00:00:0b\n"), "{found:?}");
    }
    assert!(found.files["10-bond0.network"].ends_with("Bridge=br0\n"));
    assert!(found.files["10-eth0.network"].ends_with("Bond=bond0\n"));
    assert!(found.files["10-br0.network"].contains("ClientIdentifier=mac"));
}

#[test]
fn the_name_of_a_vlan_fits() {
    let files = rendered("[{interface: enx02000000000b, vlans: [{vlanId: 100}]}]").files;
    assert!(
        files["10-enx02000000000b.network"]
            .contains("DHCP=no\nIPv6AcceptRA=no\nVLAN=2000000000b.100\n")
    );
    assert!(files["10-2000000000b.100.network"].contains("DHCP=ipv4"));
}

#[test]
fn what_the_machine_lacks_is_named_and_changes_no_link() {
    for (interfaces, problem) in [
        ("[{interface: eth7}]", "no interface eth7; it has eth0 (02:00:00:00:00:0a), enx"),
        ("[{interface: b, bond: {interfaces: [eth7]}}]", "no interface eth7"),
        ("[{deviceSelector: {driver: e1000}}]", "no interface with e1000"),
        ("[{deviceSelector: {driver: igb}}]", "eth0 and enx02000000000b all have igb"),
    ] {
        let found = rendered(interfaces);
        assert!(found.problems.concat().contains(problem), "{found:?}");
        assert_eq!(found.files, rendered("[]").files);
    }
}

#[test]
fn a_bond_outlives_a_member() {
    let found =
        rendered("[{interface: b, bond: {interfaces: [eth7, eth0]}, addresses: [10.0.0.2/24]}]");
    assert!(found.files["10-b.network"].contains("Address=10.0.0.2/24"));
    assert!(found.files["10-eth0.network"].ends_with("Bond=b\n"));
    assert!(found.problems.concat().contains("no interface eth7"));
}
