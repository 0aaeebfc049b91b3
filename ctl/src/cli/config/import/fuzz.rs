//! Fuzz target for machine documents of Talos. See `muster_fuzz`.

use std::time::UNIX_EPOCH;

use muster_fuzz::{FuzzVerdict, refused, target};

use super::convert::Machine;
use super::render::cluster_file;
use crate::cli::config::talos::finding::Finding;
use crate::cli::config::talos::layer::Layer;

const SEED: &str = "machine:
  type: worker
  sysctls: {vm.swappiness: '1', x: 2}
  files:
    - {path: /var/a, content: a, permissions: 0o640, op: create}
    - {path: /var/b, content: b, permissions: 0400}
    - {path: /var/c, content: c, op: append}
  registries:
    config:
      example.com: {auth: {password: hunter2}}
      'a.example:5000': {auth: {username: me, password: hunter2}}
    mirrors:
      '*': {endpoints: ['https://a.example']}
      docker.io: {endpoints: ['http://10.0.0.1:5000']}
      ghcr.io: {endpoints: ['https://me:hunter2@a.example']}
cluster: {network: {podSubnets: [10.1.0.0/16]}}
---
{kind: HostnameConfig, hostname: w.example.com}
---
{kind: VolumeConfig}
---
{kind: LinkConfig, name: eth0}
---
[{op: add, path: /machine/nodeLabels/a, value: b}]
";

fn convert(file: &str, text: &str) -> Result<Machine, String> {
    let layer = Layer::parse(file, text).map_err(|error| error.to_string())?;
    Machine::convert(file, &[&layer], UNIX_EPOCH)
}

#[test]
fn talos_document() {
    target("talos_document").seeds([SEED.as_bytes().to_vec()]).memory(16 << 20, 1024).run(
        |bytes| {
            let converted = convert("file", &String::from_utf8_lossy(bytes));
            converted
                .and_then(|machine| cluster_file(&[machine], true))
                .map_or_else(refused, |_| FuzzVerdict::Accepted)
        },
    );
}

#[test]
fn each_field_is_converted_or_reported() {
    let machine = convert("file", SEED).unwrap();
    let left = machine.findings.iter().filter(|finding| finding.result != "converted");
    let mut left: Vec<_> = left.map(|finding| finding.path.as_str()).collect();
    left.sort_unstable();
    assert_eq!(
        left,
        [
            "VolumeConfig",
            "machine.files[2]",
            "machine.registries.config.example.com",
            "machine.registries.mirrors.ghcr.io",
            "machine.sysctls.x"
        ]
    );
    assert!(!format!("{:?}", machine.findings).contains("hunter2"));
    let of_role = convert("role", "machine: {type: worker, sysctls: {vm.a: b}}").unwrap();
    let files = [("a".to_owned(), cluster_file(&[machine, of_role], true).unwrap())].into();
    let settings = muster_config::ClusterConfig::parse(&files)
        .unwrap()
        .settings(&"w".parse().unwrap(), muster_types::Role::Worker);
    assert_eq!(settings.files.values().map(|file| file.mode).collect::<Vec<_>>(), [0o640, 0o400]);
    assert_eq!(settings.sysctls.len(), 1);
    assert_eq!(settings.kubernetes.mirrors.keys().collect::<Vec<_>>(), ["*", "docker.io"]);
    assert!(settings.kubernetes.registries.find("a.example:5000").unwrap().1.auth().is_some());
}

#[test]
fn a_syntax_error_names_an_invisible_character() {
    let text = SEED.replace("type: worker", "type:\u{a0}worker");
    let error = convert("file", &text).map(drop).unwrap_err();
    assert!(error.ends_with("; line 2 has a no-break space (U+00A0)"), "{error}");
}

/// The bug: the label `010` became `8`.
#[test]
fn a_number_is_converted_as_it_is_written() {
    let text = "machine: {type: worker, nodeLabels: {a: 010, b: 0x1f, c: 1.10, 'd': 8, e: '010', f: True, g: }}";
    let machine = convert("file", text).unwrap();
    assert_eq!(
        machine.own["machine.nodeLabels"],
        serde_json::json!({"a": "010", "b": "0x1f", "c": "1.10", "d": 8, "e": "010", "f": "True"})
    );
    assert!(
        machine
            .findings
            .iter()
            .any(|one| one.is_loss() && one.path.rsplit('.').next() == Some("g"))
    );
}

#[test]
fn the_documents_of_talos_1_14_have_the_same_result_as_the_single_one() {
    let single = "
machine:
  type: controlplane
  sysctls: {net.core.somaxconn: '3000'}
  nodeLabels: {zone: a}
  kubelet: {extraArgs: {max-pods: '200'}, nodeIP: {validSubnets: [192.0.2.0/24]}}
  registries:
    mirrors: {registry.example: {endpoints: ['https://mirror.example']}}
    config:
      mirror.example:
        auth: {username: me, password: hunter2}
        tls: {ca: CERTIFICATE, insecureSkipVerify: true, clientIdentity: {crt: CERTIFICATE, key: PRIVATE KEY}}
  files: [{op: create, path: /etc/a.conf, content: a, permissions: 416}]
cluster:
  clusterName: orchard
  controlPlane: {endpoint: 'https://api.example:6443'}
  network: {podSubnets: [10.61.0.0/16], cni: {name: flannel}}
  proxy: {disabled: true}
  allowSchedulingOnControlPlanes: False
  secretboxEncryptionSecret: c2VjcmV0
  inlineManifests: [{name: a, contents: '{apiVersion: v1, kind: Namespace, metadata: {name: a}}'}]";
    let separate = [
        "machine: {type: controlplane}",
        "{kind: SysctlConfig, params: {net.core.somaxconn: '3000'}}",
        "{kind: KubeNodeConfig, labels: {zone: a}, nodeIP: {validSubnets: [192.0.2.0/24]},
          taints: {node-role.kubernetes.io/control-plane: NoSchedule}}",
        "{kind: KubeletConfig, extraArgs: {max-pods: '200'}}",
        "{kind: RegistryMirrorConfig, name: registry.example, endpoints: [{url: 'https://mirror.example'}]}",
        "{kind: RegistryAuthConfig, name: mirror.example, username: me, password: hunter2}",
        "{kind: RegistryTLSConfig, name: mirror.example, ca: CERTIFICATE, insecureSkipVerify: true,
          clientIdentity: {cert: CERTIFICATE, key: PRIVATE KEY}}",
        "{kind: EtcFileConfig, name: a.conf, contents: a, mode: '0640'}",
        "{kind: KubeClusterConfig, clusterName: orchard, endpoint: 'https://api.example:6443'}",
        "{kind: KubeNetworkConfig, podSubnets: [10.61.0.0/16]}",
        "{kind: KubeFlannelCNIConfig}",
        "{kind: KubeProxyConfig, enabled: false}",
        "{kind: KubeEtcdEncryptionConfig, config: {resources: [{resources: [secrets],
          providers: [{secretbox: {keys: [{name: key2, secret: c2VjcmV0}]}}]}]}}",
        "{kind: KubeInlineManifestConfig, name: a, manifest: '{apiVersion: v1, kind: Namespace, metadata: {name: a}}'}",
    ];
    let [single, separate] = [single, &separate.join("\n---\n")].map(|text| {
        let text = ["CERTIFICATE", "PRIVATE KEY"].iter().fold(text.to_owned(), |text, label| {
            text.replace(
                label,
                &format!(r#""-----BEGIN {label}-----\nAAAA\n-----END {label}-----""#),
            )
        });
        let Machine { birth, local, shared, own, hosts, findings, .. } =
            convert("a", &text).unwrap();
        assert!(!findings.iter().any(Finding::is_loss), "{findings:?}");
        (birth, local, shared, own, hosts)
    });
    assert_eq!(single, separate);
    assert_eq!(single.1["machine.network.subnets"], serde_json::json!(["192.0.2.0/24"]));
    assert_eq!((single.0.len(), single.2.len(), single.3.len()), (5, 3, 6));
}

/// A document that asks for more than Talos's default must not pass as one that Muster does not need.
#[test]
fn only_the_defaults_of_talos_1_15_are_not_needed() {
    let authentication = |path: &str, jwt: &str| {
        format!(
            "kind: KubeAuthenticationConfig, configuration: {{jwt: [{jwt}], anonymous: {{enabled: true,
              conditions: [{{path: /readyz}}, {{path: {path}}}, {{path: /healthz}}]}}}}"
        )
    };
    let encryption = |more: &str| {
        format!(
            "kind: KubeEtcdEncryptionConfig, config: {{resources: [{{resources: [secrets],
              providers: [{{secretbox: {{keys: [{{name: a, secret: c2VjcmV0}}]}}}}, {more}]}}]}}"
        )
    };
    let reserved = "kind: WorkloadResourceConfig, reserved: {memory: 384Mi}";
    for (fields, is_lost) in [
        (reserved, false),
        (&reserved.replace("384Mi", "2GiB"), true),
        (&format!("{reserved}, kubepods: {{memory: {{limit: 50%}}}}"), true),
        ("kind: KubeAuthorizerConfig, name: a, type: RBAC", false),
        ("kind: KubeAuthorizerConfig, name: a, type: Webhook", true),
        (&authentication("/livez", ""), false),
        (&authentication("/version", ""), true),
        (&authentication("/livez", "{issuer: {url: 'https://a.example'}}"), true),
        (&encryption("{identity: {}}"), false),
        (&encryption("{kms: {name: a}}"), true),
        ("kind: KubeAPIServerCAConfig, acceptedCAs: [a]", false),
        ("kind: EtcdCAConfig, acceptedCAs: [a]", true),
        ("kind: EtcdMemberConfig, image: 'registry.k8s.io/etcd:v3.7.5'", false),
        ("kind: EtcdMemberConfig, listenSubnets: [10.0.0.0/8]", true),
        ("kind: HostnameConfig, auto: stable", false),
        ("kind: ResolverConfig, hostDNS: {enabled: true}", false),
        ("kind: DiskSMARTConfig, interval: 30m0s", true),
    ] {
        let text = format!("machine: {{type: controlplane}}\n---\n{{{fields}}}");
        let mut findings = convert("a", &text).unwrap().findings;
        findings.retain(|one| one.line > 1);
        assert!(!findings.is_empty(), "{fields}");
        assert_eq!(findings.iter().any(Finding::is_loss), is_lost, "{fields}: {findings:?}");
    }
}

#[test]
fn floating_addresses_and_the_endpoint_go_into_the_configuration_of_the_cluster_only() {
    let text = "
machine:
  type: controlplane
  network:
    interfaces:
      - {interface: eth0, dhcp: true, vip: {ip: 10.0.0.5}, vlans: [{vlanId: 7, vip: {ip: 10.7.0.5}}]}
      - {deviceSelector: {physical: true}, dhcp: true, vip: {ip: 10.1.0.5}}
cluster: {controlPlane: {endpoint: 'https://api.example:6443'}}
---
{kind: Layer2VIPConfig, name: 'fd00::5', link: net0}";
    let machine = convert("a", text).unwrap();
    let local = serde_json::json!([
        {"interface": "eth0", "dhcp": true, "vlans": [{"vlanId": 7}]},
        {"deviceSelector": {"physical": true}, "dhcp": true},
    ]);
    assert_eq!(machine.local["machine.network.interfaces"], local);
    let file = cluster_file(&[machine], true).unwrap();
    let config = muster_config::ClusterConfig::parse(&[("a".to_owned(), file)].into()).unwrap();
    assert_eq!(config.api_access().server().unwrap(), "https://api.example:6443");
    assert_eq!(config.cert_sans(), ["api.example", "10.0.0.5", "10.1.0.5", "10.7.0.5", "fd00::5"]);
}

/// OpenSSL makes the keys, in the forms that Talos and kubeadm have, and says what their public halves are.
#[test]
fn the_key_of_service_accounts_is_kept_and_the_defaults_of_talos_are_no_losses() {
    for generate in [
        "genrsa -traditional 2048",
        "genrsa 2048",
        "ecparam -name prime256v1 -genkey -noout",
        "ecparam -name secp384r1 -genkey -noout",
    ] {
        let script = format!(
            "key=$(openssl {generate}); echo \"$key\" | base64 -w0; echo; echo \"$key\" | openssl pkey -pubout"
        );
        let output = std::process::Command::new("sh").args(["-ec", &script]).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        let (key, public) = printed.split_once('\n').unwrap();
        let text = format!(
            "machine: {{type: controlplane, features: {{stableHostname: true}}, kubelet: {{image: 'ghcr.io/siderolabs/kubelet:v1.34.1'}}}}
cluster: {{serviceAccount: {{key: {key}}}, proxy: {{disabled: TRUE, image: 'registry.k8s.io/kube-proxy:v1.34.1'}}}}"
        );
        let Machine { birth, findings, .. } = convert("a", &text).unwrap();
        assert!(!findings.iter().any(Finding::is_loss), "{findings:?}");
        assert_eq!(birth["cluster.network.proxy.disabled"], true);
        let kept = birth["cluster.serviceAccount.key"].as_str().unwrap();
        assert_eq!(
            muster_pki::authority::ServiceAccountKey::import(kept).unwrap().public_pem(),
            public
        );
    }
}
