//! The checks of kubelet's fields and containerd's drop-ins, by the installed programs. They run without privileges, and
//! exit before they act.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::process::Output;

use muster_types::error::chain;
use muster_types::kubernetes::{CONTAINERD, CommandLineFlags, KUBELET};
use muster_types::text::sanitize;
use muster_types::{HOST_DROP_IN_DIR, UnitDocuments};
use muster_units::supervisor::Privileges;
use serde_json::{Value, json};
use tracing::{info, warn};

use super::containerd::own_config;
use super::definition::UNPRIVILEGED_USER;
use super::{drop_ins, validation};
use crate::host::KubernetesHost;
use crate::program;
use crate::spec::NodeSpec;

const KUBELET_SETTING: &str = "machine.kubelet.extraConfig";
const DROP_IN_SETTING: &str = "machine.containerd.dropIns";

/// Lets the program of a unit check its documents. `flags`: the operator's flags of that unit.
///
/// # Errors
/// The path of the setting, and the reason against it.
pub async fn check_documents(
    host: &KubernetesHost,
    unit: &str,
    documents: &UnitDocuments,
    flags: &CommandLineFlags,
) -> Result<(), (String, String)> {
    match (unit, &documents.kubelet) {
        (KUBELET, Some(fields)) => check_kubelet(host, fields, flags)
            .await
            .map_err(|why| (KUBELET_SETTING.to_owned(), why)),
        (CONTAINERD, _) => {
            check_drop_in_files(host, documents).await?;
            if documents.containerd.is_empty() {
                return Ok(());
            }
            check_drop_ins(host, documents).await
        }
        _ => Ok(()),
    }
}

async fn run(
    host: &KubernetesHost,
    unit: &str,
    arguments: &[&str],
    config: &str,
) -> Result<Output, String> {
    let (user, path) = (Privileges::User(UNPRIVILEGED_USER), host.program(unit));
    let arguments = [&["--config=/dev/stdin"], arguments].concat();
    let output = program::output_with_input(user, &path, &arguments, config).await;
    output.map_err(|error| format!("cannot run {}: {error}", path.display()))
}

/// An invalid port ends kubelet in its validation. A complaint counts if a run without the fields lacks it.
async fn check_kubelet(
    host: &KubernetesHost,
    fields: &str,
    flags: &CommandLineFlags,
) -> Result<(), String> {
    let gates = flags.get("feature-gates").map(|gates| format!("--feature-gates={gates}"));
    let printed = async |mut config: Value| {
        config["apiVersion"] = json!("kubelet.config.k8s.io/v1beta1");
        config["kind"] = json!("KubeletConfiguration");
        config["healthzPort"] = json!(-1);
        // Both runs must print their errors in the same form.
        if config["logging"]["format"] == "json" {
            config["logging"]["format"] = json!("text");
        }
        let output = run(host, KUBELET, gates.as_deref().as_slice(), &config.to_string()).await?;
        Ok::<_, String>(String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let fields = serde_json::from_str(fields).map_err(|error| error.to_string())?;
    let (given, usual) = tokio::try_join!(Box::pin(printed(fields)), Box::pin(printed(json!({}))))?;
    kubelet_complaint(&given, &usual).map_or(Ok(()), |why| Err(sanitize(&why)))
}

fn kubelet_complaint(printed: &str, usual: &str) -> Option<String> {
    // kubelet only warns of an unknown field, and then ignores it.
    for (start, kept) in
        [("unknown field", "unknown field"), ("failed to decode: ", ""), ("panic: ", "")]
    {
        if let Some((_, rest)) = printed.lines().find_map(|line| line.split_once(start)) {
            return Some(format!(
                "{kept}{}",
                rest.strip_suffix('"').unwrap_or(rest).replace('\\', "")
            ));
        }
    }
    let [line, usual] =
        [printed, usual].map(|text| program::last_line(text.as_bytes()).unwrap_or_default());
    Some(validation::new_parts(&line, &usual)).filter(|new| !new.is_empty())
}

/// Refuses a drop-in of `machine.files` that the start of containerd would leave out. A rollout would not stop at that.
async fn check_drop_in_files(
    host: &KubernetesHost,
    documents: &UnitDocuments,
) -> Result<(), (String, String)> {
    let mut managed = documents.files_of(CONTAINERD).clone();
    managed.retain(|path, _| documents.is_host_drop_in(path));
    if managed.is_empty() {
        return Ok(());
    }
    let mut all: BTreeMap<_, _> = read_host_drop_ins(documents).into_iter().collect();
    all.extend(
        managed.iter().map(|(path, file)| (path.display().to_string(), file.content.clone())),
    );
    let found: Vec<_> = all.into_iter().collect();
    let verdicts = judge_drop_ins(host, &own_config(host, true), &found, documents).await;
    for ((path, _), verdict) in found.iter().zip(verdicts) {
        if managed.contains_key(Path::new(path)) {
            verdict.map_err(|why| (format!("machine.files.{path}"), why))?;
        }
    }
    Ok(())
}

async fn check_drop_ins(
    host: &KubernetesHost,
    documents: &UnitDocuments,
) -> Result<(), (String, String)> {
    let own = own_config(host, true);
    for (name, text) in &documents.containerd {
        drop_ins::check(&own, text).map_err(|why| (format!("{DROP_IN_SETTING}.{name}"), why))?;
    }
    let checked = async {
        let of_host =
            read_host_drop_ins(documents).into_iter().map(|(_, text)| text).collect::<Vec<_>>();
        let config = drop_ins::merge(&own, documents.containerd.values());
        // One of them may name a runtime of the host as the default.
        drop_ins::check_runtimes(&config).or_else(|_| {
            drop_ins::check_runtimes(&drop_ins::merge(
                &own,
                of_host.iter().chain(documents.containerd.values()),
            ))
        })?;
        let (unknown, usual) = (load(host, &config).await?, load(host, &own).await?);
        match unknown.iter().find(|key| !usual.contains(key)) {
            Some(key) => Err(format!("containerd does not know {key}")),
            None => Ok(()),
        }
    };
    checked.await.map_err(|why| (DROP_IN_SETTING.to_owned(), why))
}

/// Lets containerd read a configuration. Returns the keys that it ignores; containerd 1 names none.
async fn load(host: &KubernetesHost, config: &str) -> Result<Vec<String>, String> {
    let output = run(host, CONTAINERD, &["config", "dump"], config).await?;
    if !output.status.success() {
        return Err(program::last_line(&output.stderr)
            .map_or_else(|| output.status.to_string(), |line| sanitize(&line)));
    }
    let printed = String::from_utf8_lossy(&output.stderr);
    let keys = printed.lines().filter(|line| line.contains("unknown key")).filter_map(|line| {
        let rest = line.split_once(" key=")?.1;
        let key = rest
            .strip_prefix('"')
            .map_or_else(|| rest.split(' ').next(), |quoted| quoted.split('"').next())?;
        Some(format!("the key {}", sanitize(&key.replace(' ', "."))))
    });
    Ok(keys.collect())
}

/// Returns the path and the text of each drop-in on the disk, in the order of the names. Blocks.
fn read_host_drop_ins(documents: &UnitDocuments) -> Vec<(String, String)> {
    let entries =
        fs::read_dir(HOST_DROP_IN_DIR).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut paths: Vec<_> =
        entries.filter(|path| documents.is_host_drop_in(path) && path.is_file()).collect();
    paths.sort();
    let read = paths.into_iter().filter_map(|path| {
        let unreadable = |error: &io::Error| {
            warn!(path = %path.display(), error = chain(error), "cannot read a drop-in");
        };
        Some((path.display().to_string(), fs::read_to_string(&path).inspect_err(unreadable).ok()?))
    });
    read.collect()
}

/// Returns the drop-ins on the disk that containerd accepts. An installer may have written them, and a wrong one must not
/// keep containerd from starting. Blocks.
pub(super) async fn host_drop_ins(host: &KubernetesHost, spec: &NodeSpec) -> Vec<String> {
    let own = own_config(host, spec.network.has_bridge);
    let found = read_host_drop_ins(&spec.documents);
    let verdicts = judge_drop_ins(host, &own, &found, &spec.documents).await;
    let mut accepted = Vec::new();
    for ((path, text), verdict) in found.into_iter().zip(verdicts) {
        match verdict {
            Ok(()) => {
                info!(
                    path,
                    ignored = drop_ins::check(&own, &text).err(),
                    "containerd gets a drop-in"
                );
                accepted.push(text);
            }
            Err(reason) => warn!(path, reason, "containerd starts without a drop-in"),
        }
    }
    accepted
}

/// Returns for each drop-in whether containerd accepts it, after the accepted ones before it.
async fn judge_drop_ins(
    host: &KubernetesHost,
    own: &str,
    found: &[(String, String)],
    documents: &UnitDocuments,
) -> Vec<Result<(), String>> {
    let mut accepted = Vec::new();
    let mut verdicts = Vec::new();
    for (at, (_, text)) in found.iter().enumerate() {
        let config = drop_ins::merge(own, accepted.iter().chain([text]));
        // A later drop-in may define a runtime that this one names.
        let rest = found[at..].iter().map(|(_, text)| text).chain(documents.containerd.values());
        let whole = drop_ins::merge(own, accepted.iter().chain(rest));
        let checked = drop_ins::check_syntax(text).and_then(|()| {
            drop_ins::check_runtimes(&config).or_else(|_| drop_ins::check_runtimes(&whole))
        });
        let verdict = checked.and(load(host, &config).await.map(drop));
        if verdict.is_ok() {
            accepted.push(text.clone());
        }
        verdicts.push(verdict);
    }
    verdicts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines are those of kubelet 1.34.
    #[test]
    fn each_kind_of_complaint_of_kubelet_is_found() {
        let failed = |errors: &str| {
            format!(
                "E0104 09:31:07.1 3611 run.go:72] \"command failed\" err=\"failed to validate kubelet configuration, \
                 error: {errors}, path: &TypeMeta{{Kind:,APIVersion:,}}\"\n"
            )
        };
        let port = "invalid configuration: healthzPort (--healthz-port) -1 must be between 1 and 65535, inclusive";
        let (usual, pods) = (
            failed(port),
            "invalid configuration: maxPods (--max-pods) -1 must not be a negative number",
        );
        let lenient = r#"I0104 09:31:07.1 3611 codec.go:102] "Using lenient" err="strict decoding error: unknown field \"a\"""#;
        for (printed, expected) in [
            (usual.clone(), None),
            (failed(&format!("[{port}, {pods}]")), Some(pods)),
            (format!("{lenient}\n{usual}"), Some("unknown field \"a\"")),
            (
                "err=\"error failed to decode: json: cannot unmarshal\"".to_owned(),
                Some("json: cannot unmarshal"),
            ),
            (
                "panic: unrecognized gate\n\ngoroutine 1 [running]:\n".to_owned(),
                Some("unrecognized gate"),
            ),
        ] {
            assert_eq!(kubelet_complaint(&printed, &usual).as_deref(), expected);
        }
    }
}
