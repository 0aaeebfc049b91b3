//! Command lines of talosctl and kubectl that differ from ours by more than one word.

use std::ffi::OsString;

use clap::ValueEnum as _;

use crate::output::OutputFormat;

/// Global options whose value may be the next word.
const WITH_VALUE: [&str; 10] = [
    "-n",
    "--node",
    "--nodes",
    "-e",
    "--endpoint",
    "--endpoints",
    "-o",
    "--output",
    "--context",
    "--timeout",
];

const MODES: [&str; 5] = ["auto", "no-reboot", "reboot", "staged", "try"];

/// Returns the command line in this program's words. The error is advice about a command that has no equivalent.
pub(crate) fn translate(mut line: Vec<OsString>) -> Result<Vec<OsString>, &'static str> {
    // The rest is the command of a container.
    let own = line.iter().take_while(|word| *word != "--");
    let texts: Vec<_> = own.map(|word| word.to_string_lossy().into_owned()).collect();
    let is_command =
        |at: &usize| !texts[*at].starts_with('-') && !WITH_VALUE.contains(&texts[at - 1].as_str());
    let places: Vec<_> = (1..texts.len()).filter(is_command).collect();
    let words: Vec<_> = places.iter().map(|at| texts[*at].as_str()).collect();
    // `operator` has an option of that name.
    if words.first() != Some(&"operator") {
        for (word, text) in line.iter_mut().zip(&texts) {
            if text == "--nodes" || text.starts_with("--nodes=") {
                *word = text.replacen("--nodes", "--node", 1).into();
            }
        }
    }
    // `-m` is `--message`, and in talosctl `--mode`.
    if matches!(words.first(), Some(&("apply-config" | "patch" | "edit"))) {
        for (word, two) in line.iter_mut().zip(texts.windows(2)) {
            if two[0] == "-m" && MODES.contains(&two[1].as_str()) {
                *word = "--mode".into();
            }
        }
        for (word, text) in line.iter_mut().zip(&texts) {
            let joined = text.strip_prefix("-m=").or_else(|| text.strip_prefix("-m"));
            if let Some(mode) = joined.filter(|mode| MODES.contains(mode)) {
                *word = format!("--mode={mode}").into();
            }
        }
    }
    // `-o FILE`, as for a compiler.
    if [["release", "build"], ["os", "image"]].iter().any(|command| words.starts_with(command))
        && let Some(at) = texts.iter().rposition(|text| text == "-o" || text == "--output")
        && texts.get(at + 1).is_some_and(|file| OutputFormat::from_str(file, true).is_err())
    {
        let file = line.drain(at..=at + 1).next_back();
        line.extend(file);
        return Ok(line);
    }
    let wants_help = texts.iter().any(|text| text == "-h" || text == "--help");
    if let Some((count, ours)) = equivalent(&words, wants_help)? {
        for at in places[..count].iter().rev() {
            line.remove(*at);
        }
        line.splice(places[0]..places[0], ours.into_iter().map(OsString::from));
    }
    Ok(line)
}

/// Returns the number of leading words to replace, and their replacement.
fn equivalent<'a>(
    words: &[&'a str],
    wants_help: bool,
) -> Result<Option<(usize, Vec<&'a str>)>, &'static str> {
    let is_action =
        |word: &str| ["start", "stop", "restart", "status", "list", "help"].contains(&word);
    Ok(Some(match *words {
        ["service"] if !wants_help => (1, vec!["services"]),
        ["service", unit] if !is_action(unit) => (1, vec!["service", "status"]),
        ["service", unit, action, ..] if !is_action(unit) && is_action(action) => {
            (3, vec!["service", action, unit])
        }
        ["describe", "node" | "nodes", _] => (2, vec!["describe"]),
        ["get", "node" | "nodes", name] if name.starts_with(char::is_alphabetic) => {
            (2, vec!["describe"])
        }
        ["etcd", "alarm", "list"] => (3, vec!["etcd", "alarms"]),
        ["edit", "machineconfig" | "mc", ..] => (2, vec!["config", "edit"]),
        ["get", "machineconfig" | "mc", "v1alpha1", ..] => (3, vec!["get", "machineconfig"]),
        ["validate", ..] => (1, vec!["config", "validate"]),
        ["get", "links" | "addresses"] => (2, vec!["interfaces"]),
        ["get", list @ ("routes" | "disks" | "mounts" | "events"), ..] => (2, vec![list]),
        ["config", "info" | "current-context"] => (2, vec!["context", "current"]),
        ["config", "contexts" | "get-contexts"] => (2, vec!["context", "list"]),
        ["config", "context" | "use-context", ..] => (2, vec!["context", "use"]),
        ["support", ..] => (1, vec!["debug", "bundle"]),
        ["gen", ..] => {
            return Err("one command writes all files of a new cluster\ntry: musterctl init NAME");
        }
        _ => return Ok(None),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn habits_are_translated_and_our_own_lines_are_kept() {
        let words =
            |line: &str| format!("musterctl {line}").split(' ').map(OsString::from).collect();
        for (habit, ours) in [
            ("--nodes service service etcd restart", "--node service service restart etcd"),
            ("service -n a etcd", "service status -n a etcd"),
            ("describe node a -o json", "describe a -o json"),
            ("edit mc -m try", "config edit --mode try"),
            ("patch mc -m=try", "patch mc --mode=try"),
            ("apply-config -mstaged -f a", "apply-config --mode=staged -f a"),
            ("get mc v1alpha1 -n a", "get machineconfig -n a"),
            ("get links --nodes=a", "interfaces --node=a"),
            ("release build -o a dist --block 1.0.0", "release build dist --block 1.0.0 a"),
        ] {
            assert_eq!(translate(words(habit)), Ok(words(ours)));
        }
        for own in [
            "describe node",
            "patch mc -m=trying",
            "config apply -mtry",
            "service --help",
            "service restrat etcd",
            "operator add a --nodes b",
            "logs support",
            "debug a --image b -- sinfo --nodes c",
            "release build dist -o json",
        ] {
            assert_eq!(translate(words(own)), Ok(words(own)));
        }
    }
}
