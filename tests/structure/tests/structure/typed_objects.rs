//! Objects of Kubernetes are read into the structs of `proto/kubernetes`. A misspelt string index would read as empty.

use std::fs;

use anyhow::{Result, ensure};
use muster_structure::files::rust_files;
use muster_structure::{shown, workspace};

const FOLDERS: [&str; 11] = [
    "ctl/src/cli/verify",
    "daemon/src/disruption",
    "daemon/src/kubernetes",
    "daemon/src/rollout",
    "daemon/src/self_management",
    "init/kubernetes/src/api",
    "init/kubernetes/src/dns",
    "init/kubernetes/src/helm",
    "init/kubernetes/src/manifests",
    "init/kubernetes/src/policy",
    "init/kubernetes/src/shutdown",
];

/// Tests, and the readers of other JSON: an object of any kind, a record of CNI, and a request of FleetLock.
const EXCEPTIONS: [&str; 5] =
    ["tests.rs", "fuzz.rs", "api/gates.rs", "policy/leases.rs", "rollout/fleet_lock.rs"];

/// An assignment builds a request, and is allowed.
fn reads_by_index(line: &str) -> bool {
    let read = line.split_once("] = ").map_or(line, |(_, value)| value);
    let is_operand = |last: char| last.is_alphanumeric() || last == ')' || last == ']';
    let has_index = read.match_indices("[\"").any(|(at, _)| read[..at].ends_with(is_operand));
    (has_index && !line.ends_with("] =")) || line.contains(".pointer(")
}

#[test]
fn no_object_of_kubernetes_is_read_by_a_string_index() -> Result<()> {
    let mut found = Vec::new();
    for folder in FOLDERS {
        for file in rust_files(&workspace().join(folder))? {
            if EXCEPTIONS.iter().any(|end| shown(&file).ends_with(end)) {
                continue;
            }
            let text = fs::read_to_string(&file)?;
            let lines = (1_usize..).zip(text.lines());
            let production = lines.take_while(|(_, line)| *line != "mod tests {");
            let indexed = production.filter(|(_, line)| reads_by_index(line));
            found.extend(indexed.map(|(number, _)| format!("{}:{number}", shown(&file))));
        }
    }
    ensure!(found.is_empty(), "add the field to proto/kubernetes:\n  {}", found.join("\n  "));
    Ok(())
}

#[test]
fn a_read_is_told_from_an_assignment_and_from_an_array() {
    for (line, expected) in [
        (r#"let name = &pod["metadata"]["name"];"#, true),
        (r#"patch["spec"] = node["spec"].clone();"#, true),
        (r#"pod.pointer("/spec")"#, true),
        (r#"patch["spec"]["taints"] = json!(taints);"#, false),
        (r#"let verbs = vec!["list", "watch"];"#, false),
    ] {
        assert_eq!(reads_by_index(line), expected, "{line}");
    }
}
