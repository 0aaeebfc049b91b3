//! The properties of one node: privileges, certificates, manifests, flags, DNS. They share a cluster, whose start takes long.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::dns::TestDnsServer;
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, LabCluster, LabHost, eventually, exclusive_scenario};

use super::kubectl::{Kubectl, configure, until_ready, until_shown};
use super::machine::{minor, pid, shell};
use super::{debug, images, kubeadm, manifests, metrics, proxy, status};

/// Remaining lifetime of the first certificates in tests/soak.sh. Clients read theirs again every 5 minutes.
const LAST_SECONDS: u16 = 7 * 60;

#[test]
fn a_node_is_secure_renews_its_certificates_and_survives_wrong_flags() {
    exclusive_scenario("kubernetes-node", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        let host = cluster.node("cp-1").host.clone();
        let upstream = TestDnsServer::serve(
            &lab.host("dns")?,
            "lab.example",
            &[("outside".to_owned(), [192, 0, 2, 9].into())].into(),
        )?;
        fs::create_dir(host.dir().join("etc"))?;
        fs::write(
            host.dir().join("etc/resolv.conf"),
            format!("nameserver {}\n", upstream.address().ip()),
        )?;
        // Its first certificates are due once its clock is right.
        let must_expire = std::env::var_os("MUSTER_CERTIFICATES_EXPIRE").is_some();
        host.set_clock(if must_expire { i32::from(LAST_SECONDS) - 24 * 3600 } else { -13 * 3600 })?;
        output_of(host.command("ip").args(["link", "set", "eth0", "mtu", "1450"]))?.success()?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        certificates_are_renewed_without_a_restart(&cluster, &host)?;
        let kubectl = until_ready(&cluster)?;
        if must_expire {
            the_first_certificates_are_no_longer_used(&cluster, &kubectl)?;
        }
        kubectl.deploy::<1>()?;
        kubectl.until_served()?;
        kubectl.until("exec deployment/web -- cat /sys/class/net/eth0/mtu", "1400")?;
        // The upstream has no route to pods: their packets are masqueraded.
        // It may take two attempts: the API server closes its connections when it finds its renewed certificate.
        let server = upstream.address().ip();
        let ask = format!("exec deployment/web -- nslookup -type=a outside.lab.example. {server}");
        eventually("an answer of the upstream", || kubectl.run(&ask)?.success())?;
        units_have_no_privileges(&host)?;
        metrics::of_every_component_are_served_without_a_credential(&cluster, &kubectl)?;
        kubeadm::and_openssl_accept_the_certificates(&host)?;
        secrets_are_protected(&cluster, &kubectl, &host)?;
        manifests::are_applied_once_and_pruned(&cluster, &kubectl)?;
        images::a_damaged_archive_changes_no_image(&cluster)?;
        images::an_image_is_pulled_from_a_registry(lab, &cluster, &kubectl)?;
        a_wrong_flag_is_shown_and_undone(&cluster, &kubectl)?;
        proxy::an_endpoint_that_returns_during_a_restart_is_served(&cluster, &kubectl)?;
        proxy::the_mode_follows_the_version_and_the_flag(&cluster, &kubectl)?;
        names_are_answered_while_the_api_is_away(&cluster, &kubectl, &host)?;
        status::shows_the_units_without_the_api(&cluster)?;
        debug::a_container_has_the_machine_for_a_limited_time(&cluster)?;
        debug::a_container_gets_a_terminal(&cluster)?;
        debug::containers_are_killed_without_containerd(&cluster)
    });
}

fn certificates_are_renewed_without_a_restart(cluster: &LabCluster, host: &LabHost) -> Result<()> {
    let is_fresh = |port: u16, name: &str| {
        let connect = format!(
            "openssl s_client -connect 127.0.0.1:{port} -CAfile kubelet/ca.pem -verify_return_error -verify_hostname {name}"
        );
        shell(host, &format!("{connect} </dev/null | openssl x509 -checkend 72000"))?.success()
    };
    let processes = || ["kube-apiserver", "kubelet"].map(|unit| pid(host, unit).ok());
    let before = processes();
    ensure!(is_fresh(6443, "kubernetes").is_err(), "the first certificate is not old");
    // Its certificate outlasts the step of the clock.
    let kubectl = Kubectl::new(cluster, &["--embed", "--ttl=48h"])?.on(host);
    let mut writes = 0;
    host.set_clock(0)?;
    for (port, name) in [(6443, "kubernetes"), (10259, "controller.muster.internal")] {
        // The inner error ends the wait.
        eventually("a new certificate", || {
            writes += 1;
            match kubectl.run(&format!("create configmap renewal-{writes}"))?.success() {
                Ok(_) => is_fresh(port, name).map(Ok),
                failed => Ok(failed),
            }
        })??;
    }
    ensure!(is_fresh(6443, "api.example.com").is_err(), "any name is accepted");
    configure(cluster, "cluster: {apiServer: {certSANs: [api.example.com]}}")?;
    eventually("the additional name", || is_fresh(6443, "api.example.com"))?;
    ensure!(processes() == before, "a unit was restarted");
    Ok(())
}

fn the_first_certificates_are_no_longer_used(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    // The API server closes its connections to kubelets when it finds its new certificate.
    let line = "get --raw /api/v1/nodes/cp-1/proxy/healthz";
    kubectl.until(line, "ok")?;
    always("the API server to reach kubelet", Duration::from_secs(LAST_SECONDS.into()), || {
        let answer = kubectl.run(line);
        std::thread::sleep(Duration::from_secs(1));
        answer.and_then(CommandOutput::success).map(drop).map_err(|error| error.to_string())
    })?;
    cluster.ctl(&["restart", "etcd", "--settle", "5s", "--allow-outage", "--watch"])?.success()?;
    let log = cluster.ctl(&["logs", "kube-apiserver", "--tail", "all"])?.success()?;
    let expired = log.lines().find(|line| line.contains("expired"));
    ensure!(expired.is_none(), "{expired:?}");
    Ok(())
}

fn units_have_no_privileges(host: &LabHost) -> Result<()> {
    let units = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy"];
    for (user, unit) in (60_800..).zip(units) {
        let capabilities = if unit == "kube-proxy" { "3400" } else { "0000" };
        let status = fs::read_to_string(format!("/proc/{}/status", pid(host, unit)?))?;
        for line in [
            &format!("Uid:\t{user}\t{user}\t{user}"),
            &format!("Gid:\t{user}\t{user}\t{user}"),
            &format!("CapPrm:\t000000000000{capabilities}"),
            &format!("CapAmb:\t000000000000{capabilities}"),
            "NoNewPrivs:\t1",
            "Seccomp:\t2",
        ] {
            ensure!(status.contains(line), "{unit}: {status}");
        }
        let find = format!("setpriv --reuid {user} --regid {user} --clear-groups find */*.pem");
        let readable =
            shell(host, &format!("{find} -readable -printf '%h\\n' | uniq; {find} -writable"))?.out;
        ensure!(readable.trim() == unit, "{unit} has access to {readable}");
    }
    let as_proxy = "setpriv --reuid 60803 --regid 60803 --clear-groups";
    shell(host, &format!("{as_proxy} flock /run/xtables.lock true"))?.success()?;
    for unit in ["containerd", "kubelet", "kube-proxy", "kube-apiserver", "kube-scheduler"] {
        let cgroups = fs::read_to_string(format!("/proc/{}/cgroup", pid(host, unit)?))?;
        ensure!(cgroups.contains(&format!("/muster/{unit}\n")), "{unit}: {cgroups}");
    }
    let limits = "find /sys/fs/cgroup -path '*/muster/*/pids.max' -exec grep -lx 4096 {} +";
    ensure!(shell(host, limits)?.out.lines().count() == 4, "{:?}", shell(host, limits));
    let ignored = fs::read_to_string(host.dir().join("state/kubernetes/log/kubelet.log"))?
        .contains("lenient decoding");
    ensure!(!ignored, "kubelet does not know a field of its configuration");
    Ok(())
}

fn secrets_are_protected(cluster: &LabCluster, kubectl: &Kubectl, host: &LabHost) -> Result<()> {
    kubectl.run("create secret generic other --from-literal=word=hunter2")?.success()?;
    let stored = cluster.etcd_get("/registry/secrets/default/other")?;
    ensure!(stored.contains("k8s:enc:secretbox") && !stored.contains("hunter2"), "{stored}");
    let secret = "6443/api/v1/namespaces/default/secrets/other";
    let kubelet = "--cert kubelet/kubelet-client.pem";
    for (user, url, expected) in [
        ("", "6443/version", "401"),
        ("", "6443/readyz", if minor()? >= 32 { "200" } else { "401" }),
        ("", "10250/pods", "401"),
        (kubelet, "6443/api/v1/nodes/cp-1", "200"),
        (kubelet, secret, "403"),
        ("--cert kube-proxy/proxy-client.pem", secret, "403"),
    ] {
        let curl = format!(
            "curl -s --noproxy '*' -o /dev/null -w '%{{http_code}}' --cacert kubelet/ca.pem {user}"
        );
        let status = shell(host, &format!("{curl} https://{}:{url}", host.address()))?.out;
        ensure!(status == expected, "{user} {url}: {status}");
    }
    let viewer = Kubectl::new(cluster, &["--role=view"])?;
    viewer.until("get service web -o name", "service/web")?;
    let certificates = || {
        let audit = cluster.ctl(&["audit", "-o", "json"])?.json()?;
        let begun = audit["entries"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|entry| entry["outcome"] == "begun");
        anyhow::Ok(begun.filter(|entry| entry.to_string().contains("muster:viewers")).count())
    };
    let before = certificates()?;
    for line in ["get secret other", "delete service web"] {
        ensure!(viewer.run(line)?.failure(1)?.contains("Forbidden"), "{line}");
    }
    ensure!(certificates()? == before && before > 0, "each run of kubectl gets a certificate");

    let document = cluster.document()?;
    let key = document["cluster"]["secretboxEncryptionSecret"].as_str().context("a key")?;
    let places = format!("{0}/musterd.log {0}/state/kubernetes/log /var/log", host.dir().display());
    shell(host, "grep -q secrets/other /var/log/kube-apiserver/audit.log")?.success()?;
    let found = shell(host, &format!("grep -rlF -e hunter2 -e 'PRIVATE KEY' -e {key} {places}"))?;
    ensure!(found.code == Some(1), "{found:?}");
    Ok(())
}

fn each_program_judges_its_values(cluster: &LabCluster) -> Result<()> {
    for (section, unit, flag, complaint) in [
        ("machine", "kubelet", "max-pods: -1", "must not be a negative number"),
        ("cluster", "proxy", "proxy-mode: bogus", "Invalid value: \"bogus\""),
        ("cluster", "apiServer", "enable-admission-plugins: Bogus", "\"Bogus\" is unknown"),
        ("cluster", "controllerManager", "controllers: '*,bogus'", "not in the list of known"),
        ("cluster", "scheduler", "feature-gates: Bogus=true", "feature gate: Bogus"),
    ] {
        let patch = format!("{section}: {{{unit}: {{extraArgs: {{{flag}}}}}}}");
        until_shown(complaint, || cluster.ctl(&["config", "patch", "--dry-run", "-p", &patch]))?;
    }
    Ok(())
}

fn a_wrong_flag_is_shown_and_undone(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let dry_run = |flag: &str| {
        cluster.ctl(&[
            "config",
            "patch",
            "--dry-run",
            "-p",
            &format!("machine: {{kubelet: {{extraArgs: {{{flag}}}}}}}"),
        ])
    };
    until_shown("unknown flag: --max-pots", || dry_run("max-pots: 77"))?;
    until_shown("managed by Muster", || dry_run("root-ca-file: /a"))?;
    until_shown("TCP port 2379 is in use", || dry_run("read-only-port: 2379"))?;
    let accepted =
        eventually("a dry run", || dry_run("max-pods: 77, read-only-port: 10255")?.success())?;
    ensure!(accepted.contains("needs a restart of kubelet"), "{accepted}");
    let refused = cluster.ctl(&[
        "config",
        "patch",
        "-p",
        "machine: {kubelet: {extraArgs: {max-pots: 77}}}",
    ])?;
    ensure!(
        refused.code != Some(0) && refused.err.contains("unknown flag: --max-pots"),
        "{refused:?}"
    );
    each_program_judges_its_values(cluster)?;
    // kubelet checks this value only after its validation.
    configure(cluster, "machine: {kubelet: {extraArgs: {tls-min-version: bogus}}}")?;
    until_shown("musterctl config rollout", || cluster.ctl(&["config", "status"]))?;
    cluster.ctl(&["config", "rollout", "--settle", "1s", "--allow-outage"])?.success()?;
    until_shown("unknown tls version", || cluster.ctl(&["status", "-o", "json"]))?;
    cluster.until_shown("services -n cp-1", "LAST LINES")?;
    cluster.until_shown("status", "LAST LINES")?;
    configure(cluster, "machine: {kubelet: {extraArgs: {max-pods: 77}}}")?;
    cluster.ctl(&["rollout", "status", "--watch"])?.success()?;
    kubectl.until("get node cp-1 -o jsonpath={.status.capacity.pods}", "77")
}

fn names_are_answered_while_the_api_is_away(
    cluster: &LabCluster,
    kubectl: &Kubectl,
    host: &LabHost,
) -> Result<()> {
    kubectl
        .run("create service externalname alias --external-name outside.lab.example")?
        .success()?;
    kubectl.run("expose deployment web --name=pods --cluster-ip=None --port=8080")?.success()?;
    let dig = |query: &str| shell(host, &format!("dig +short @169.254.20.10 {query}"));
    let answers = [
        ("alias.default.svc.cluster.local", "192.0.2.9"),
        ("+tcp pods.default.svc.cluster.local", "10.244.0."),
        ("SRV _http._tcp.web.default.svc.cluster.local", "80 web.default.svc.cluster.local."),
        ("-x 10.96.0.1", "kubernetes.default.svc.cluster.local."),
    ];
    answers.iter().try_for_each(|(query, answer)| until_shown(answer, || dig(query)))?;
    cluster.ctl(&["service", "stop", "kube-apiserver", "--yes"])?.success()?;
    until_shown("refused", || kubectl.run("get nodes"))?;
    answers.iter().try_for_each(|(query, answer)| until_shown(answer, || dig(query)))?;
    let mut from_the_link = cluster.operator.command("dig");
    from_the_link.args([
        "+tries=1",
        "+timeout=1",
        "@169.254.20.10",
        "web.default.svc.cluster.local",
    ]);
    output_of(&mut from_the_link)?.failure(9).context("another machine got an answer").map(drop)
}
