use muster_fuzz::{FuzzVerdict, refused, target};
use muster_types::kubernetes::{API_SERVER, CONTROLLER_MANAGER, KUBELET, PROXY, SCHEDULER};
use serde_json::{Value, json};

use super::*;

fn settings(mut document: Value, files: &[(&str, &str)]) -> NodeSettings {
    let files = files.iter().map(|(path, content)| json!({"path": path, "content": content}));
    document["machine"]["files"] = files.collect();
    let config = ClusterConfig::parse(&[("a.yaml".to_owned(), document.to_string())].into());
    config.unwrap().settings(&"a".parse().unwrap(), Role::ControlPlane)
}

fn api_flag(name: &str, value: &str) -> Value {
    json!({"cluster": {"apiServer": {"extraArgs": {name: value}}}})
}

fn paths(settings: &NodeSettings, unit: &str) -> Vec<String> {
    settings.unit_documents().files_of(unit).keys().map(|path| path.display().to_string()).collect()
}

#[test]
fn a_flag_of_each_unit_makes_a_file_its_own() {
    for (section, component, unit) in [
        ("cluster", "apiServer", API_SERVER),
        ("cluster", "controllerManager", CONTROLLER_MANAGER),
        ("cluster", "scheduler", SCHEDULER),
        ("cluster", "proxy", PROXY),
        ("machine", "kubelet", KUBELET),
    ] {
        for value in ["/etc/a", "/etc//b/../a", "etc/a", "/other.crt,/etc/a:example.com"] {
            let document = json!({section: {component: {"extraArgs": {"some-file": value}}}});
            let settings = settings(document, &[("/etc/a", "1"), ("/etc/ab", "2")]);
            let units = settings.units_by_file(Role::ControlPlane);
            assert_eq!(units, [("/etc/a".into(), unit)].into(), "{value}");
        }
    }
    let spaced = settings(api_flag("token-auth-file", "/etc/a b"), &[("/etc/a b", "")]);
    assert_eq!(paths(&spaced, API_SERVER), ["/etc/a b"]);
    assert!(spaced.units_by_file(Role::Worker).is_empty());
}

#[test]
fn the_files_that_a_file_names_belong_to_the_unit_too() {
    let kubeconfig = "# /etc/k/comment\ncertificate-authority: ../ca.crt # /etc/k/comment\n\
                      name: word\ntokenFile: '/etc/k/admission.yaml'";
    let settings = settings(
        api_flag("admission-control-config-file", "/etc/k/admission.yaml"),
        &[
            ("/etc/k/admission.yaml", "plugins: [{name: A, path: plugin.json}]"),
            ("/etc/k/plugin.json", r#"{"kubeConfigFile":"/etc/k/kubeconfig"}"#),
            ("/etc/k/kubeconfig", kubeconfig),
            ("/etc/ca.crt", ""),
            ("/etc/k/comment", ""),
            ("/etc/k/word", ""),
        ],
    );
    assert_eq!(
        paths(&settings, API_SERVER),
        ["/etc/ca.crt", "/etc/k/admission.yaml", "/etc/k/kubeconfig", "/etc/k/plugin.json"]
    );
}

#[test]
fn documents_and_directories_of_settings_name_files() {
    let files = [
        ("/etc/containerd/conf.d/a.toml", "base_runtime_spec = '/etc/spec.json'"),
        ("/etc/containerd/conf.d/README", ""),
        ("/etc/containerd/certs.d/a/hosts.toml", ""),
        ("/etc/spec.json", ""),
        ("/etc/kubelet.d/a.conf", ""),
        ("/etc/resolv.pods", ""),
        ("/var/lib/kubelet/seccomp/a.json", ""),
    ];
    let mut document = json!({"machine": {"kubelet": {
        "extraArgs": {"config-dir": "/etc/kubelet.d/", "root-dir": "/var/lib/kubelet"},
        "extraConfig": {"resolvConf": "/etc/resolv.pods"},
    }}});
    let all = settings(document.clone(), &files);
    assert_eq!(paths(&all, CONTAINERD), ["/etc/containerd/conf.d/a.toml", "/etc/spec.json"]);
    assert_eq!(paths(&all, KUBELET), ["/etc/kubelet.d/a.conf", "/etc/resolv.pods"]);
    assert_eq!(
        settings(document.clone(), &[]).missing_files(&all, Role::Worker),
        ["kubelet would lose /etc/resolv.pods, which its extraConfig names"]
    );
    document["machine"]["containerd"] = json!({"hostDropIns": false});
    assert_eq!(paths(&settings(document, &files), CONTAINERD), [""; 0]);
}

#[test]
fn a_file_is_missing_only_if_it_was_there_and_is_still_named() {
    let flag = api_flag("audit-webhook-config-file", "/etc/a");
    let files = [("/etc/a", "client-key: /etc/key"), ("/etc/key", "")];
    let before = settings(flag.clone(), &files);
    let without_files = settings(flag.clone(), &[]);
    assert_eq!(
        settings(flag, &files[..1]).missing_files(&before, Role::ControlPlane),
        ["kube-apiserver would lose /etc/key, which /etc/a names"]
    );
    assert_eq!(without_files.missing_files(&before, Role::ControlPlane).len(), 1);
    assert_eq!(without_files.missing_files(&before, Role::Worker), [""; 0]);
    assert_eq!(without_files.missing_files(&without_files, Role::ControlPlane), [""; 0]);
    assert_eq!(settings(json!({}), &[]).missing_files(&before, Role::ControlPlane), [""; 0]);
}

#[test]
fn the_plan_restarts_the_reader_of_a_file_and_no_node_loses_one_that_is_named() {
    let config = |content: &str, dropped_for: Option<&str>| {
        let mut document = api_flag("token-auth-file", "/etc/a");
        document["machine"]["files"] = json!([{"path": "/etc/a", "content": content}]);
        if let Some(role) = dropped_for {
            let patch = json!({"machine": {"files": [{"path": "/etc/a", "$patch": "delete"}]}});
            document["patches"] = json!([{"match": {"role": role}, "patch": patch}]);
        }
        ClusterConfig::parse(&[("a.yaml".to_owned(), document.to_string())].into()).unwrap()
    };
    let nodes = [("cp", Role::ControlPlane), ("w", Role::Worker)];
    let nodes = nodes.map(|(name, role)| (name.parse().unwrap(), role));
    let stored = config("old", None);
    let planned = crate::plan(&stored, &config("new", None), &nodes);
    let restarts: Vec<_> = planned.iter().map(|group| group.changes[0].restarts).collect();
    assert_eq!(restarts, [Some(API_SERVER), None]);

    let harmless = config("old", Some("worker"));
    harmless.check_unit_files(&stored, &nodes).unwrap();
    harmless.check_unit_files_alone().unwrap();
    let broken = config("old", Some("control-plane"));
    let refusal = broken.check_unit_files(&stored, &nodes).unwrap_err();
    assert!(refusal.starts_with("cp: kube-apiserver would lose /etc/a, which"), "{refusal}");
    broken.check_unit_files_alone().unwrap_err();
    config("new", Some("control-plane")).check_unit_files(&broken, &nodes).unwrap();
}

/// Returns the held files as text, while these units keep the settings `former`.
fn held(former: &NodeSettings, units: &[&str], now: &NodeSettings) -> Vec<String> {
    let documents = former.unit_documents();
    let no_flags = CommandLineFlags::new();
    let held = now.held_files(|unit| {
        let flags = former.kubernetes.flags.get(unit).unwrap_or(&no_flags);
        units.contains(&unit).then_some((flags, &documents))
    });
    let shown = held.into_iter().map(|(path, file)| {
        format!("{} {}", path.display(), file.map_or("absent".to_owned(), |file| file.content))
    });
    shown.collect()
}

#[test]
fn a_unit_that_keeps_its_settings_sees_no_file_change_appear_or_go() {
    let drop_in = "/etc/containerd/conf.d/a.toml";
    let flag = api_flag("token-auth-file", "/etc/a");
    let former = settings(flag.clone(), &[("/etc/a", "old"), ("/etc/motd", "old")]);
    let now = settings(flag.clone(), &[("/etc/a", "new"), ("/etc/motd", "new"), (drop_in, "")]);
    let both = [API_SERVER, CONTAINERD];
    assert_eq!(held(&former, &both, &now), ["/etc/a old", &format!("{drop_in} absent")]);
    assert_eq!(held(&former, &[], &now), [""; 0]);
    assert_eq!(held(&former, &both, &former), [""; 0]);
    assert_eq!(held(&former, &both, &NodeSettings::default()), ["/etc/a old"]);
    // An administrator had put the file there by hand.
    assert_eq!(held(&settings(flag, &[]), &[API_SERVER], &now), ["/etc/a absent"]);
    // The running unit does not read the file of a new flag.
    assert_eq!(held(&NodeSettings::default(), &[API_SERVER], &now), [""; 0]);
}

#[test]
fn a_file_of_two_units_changes_with_the_first() {
    let flags = json!({"extraArgs": {"cloud-config": "/etc/a"}});
    let document = json!({"cluster": {"apiServer": flags, "controllerManager": flags}});
    let [former, now] = ["old", "new"].map(|text| settings(document.clone(), &[("/etc/a", text)]));
    assert_eq!(held(&former, &[API_SERVER, CONTROLLER_MANAGER], &now), ["/etc/a old"]);
    assert_eq!(held(&former, &[CONTROLLER_MANAGER], &now), [""; 0]);
}

#[test]
fn unit_file_references() {
    let seed = "path: ../b\nconfig-dir=/etc # /etc/b";
    target("unit_file_references").seed(seed).run(|bytes| {
        let Ok(content) = String::from_utf8(bytes.to_vec()) else {
            return refused("not text");
        };
        let file = UnitFile { content, mode: 0o644 };
        let files = [("/etc/a/a".into(), file.clone()), ("/etc/b".into(), file)].into();
        let flags = [("a-file".to_owned(), "/etc/a/a".to_owned())].into();
        let read = references(API_SERVER, &flags, &UnitDocuments::default(), &files);
        assert!(read.contains_key(Path::new("/etc/a/a")));
        FuzzVerdict::Accepted
    });
}
