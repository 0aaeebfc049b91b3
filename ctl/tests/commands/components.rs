//! `components fetch`, from files in the user's home.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::TestUser;

const FETCH: [&str; 9] =
    ["components", "fetch", "out", "--from", "list.yaml", "--only", "etcd,runc", "-o", "json"];

pub(crate) fn shell(user: &TestUser, script: &str) -> String {
    let output =
        Command::new("sh").args(["-ec", script]).current_dir(user.path("")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns an entry for a file in the home. Its first URL has nothing.
fn entry(user: &TestUser, name: &str, download: &str, file: &str) -> Value {
    let urls = ["gone", download].map(|name| format!("file://{}", user.path(name).display()));
    let sha256 = &shell(user, &format!("sha256sum {download}"))[..64];
    let download = json!({"urls": urls, "sha256": sha256});
    let downloads = json!({"x86_64": download, "aarch64": download});
    json!({"name": name, "version": "1.2.3", "license": "MIT", "files": [file], "downloads": downloads})
}

/// Writes a list with etcd in a tar file, and runc as a binary that searches /home/builder for libraries, and imports
/// a function that none has.
fn list(user: &TestUser, etcd: &str) -> Value {
    shell(
        user,
        &format!(
            "mkdir -p v1; echo {etcd} >v1/etcd; echo terms >v1/LICENSE; tar -czf etcd.tgz ./v1
             echo 'int newer() {{ return 0; }}' | cc -x c -shared -o libnew.so -
             echo 'int newer(); int main(int count) {{ return count > 1 && newer(); }}' |
               cc -x c -o runc.bin - -L. -lnew -Wl,-z,now,-rpath,/home/builder
             cc -x c -shared -o libnew.so /dev/null"
        ),
    );
    let mut list = json!([
        entry(user, "etcd", "etcd.tgz", "v1/etcd"),
        entry(user, "runc", "runc.bin", "runc")
    ]);
    list[0]["licenseFiles"] = json!(["v1/LICENSE"]);
    list[1]["removeRpath"] = json!(true);
    list[1]["weakSymbols"] = json!(["newer"]);
    fs::write(user.path("list.yaml"), list.to_string()).unwrap();
    list
}

#[test]
fn components_are_fetched_once_and_a_replaced_binary_stays_until_the_list_changes() {
    let user = TestUser::new();
    let read = |name| fs::read_to_string(user.path(name)).unwrap();
    let written = list(&user, "first");
    let shown = user.run(&FETCH).json();
    let record: Value = serde_json::from_str(&read("out/components.json")).unwrap();
    assert_eq!(shown["components"], record);
    assert_eq!(record[0]["sha256"], written[0]["downloads"]["x86_64"]["sha256"]);
    assert!(read("out/etcd") == "first\n" && read("out/licenses/etcd.txt").contains("terms"));
    assert_eq!(fs::metadata(user.path("out/etcd")).unwrap().permissions().mode() & 0o777, 0o755);
    assert!(
        shell(&user, "LD_LIBRARY_PATH=. ./runc.bin || readelf -d runc.bin")
            .contains("/home/builder")
    );
    assert!(
        !shell(&user, "LD_LIBRARY_PATH=. out/runc; readelf -d out/runc").contains("/home/builder")
    );

    // The cache has it.
    shell(&user, "rm etcd.tgz runc.bin out/runc; echo own >out/etcd");
    assert_eq!(user.run(&FETCH).json(), shown);
    assert!(read("out/etcd") == "own\n" && user.path("out/runc").exists());

    list(&user, "second");
    assert_eq!(user.run(&FETCH).json()["components"].as_array().unwrap().len(), 2);
    assert_eq!(read("out/etcd"), "second\n");
}

#[test]
fn a_wrong_download_changes_nothing() {
    let user = TestUser::new();
    list(&user, "first");
    let other = if cfg!(target_arch = "x86_64") { "aarch64" } else { "x86_64" };
    let output = user.run(&[&FETCH[..], &["--architecture", other]].concat());
    assert!(output.failure(1).contains(&format!("runc is not for {other}")), "{output:?}");
    assert!(!user.path("out").exists());

    user.run(&FETCH).json();
    let contents = || shell(&user, "find out -type f -exec sha256sum {} + | sort; ls -A out");
    let before = contents();
    let mut written = list(&user, "second");
    shell(&user, "head -c 100 etcd.tgz >cut; cp etcd.tgz whole");
    let mut cut = entry(&user, "runc", "cut", "runc");
    cut["downloads"] =
        serde_json::from_str(&cut["downloads"].to_string().replace("/cut", "/whole")).unwrap();
    for (wrong, reason) in [
        (cut, "its checksum is"),
        (entry(&user, "runc", "cut", "runc"), "cannot use the download of runc"),
        (entry(&user, "runc", "whole", "bin/runc"), "has no regular file"),
        (entry(&user, "runc", "v1/LICENSE", "runc"), "it is no .deb"),
    ] {
        written[1] = wrong;
        fs::write(user.path("list.yaml"), written.to_string()).unwrap();
        let output = user.run(&FETCH);
        assert!(output.failure(1).contains(reason), "{output:?}");
        assert_eq!(contents(), before);
    }
    let output = user.run(&["components", "fetch", "out", "--only", "etdc"]);
    assert!(output.failure(2).contains("etdc"), "{output:?}");
}
