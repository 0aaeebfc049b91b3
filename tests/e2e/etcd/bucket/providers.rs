//! The places where people have buckets. A gateway in front of `weed` plays each.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::binary;
use muster_tests::s3::gateway::{Gateway, Treatment};
use muster_tests::s3::{self, SECRET};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use serde_json::{Value, json};

use super::{BACKUP, apply, ctl, patch, shell, start, stored};

const VERIFY: &str = "backup verify --identity init/backup.key";

fn pass(_: &str, _: &[String]) -> Treatment {
    Treatment::Pass
}

fn refuse(status: u16, code: &'static str) -> Treatment {
    Treatment::Refuse(status, String::new(), code)
}

/// Returns settings for a directory of their own.
fn settings(directory: &str, endpoint: &str, key_id: &str) -> Value {
    json!({
        "url": format!("s3://backups/{directory}"), "endpoint": endpoint, "retention": "off",
        "accessKeyId": key_id, "secretAccessKey": SECRET,
    })
}

/// Checks that the settings pass their test, and that a backup arrives below their URL.
fn uploads(cluster: &LabCluster, s3: &Value) -> Result<()> {
    apply(cluster, s3)?.success().with_context(|| s3["url"].to_string())?;
    let taken = cluster.run("backup -o json")?.json()?;
    let url = taken["url"].as_str().context("no URL")?;
    let all = stored(cluster, BACKUP)?;
    ensure!(all.iter().any(|key| url == format!("s3://backups/{key}")), "{url} is not in {all:?}");
    Ok(())
}

fn variables(endpoint: &str, more: &[(&'static str, &str)]) -> Vec<(&'static str, String)> {
    let usual = [
        ("AWS_ENDPOINT_URL_S3", endpoint),
        ("AWS_ACCESS_KEY_ID", "nodes"),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
    ];
    usual.iter().chain(more).map(|(name, value)| (*name, (*value).to_owned())).collect()
}

/// Lets the node find the operator's machine by these names.
fn name_server(cluster: &mut LabCluster, names: &str) -> Result<()> {
    let [hosts, program] = ["hosts", "with-names"].map(|name| cluster.operator.dir().join(name));
    fs::write(&hosts, format!("127.0.0.1 localhost\n{} {names}\n", cluster.operator.address()))?;
    let run = format!(
        "mount --bind {} /etc/hosts; exec {} \"$@\"",
        hosts.display(),
        binary("musterd")?.display()
    );
    fs::write(
        &program,
        format!("#!/bin/sh\nexec unshare --mount sh -ec '{run}' musterd \"$@\"\n"),
    )?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    cluster.node_mut("cp-1").installed = Some(program);
    Ok(())
}

#[test]
fn objects_get_their_keys_whatever_the_endpoint_says_of_the_bucket() {
    scenario("s3-styles", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        name_server(&mut cluster, "s3.lab backups.s3.lab backups.minio.lab")?;
        let _server = start(&mut cluster)?;
        let host = &cluster.operator;
        let only_hosts = Gateway::start(host, None, |head, _| {
            if head.contains("host: backups.") {
                Treatment::Pass
            } else {
                refuse(403, "PathStyleForbidden")
            }
        })?;
        let (port, direct) = (only_hosts.port, s3::PORT);
        patch(&cluster, &json!({"interval": "off"}))?;
        // A wrong style would store the objects in this bucket.
        shell(&cluster, &format!("s3 -X PUT {}/nodes", s3::endpoint(host)))?;
        shell(&cluster, &format!("s3 -X PUT {}/writer", s3::endpoint(host)))?;
        for key_id in ["nodes", "writer"] {
            for (name, endpoint) in [
                ("server", format!("http://s3.lab:{port}/")),
                ("in-host", format!("http://backups.s3.lab:{port}")),
                ("in-path", format!("{}/backups/", s3::endpoint(host))),
                ("namesake", format!("http://backups.minio.lab:{direct}")),
            ] {
                uploads(&cluster, &settings(&format!("{key_id}/{name}"), &endpoint, key_id))?;
            }
        }
        let all = s3::objects(host)?;
        ensure!(all.len() == 8, "objects of the tests stay, or have wrong keys: {all:?}");

        // The operator's machine knows these names only through a proxy.
        patch(&cluster, &json!({"s3": null}))?;
        let proxy = format!("http://me:login@127.0.0.1:{port}");
        for endpoint in ["http://s3.lab", "http://backups.s3.lab"] {
            let variables = variables(endpoint, &[("HTTP_PROXY", &proxy)]);
            ctl(&cluster, &variables, &format!("{VERIFY} s3://backups/nodes/server"))?.success()?;
        }
        ensure!(only_hosts.count("proxy-authorization: Basic bWU6bG9naW4=") > 0);
        Ok(())
    });
}

#[test]
fn a_named_self_signed_certificate_works_within_its_name_and_dates() {
    scenario("s3-tls", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let _server = start(&mut cluster)?;
        let (host, address) = (&cluster.operator, cluster.operator.address());
        let script = format!(
            "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
            name='-subj /CN=minio -addext subjectAltName=IP:{address}'
            $new -keyout own.key -out own.crt $name
            $new -keyout other.key -out other.crt $name
            $new -keyout subject.key -out subject.crt -subj /CN={address}
            $new -keyout misnamed.key -out misnamed.crt -subj /CN={address} -addext subjectAltName=DNS:minio
            faketime '3 days ago' $new -keyout expired.key -out expired.crt $name
            $new -keyout issued.key -out issued.crt $name -subj /CN=leaf -CA own.crt -CAkey own.key \
                -addext basicConstraints=CA:FALSE"
        );
        shell(&cluster, &script)?;
        patch(&cluster, &json!({"interval": "off"}))?;
        for (served, named, refusal) in [
            ("own", "other", Some("into `ca`")),
            ("own", "own", None),
            ("subject", "subject", None),
            ("issued", "own", None),
            ("issued", "other", Some("into `ca`")),
            ("misnamed", "misnamed", Some("not valid for name")),
            ("expired", "expired", Some("xpired")),
        ] {
            let gateway = Gateway::start(host, Some(served), pass)?;
            let mut s3 = settings(served, &format!("https://{address}:{}", gateway.port), "nodes");
            s3["ca"] = fs::read_to_string(host.dir().join(format!("{named}.crt")))?.into();
            if let Some(refusal) = refusal {
                let warning = apply(&cluster, &s3)?.failure(1)?;
                ensure!(warning.contains(refusal), "{served}: {warning}");
                ensure!(gateway.requests().is_empty(), "{served} has got a request");
            } else {
                uploads(&cluster, &s3)?;
            }
        }
        let applied = cluster.run("config get")?.success()?;
        ensure!(applied.contains("s3://backups/expired"), "a failed test has refused the settings");

        patch(&cluster, &json!({"s3": null}))?;
        let (gateway, proxy) =
            (Gateway::start(host, Some("own"), pass)?, Gateway::start(host, None, pass)?);
        let (endpoint, line) =
            (format!("https://{address}:{}", gateway.port), format!("{VERIFY} s3://backups/own"));
        ctl(&cluster, &variables(&endpoint, &[]), &line)?.failure(1)?;
        let proxy_url = format!("http://127.0.0.1:{}", proxy.port);
        let more = [("AWS_CA_BUNDLE", "own.crt"), ("HTTPS_PROXY", &proxy_url)];
        ctl(&cluster, &variables(&endpoint, &more), &line)?.success()?;
        ensure!(
            proxy.count("CONNECT") == gateway.requests().len(),
            "a request has avoided the proxy"
        );
        Ok(())
    });
}

/// Lets etcd have more than two parts of data that do not compress.
fn fill(cluster: &LabCluster) -> Result<()> {
    let script = format!(
        "set -a; . {}/etcdctl.env; for key in $(seq 12); do head -c 1000000 /dev/urandom | etcdctl put $key; done",
        cluster.etcd_credentials()?.display()
    );
    shell(cluster, &script).map(drop)
}

/// Answers like AWS for a bucket with Object Lock in another region.
fn locked_and_elsewhere(head: &str, _: &[String]) -> Treatment {
    if !head.contains("/eu-west-1/s3/") {
        Treatment::Refuse(301, "x-amz-bucket-region: eu-west-1\r\n".to_owned(), "PermanentRedirect")
    } else if head.starts_with("PUT") && !head.contains("content-md5: ") {
        refuse(400, "InvalidRequest")
    } else if head.starts_with("DELETE") {
        refuse(403, "AccessDenied")
    } else {
        Treatment::Pass
    }
}

#[test]
fn an_upload_in_parts_passes_a_redirect_a_wrong_region_object_lock_and_a_line_that_breaks() {
    scenario("s3-parts", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let _server = start(&mut cluster)?;
        let (host, address) = (&cluster.operator, cluster.operator.address());
        let at = |gateway: &Gateway| format!("http://{address}:{}", gateway.port);
        fill(&cluster)?;
        patch(&cluster, &json!({"interval": "off"}))?;

        let locked = Gateway::start(host, None, locked_and_elsewhere)?;
        let target = at(&locked);
        let moved = Gateway::start(host, None, move |head, _| {
            let path = head.split(' ').nth(1).unwrap_or_default();
            Treatment::Refuse(307, format!("location: {target}{path}\r\n"), "TemporaryRedirect")
        })?;
        uploads(&cluster, &settings("locked", &at(&moved), "nodes"))?;
        ensure!(locked.count("partNumber=3") == 1, "{:#?}", locked.requests());
        let listed = ctl(&cluster, &[], "backup list -o json")?.json()?;
        ensure!(listed["backups"].as_array().is_some_and(|all| all.len() == 1), "{listed}");

        let breaking = Gateway::start(host, None, |head, earlier| {
            let times = earlier.iter().filter(|one| one.contains("partNumber=2")).count();
            match (head.contains("partNumber=2"), times) {
                (true, 0) => Treatment::CutRequest(1 << 20),
                (true, 1) => refuse(503, "SlowDown"),
                _ if head.starts_with("GET") => Treatment::CutAnswer(2 << 20),
                _ => Treatment::Pass,
            }
        })?;
        uploads(&cluster, &settings("breaking", &at(&breaking), "nodes"))?;
        let sent = ["partNumber=1", "partNumber=2"].map(|part| breaking.count(part));
        ensure!(sent == [1, 3], "the parts were sent {sent:?} times");
        ctl(&cluster, &[], VERIFY)?.success()?;

        // Neither a refused upload nor a dropped one leaves its parts.
        let failing = Gateway::start(host, None, |head, _| match head.contains("partNumber=2") {
            true if head.contains("/refused/") => refuse(403, "QuotaExceeded"),
            true => Treatment::Hang,
            false => Treatment::Pass,
        })?;
        apply(&cluster, &settings("refused", &at(&failing), "nodes"))?.success()?;
        ensure!(cluster.run("backup")?.code != Some(0), "a refused upload counts as done");
        let has_no_parts = || -> Result<()> {
            let begun = shell(&cluster, &format!("s3 '{}/backups?uploads='", s3::endpoint(host)))?;
            ensure!(!begun.contains("<Upload>"), "parts stay");
            Ok(())
        };
        has_no_parts()?;
        patch(&cluster, &json!({"interval": "1h", "s3": {"url": "s3://backups/dropped"}}))?;
        eventually("an upload that hangs", || {
            ensure!(failing.count("partNumber=2") == 2 && has_no_parts().is_err());
            Ok(())
        })?;
        patch(&cluster, &json!({"s3": null}))?;
        eventually("the end of the upload", has_no_parts)
    });
}
