//! The check of the values of an operator's flags, by the program's own validation.
//!
//! A program validates all its options before it acts, and reports the problems together. So one invalid option makes
//! it exit there. It runs without Muster's flags and cannot read protected files, which causes further complaints. A
//! complaint therefore counts only if it quotes a value of the operator, and a run without those values lacks it.

use std::io;
use std::path::Path;

use muster_types::kubernetes::CommandLineFlags;
use muster_types::text::sanitize;
use muster_units::supervisor::Privileges;

use crate::program;

/// Fails with the program's complaints about the values of `flags`. `invalid`: the arguments that end it.
pub(super) async fn check_values(
    privileges: Privileges,
    path: &Path,
    flags: &CommandLineFlags,
    invalid: &[&str],
) -> io::Result<()> {
    // Flags for logs would create files, or change the form of the error.
    let tried: Vec<_> = flags
        .iter()
        .filter(|(name, _)| !name.starts_with("log"))
        .map(|(name, value)| format!("--{name}={value}"))
        .collect();
    let arguments: Vec<_> =
        tried.iter().map(String::as_str).chain(invalid.iter().copied()).collect();
    let line = program::last_error(privileges, path, &arguments).await.unwrap_or_default();
    // Usually this saves the second run.
    if !quotes_value(&message(&line), flags) {
        return Ok(());
    }
    let usual = program::last_error(privileges, path, invalid).await;
    match usual.and_then(|usual| complaints(&line, &usual, flags)) {
        Some(text) => Err(io::Error::other(sanitize(&text))),
        None => Ok(()),
    }
}

/// Returns the parts of an error that the usual one lacks, if they quote a value of the flags.
fn complaints(line: &str, usual: &str, flags: &CommandLineFlags) -> Option<String> {
    Some(new_parts(line, usual)).filter(|new| quotes_value(new, flags))
}

/// Returns the parts of an error that the usual one lacks.
pub(super) fn new_parts(line: &str, usual: &str) -> String {
    let (all, usual) = (message(line), message(usual));
    all.split(", ").filter(|part| !usual.contains(part)).collect::<Vec<_>>().join(", ")
}

/// Returns an error without the header and the quoting of klog, and without the brackets of a list.
fn message(line: &str) -> String {
    let logged = line.split_once("] ").filter(|(header, _)| header.contains(".go:"));
    let text = logged.map_or(line, |(_, rest)| rest);
    let quoted = text.split_once(" err=\"").and_then(|(_, rest)| rest.strip_suffix('"'));
    quoted.unwrap_or(text).replace(['[', ']', '\\'], "")
}

/// Paths do not count: the unit may be able to read the file, or the same configuration may create it.
fn quotes_value(text: &str, flags: &CommandLineFlags) -> bool {
    let values = flags.values().flat_map(|value| words(value));
    values
        .filter(|value| !value.starts_with('/') && !matches!(*value, "true" | "false"))
        .any(|value| words(text).any(|word| word == value))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split([' ', ',', '=', '"', '\'', '(', ')'])
        .map(|word| word.trim_end_matches(['.', ':']))
        .filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PORT: &str = "--secure-port 0 must be between 1 and 65535, inclusive";

    fn one(name: &str, value: &str) -> CommandLineFlags {
        [(name.to_owned(), value.to_owned())].into()
    }

    /// The bug: only `--help` was run, so a removed plugin or an unknown gate passed, and the unit crashed.
    #[test]
    fn a_complaint_about_a_value_is_found_in_each_form_of_an_error() {
        let forms: [fn(u32, &str) -> String; 4] = [
            |pid, text| {
                format!("E1226 17:16:32.5 {pid} run.go:72] \"command failed\" err={text:?}")
            },
            |pid, text| format!("F1226 17:16:32.5 {pid} server.go:495] failed validate: {text}"),
            |_, text| format!("Error: {text}"),
            |_, text| text.to_owned(),
        ];
        for (value, complaint) in [
            ("AlwaysPullImages,PodSecurityPolicy", "plugin \"PodSecurityPolicy\" is unknown"),
            ("Bogus=true", "unrecognized feature gate: Bogus"),
            ("bogus", "Invalid value: \"bogus\": must be iptables, ipvs or blank"),
            ("-1", "maxPods (--max-pods) -1 must not be a negative number"),
        ] {
            for form in forms {
                let (line, usual) = (form(7, &format!("[{PORT}, {complaint}]")), form(8, PORT));
                let flags = one("flag", value);
                assert_eq!(complaints(&line, &usual, &flags).as_deref(), Some(complaint));
            }
        }
    }

    #[test]
    fn a_complaint_that_the_check_itself_causes_refuses_nothing() {
        for (value, complaint) in [
            ("1", "--etcd-servers must be specified"),
            ("7", "--service-account-issuer, and --api-audiences should be specified together"),
            ("/etc/a.yaml", "open /etc/a.yaml: permission denied"),
            ("true", "reload is true without --encryption-provider-config"),
        ] {
            let line = format!("F1226 17:16:32.5 7 server.go:495] [{PORT}, {complaint}]");
            assert_eq!(complaints(&line, PORT, &one("flag", value)), None, "{complaint}");
        }
    }

    #[tokio::test]
    async fn a_program_is_run_with_the_flags_and_without_them() {
        // `getopt` rejects the last option, and its error begins with the value of `--name`.
        let check = async |name, value| {
            let invalid = ["--options=", "--", "--last"];
            check_values(Privileges::Inherited, Path::new("getopt"), &one(name, value), &invalid)
                .await
        };
        check("name", "getopt").await.unwrap();
        let error = check("name", "other").await.unwrap_err();
        assert!(error.to_string().contains("other"), "{error}");
    }
}
