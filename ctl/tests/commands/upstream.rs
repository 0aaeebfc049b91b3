//! `components fetch --kubernetes`, from a directory with upstream's layout. Only runc is more than a checksum there.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use muster_release::ProgramVersion;
use muster_release::version_rules::{
    FITTING_CATATONIT, FITTING_CNI_PLUGINS, FITTING_HELM, FITTING_RUNC, KUBERNETES_MINORS,
    fitting_containerd, fitting_etcd,
};
use serde_json::Value;

use crate::components::shell;
use crate::support::{CommandOutput, TestUser};

const ARCH: &str = if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" };

/// The newest Kubernetes that Muster knows.
const KNOWN: ProgramVersion =
    ProgramVersion { major: 1, minor: *KUBERNETES_MINORS.end(), patch: 1 };

fn write(user: &TestUser, path: &str, content: impl AsRef<[u8]>) {
    let path = user.path("mirror").join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

/// Publishes each project this many patches after its minimum. Returns the names and the versions of a lock file.
fn publish(user: &TestUser, patches: u32) -> [(&'static str, ProgramVersion); 6] {
    let later =
        |minimum: ProgramVersion| ProgramVersion { patch: minimum.patch + patches, ..minimum };
    let [kubernetes, etcd, containerd, runc, plugins, helm] = [
        KNOWN,
        fitting_etcd(KNOWN),
        fitting_containerd(KNOWN),
        FITTING_RUNC,
        FITTING_CNI_PLUGINS,
        FITTING_HELM,
    ]
    .map(later);
    write(user, "release/stable.txt", format!("v1.{}.0\n", KNOWN.minor + 1));
    write(user, &format!("release/stable-1.{}.txt", KNOWN.minor), format!("v{kubernetes}\n"));
    let release = |repository: &str, version| format!("{repository}/releases/download/v{version}");
    let of_runc = release("opencontainers/runc", runc);
    let program = format!("{of_runc}/runc.{ARCH}");
    write(user, &program, [fs::read("/bin/true").unwrap(), runc.to_string().into()].concat());
    let mut checksums = vec![
        format!("{}/SHA256SUMS", release("etcd-io/etcd", etcd)),
        format!(
            "{}/containerd-static-{containerd}-linux-{ARCH}.tar.gz.sha256sum",
            release("containerd/containerd", containerd)
        ),
        format!("{of_runc}/runc.sha256sum"),
        format!(
            "{}/cni-plugins-linux-{ARCH}-v{plugins}.tgz.sha256",
            release("containernetworking/plugins", plugins)
        ),
        format!("{}/catatonit.sha256sum", release("openSUSE/catatonit", FITTING_CATATONIT)),
        format!("helm-v{helm}-linux-{ARCH}.tar.gz.sha256sum"),
    ];
    for name in muster_types::kubernetes::PROGRAMS.into_iter().chain(["kubectl", "kubeadm"]) {
        checksums.push(format!("release/v{kubernetes}/bin/linux/{ARCH}/{name}.sha256"));
    }
    let sum = shell(user, &format!("sha256sum mirror/{program}"));
    for path in checksums {
        write(user, &path, &sum[..64]);
    }
    [
        ("kubelet", kubernetes),
        ("etcd", etcd),
        ("containerd", containerd),
        ("runc", runc),
        ("cni-plugins", plugins),
        ("helm", helm),
    ]
}

/// Fetches runc into `out`. `changed` replaces variables.
fn fetch(user: &TestUser, changed: &[(&str, &str)], options: &[&str]) -> CommandOutput {
    let mirror = format!("file://{}", user.path("mirror").display());
    let mirrors = ["MUSTER_KUBERNETES_MIRROR", "MUSTER_GITHUB_MIRROR", "MUSTER_HELM_MIRROR"]
        .map(|name| (name, &*mirror));
    let arguments =
        [&["components", "fetch", "out", "--only", "runc", "-o", "json"], options].concat();
    user.run_with(&[&mirrors, changed].concat(), &arguments)
}

fn locked(user: &TestUser, name: &str) -> ProgramVersion {
    let lock: Vec<Value> =
        serde_json::from_slice(&fs::read(user.path("out/components.lock")).unwrap()).unwrap();
    lock.iter().find(|entry| entry["name"] == name).unwrap()["version"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap()
}

#[test]
fn stable_is_the_newest_patch_of_each_known_series_and_a_lock_file_repeats_it() {
    let user = TestUser::new();
    // Numbers are skipped, and the last one is far from the minimum.
    for patches in [0, 2, 6, 9] {
        let expected = publish(&user, patches);
        let output = fetch(&user, &[], &["--kubernetes", "stable"]);
        assert!(output.err.contains(&format!("1.{}.0", KNOWN.minor + 1)), "{output:?}");
        assert_eq!(output.json()["components"][0]["version"], expected[3].1.to_string());
        assert_eq!(expected.map(|(name, _)| (name, locked(&user, name))), expected);
    }
    let before = locked(&user, "runc");
    shell(&user, "mv out/components.lock earlier.lock; rm -r out");
    publish(&user, 10);
    let repeated = fetch(&user, &[], &["--from", "earlier.lock"]).json();
    assert_eq!(repeated["components"][0]["version"], before.to_string());

    fetch(&user, &[], &["--kubernetes", "stable", "--runc", &FITTING_RUNC.to_string()]).json();
    assert_eq!(locked(&user, "runc"), FITTING_RUNC);
}

#[test]
fn a_fetch_that_cannot_learn_the_newest_patch_takes_no_older_one() {
    let user = TestUser::new();
    publish(&user, 0);
    let output =
        fetch(&user, &[("MUSTER_HELM_MIRROR", "http://127.0.0.1:1")], &["--kubernetes", "stable"]);
    assert!(output.failure(1).contains("--lock"), "{output:?}");

    let [.., (_, helm)] = publish(&user, 1);
    write(
        &user,
        &format!("helm-v{helm}-linux-{ARCH}.tar.gz.sha256sum"),
        "<html>Please log in</html>",
    );
    let output = fetch(&user, &[], &["--kubernetes", "stable"]);
    assert!(output.failure(1).contains(&helm.to_string()), "{output:?}");
    assert!(!user.path("out").exists());
}

#[test]
fn a_download_does_not_follow_a_redirect_out_of_https() {
    let user = TestUser::new();
    let plain = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    plain.set_nonblocking(true).unwrap();
    let redirect =
        format!("HTTP/1.0 302 Found\r\nLocation: http://{}/\r\n\r\n", plain.local_addr().unwrap());
    write(&user, "release/stable.txt", redirect);
    shell(
        &user,
        "openssl req -x509 -newkey ed25519 -nodes -subj /CN=mirror -addext subjectAltName=IP:127.0.0.1 -keyout key -out ca",
    );
    // With -HTTP, each file is a whole response.
    let mut server = Command::new("timeout")
        .args(
            "60 openssl s_server -HTTP -naccept 1 -accept 127.0.0.1:0 -key ../key -cert ../ca"
                .split(' '),
        )
        .current_dir(user.path("mirror"))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(server.stdout.take().unwrap()).lines();
    let url = lines
        .find_map(|line| Some(format!("https://{}", line.unwrap().strip_prefix("ACCEPT ")?)))
        .unwrap();
    let authority = user.path("ca").display().to_string();
    let output = fetch(
        &user,
        &[("MUSTER_KUBERNETES_MIRROR", &url), ("CURL_CA_BUNDLE", &authority)],
        &["--kubernetes", "stable"],
    );
    server.wait().unwrap();
    assert!(plain.accept().is_err(), "curl has connected without TLS");
    // curl's code for a protocol that it may not use.
    assert!(output.failure(1).contains("curl: (1)"), "{output:?}");
}
