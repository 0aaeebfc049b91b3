//! Lists merge in every layer, and the plan has every setting. The nodes share a file system, so each file is for one.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::CommandOutput;
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, scenario};
use serde_json::{Value, json};

fn path(cluster: &LabCluster, name: &str) -> PathBuf {
    cluster.operator.dir().join(name)
}

fn file(cluster: &LabCluster, name: &str, content: &str) -> Value {
    json!({"path": path(cluster, name), "content": content})
}

fn for_role(role: &str, machine: &Value) -> Value {
    json!({"match": {"role": role}, "patch": {"machine": machine}})
}

fn disk(name: &str) -> Value {
    json!({"device": format!("/dev/{name}"), "partitions": [{"mountpoint": format!("/var/mnt/{name}")}]})
}

/// Writes a file of the directory `settings`, and returns the directory.
fn write(cluster: &LabCluster, name: &str, document: &Value) -> Result<String> {
    let directory = path(cluster, "settings");
    fs::create_dir_all(&directory)?;
    fs::write(directory.join(name), document.to_string())?;
    Ok(directory.display().to_string())
}

fn patch_node(cluster: &LabCluster, node: &str, machine: &Value) -> Result<CommandOutput> {
    let patch = json!({"machine": machine}).to_string();
    cluster.ctl(&["patch", "mc", "-n", node, "--yes", "--wait", "-p", &patch])
}

/// Waits until each file has this content; an empty one stands for no file.
fn until_files(cluster: &LabCluster, expected: &[(&str, &str)]) -> Result<()> {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    eventually("the files", || {
        let found: Vec<_> = expected.iter().map(|(name, _)| read(&path(cluster, name))).collect();
        ensure!(found.iter().eq(expected.iter().map(|(_, content)| content)), "{found:?}");
        Ok(())
    })
}

#[test]
fn a_node_gets_the_items_of_every_layer_and_follows_the_shared_ones() {
    scenario("lists", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let shared = |content| json!({"machine": {"files": [file(&cluster, "shared", content)]}});
        write(&cluster, "a.yaml", &shared("one"))?;
        let patches = [
            for_role(
                "control-plane",
                &json!({"files": [{"$patch": "replace"}, file(&cluster, "cp", "c")]}),
            ),
            for_role("worker", &json!({"files": [file(&cluster, "role", "r")]})),
        ];
        let second =
            json!({"machine": {"files": [file(&cluster, "second", "s")]}, "patches": patches});
        let directory = write(&cluster, "b.yaml", &second)?;
        cluster.ctl(&["config", "apply", "-f", &directory, "--wait"])?.success()?;
        until_files(&cluster, &[("shared", "one"), ("second", "s"), ("role", "r"), ("cp", "c")])?;

        let own = json!({"files": [
            file(&cluster, "own", "o"),
            {"path": path(&cluster, "second"), "$patch": "delete"},
        ]});
        patch_node(&cluster, "worker-1", &own)?.success()?;
        let change = shared("two").to_string();
        cluster.ctl(&["patch", "mc", "--wait", "-p", &change])?.success()?;
        until_files(&cluster, &[("shared", "two"), ("second", ""), ("role", "r"), ("own", "o")])?;

        let version = || {
            Ok::<_, anyhow::Error>(cluster.run("config get -o json")?.json()?["version"].clone())
        };
        let before = version()?;
        let typo = json!({"files": [{"path": path(&cluster, "typo"), "$patch": "delete"}]});
        patch_node(&cluster, "worker-1", &typo)?.failure(78)?;
        write(&cluster, "c.yaml", &json!({"patches": [for_role("worker", &typo)]}))?;
        cluster.ctl(&["config", "validate", "-f", &directory])?.failure(78)?;
        cluster.ctl(&["config", "apply", "-f", &directory, "--yes"])?.failure(1)?;
        for setting in ["{healing: {gracePeriod: 15m}}", "{gitOps: {enabled: true}}"] {
            let patch = format!("cluster: {setting}");
            let plan = cluster
                .ctl(&["config", "patch", "-p", &patch, "--dry-run", "-o", "json"])?
                .json()?;
            ensure!(plan["changes"][0]["nodes"] == json!(["cp-1"]), "{plan}");
            cluster.ctl(&["config", "patch", "-p", &patch, "--mode", "staged"])?.failure(1)?;
        }
        ensure!(version()? == before);
        Ok(())
    });
}

#[test]
fn diff_and_apply_agree_beside_the_file_of_a_musterconfig_object() {
    scenario("diff-with-object", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let own = |content| {
            let machine = json!({"files": [file(&cluster, "own", content)]});
            json!({"cluster": {"gitOps": {"enabled": true}}, "machine": machine})
        };
        let directory = write(&cluster, "a.yaml", &own("one"))?;
        // An admin may write that file while Kubernetes is down.
        let of_object = json!({"machine": {"files": [file(&cluster, "object", "o")]}});
        write(&cluster, muster_types::OBJECT_FILE, &of_object)?;
        cluster.ctl(&["config", "apply", "-f", &directory])?.success()?;
        fs::remove_file(Path::new(&directory).join(muster_types::OBJECT_FILE))?;
        for (content, differs) in [("one", false), ("two", true)] {
            write(&cluster, "a.yaml", &own(content))?;
            for options in [&[][..], &["--show-secrets"]] {
                let diff =
                    cluster.ctl(&[&["config", "diff", "-f", &directory], options].concat())?;
                ensure!(diff.code == Some(if differs { 2 } else { 0 }), "{diff:?}");
            }
            let applied =
                cluster.ctl(&["config", "apply", "-f", &directory, "-o", "json"])?.json()?;
            ensure!(applied["changed"] == differs, "{applied}");
        }
        until_files(&cluster, &[("own", "two"), ("object", "o")])
    });
}

/// The bug: only a dry run had these notices. They were added after the reply was committed with its request id.
#[test]
fn the_reply_to_a_change_says_what_a_patch_overrides_and_what_the_object_owns() {
    scenario("apply-notices", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let apply = |content: &str| {
            let files = |name, content| json!({"files": [file(&cluster, name, content)]});
            let own = json!({
                "cluster": {"gitOps": {"enabled": true}},
                "machine": files("shared", content),
                "patches": [for_role("control-plane", &files("shared", "patched"))],
            });
            let directory = write(&cluster, "a.yaml", &own)?;
            let of_object = json!({"machine": files("object", content)});
            write(&cluster, muster_types::OBJECT_FILE, &of_object)?;
            cluster
                .ctl(&["config", "apply", "-f", &directory, "--no-preview", "-o", "json"])?
                .json()
        };
        apply("one")?;
        let problems = apply("two")?["problems"].to_string();
        let missing = ["a patch overrides it", "the MusterConfig object owns these settings"]
            .map(|notice| !problems.contains(notice));
        ensure!(missing == [false; 2], "{problems}");
        Ok(())
    });
}

#[test]
fn a_cluster_of_the_last_release_keeps_its_lists_until_the_upgrade_is_finished_and_loses_nothing() {
    scenario("lists-upgrade", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        let mut document = cluster.document()?;
        document["machine"]["disks"] = json!([disk("own")]);
        cluster.write_config(&cluster.config, &document)?;
        cluster.nodes.values_mut().for_each(|node| node.version = DaemonVersion::Previous);
        cluster.start_all()?;
        cluster.until_complete()?;
        let patches = [
            for_role("control-plane", &json!({"files": []})),
            for_role("worker", &json!({"files": [file(&cluster, "role", "r")]})),
        ];
        let machine = json!({"files": [file(&cluster, "shared", "s")], "disks": [disk("all")]});
        let directory =
            write(&cluster, "a.yaml", &json!({"machine": machine, "patches": patches}))?;
        cluster.ctl(&["config", "apply", "-f", &directory, "--yes", "--wait"])?.success()?;
        patch_node(&cluster, "worker-1", &json!({"files": [file(&cluster, "own", "o")]}))?
            .success()?;

        let restart = |cluster: &mut LabCluster, node: &str, version| {
            cluster.stop(node)?;
            cluster.node_mut(node).version = version;
            cluster.start(node)?;
            cluster.until_complete()
        };
        restart(&mut cluster, "cp-1", DaemonVersion::Current)?;
        restart(&mut cluster, "worker-1", DaemonVersion::Current)?;
        patch_node(&cluster, "worker-1", &json!({"files": [file(&cluster, "later", "l")]}))?
            .success()?;
        let kept = [("role", "r"), ("own", "o"), ("later", "l")];
        until_files(&cluster, &[&kept[..], &[("shared", "")]].concat())?;

        let plan = cluster.run("upgrade finish --dry-run -o json")?.json()?;
        let mut changes = plan["changes"].as_array().into_iter().flatten();
        let gains = changes.find(|change| change["id"] == "merged-lists").context("no gains")?;
        let expected = [
            "machine.disks[/dev/own] on cp-1, worker-1".to_owned(),
            format!("machine.files[{}] on worker-1", path(&cluster, "shared").display()),
        ];
        ensure!(gains["items"] == json!(expected), "{gains}");
        cluster.run("upgrade finish")?.failure(2)?;
        until_files(&cluster, &[("shared", "")])?;
        cluster.run("upgrade finish --yes")?.success()?;
        until_files(&cluster, &[&kept[..], &[("shared", "s")]].concat())?;

        // A worker of the last release gets merged lists too.
        restart(&mut cluster, "worker-1", DaemonVersion::Previous)?;
        let change = json!({"machine": {"files": [file(&cluster, "shared", "t")]}}).to_string();
        cluster.ctl(&["patch", "mc", "--wait", "-p", &change])?.success()?;
        until_files(&cluster, &[&kept[..], &[("shared", "t")]].concat())
    });
}
