use super::*;

fn files(texts: &[(&str, &str)]) -> ConfigFiles {
    texts.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
}

fn values(config: &ClusterConfig, name: &str, role: Role) -> Vec<String> {
    let settings = config.settings(&name.parse().unwrap(), role);
    settings.values().iter().map(|(path, value)| format!("{path}={value}")).collect()
}

fn problems(texts: &[(&str, &str)]) -> String {
    ClusterConfig::parse(&files(texts)).err().map_or_default(|error| error.to_string())
}

#[test]
fn patches_select_by_name_role_and_label_in_the_order_of_the_files() {
    let config = ClusterConfig::parse(&files(&[
        ("10-base.yaml", "machine: {sysctls: {vm.swappiness: 10, net/core/somaxconn: '4096'}}"),
        (
            "20-zones.yaml",
            "machine: {nodeLabels: {zone: b}}
patches:
  - match: {name: 'w-*'}
    patch: {machine: {nodeLabels: {zone: a}}}
  - match: {labels: {zone: a}, role: worker}
    patch: {machine: {sysctls: {vm.swappiness: 1, vm.max_map_count: 262144}}}",
        ),
        (
            "30-later.yaml",
            "patches:
  - match: {name: w-2}
    patch: {machine: {sysctls: {vm.swappiness: null}}}",
        ),
    ]))
    .unwrap();
    let common = "machine.sysctls.net.core.somaxconn=4096";
    assert_eq!(
        values(&config, "cp-1", Role::ControlPlane),
        ["machine.nodeLabels.zone=b", common, "machine.sysctls.vm.swappiness=10"]
    );
    let count = "machine.sysctls.vm.max_map_count=262144";
    assert_eq!(
        values(&config, "w-1", Role::Worker),
        ["machine.nodeLabels.zone=a", common, count, "machine.sysctls.vm.swappiness=1"]
    );
    assert_eq!(values(&config, "w-2", Role::Worker), ["machine.nodeLabels.zone=a", common, count]);
    let nodes = [("cp-1".parse().unwrap(), Role::ControlPlane)];
    let unused = ["20-zones.yaml:4", "20-zones.yaml:6", "30-later.yaml:3"];
    assert_eq!(config.unused_patches(&nodes), unused);
}

#[test]
fn files_are_written_with_their_mode_and_a_patch_adds_to_them() {
    let config = ClusterConfig::parse(&files(&[(
        "a.yaml",
        "machine:
  files:
    - {path: /etc/motd, content: \"hello\\n\", permissions: 0o600}
patches:
  - match: {role: worker}
    patch: {machine: {files: [{path: /etc/issue, content: x}]}}",
    )]))
    .unwrap();
    let of = |name: &str, role| config.settings(&name.parse().unwrap(), role).files;
    let motd = ("/etc/motd".into(), ManagedFile { content: "hello\n".to_owned(), mode: 0o600 });
    assert_eq!(of("cp-1", Role::ControlPlane), [motd.clone()].into());
    let issue = ManagedFile { content: "x".to_owned(), mode: 0o644 };
    assert_eq!(of("w", Role::Worker), [("/etc/issue".into(), issue), motd].into());
}

/// The bug: every configuration named keys, so the keys of `init` ended after a second.
#[test]
fn only_a_configuration_with_the_field_names_release_keys() {
    let names =
        |text| ClusterConfig::parse(&files(&[("a.yaml", text)])).unwrap().names_release_keys();
    assert!(!names("{}") && names("cluster: {releases: {keys: []}}"));
}

#[test]
fn all_mistakes_of_all_files_are_told_at_once() {
    insta::assert_snapshot!(problems(&[
        (
            "a.yaml",
            "machine:
  type: worker
  sysctl: {a.b: 1}
  sysctls: {ip_forward: 1, a.b: 1, a/b: 2, vm.x: [1]}
  install: {disk: sda, image: a}
  files:
    - {path: etc/x, content: a, permissions: 644}
    - {path: /etc/x, content: a}
    - {path: /etc/x, content: a}
    - {content: a}
patches:
  - match: {}
    patch: {}
  - match: {labels: {zone: a}}
    patch: {machine: {nodeLabels: {zone: b}, files: [{path: /proc/x}]}}
cluster: {expect: 3}"
        ),
        ("b.yaml", "machine: {sysctls: {a.b: 3}}"),
        ("c d.yaml", ""),
    ]));
}

#[test]
fn a_configuration_without_settings_is_valid() {
    for texts in [&[][..], &[("a.yaml", "")], &[("a.yaml", "machine:\n")]] {
        assert_eq!(problems(texts), "");
    }
    assert_eq!(values(&ClusterConfig::default(), "a", Role::Worker), Vec::<String>::new());
}

#[test]
fn an_unknown_key_cannot_control_a_terminal() {
    let found = problems(&[("a.yaml", r#"machine: {"a\e[2J": 1}"#)]);
    assert!(found.contains("machine.a [2J: unknown field"), "{found:?}");
}

#[test]
fn node_yaml_and_the_configuration_name_each_other() {
    let found = problems(&[("a.yaml", "machine: {token: x.y}")]);
    assert!(found.contains("belongs in node.yaml"), "{found}");
    let text = "machine: {type: worker, sysctls: {}}\ncluster: {}";
    let error = crate::ConfigDocument::parse(text, &|_| Ok(())).unwrap_err().to_string();
    assert!(
        error.contains("machine.sysctls: unknown field: is part of the configuration"),
        "{error}"
    );
}

#[test]
fn the_keys_of_releases_are_the_same_for_all_nodes_and_enough_for_the_threshold() {
    let key = "RWQf6LRCGA9i53mlYecO4IzT51TGPpvWucNSCh1CBM0QTaLn73Y7GFO3";
    let keys = format!("cluster: {{releases: {{keys: [{key}]}}}}");
    let config = ClusterConfig::parse(&files(&[("a.yaml", &keys)])).unwrap();
    assert_eq!(config.releases(), ReleaseTrust { keys: vec![key.to_owned()], threshold: 1 });
    let shown = values(&config, "cp-1", Role::ControlPlane);
    assert_eq!(
        shown,
        [format!("cluster.releases.keys={key}"), "cluster.releases.threshold=1".into()]
    );
    assert_eq!(ClusterConfig::default().releases().keys, Vec::<String>::new());
    let two = "cluster: {releases: {threshold: 2}}";
    let problem = problems(&[("a.yaml", &keys), ("b.yaml", two)]);
    assert!(problem.starts_with("b.yaml:1: cluster.releases.threshold: is 2, but"), "{problem}");
    let patch = format!("patches:\n  - match: {{role: worker}}\n    patch: {{{keys}}}");
    assert!(problems(&[("a.yaml", &patch)]).contains("cannot be patched"));
    let short = problems(&[("a.yaml", "cluster: {releases: {keys: [RWQf]}}")]);
    assert!(short.contains("is not a release key: 56 characters"), "{short}");
}

/// With a lower level, older nodes would get files that they reject. With a higher one, a cluster could not
/// apply the files that it has.
#[test]
fn the_feature_level_of_a_field_never_changes() {
    let text = String::from_utf8(muster_compat::sample("config-levels.txt")).unwrap();
    for entry in CLUSTER_CONFIG.fields() {
        let (path, level) = (entry.path(), entry.level().0.to_string());
        match text.lines().find_map(|line| line.strip_prefix(path)?.strip_prefix(' ')) {
            Some(recorded) => assert_eq!(level, recorded, "the feature level of {path}"),
            None => muster_compat::append("config-levels.txt", &format!("{path} {level}")),
        }
    }
}

#[test]
fn a_key_needs_its_feature_level_also_without_a_value_and_in_a_patch() {
    let patch = "patches: [{match: {role: worker}, patch: {machine: {install: {disk: /dev/sda}}}}]";
    for (text, level) in [
        ("", 2),
        ("machine: {files: [{path: /etc/motd, content: a}], nodeLabels: {install: a}}", 2),
        ("machine: {install: {}}", 3),
        ("cluster: {etcd: {snapshots: {keep: 2}}}", 3),
        (patch, 3),
    ] {
        let config = ClusterConfig::parse(&files(&[("a.yaml", text)])).unwrap();
        assert_eq!(config.feature_level(), FeatureLevel(level), "{text}");
    }
}

#[test]
fn yaml_as_people_write_it_is_read_once_all_nodes_can() {
    let parse = |text: &str| ClusterConfig::parse(&[("a".to_owned(), text.to_owned())].into());
    let values = |config: &ClusterConfig| config.settings(&"a".parse().unwrap(), Role::Worker);
    let (etcd, labels) = ("cluster: {etcd: {snapshots: {keep: 24}}}", "{a.b: x, c.d: y}");
    let plain = format!("{etcd}\nmachine: {{nodeLabels: {labels}, sysctls: {labels}}}\n");
    let with = |first: &str, second: &str| {
        format!("{etcd}\nmachine: {{nodeLabels: {first}, sysctls: {second}}}\n")
    };
    let expected = parse(&format!("---\n{plain}")).unwrap();
    assert!(expected.feature_level() < SYNTAX_LEVEL);
    for text in [
        format!("{plain}---\n"),
        plain.replace("24", "'24'"),
        with(&format!("&all {labels}"), "*all"),
        with(labels, "{c.d: y, <<: [{a.b: x, c.d: lost}, {a.b: lost}]}"),
    ] {
        let config = parse(&text).unwrap();
        assert_eq!(values(&config), values(&expected), "{text}");
        assert_eq!(config.feature_level(), SYNTAX_LEVEL, "{text}");
    }
    parse(&plain.replace("24", "'101'")).unwrap_err();
}
