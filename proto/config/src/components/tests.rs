use muster_types::{ConfigFiles, FeatureLevel, Role};

use crate::{ClusterConfig, KubernetesSettings, NodeSettings, redact};

fn files(text: &str) -> ConfigFiles {
    [("a.yaml".to_owned(), text.to_owned())].into()
}

fn settings(text: &str, name: &str) -> NodeSettings {
    let config = ClusterConfig::parse(&files(text)).unwrap();
    assert_eq!(config.feature_level(), FeatureLevel(5));
    config.settings(&name.parse().unwrap(), Role::ControlPlane)
}

#[track_caller]
fn assert_refused(text: &str, expected: &str) {
    let config = ClusterConfig::parse(&files(text)).map_err(|error| error.to_string());
    let error = config
        .and_then(|config| config.check_additions(&ClusterConfig::default(), None))
        .unwrap_err();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn fields_of_kubelet_keep_their_types_and_patches_change_single_ones() {
    let text = "
machine: {kubelet: {extraConfig: {maxPods: 200, memoryThrottlingFactor: 0.80, failSwapOn: True,
  providerID: '7', evictionHard: {memory.available: 5%, nodefs.available: 1Gi}, cpuManagerPolicy: null}}}
patches:
  - match: {name: b}
    patch: {machine: {kubelet: {extraConfig: {maxPods: null, evictionHard: {nodefs.available: 2Gi}}}}}";
    let of = |name| {
        serde_json::from_str::<serde_json::Value>(
            &settings(text, name).kubernetes.documents.kubelet.unwrap(),
        )
        .unwrap()
    };
    let mut expected = serde_json::json!({
        "maxPods": 200, "memoryThrottlingFactor": 0.8, "failSwapOn": true, "providerID": "7",
        "evictionHard": {"memory.available": "5%", "nodefs.available": "1Gi"},
    });
    assert_eq!(of("a"), expected);
    expected.as_object_mut().unwrap().remove("maxPods");
    expected["evictionHard"]["nodefs.available"] = "2Gi".into();
    assert_eq!(of("b"), expected);
}

#[test]
fn each_setting_is_shown_and_names_the_unit_that_must_restart() {
    let text = format!(
        "
machine:
  kubelet: {{extraConfig: {{maxPods: 7}}}}
  containerd: {{dropIns: {{a: 'password = \"hunter2\"'}}, hostDropIns: false}}
  nodeTaints: {{gpu: 'a:NoSchedule'}}
  nodeAnnotations: {{rack: 'a b'}}
cluster:
  etcd: {{extraArgs: {{election-timeout: 5000}}}}
  uploadedManifests: {{big: '{}'}}
  apiServer:
    auditPolicy: {{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{{level: None}}]}}
    admissionControl: [{{name: Other, configuration: {{apiVersion: a/v1, kind: B}}}}]",
        "1".repeat(64)
    );
    let values = settings(&text, "a").redacted().values();
    let found: Vec<_> =
        values.keys().map(|path| (path.as_str(), KubernetesSettings::unit_of(path))).collect();
    let expected = [
        ("cluster.apiServer.admissionControl.Other", Some("kube-apiserver")),
        ("cluster.apiServer.auditPolicy", Some("kube-apiserver")),
        ("cluster.etcd.extraArgs.election-timeout", Some("etcd")),
        ("cluster.uploadedManifests.big", None),
        ("machine.containerd.dropIns.a", Some("containerd")),
        ("machine.containerd.hostDropIns", Some("containerd")),
        ("machine.kubelet.extraConfig.maxPods", Some("kubelet")),
        ("machine.nodeAnnotations.rack", None),
        ("machine.nodeTaints.gpu", None),
    ];
    assert_eq!(found, expected);
    assert!(values.keys().all(|path| KubernetesSettings::has(path) != path.contains("etcd")));
    let shown = redact(&files(&text));
    assert!(
        !format!("{shown:?} {values:?}").contains("hunter2")
            && shown["a.yaml"].contains("maxPods: 7")
    );
    assert_refused(&shown["a.yaml"], "is redacted");
}

#[test]
fn wrong_fields_taints_and_annotations_are_refused_with_the_cause() {
    for (machine, expected) in [
        (
            "kubelet: {extraConfig: {authentication: {anonymous: {enabled: true}}}}",
            "managed by Muster",
        ),
        ("kubelet: {extraConfig: {registerWithTaints: []}}", "use machine.nodeTaints"),
        ("kubelet: {extraConfig: {readOnlyPort: 10255}}", "managed by Muster"),
        ("kubelet: {extraConfig: {systemReserved: {memory: 2GB}}}", "must be a quantity"),
        ("kubelet: {extraConfig: {evictionHard: {memory.availble: 5%}}}", "which is none of"),
        ("kubelet: {extraConfig: [a]}", "must be a mapping"),
        ("nodeTaints: {a: 'b:Never'}", "is not EFFECT or VALUE:EFFECT"),
        ("nodeTaints: {a: 'b c:NoSchedule'}", "is not the value"),
        ("nodeTaints: {node.kubernetes.io/not-ready: NoSchedule}", "by Kubernetes itself"),
        ("nodeTaints: {Example.com/a: NoSchedule}", "in lower case"),
        ("nodeAnnotations: {muster.internal/cordoned: a}", "Muster's own prefix"),
    ] {
        assert_refused(&format!("machine: {{{machine}}}"), expected);
        assert_refused(
            &format!("patches: [{{match: {{name: a}}, patch: {{machine: {{{machine}}}}}}}]"),
            expected,
        );
    }
}

#[test]
fn flags_of_etcd_that_break_a_promise_are_refused() {
    let with = |flag: &str| format!("cluster: {{etcd: {{extraArgs: {{{flag}}}}}}}");
    for (flag, expected) in [
        ("unsafe-no-fsync: true", "would lose acknowledged writes"),
        ("force-new-cluster: true", "members"),
        ("listen-client-urls: 'http://0.0.0.0:2379'", "addresses"),
        ("client-cert-auth: false", "certificates"),
        ("experimental-initial-corrupt-check: false", "comparison"),
        ("wal-dir: /a", "own directory"),
        ("config-file: /a", "only flags for tuning"),
        ("election-timeot: 1", "did you mean election-timeout"),
        ("quota-backend-bytes: -1", "at least"),
        ("auto-compaction-mode: revision", "must be periodic"),
        ("auto-compaction-retention: soon", "a time such as"),
    ] {
        assert_refused(&with(flag), expected);
    }
    let accepted = with("auto-compaction-retention: 1h, experimental-compaction-batch-limit: 500");
    assert_eq!(settings(&accepted, "a").etcd_flags.len(), 2);
}

#[test]
fn documents_on_which_the_api_server_would_exit_are_refused() {
    let policy = |rules: &str| {
        format!("auditPolicy: {{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{rules}]}}")
    };
    let security = |name: &str, fields: &str| {
        format!(
            "admissionControl: [{{name: {name}, configuration: {{apiVersion: pod-security.admission.config.k8s.io/v1, \
             kind: PodSecurityConfiguration, {fields}}}}}]"
        )
    };
    for (fields, expected) in [
        (policy(""), "needs a rule"),
        (policy("{level: All}"), "rules[0].level must be None or"),
        (policy("{verbs: [get]}"), "rules[0].level is missing"),
        (policy("{level: None, verb: [get]}"), "did you mean verbs"),
        (policy("{level: None, nonResourceURLs: [/a], namespaces: [b]}"), "cannot have resources"),
        (policy("{level: None, nonResourceURLs: ['/*/a']}"), "before its end"),
        (policy("{level: None, resources: [{group: apps/v1}]}"), "without a version"),
        (policy("{level: None, resources: [{resourceNames: [a]}]}"), "without resources"),
        (policy("{level: None}") + ", extraArgs: {audit-policy-file: /a}", "conflicts with"),
        (security("PodSecurity", "defaults: {enforce: strict}"), "defaults.enforce must be"),
        (security("PodSecurity", "defaults: {warn-version: '1.30'}"), "such as v1.34"),
        (security("PodSecurity", "exemptions: {namespaces: [a, a]}"), "listed twice"),
        (security("PodSecurity", "exemptions: {namespaces: ['kube-*']}"), "no plain name"),
        (security("podSecurity", "defaults: {}"), "with the name PodSecurity"),
        ("admissionControl: [{name: A}]".to_owned(), "configuration: is missing"),
    ] {
        assert_refused(&format!("cluster: {{apiServer: {{{fields}}}}}"), expected);
    }
}
