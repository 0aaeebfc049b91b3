//! A real S3 server, `weed`, on the operator's machine. It has the bucket `backups`, which is also the host
//! `backups.s3.lab`.

pub mod gateway;

use std::fs;

use anyhow::Result;
use serde_json::{Value, json};

use crate::ctl::output_of;
use crate::eventually;
use crate::lab::{LabHost, LabProcess};
use crate::machines::in_workspace;

pub const PORT: u16 = 8333;

/// The secret of both access keys: `nodes` has all rights, and `writer` can neither list nor read.
pub const SECRET: &str = "the-secret-of-the-bucket";

/// Runs a line of the shell in the host's directory. `s3` is curl with the credentials, and `age` has post-quantum keys.
pub fn shell(host: &LabHost, line: &str) -> Result<String> {
    let s3 =
        format!("s3() {{ curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 -u nodes:{SECRET} \"$@\"; }}");
    let script =
        format!("PATH='{}':$PATH\n{s3}\n{line}", in_workspace("target/age/usr/bin").display());
    let mut command = host.client("sh");
    output_of(command.args(["-ec", &script]).current_dir(host.dir()))?.success()
}

/// Starts the server. It runs until the result is dropped.
pub fn start(host: &LabHost) -> Result<LabProcess> {
    let directory = host.dir().join("s3");
    fs::create_dir(&directory)?;
    let credentials = json!([{"accessKey": "nodes", "secretKey": SECRET}]);
    let of_writer = json!([{"accessKey": "writer", "secretKey": SECRET}]);
    let identities = json!({"identities": [
        {"name": "nodes", "credentials": credentials, "actions": ["Admin"]},
        {"name": "writer", "credentials": of_writer, "actions": ["Write"]},
    ]});
    fs::write(directory.join("s3.json"), identities.to_string())?;
    let options = "server -dir . -ip 127.0.0.1 -ip.bind 0.0.0.0 -s3 -s3.config s3.json -master.volumeSizeLimitMB 16 \
        -s3.domainName s3.lab -volume.max 20 -volume.minFreeSpace 0 -master.telemetry=false";
    // Its sockets have fixed names in /tmp, so each server gets its own. The program may be below the real one.
    let with_own_tmp =
        r#"exec 3<"$0"; mount --bind . /tmp; cd /tmp; TMPDIR=/tmp exec /proc/self/fd/3 "$@""#;
    let mut command = host.command("unshare");
    command.args(["--mount", "sh", "-ec", with_own_tmp]).arg(in_workspace("target/s3/weed"));
    command.args(options.split_whitespace()).current_dir(directory);
    let server = host.spawn(command, "weed")?;
    let create = format!("s3 -X PUT http://127.0.0.1:{PORT}/backups");
    eventually("the bucket", || shell(host, &create))?;
    Ok(server)
}

pub fn endpoint(host: &LabHost) -> String {
    format!("http://{}:{PORT}", host.address())
}

/// Returns `cluster.etcd.snapshots.s3` for `s3://backups/etcd`.
pub fn settings(host: &LabHost) -> Value {
    json!({"url": "s3://backups/etcd", "endpoint": endpoint(host), "accessKeyId": "nodes", "secretAccessKey": SECRET})
}

/// Returns the variables with which `musterctl` reads the bucket without a cluster.
pub fn environment(host: &LabHost) -> [(&'static str, String); 3] {
    [
        ("AWS_ENDPOINT_URL", endpoint(host)),
        ("AWS_ACCESS_KEY_ID", "nodes".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", SECRET.to_owned()),
    ]
}

/// Returns the keys of all objects in the bucket, in the order of their names.
pub fn objects(host: &LabHost) -> Result<Vec<String>> {
    let listing = shell(host, &format!("s3 'http://127.0.0.1:{PORT}/backups?list-type=2'"))?;
    let keys = listing.split("<Key>").skip(1).filter_map(|rest| rest.split_once('<'));
    Ok(keys.map(|(key, _)| key.to_owned()).filter(|key| !key.ends_with('/')).collect())
}
