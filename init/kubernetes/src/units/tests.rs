use std::fmt::Write as _;
use std::fs;

use muster_compat::BLESS;
use muster_types::Role;
use muster_types::kubernetes::{
    API_SERVER, CONTAINERD, CommandLineFlags, KUBELET, PROXY, SCHEDULER, UNITS,
};
use similar::{ChangeTag, TextDiff};

use super::version::{
    RunningUnit, check_rollout, check_upgrade, needs_stages, parse, skew_problems, skew_warnings,
};
use crate::host::KubernetesHost;
use crate::minors::MINORS;
use crate::spec::{KeyFile, NodeSpec};

/// Returns every flag and every line of a file, of all units.
fn rendered(spec: &NodeSpec, minor: u32) -> Vec<String> {
    rendered_for_etcd(spec, minor, "3.5.30")
}

fn rendered_for_etcd(spec: &NodeSpec, minor: u32, etcd: &str) -> Vec<String> {
    rendered_on(&example_host(etcd), spec, minor)
}

fn example_host(etcd: &str) -> KubernetesHost {
    KubernetesHost {
        release: "/nowhere".into(),
        release_runtime: "/nowhere".into(),
        binaries: "/opt/kubernetes".into(),
        state_dir: "/var/lib/muster/kubernetes".into(),
        cri_socket: None,
        containerd: None,
        drop_ins: Vec::new(),
        authentication_input: None,
        cni_plugins: Some("/usr/lib/cni".into()),
        etcd_version: etcd.parse().ok(),
        has_systemd: true,
        may_lower_oom_score: true,
        has_nftables: true,
        resolv_conf: "/etc/resolv.conf",
        labels: [].into(),
        provider_id: None,
    }
}

fn rendered_on(host: &KubernetesHost, spec: &NodeSpec, minor: u32) -> Vec<String> {
    let mut lines = Vec::new();
    for unit in super::of_node(Role::ControlPlane, &spec.network) {
        let rendered = unit.rendered(host, spec, minor);
        lines.extend(
            rendered.flags.iter().map(|(name, value)| format!("{} --{name}={value}", unit.name)),
        );
        for (path, content) in &rendered.files {
            let path = path.trim_start_matches("/run/muster/");
            match serde_json::from_str::<serde_json::Map<_, _>>(content) {
                Ok(fields) => lines
                    .extend(fields.iter().map(|(name, value)| format!("{path}: {name} {value}"))),
                Err(_) => lines.extend(content.lines().map(|line| format!("{path}: {line}"))),
            }
        }
    }
    lines
}

#[test]
fn every_row_has_its_definition_and_workers_run_no_unit_of_the_control_plane() {
    for (row, unit) in UNITS.iter().zip(super::DEFINITIONS) {
        assert_eq!((row.name, row.user), (unit.name.as_str(), unit.privileges.user()));
    }
    let of_worker = super::of_node(Role::Worker, &NodeSpec::example().network);
    let names: Vec<_> = of_worker.map(|unit| unit.name.as_str()).collect();
    assert_eq!(names, [CONTAINERD, KUBELET, PROXY]);
}

/// Returns the lines of [`rendered`] under a heading for each unit and file. `./` is the unit's directory.
fn golden_text(minor: u32) -> String {
    let mut spec = NodeSpec::example();
    spec.network.confines_pods = true;
    let lines = rendered(&spec, minor);
    let (mut text, mut last) = (String::new(), "");
    for line in &lines {
        let (heading, rest) = line.split_once(' ').unwrap();
        if heading != last {
            writeln!(text, "# {}", heading.trim_end_matches(':')).unwrap();
            last = heading;
        }
        let unit = heading.split('/').next().unwrap();
        writeln!(text, "{}", rest.replace(&format!("/run/muster/{unit}/"), "./")).unwrap();
    }
    text
}

/// The golden file has the text of the oldest minor version, and then the lines that each later one changes.
#[test]
fn each_minor_version_gets_its_flags() {
    let mut text = format!("## 1.{}\n{}", MINORS.start(), golden_text(*MINORS.start()));
    for minor in MINORS.skip(1) {
        writeln!(text, "\n## 1.{minor}").unwrap();
        let (before, now) = (golden_text(minor - 1), golden_text(minor));
        let (difference, mut heading) = (TextDiff::from_lines(&before, &now), "");
        for change in difference.iter_all_changes() {
            match change.tag() {
                ChangeTag::Equal if change.value().starts_with("# ") => heading = change.value(),
                ChangeTag::Equal => {}
                tag => write!(text, "{}{tag} {}", std::mem::take(&mut heading), change.value())
                    .unwrap(),
            }
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/units/golden.txt");
    if std::env::var_os(BLESS).is_some() {
        fs::write(path, &text).unwrap();
    }
    let golden = fs::read_to_string(path).unwrap_or_default();
    let difference = golden.lines().zip(text.lines()).find(|(old, new)| old != new);
    assert!(golden == text, "{path} differs at {difference:?}; run this test with {BLESS}=1");
}

#[test]
fn the_default_of_pod_security_needs_its_level_and_yields_to_the_operators() {
    let has_default = |spec: &NodeSpec| rendered(spec, 34).concat().contains("baseline");
    let mut spec = NodeSpec::example();
    assert!(!has_default(&spec));
    spec.network.confines_pods = true;
    spec.documents.admission.insert("EventRateLimit".to_owned(), "{}".to_owned());
    assert!(has_default(&spec));
    spec.documents.admission.insert("PodSecurity".to_owned(), "{}".to_owned());
    assert!(!has_default(&spec));
}

#[test]
fn dual_stack_names_both_families_the_primary_one_first() {
    let single = rendered(&NodeSpec::example(), 34);
    let mut changed = rendered(&NodeSpec::with_dual_stack(), 34);
    changed.retain(|line| !single.contains(line));
    assert_eq!(
        changed,
        [
            "kubelet --node-ip=10.0.0.1,fd00::1",
            "kube-proxy --cluster-cidr=10.244.0.0/16,fd00:1::/56",
            "kube-proxy --nodeport-addresses=0.0.0.0/0,::/0",
            "kube-apiserver --service-cluster-ip-range=10.96.0.0/12,fd00:2::/112",
            "kube-controller-manager --cluster-cidr=10.244.0.0/16,fd00:1::/56",
            "kube-controller-manager --service-cluster-ip-range=10.96.0.0/12,fd00:2::/112",
        ]
    );
}

#[test]
fn flags_that_conflict_with_the_file_of_authorizers_do_not_stop_the_api_server() {
    let authorization = |minor, name: &str, value: &str| {
        let mut spec = NodeSpec::example();
        spec.flags.insert(API_SERVER, [(name.to_owned(), value.to_owned())].into());
        let lines = rendered(&spec, minor);
        let flags =
            lines.iter().filter_map(|line| line.strip_prefix("kube-apiserver --authorization-"));
        flags.filter_map(|flag| flag.split('=').next()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(authorization(34, "authorization-webhook-version", "v1"), "config");
    let gate = "StructuredAuthorizationConfiguration=false";
    assert_eq!(authorization(31, "feature-gates", gate), "mode");
}

#[test]
fn the_parts_of_the_network_can_be_left_to_others() {
    let mut spec = NodeSpec::example();
    (spec.network.has_bridge, spec.network.has_dns, spec.network.has_proxy) = (false, false, false);
    let text = rendered(&spec, 34).join("\n");
    for line in [
        r#"conf_dir = "/etc/cni/net.d""#,
        r#"bin_dir = "/opt/cni/bin""#,
        r#"clusterDNS ["10.96.0.10"]"#,
    ] {
        assert!(text.contains(line), "{line}");
    }
    assert!(!text.contains("kube-proxy --"));
}

#[test]
fn flags_of_the_operator_win_but_keep_node_restriction_and_no_flag_has_a_key() {
    let mut spec = NodeSpec::example();
    let flags = [("profiling", "true"), ("enable-admission-plugins", "AlwaysPullImages")];
    spec.flags.insert(API_SERVER, flags.map(|(name, value)| (name.into(), value.into())).into());
    spec.keys.insert(KeyFile::EncryptionKeys, "key1 SECRET".to_owned());
    let lines = rendered(&spec, 34);
    for line in [
        "kube-apiserver --profiling=true",
        "kube-scheduler --profiling=false",
        "kube-apiserver --enable-admission-plugins=NodeRestriction,AlwaysPullImages",
    ] {
        assert!(lines.iter().any(|found| found == line), "{line}");
    }
    let with_key: Vec<_> = lines.iter().filter(|line| line.contains("SECRET")).collect();
    assert!(matches!(with_key[..], [line] if line.starts_with("kube-apiserver/encryption.json")));
    assert!(!format!("{spec:?}").contains("SECRET"));
}

/// The bug: pods could be scheduled between the registration of a Node and its taint.
#[test]
fn a_node_that_is_to_be_tainted_registers_with_a_taint() {
    let own = "kubelet --register-with-taints=muster.internal/registering=:NoSchedule";
    let mut spec = NodeSpec { is_tainted: true, ..NodeSpec::example() };
    assert!(rendered(&spec, 34).iter().any(|line| line == own));
    spec.flags.insert(KUBELET, [("register-with-taints".into(), "gpu=:NoExecute".into())].into());
    assert!(rendered(&spec, 34).contains(&format!("{own},gpu=:NoExecute")));
}

#[test]
fn kubelet_has_the_labels_of_the_platform_and_those_of_the_operator() {
    let labels =
        [("a/region", "r"), ("a/zone", "z")].map(|(key, value)| (key.into(), value.into()));
    let (host, mut spec) = (example_host("3.5.30").with_labels(labels.into()), NodeSpec::example());
    let own = "kubelet --node-labels=a/region=r,a/zone=z";
    assert!(rendered_on(&host, &spec, 34).iter().any(|line| line == own));
    spec.flags.insert(KUBELET, [("node-labels".into(), "gpu=a".into())].into());
    assert!(rendered_on(&host, &spec, 34).contains(&format!("{own},gpu=a")));
}

#[test]
fn kubelet_has_the_provider_id_of_the_platform_unless_the_operator_gives_one() {
    let host = example_host("3.5.30").with_provider_id(Some("hcloud://42".into()));
    let mut spec = NodeSpec::example();
    assert!(rendered_on(&host, &spec, 34).concat().contains("hcloud://42"));
    spec.documents.kubelet = Some(r#"{"providerID": "own://7"}"#.into());
    let rendered = rendered_on(&host, &spec, 34).concat();
    assert!(rendered.contains("own://7") && !rendered.contains("hcloud"));
}

#[test]
fn an_old_etcd_turns_streamed_lists_off_unless_the_operator_decides() {
    for (minor, etcd, given, expected) in [
        (34, "3.4.23", None, Some("WatchList=false")),
        (34, "3.4.31", None, None),
        (26, "3.4.23", None, None),
        (37, "3.4.23", None, Some("WatchList=false")),
        (38, "3.4.23", None, None),
        (34, "3.5.12", Some("WatchListClient=true"), Some("WatchList=false,WatchListClient=true")),
        (34, "3.4.23", Some("kube:A=true"), Some("kube:WatchList=false,kube:A=true")),
        (34, "3.4.23", Some("A=true, WatchList=true"), Some("A=true, WatchList=true")),
    ] {
        let mut spec = NodeSpec::example();
        let given = given.map(|gates| ("feature-gates".to_owned(), gates.to_owned()));
        spec.flags.insert(API_SERVER, given.into_iter().collect());
        let lines = rendered_for_etcd(&spec, minor, etcd);
        let gates =
            lines.iter().find_map(|line| line.strip_prefix("kube-apiserver --feature-gates="));
        assert_eq!(gates, expected, "1.{minor} {etcd}");
    }
}

#[test]
fn the_api_server_gets_either_musters_file_for_authentication_or_no_anonymous_request() {
    let file = "{apiVersion: apiserver.config.k8s.io/v1, kind: AuthenticationConfiguration}";
    let own = "authentication-config=/run/muster/kube-apiserver/authentication.json";
    let flags = |minor, given: &[&str], input: Option<&str>| {
        let mut spec = NodeSpec::example();
        let given = given.iter().map(|flag| ((*flag).to_owned(), "x".to_owned()));
        spec.flags.insert(API_SERVER, given.collect());
        let authentication_input = input.map(str::to_owned);
        let host = KubernetesHost { authentication_input, ..example_host("3.5.30") };
        let lines = rendered_on(&host, &spec, minor);
        let flags = lines.iter().filter_map(|line| line.strip_prefix("kube-apiserver --"));
        let starts = ["anonymous", "authentication", "oidc"];
        let flags = flags.filter(|flag| starts.iter().any(|start| flag.starts_with(start)));
        flags.collect::<Vec<_>>().join(" ")
    };
    let oidc = ["oidc-client-id", "oidc-issuer-url"];
    assert_eq!(flags(32, &oidc, None), own);
    assert_eq!(flags(31, &oidc, None), "anonymous-auth=false oidc-client-id=x oidc-issuer-url=x");
    assert_eq!(flags(34, &["authentication-config"], Some(file)), own);
    assert_eq!(
        flags(34, &["authentication-config"], None),
        "anonymous-auth=false authentication-config=x"
    );
}

#[test]
fn versions_that_do_not_work_are_refused_with_the_one_to_install() {
    let kubernetes = |minor| parse(KUBELET, &format!("Kubernetes v1.{minor}.2-rc.0\n"));
    assert_eq!(kubernetes(19).unwrap_err(), "is version 1.19.2: install 1.20 or newer");
    assert!(kubernetes(MINORS.end() + 1).is_ok() && parse(KUBELET, "usage").is_err());
    let [old, next, new] = [20, 21, 22].map(|minor| kubernetes(minor).unwrap());
    assert_eq!(check_upgrade(old, next).and(check_upgrade(next, old)), Ok(()));
    assert_eq!(
        check_upgrade(old, new).unwrap_err(),
        "version 1.22.2 cannot follow 1.20.2: install 1.21 first"
    );
    let containerd =
        parse(CONTAINERD, "containerd github.com/containerd/containerd/v2 2.1.9~ds1").unwrap();
    assert_eq!(
        skew_problems(&[(KUBELET, next), (API_SERVER, old), (CONTAINERD, containerd)].into()).len(),
        2
    );
    assert!(skew_problems(&[(KUBELET, old), (API_SERVER, next)].into()).is_empty());
}

#[test]
fn a_unit_outside_the_skew_policy_is_named_with_the_api_server_that_it_does_not_fit() {
    let unit = |node, name, minor: u32| RunningUnit {
        node,
        name,
        version: format!("1.{minor}.0").parse().unwrap(),
    };
    let with = |servers: [u32; 2], name, minor| {
        let [one, other] = servers;
        skew_warnings(&[
            unit("a", API_SERVER, one),
            unit("b", API_SERVER, other),
            unit("c", name, minor),
        ])
    };
    for (servers, name, fits, does_not) in [
        ([33, 34], KUBELET, 33, 34),
        ([33, 34], KUBELET, 31, 30),
        ([27, 27], PROXY, 25, 24),
        ([33, 34], SCHEDULER, 33, 32),
        ([34, 34], API_SERVER, 33, 32),
    ] {
        assert_eq!(with(servers, name, fits), [""; 0], "{name} 1.{fits}");
        assert_eq!(with(servers, name, does_not).len(), 1, "{name} 1.{does_not}");
    }
    assert_eq!(with([34, 34], CONTAINERD, 6), [""; 0]);
    assert_eq!(
        with([34, 33], KUBELET, 34),
        ["kubelet 1.34.0 of c is newer than kube-apiserver 1.33.0 of b: upgrade that first"]
    );
}

#[test]
fn a_rollout_keeps_the_skew_policy_after_the_control_plane_and_at_its_end() {
    let version = |minor| muster_units::units::ProgramVersion { major: 1, minor, patch: 0 };
    let check = |worker, nodes: &[&'static str], target, allows_downgrade| {
        let unit = |node, name, minor| RunningUnit { node, name, version: version(minor) };
        let units = [
            unit("cp-1", "kube-apiserver", 33),
            unit("cp-1", "kubelet", 33),
            unit("cp-2", "kube-apiserver", 33),
            unit("w", "kubelet", worker),
            unit("w", "containerd", 6),
        ];
        let nodes = nodes.iter().copied().collect();
        check_rollout(&units, &nodes, version(target), allows_downgrade).err().unwrap_or_default()
    };
    let all = ["cp-1", "cp-2", "w"];
    assert_eq!(check(31, &all, 34, false), "");
    assert_eq!(check(30, &["w"], 33, false), "", "a kubelet may skip versions");
    assert_eq!(check(33, &["w"], 32, true), "");
    for (refusal, reason) in [
        (check(30, &all, 34, false), "kubelet 1.30.0 of w is 4 minor versions behind"),
        (check(33, &["cp-1"], 34, false), "select all and add --canary 1"),
        (check(33, &all, 35, false), "install 1.34 first"),
        (check(33, &["w"], 34, false), "kubelet 1.34.0 of w is newer"),
        (check(33, &["cp-1", "w"], 34, false), "is newer than kube-apiserver 1.33.0 of cp-2"),
        (check(33, &["w"], 32, false), "add --allow-downgrade"),
        (check(33, &all, 32, true), "downgrade the workers first"),
        (check(33, &["w"], 19, true), "needs 1.20 or newer"),
    ] {
        assert!(refusal.contains(reason), "{refusal:?}, expected {reason:?}");
    }
}

#[test]
fn only_a_new_minor_version_for_the_control_plane_comes_in_stages() {
    let version = |minor| muster_units::units::ProgramVersion { major: 1, minor, patch: 0 };
    let needs = |server, kubelet, node| {
        let unit = |node, name, minor| RunningUnit { node, name, version: version(minor) };
        let units = [
            unit("cp", API_SERVER, server),
            unit("cp", KUBELET, kubelet),
            unit("cp", CONTAINERD, 6),
            unit("w", KUBELET, 33),
        ];
        needs_stages(&units, &[node].into(), version(34))
    };
    assert!(needs(33, 33, "cp") && needs(34, 33, "cp"));
    assert!(!needs(34, 34, "cp") && !needs(33, 33, "w"));
}

#[test]
fn a_port_is_busy_unless_any_present_flags_give_it_to_the_unit() {
    let listener = std::net::TcpListener::bind("0.0.0.0:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let flags = CommandLineFlags::from([("read-only-port".to_owned(), port.to_string())]);
    let unit = &super::kubelet::UNIT;
    assert_eq!(unit.busy_ports(&flags, &[CommandLineFlags::new()]), [("read-only-port", port)]);
    assert!(unit.busy_ports(&flags, &[CommandLineFlags::new(), flags.clone()]).is_empty());
}
