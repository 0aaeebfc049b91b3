//! Kubernetes from documents in the form of Talos 1.15: separate ones for etcd, and ECDSA P-384 for every key.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::machines::PROGRAMS;
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario};

use super::kubectl::{configure, until_ready};
use super::machine::shell;

const DOCUMENTS: &str = r#"
for name in machine etcd kubernetes proxy accounts; do
  openssl ecparam -name secp384r1 -genkey -noout -out $name.key
  openssl req -x509 -sha384 -key $name.key -subj /O=$name -days 3650 -out $name.crt
done
text() { printf '"%s"' "$(sed -z 's/\n/\\n/g' $1)"; }
pair() { printf '{cert: %s, key: %s}' "$(text $1.crt)" "$(text $1.key)"; }
cat >cp.talos <<END
machine: {type: controlplane, ca: {crt: $(base64 -w0 machine.crt), key: $(base64 -w0 machine.key)}}
---
{kind: KubeClusterConfig, clusterName: orchard}
---
{kind: KubeAPIServerCAConfig, issuingCA: $(pair kubernetes)}
---
{kind: KubeAggregatorCAConfig, issuingCA: $(pair proxy)}
---
{kind: KubeServiceAccountConfig, issuer: {privateKey: $(text accounts.key)}}
---
{kind: EtcdCAConfig, issuingCA: $(pair etcd)}
---
{kind: EtcdMemberConfig, extraArgs: {election-timeout: '5000'}, advertisedSubnets: [$0/32]}
---
{kind: WorkloadResourceConfig, reserved: {memory: 512Mi}}
---
{kind: DiskSMARTConfig, interval: 30m0s}
END
"#;

#[test]
fn documents_of_talos_1_15_become_a_cluster_with_their_authorities() {
    exclusive_scenario("kubernetes-import", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        let directory = cluster.operator.dir().to_owned();
        let (at, address) = (directory.display(), cluster.node("cp-1").host.address().to_string());
        output_of(Command::new("sh").args(["-ec", DOCUMENTS, &address]).current_dir(&directory))?
            .success()?;
        let import = format!(
            "config import {at}/cp.talos --out {at}/new --control-planes 1 --no-mdns --static {address} \
             --kubernetes {PROGRAMS} -o json"
        );
        let report = cluster.run(&import)?.json()?;
        let fields = report["fields"].as_array().context("no fields")?.iter();
        let lost = fields.filter(|field| field["result"] == "NOT converted");
        let lost: Vec<_> = lost.map(|field| &field["path"]).collect();
        ensure!(lost == ["machine.ca", "DiskSMARTConfig"], "{report}");

        cluster.start_with("cp-1", &directory.join("new/node.yaml"), &[])?;
        let kubectl = until_ready(&cluster)?;
        // The controller that makes it logs in with a token of the imported key.
        kubectl.until("get serviceaccount default -o name", "serviceaccount/default")?;
        the_imported_keys_sign(&cluster)?;

        configure(&cluster, &fs::read_to_string(directory.join("new/cluster.yaml"))?)?;
        let settings = cluster.run("config get -n cp-1")?.success()?;
        ensure!(settings.contains("election-timeout"), "{settings}");
        eventually("the rotation", || {
            cluster.run("pki rotate etcd --settle 100ms --allow-outage --watch")?.success()
        })?;
        kubectl.until("get serviceaccount default -o name", "serviceaccount/default")
    });
}

fn the_imported_keys_sign(cluster: &LabCluster) -> Result<()> {
    let at = cluster.operator.dir().display();
    let script = format!(
        "cd kube-apiserver &&
         openssl verify -trusted {at}/kubernetes.crt apiserver.pem &&
         openssl verify -trusted {at}/etcd.crt apiserver-etcd-client.pem &&
         openssl verify -trusted {at}/proxy.crt front-proxy-client.pem &&
         openssl pkey -in {at}/accounts.key -pubout | cmp - service-account-public-key.pem"
    );
    shell(&cluster.node("cp-1").host, &script)?.success().map(drop)
}
