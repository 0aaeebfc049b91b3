//! Starts the units that extensions name, and tells which of them do not run.

use std::collections::BTreeMap;

use crate::run::{read_text, reason, run};

const PROPERTIES: &str = "--property=LoadState,ActiveState,SubState,Result,Job";

/// Returns the units of `deploy/os/extension.sh --start`.
fn units_of(extension: &str) -> Vec<String> {
    let release = read_text(format!("/usr/lib/extension-release.d/extension-release.{extension}"));
    let units = value(&release, "MUSTER_UNITS").trim_matches('"');
    units.split_whitespace().map(str::to_owned).collect()
}

/// Returns a value from lines of the form `KEY=VALUE`; nothing if it is absent.
fn value<'a>(text: &'a str, key: &str) -> &'a str {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).unwrap_or_default()
}

/// Returns the reasons by the names of the extensions with a unit that systemd has refused.
pub(super) fn start(extensions: &[String]) -> BTreeMap<String, String> {
    let mut failed = BTreeMap::new();
    // Their files in /etc. The journal has a line that fails, and a service that needs it fails too.
    if !extensions.is_empty() {
        run("systemd-tmpfiles", &["--create"]).ok();
    }
    for name in extensions {
        for unit in units_of(name) {
            // This mode cancels no job of the machine.
            let started =
                run("systemctl", &["start", "--no-block", "--job-mode=fail", "--", &unit]);
            failed.extend(started.err().map(|why| (name.clone(), reason(&why))));
        }
    }
    failed
}

/// Returns the reasons by the names of the extensions with a unit that has failed or hangs.
pub(super) fn problems(extensions: &[String]) -> BTreeMap<String, String> {
    let units: Vec<_> = extensions
        .iter()
        .flat_map(|name| units_of(name).into_iter().map(move |unit| (name.as_str(), unit)))
        .collect();
    if units.is_empty() {
        return BTreeMap::new();
    }
    let names = units.iter().map(|(_, unit)| unit.as_str());
    let arguments: Vec<_> = ["show", PROPERTIES, "--"].into_iter().chain(names).collect();
    match run("systemctl", &arguments) {
        Ok(shown) => faults(&units, &shown),
        Err(why) => units.iter().map(|(name, _)| ((*name).to_owned(), reason(&why))).collect(),
    }
}

/// `shown` has a paragraph of properties for each unit, in their order.
fn faults(units: &[(&str, String)], shown: &str) -> BTreeMap<String, String> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for ((extension, unit), properties) in units.iter().zip(shown.split("\n\n")) {
        if let Some(fault) = fault(properties) {
            found.entry((*extension).to_owned()).or_default().push(format!("{unit} {fault}"));
        }
    }
    let reason = |all: Vec<_>| format!("{}; see `musterctl logs journal -n NODE`", all.join(", "));
    found.into_iter().map(|(extension, all)| (extension, reason(all))).collect()
}

fn fault(properties: &str) -> Option<String> {
    let [load, active, sub, result, job] =
        ["LoadState", "ActiveState", "SubState", "Result", "Job"].map(|key| value(properties, key));
    if load != "loaded" {
        Some(format!("cannot be loaded ({load})"))
    } else if active == "failed" || sub.starts_with("auto-restart") && result != "success" {
        Some(format!("has failed ({result})"))
    } else if active == "activating" && job.is_empty() && !sub.starts_with("auto-restart") {
        // Its job has timed out: deploy/os/extensions/unit.conf.
        Some("hangs in its start".to_owned())
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(states: &str) -> String {
        let keys = ["LoadState", "ActiveState", "SubState", "Result", "Job"];
        let lines = keys.iter().zip(states.split(' ')).map(|(key, one)| format!("{key}={one}"));
        lines.collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn a_unit_that_runs_starts_or_has_ended_well_has_no_fault() {
        for states in [
            "loaded active running success",
            "loaded inactive dead success",
            "loaded activating start success 12",
            "loaded activating auto-restart success",
        ] {
            assert_eq!(fault(&shown(states)), None, "{states}");
        }
    }

    #[test]
    fn each_extension_gets_the_faults_of_its_own_units() {
        let (units, states): (Vec<_>, Vec<_>) = [
            ("a", "w", "loaded failed failed timeout"),
            ("b", "v", "loaded active running success"),
            ("c", "x", "loaded activating auto-restart signal"),
            ("c", "y", "loaded activating start success"),
            ("d", "z", "bad-setting inactive dead success"),
        ]
        .map(|(extension, unit, states)| ((extension, unit.to_owned()), shown(states)))
        .into_iter()
        .unzip();
        let found = faults(&units, &states.join("\n\n"));
        let found: Vec<_> =
            found.iter().map(|(name, why)| (&**name, why.split(';').next().unwrap())).collect();
        assert_eq!(
            found,
            [
                ("a", "w has failed (timeout)"),
                ("c", "x has failed (signal), y hangs in its start"),
                ("d", "z cannot be loaded (bad-setting)")
            ]
        );
    }
}
