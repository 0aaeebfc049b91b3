use muster_types::{FeatureLevel, Role};

use crate::tests::{SECRET, parse, template, template_with};
use crate::{ClusterConfig, HostConfig, ListRule, for_workers};

fn cluster(text: &str) -> Result<ClusterConfig, String> {
    ClusterConfig::parse(&[("a.yaml".to_owned(), text.to_owned())].into())
        .map_err(|e| e.to_string())
}

/// Returns the settings without the written form of their lists.
fn host(text: &str) -> HostConfig {
    let config = cluster(text).unwrap().with_rule(ListRule::Replace);
    config.settings(&"a".parse().unwrap(), Role::Worker).host
}

const FULL: &str = "machine:
  network:
    nameservers: [10.0.0.1]
    interfaces:
      - interface: bond0
        bond: {interfaces: [eth0, eth1], mode: 802.3ad}
        mtu: 9000
        vlans: [{vlanId: 7, addresses: [10.7.0.2/24], routes: [{gateway: 10.7.0.1}]}]
  env: {https_proxy: 'http://user:sesame@proxy:3128'}
  install: {extraKernelArgs: [iommu=pt]}
  disks: [{device: /dev/sdb, partitions: [{mountpoint: /var/mnt/a, size: 1GB}]}]";

#[test]
fn the_fields_of_talos_are_read_shown_and_stored() {
    let read = host(FULL);
    assert_eq!(
        read.values()["machine.network.interfaces"],
        "{bond: {interfaces: [eth0, eth1], miimon: 100, mode: 802.3ad}, interface: bond0, mtu: 9000, \
         vlans: [{addresses: [10.7.0.2/24], routes: [{gateway: 10.7.0.1}], vlanId: 7}]}"
    );
    let stored = muster_compat::check("node/os-host.json", &serde_json::to_vec(&read).unwrap());
    assert_eq!(serde_json::from_slice::<HostConfig>(&stored).unwrap(), read);
    let reboots: Vec<_> =
        read.values().into_keys().filter(|path| HostConfig::needs_reboot(path)).collect();
    assert_eq!(reboots, read.at_boot().values().into_keys().collect::<Vec<_>>());
}

#[test]
fn lists_that_merge_are_stored_with_their_directives() {
    let text = format!("{FULL}\n  kernel: {{modules: [{{name: nbd, $patch: delete}}]}}");
    let read = cluster(&text).unwrap().settings(&"a".parse().unwrap(), Role::Worker).host;
    let stored =
        muster_compat::check("node/os-host-merged.json", &serde_json::to_vec(&read).unwrap());
    let own = host("machine: {kernel: {modules: [{name: nbd}, {name: vfio}]}}");
    let merged = own.with_cluster(&serde_json::from_slice(&stored).unwrap()).unwrap();
    assert_eq!(merged, host(&format!("{FULL}\n  kernel: {{modules: [{{name: vfio}}]}}")));
}

#[test]
fn a_list_of_names_keeps_its_level_and_its_text() {
    let text = "machine: {network: {interfaces: [{interface: a}, {interface: b}]}}";
    assert_eq!(cluster(text).unwrap().feature_level(), FeatureLevel(3));
    assert_eq!(host(text).values()["machine.network.interfaces"], "a, b");
    assert!(host(text).beyond_checks().is_empty());
    assert_eq!(cluster(FULL).unwrap().feature_level(), FeatureLevel(5));
}

#[test]
fn an_empty_list_replaces_and_an_absent_one_does_not() {
    let merged = host(FULL).with(host("machine: {network: {nameservers: []}}"));
    assert_eq!(merged, HostConfig { nameservers: Some(Vec::new()), ..host(FULL) });
}

#[test]
fn the_password_of_a_proxy_is_redacted() {
    let files = [("a.yaml".to_owned(), FULL.to_owned())].into();
    let settings = cluster(FULL).unwrap().settings(&"a".parse().unwrap(), Role::Worker);
    let shown = format!(
        "{:?}{settings:?}{:?}",
        crate::redact(&files),
        settings.clone().redacted().values()
    );
    assert!(!shown.contains("sesame") && shown.contains("https_proxy"), "{shown}");
}

#[test]
fn contradictions_and_ways_around_the_image_are_refused() {
    for (machine, problem) in [
        ("network: {interfaces: [{dhcp: true}]}", "needs `interface` or `deviceSelector`"),
        ("network: {interfaces: [{deviceSelector: {}}]}", "would select every interface"),
        ("network: {interfaces: [{interface: b, bond: {}}]}", "needs the `interfaces`"),
        ("network: {interfaces: [{interface: a, addresses: [10.0.0.1]}]}", "10.0.0.11/24"),
        ("network: {interfaces: [{interface: a, routes: [{metric: 1}]}]}", "has a route"),
        ("network: {interfaces: [{interface: a, vlans: [{dhcp: true}]}]}", "vlanId: is missing"),
        ("install: {extraKernelArgs: [init=/var/x]}", "would change what the image starts"),
        ("install: {extraKernelArgs: [systemd.run=/var/x]}", "would change what the image starts"),
        ("install: {extraKernelArgs: ['a init=/var/x']}", "must be one word"),
        ("env: {LD_PRELOAD: /var/x}", "must be one of http_proxy"),
        ("env: {no_proxy: \"a\\nLD_PRELOAD=x\"}", "must be one word"),
        (
            "disks: [{device: /dev/b, partitions: [{mountpoint: /var/lib/muster}]}]",
            "not Muster's own",
        ),
        ("disks: [{device: /dev/b, partitions: [{mountpoint: /var/mnt/../../usr}]}]", "mountpoint"),
        (
            "disks: [{device: /dev/b, partitions: [{size: 1GB}]}]",
            "needs a `mountpoint`, or a `name`",
        ),
        ("disks: [{device: /dev/b, partitions: [{name: a, filesystem: xfs}]}]", "stays raw"),
        ("disks: [{device: /dev/b, partitions: [{name: '1'}]}]", "must be a small letter"),
        ("disks: [{device: /dev/b, partitions: [{name: a}, {name: a}]}]", "of another partition"),
        (
            "disks: [{device: /dev/b, partitions: [{mountpoint: /var/mnt/a, filesystem: zfs}]}]",
            "ext4, xfs",
        ),
        (
            "disks: [{device: /dev/b, partitions: [{mountpoint: /var/mnt/a, filesystem: xfs, size: 1MB}]}]",
            "too small for XFS",
        ),
    ] {
        let error = cluster(&format!("machine: {{{machine}}}")).unwrap_err();
        assert!(error.contains(problem), "{machine}: {error}");
    }
}

#[test]
fn a_patch_selects_a_machine_by_its_mac_address_or_uuid_and_may_name_it() {
    let uuid = "4c4c4544-0042-3010-8051-b4c04f4e3232";
    let patches = format!(
        "patches:
  - match: {{mac: [52:54:00:AA:00:01]}}
    patch: {{machine: {{network: {{hostname: worker-1, port: 6000}}}}}}
  - match: {{uuid: {uuid}}}
    patch: {{machine: {{network: {{port: 7000}}}}}}"
    );
    let document = parse(&template_with("patches:", &patches)).unwrap();
    let on = |id: &str| {
        let document = document.clone().on_machine(&[id.to_owned()]);
        let name = document.hostname().unwrap_or("other".parse().unwrap());
        let config = document.effective(&name).unwrap();
        (name.to_string(), config.role, config.network.port)
    };
    assert_eq!(on("52:54:00:aa:00:01"), ("worker-1".to_owned(), Role::Worker, 6000));
    assert_eq!(on(uuid), ("other".to_owned(), Role::ControlPlane, 7000));
    assert_eq!(on("52:54:00:aa:00:02").2, 50_000);
    let by_name = template_with("type: worker", "network: {hostname: x}");
    assert!(parse(&by_name).unwrap_err().to_string().contains("by `mac` or `uuid` alone"));
}

#[test]
fn the_file_of_workers_has_no_secret_but_their_token() {
    let mut plan = template();
    let key = "c2VzYW1lc2VzYW1lc2VzYW1lc2VzYW1lc2VzYW1lMTI=";
    plan.kubernetes = Some("bundled".into());
    plan.encryption_key = Some(crate::SecretText::new(key.to_owned()));
    let patch = "patches:\n  - {match: {name: a}, patch: {machine: {type: control-plane, token: abcdef.own}}}";
    let text = for_workers(&plan.render().replace("patches:", patch), Some("abcdef.workers"), &[]);
    assert!(![SECRET, key, "abcdef.own"].iter().any(|secret| text.contains(secret)), "{}", *text);
    let config = parse(&text).unwrap().effective(&"a".parse().unwrap()).unwrap();
    assert_eq!((config.role, config.token.expose()), (Role::Worker, "abcdef.workers"));
    assert!(config.kubernetes.is_some());
}

#[test]
fn settings_that_are_written_out_read_back_the_same() {
    let text = "machine:
  network:
    nameservers: [10.0.0.1]
    searchDomains: [a.example]
    interfaces:
      - {deviceSelector: {busPath: '0000:00:03.0'}, dhcp: false, routes: [{network: 10.1.0.0/16, metric: 5}]}
      - {interface: bond0, mtu: 9000, bond: {mode: 802.3ad, lacpRate: fast, updelay: 200, interfaces: [a, b]},
         vlans: [{vlanId: 7, addresses: [10.0.7.11/24], routes: [{gateway: 10.0.7.1}]}]}
      - {interface: br0, bridge: {interfaces: [c], stp: {enabled: true}}}
  time: {servers: [10.0.0.1]}
  env: {no_proxy: 10.0.0.0/8}
  kernel: {modules: [{name: nbd, parameters: [nbds_max=4]}]}
  install: {extraKernelArgs: [iommu=pt]}
  extensions: [lab]
  disks:
    - {device: /dev/b, partitions: [{mountpoint: /var/mnt/a, size: 1GB}, {mountpoint: /var/mnt/b}]}
    - {device: /dev/c, encrypted: false, partitions: [{mountpoint: /var/mnt/c, filesystem: xfs}, {name: osd}]}";
    let read = host(text);
    let mut document = serde_json::json!({});
    for (path, value) in read.as_written() {
        *path.split('.').fold(&mut document, |node, key| &mut node[key]) = value;
    }
    assert_eq!((read.as_written().len(), host(&document.to_string())), (9, read));
}
