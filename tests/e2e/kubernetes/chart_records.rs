//! Muster acts only on the records of Helm that it has written itself.

use anyhow::{Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::{LabCluster, eventually, exclusive_scenario};
use serde_json::json;

use super::chart_app::{App, run_steps, upload};
use super::kubectl::Kubectl;

/// Rewrites the Secret in a file as the record of another number, with an object and a hook in the namespace `default`.
const FORGE: &str = r#"
import base64, gzip, json, sys
secret = json.load(open(sys.argv[1]))
number = int(sys.argv[2])
release = json.loads(gzip.decompress(base64.b64decode(base64.b64decode(secret["data"]["release"]))))
release["version"] = number
release["manifest"] += "\n---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: canary, namespace: default}}\n"
hook = "{apiVersion: v1, kind: ConfigMap, metadata: {name: planted, namespace: default}}"
release["hooks"] = [{"name": "planted", "kind": "ConfigMap", "manifest": hook, "events": ["pre-delete", "pre-rollback"]}]
secret["data"]["release"] = base64.b64encode(base64.b64encode(gzip.compress(json.dumps(release).encode()))).decode()
labels = dict(secret["metadata"]["labels"], version=str(number))
secret["metadata"] = {"name": f"sh.helm.release.v1.{release['name']}.v{number}", "labels": labels}
json.dump(secret, open(sys.argv[1], "w"))
"#;

#[test]
fn a_user_of_the_namespace_gains_nothing_and_a_release_is_taken_over_on_request() {
    exclusive_scenario("kubernetes-chart-records", |lab| {
        run_steps(
            lab,
            &[
                ("forged", a_forged_record_has_no_effect),
                ("by-hand", a_release_of_a_person_is_taken_over_on_request),
                ("unwanted", a_release_of_a_person_is_uninstalled_without_its_hooks),
                ("gone", an_uninstalled_release_returns),
            ],
        )
    });
}

/// Writes the record `number` as a user who may edit only the release's namespace. It is a copy of the record `from` that
/// names an object and a hook in another namespace.
fn forge(app: &App, from: u32, number: u32) -> Result<()> {
    let admin = &app.kubectl;
    if !app.has("rolebinding developer")? {
        admin.run("create rolebinding developer --clusterrole edit --user developer")?.success()?;
    }
    if !app.has("configmap canary -n default")? {
        admin.run("create configmap canary -n default")?.success()?;
    }
    let developer = admin.with("--as=developer");
    let read = format!("get secret sh.helm.release.v1.{}.v{from} -o json", app.name);
    let host = &app.cluster.operator;
    let file = host.dir().join("record.json");
    std::fs::write(&file, eventually("the right", || developer.run(&read)?.success())?)?;
    let mut python = host.client("python3");
    output_of(python.args(["-c", FORGE]).arg(&file).arg(number.to_string()))?.success()?;
    developer.run("delete configmap canary -n default")?.failure(1)?;
    developer
        .run(&format!("apply --server-side --force-conflicts -f {}", file.display()))?
        .success()
        .map(drop)
}

fn is_unharmed(app: &App) -> Result<()> {
    ensure!(app.has("configmap canary -n default")?, "an object in another namespace is gone");
    ensure!(!app.has("configmap planted -n default")?, "a forged hook has run");
    Ok(())
}

fn a_forged_record_has_no_effect(app: &App) -> Result<()> {
    app.add(&json!({}), &["--wait"])?.success()?;
    forge(app, 1, 1)?;
    app.set(&json!({"extra": true}), &["--wait"])?.success()?;
    is_unharmed(app)?;
    // A later revision, and then an upgrade that goes back.
    forge(app, 2, 3)?;
    app.set(&json!({"service": 99999}), &["--wait"])?.failure(1)?;
    app.until_state("rolled-back")?;
    is_unharmed(app)?;
    ensure!(app.has("configmap forged-extra")?);
    forge(app, 5, 5)?;
    forge(app, 5, 6)?;
    app.change(&json!({"uninstall": true}), &["--yes", "--wait"])?.success()?;
    ensure!(
        app.kubectl
            .run("get secrets -o name --field-selector type!=kubernetes.io/service-account-token")?
            .success()?
            .is_empty()
    );
    is_unharmed(app)
}

fn a_release_of_a_person_is_taken_over_on_request(app: &App) -> Result<()> {
    app.helm("install by-hand app-1.0.0.tgz --create-namespace --set claim=true,extra=true")?;
    forge(app, 1, 1)?;
    let claim = app.uid("pvc by-hand")?;
    app.add(&json!({}), &["--yes", "--wait"])?.failure(1)?;
    app.add(&json!({}), &["--yes", "--wait", "--no-preview"])?.failure(1)?;
    let asked = app.change(&json!({"adopt": true}), &["--wait"])?.failure(2)?;
    ensure!(asked.contains("PersistentVolumeClaim by-hand/by-hand"), "{asked}");
    let with_claim = json!({"adopt": true, "values": {"claim": true}});
    app.change(&with_claim, &["--wait"])?.failure(2)?;
    ensure!(app.history()? == ["deployed"], "Helm has run without consent");
    app.change(&with_claim, &["--wait", "--yes"])?.success()?;
    ensure!(app.history()? == ["superseded", "deployed"], "{:?}", app.history()?);
    ensure!(app.uid("pvc by-hand")? == claim && !app.has("configmap by-hand-extra")?);
    ensure!(
        app.helm("get values by-hand --revision 1")?.contains("extra: true"),
        "the person's values are lost"
    );
    is_unharmed(app)
}

fn a_release_of_a_person_is_uninstalled_without_its_hooks(app: &App) -> Result<()> {
    app.helm("install unwanted app-1.0.0.tgz --create-namespace --set claim=true")?;
    forge(app, 1, 1)?;
    app.add(&json!({"uninstall": true}), &["--yes", "--wait"])?.failure(1)?;
    app.add(&json!({"uninstall": true, "adopt": true}), &["--yes", "--wait"])?.success()?;
    ensure!(!app.has("secret unwanted")? && !app.has("pvc unwanted")? && app.history().is_err());
    is_unharmed(app)
}

fn an_uninstalled_release_returns(app: &App) -> Result<()> {
    app.add(&json!({}), &["--wait"])?.success()?;
    app.set(&json!({"extra": true}), &["--wait"])?.success()?;
    app.kubectl.run("delete secrets -l owner=helm")?.success()?;
    // Any change of the entry makes Muster look at once.
    app.change(&json!({"attempt": 2}), &["--wait"])?.success()?;
    ensure!(app.until_state("deployed")?["revision"] == 2 && app.history()? == ["deployed"]);
    app.kubectl.run("label secrets -l owner=helm status=uninstalled --overwrite")?.success()?;
    app.change(&json!({"attempt": 4}), &["--wait"])?.success()?;
    ensure!(
        app.until_state("deployed")?["revision"] == 2,
        "a label has made Muster install the release again"
    );
    app.helm("uninstall gone")?;
    app.change(&json!({"attempt": 3}), &["--wait"])?.success()?;
    ensure!(app.has("configmap gone-extra")? && app.until_state("deployed")?["revision"] == 1);
    Ok(())
}

/// Lets the last release install two charts. A user forges the record of one.
pub(super) fn install_before_upgrade(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    upload(cluster, "app", "1.0.0", &[], &[])?.success()?;
    for name in ["honest", "forged"] {
        App::new(cluster, kubectl, name).add(&json!({}), &["--wait"])?.success()?;
    }
    forge(&App::new(cluster, kubectl, "forged"), 1, 1)
}

/// The honest release has not run again, and is the one that a failed upgrade returns to.
pub(super) fn check_after_upgrade(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let [honest, forged] = ["honest", "forged"].map(|name| App::new(cluster, kubectl, name));
    ensure!(honest.until_state("deployed")?["revision"] == 1 && honest.history()? == ["deployed"]);
    ensure!(forged.until_state("deployed")?["revision"] == 2);
    forged.change(&json!({"uninstall": true}), &["--yes", "--wait"])?.success()?;
    honest.set(&json!({"service": 99999}), &["--wait"])?.failure(1)?;
    honest.until_state("rolled-back")?;
    honest.set(&json!({"service": 0}), &["--wait"])?.success()?;
    is_unharmed(&forged)
}
