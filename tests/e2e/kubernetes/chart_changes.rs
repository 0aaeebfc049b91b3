//! A change of a chart is rendered first, asks before it loses data, brings its CRDs, and is taken back if it fails.

use anyhow::{Result, ensure};
use muster_tests::{eventually, exclusive_scenario};
use serde_json::{Value, json};

use super::chart_app::{App, run_steps, upload};
use super::kubectl::until_audited;

const SECRET: &str = "hunter2-of-the-app";

#[test]
fn a_change_is_rendered_first_and_loses_no_data_unasked() {
    exclusive_scenario("kubernetes-chart-previews", |lab| {
        run_steps(
            lab,
            &[
                ("preview", the_dry_run_names_objects_and_fields),
                ("claims", a_claim_goes_only_with_consent),
                ("trial", an_expired_trial_keeps_its_claim),
                ("sets", the_claims_of_a_stateful_set_go_only_with_consent),
                ("kinds", definitions_follow_the_chart),
                ("public", a_value_comes_from_a_file),
                ("moved", a_moved_release_keeps_running),
            ],
        )
    });
}

#[test]
fn a_failed_upgrade_is_taken_back_unless_it_may_have_migrated_data() {
    exclusive_scenario("kubernetes-chart-rollbacks", |lab| {
        run_steps(
            lab,
            &[
                ("typo", an_upgrade_without_its_image_goes_back_once),
                ("invalid", an_upgrade_that_the_api_refuses_goes_back),
                ("stateful", a_release_with_a_claim_goes_back_on_request),
                ("first", a_first_installation_stays),
            ],
        )
    });
}

/// Returns each object of a dry run as its action, its name and its fields.
fn objects(preview: &Value) -> Vec<String> {
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let line = |object: Value| {
        let fields = items(&object["fields"]).into_iter().map(|field| field["path"].clone());
        let words: Vec<_> = [object["action"].clone(), object["object"].clone()]
            .into_iter()
            .chain(fields)
            .collect();
        words.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
    };
    items(&preview["charts"][0]["objects"]).into_iter().map(line).collect()
}

fn the_dry_run_names_objects_and_fields(app: &App) -> Result<()> {
    app.add(&json!({"values": {"extra": true}}), &["--wait"])?.success()?;
    let version = app.config_version()?;
    let values = json!({"extra": false, "claim": true, "password": SECRET});
    let preview = app.set(&values, &["--dry-run", "-o", "json"])?.json()?;
    let expected = [
        "change Secret preview/preview stringData.password",
        "create PersistentVolumeClaim preview/preview",
        "delete ConfigMap preview/preview-extra",
    ];
    ensure!(objects(&preview) == expected && !preview.to_string().contains(SECRET), "{preview}");
    ensure!(app.set(&values, &["--dry-run", "--show-secrets"])?.success()?.contains(SECRET));
    until_audited(app.cluster, "read-config", "charts")?;
    for change in [
        json!({"values": {"claim": SECRET}}),
        json!({"values": {"custom": "Unknown"}}),
        json!({"chart": "oci://127.0.0.1:1/app", "version": "9.9.9"}),
    ] {
        app.change(&change, &["--dry-run"])?.failure(1)?;
        let refusal = app.change(&change, &["--yes"])?.failure(1)?;
        ensure!(
            refusal.contains("cluster.helmCharts.preview") && !refusal.contains(SECRET),
            "{refusal}"
        );
    }
    ensure!(
        app.config_version()? == version
            && app.history()? == ["deployed"]
            && !app.has("pvc preview")?
    );
    Ok(())
}

fn a_claim_goes_only_with_consent(app: &App) -> Result<()> {
    app.add(&json!({"values": {"claim": true}}), &["--wait"])?.success()?;
    let without = json!({"claim": false});
    for options in [&["--wait"][..], &["--wait", "--no-preview"]] {
        app.set(&without, options)?.failure(2)?;
    }
    let other_template = [(
        "templates/app.yaml",
        "{apiVersion: v1, kind: Secret, metadata: {name: claims}}".to_owned(),
    )];
    upload(app.cluster, "app", "1.1.0", &other_template, &["--wait"])?.failure(2)?;
    ensure!(app.has("pvc claims")?, "the claim is gone without consent");
    app.set(&without, &["--wait", "--yes"])?.success()?;
    ensure!(!app.has("pvc claims")?, "the claim has stayed despite the consent");
    Ok(())
}

fn an_expired_trial_keeps_its_claim(app: &App) -> Result<()> {
    app.add(&json!({}), &["--wait"])?.success()?;
    app.set(&json!({"claim": true, "extra": true}), &["--try", "10s"])?.success()?;
    app.kubectl.until("get configmap trial-extra -o name", "configmap/trial-extra")?;
    app.kubectl.until("get configmap trial-extra -o name --ignore-not-found", "")?;
    app.until_state("deployed")?;
    ensure!(app.has("pvc trial")?, "the end of the trial has deleted the claim");
    Ok(())
}

fn the_claims_of_a_stateful_set_go_only_with_consent(app: &App) -> Result<()> {
    app.add(&json!({"values": {"members": 2}}), &[])?.success()?;
    // Before 1.27, Kubernetes deletes no such claim by default.
    if super::machine::minor()? < 27 {
        return app.set(&json!({"members": 1}), &[])?.success().map(drop);
    }
    app.kubectl.until("get pvc -o jsonpath={..ownerReferences[*].name}", "sets sets")?;
    // Without `replicas`, the set returns to one pod.
    for (members, lost) in
        [(json!(1), [false, true]), (json!("auto"), [false, true]), (Value::Null, [true, true])]
    {
        let preview =
            app.set(&json!({"members": members}), &["--dry-run", "-o", "json"])?.json()?;
        let removals = preview["removals"].to_string();
        ensure!(
            ["data-sets-0", "data-sets-1"].map(|claim| removals.contains(claim)) == lost,
            "{preview}"
        );
    }
    app.set(&json!({"members": 1}), &[])?.failure(2)?;
    let replicas = "get statefulset sets -o jsonpath={.spec.replicas}";
    app.set(&json!({"members": 3}), &["--try", "10s"])?.success()?;
    app.kubectl.until(replicas, "3")?;
    let row = eventually("the end of the trial", || {
        let row = app.until_state("stalled")?;
        ensure!(row["detail"].to_string().contains("sets/data-sets-"), "{row}");
        Ok(row)
    })?;
    ensure!(app.kubectl.run(replicas)?.success()? == "3", "{row}");
    app.set(&json!({"members": 1}), &["--yes"])?.success()?;
    app.kubectl.until(replicas, "1")
}

fn definition(kind: &str, fields: &Value) -> String {
    let plural = format!("{}s", kind.to_lowercase());
    let schema =
        json!({"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": format!("{plural}.example.com")},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]},
    })
    .to_string()
}

const ROUTE_FIELDS: &str = "get crd routes.example.com -o jsonpath={..spec.properties}";

fn definitions_follow_the_chart(app: &App) -> Result<()> {
    let (host, tls) = (json!({"host": {"type": "string"}}), json!({"tls": {"type": "boolean"}}));
    upload(app.cluster, "kinds", "1.0.0", &[("crds/route.yaml", definition("Route", &host))], &[])?
        .success()?;
    app.add(&json!({"chart": "kinds", "values": {"custom": "Route"}}), &["--wait"])?.success()?;
    let first = app.config_version()?;
    let dependency = |name: &str| json!({"name": name, "version": "1.0.0", "condition": format!("{name}.enabled")});
    let subchart =
        |name: &str| json!({"apiVersion": "v2", "name": name, "version": "1.0.0"}).to_string();
    let second = [
        ("Chart.yaml", json!({"apiVersion": "v2", "name": "app", "version": "2.0.0", "dependencies": [dependency("used"), dependency("unused")]}).to_string()),
        ("values.yaml", "{used: {enabled: true}, unused: {enabled: false}}".to_owned()),
        ("crds/route.yaml", definition("Route", &tls)),
        ("charts/used/Chart.yaml", subchart("used")),
        ("charts/used/crds/transport.yaml", definition("Transport", &host)),
        ("charts/unused/Chart.yaml", subchart("unused")),
        ("charts/unused/crds/other.yaml", definition("Other", &host)),
        ("templates/transport.yaml", "{apiVersion: example.com/v1, kind: Transport, metadata: {name: a}}".to_owned()),
        ("templates/gate.yaml", definition("Gate", &host)),
    ];
    let preview =
        upload(app.cluster, "kinds", "2.0.0", &second, &["--dry-run", "-o", "json"])?.json()?;
    let expected = "create CustomResourceDefinition transports.example.com".to_owned();
    ensure!(
        objects(&preview).contains(&expected) && preview["unchecked"] == json!([]),
        "{preview}"
    );
    ensure!(!app.has("crd transports.example.com")?, "the dry run has made a change");
    upload(app.cluster, "kinds", "2.0.0", &second, &["--wait"])?.success()?;
    ensure!(app.kubectl.run(ROUTE_FIELDS)?.json()? == tls && app.has("transport a")?);
    ensure!(!app.has("crd others.example.com")?, "a disabled subchart has brought its CRD");
    // The first version lacks a CRD of the templates, and a field that an object has.
    app.kubectl.run(r#"patch route kinds --type merge -p {"spec":{"tls":true}}"#)?.success()?;
    let asked = app.cluster.run(&format!("config rollback {first} --wait"))?.failure(2)?;
    ensure!(asked.contains("gates.example.com") && asked.contains("spec.tls"), "{asked}");
    app.cluster.run(&format!("config rollback {first} --wait --yes"))?.success()?;
    ensure!(app.kubectl.run(ROUTE_FIELDS)?.json()? == host && !app.has("crd gates.example.com")?);
    a_failed_upgrade_leaves_its_definitions_until_the_entry_returns(app, &second)?;
    app.change(&json!({"uninstall": true}), &["--yes", "--wait"])?.success()?;
    ensure!(
        !app.has("route kinds")?
            && app.has("crd routes.example.com")?
            && app.has("crd transports.example.com")?
    );
    Ok(())
}

/// The templates of the first version are deployed, and `second` has the files of the next one.
fn a_failed_upgrade_leaves_its_definitions_until_the_entry_returns(
    app: &App,
    second: &[(&str, String)],
) -> Result<()> {
    let good = app.config_version()?;
    let invalid = (
        "templates/invalid.yaml",
        "{apiVersion: v1, kind: Service, metadata: {name: a}}".to_owned(),
    );
    upload(app.cluster, "kinds", "2.0.1", &[second, &[invalid]].concat(), &["--wait"])?
        .failure(1)?;
    app.until_state("rolled-back")?;
    ensure!(
        app.has("crd gates.example.com")?
            && app.kubectl.run(ROUTE_FIELDS)?.success()?.contains("tls")
    );
    let revisions = app.history()?;
    app.cluster.run(&format!("config rollback {good} --wait --yes"))?.success()?;
    ensure!(
        app.kubectl.run(ROUTE_FIELDS)?.success()?.contains("host") && app.history()? == revisions
    );

    // Nobody agrees to the end of a trial.
    upload(app.cluster, "kinds", "2.0.0", second, &["--try", "20s", "--wait", "--yes"])?
        .success()?;
    app.kubectl.run(r#"patch route kinds --type merge -p {"spec":{"tls":true}}"#)?.success()?;
    app.kubectl.until("get transport a -o name --ignore-not-found", "")?;
    app.until_state("deployed")?;
    app.kubectl.until("get route kinds -o jsonpath={.spec.tls}", "true")
}

fn a_value_comes_from_a_file(app: &App) -> Result<()> {
    let file = app.cluster.operator.dir().join("password");
    std::fs::write(&file, "no\n")?;
    let entry = format!(
        "{{namespace: public, chart: app, values: {{password: !file {}}}}}",
        file.display()
    );
    app.cluster
        .ctl(&[
            "config",
            "patch",
            "--wait",
            "-p",
            &format!("cluster: {{helmCharts: {{public: {entry}}}}}"),
        ])?
        .success()?;
    app.kubectl.until("get secret public -o go-template={{.data.password|base64decode}}", "no")
}

fn a_moved_release_keeps_running(app: &App) -> Result<()> {
    app.add(&json!({}), &["--wait"])?.success()?;
    let change = json!({"namespace": "elsewhere", "uninstall": true});
    let applied = app.change(&change, &["--yes", "--wait", "-o", "json"])?.json()?;
    let warnings = applied["warnings"].as_array().cloned().unwrap_or_default();
    let naming =
        |release: &str| warnings.iter().filter(|line| line.to_string().contains(release)).count();
    ensure!((naming("moved/moved"), naming("elsewhere/moved")) == (2, 1), "{applied}");
    ensure!(app.has("secret moved")?);
    Ok(())
}

const IMAGE: &str = "-o jsonpath={.items[*].spec.containers[0].image}";

fn an_upgrade_without_its_image_goes_back_once(app: &App) -> Result<()> {
    app.add(&json!({"values": {"tag": "1"}, "timeout": "40s"}), &["--wait"])?.success()?;
    let ready = "get deployment typo -o jsonpath={.status.readyReplicas}";
    ensure!(
        app.kubectl.run(ready)?.success()? == "1",
        "`--wait` has ended before the pod was ready"
    );
    let good = app.config_version()?;
    let broken = json!({"values": {"tag": SECRET, "extra": true, "claim": true}, "rollback": true});
    let error = app.change(&broken, &["--wait"])?.failure(1)?;
    ensure!(error.contains("ErrImageNeverPull") && !error.contains(SECRET), "{error}");
    app.until_state("rolled-back")?;
    app.kubectl.until(&format!("get pods {IMAGE}"), "muster.internal/busybox:1")?;
    ensure!(!app.has("configmap typo-extra")? && app.has("pvc typo")?);
    app.cluster.run("health")?.failure(3)?;
    for (line, code) in [("config status", 0), ("health", 3), ("logs musterd -n all --tail all", 0)]
    {
        app.cluster.ensure_hidden(SECRET, line, &[code])?;
    }
    // Another version of the configuration does not repeat the upgrade, and another attempt does.
    app.cluster
        .ctl(&["config", "patch", "-p", "machine: {nodeLabels: {a: b}}", "--wait"])?
        .failure(1)?;
    ensure!(app.history()?.len() == 3, "{:?}", app.history()?);
    let other = App::new(app.cluster, &app.kubectl, "other");
    other.add(&json!({"values": {"tag": "1"}}), &["--wait"])?.failure(1)?;
    let ready =
        other.kubectl.run("get deployment other -o jsonpath={.status.readyReplicas}")?.success()?;
    ensure!(ready == "1", "the failure of one chart has ended the wait for another");
    app.change(&json!({"attempt": 2}), &["--wait"])?.failure(1)?;
    ensure!(app.history()?.len() == 5, "{:?}", app.history()?);
    app.cluster.run(&format!("config rollback {good} --yes --wait"))?.success()?;
    let row = app.until_state("deployed")?;
    ensure!(row["version"] == "1.0.0" && row["revision"] == 5, "{row}");
    app.cluster.until_healthy()
}

fn an_upgrade_that_the_api_refuses_goes_back(app: &App) -> Result<()> {
    app.add(&json!({}), &["--wait"])?.success()?;
    app.set(&json!({"password": SECRET, "extra": true, "service": 99999}), &["--wait"])?
        .failure(1)?;
    app.until_state("rolled-back")?;
    app.kubectl.until("get secret invalid -o jsonpath={.data.password}", "bm9uZQ==")?;
    ensure!(
        !app.has("configmap invalid-extra")?
            && app.history()? == ["superseded", "failed", "deployed"]
    );
    Ok(())
}

fn a_release_with_a_claim_goes_back_on_request(app: &App) -> Result<()> {
    app.add(&json!({"values": {"tag": "1", "claim": true}}), &["--wait"])?.success()?;
    let good = app.config_version()?;
    // Without a probe, the pod is ready until it ends.
    let error = app
        .change(&json!({"values": {"command": "sleep 1; exit 7"}, "timeout": "15s"}), &["--wait"])?
        .failure(1)?;
    app.until_state("stalled")?;
    ensure!(app.history()? == ["superseded", "deployed"], "{error}");
    // The objects that only a failed revision has go too.
    app.set(&json!({"extra": true, "service": 99999}), &["--wait"])?.failure(1)?;
    ensure!(app.has("configmap stateful-extra")?);
    app.cluster.run(&format!("config rollback {good} --yes --wait"))?.success()?;
    ensure!(!app.has("configmap stateful-extra")? && app.has("pvc stateful")?);
    Ok(())
}

fn a_first_installation_stays(app: &App) -> Result<()> {
    app.add(&json!({"values": {"tag": "typo"}, "timeout": "20s", "rollback": true}), &["--wait"])?
        .failure(1)?;
    ensure!(app.history()? == ["deployed"] && app.has("deployment first")?);
    app.kubectl.run("set image deployment/first app=muster.internal/busybox:1")?.success()?;
    app.until_state("deployed")?;
    eventually("health", || app.cluster.run("health")?.success().map(drop))
}
