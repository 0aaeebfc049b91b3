//! Checks every `musterctl …` in the texts of the workspace against the real command line.

use std::ffi::OsString;
use std::fs;
use std::path::Path;

use clap::error::{ContextKind, ErrorKind};
use clap::{Command, CommandFactory as _};
use proc_macro2::{TokenStream, TokenTree};

use super::{Cli, translate};

/// The folders with the sources of programs.
const FOLDERS: [&str; 6] = ["ctl", "daemon", "discovery", "init", "pki", "proto"];

/// Stands for an argument of `format!`.
const FORMATTED: &str = "FORMATTED";

/// Words after which a command must be complete. Other texts may only name one.
const INVITATIONS: [&str; 5] = ["try:", "try", "next:", "run", "see"];

/// Words that follow "musterctl" where it is the subject of a sentence.
const PROSE: [&str; 7] = ["and", "knows", "may", "of", "permits", "was", "writes"];

/// Ends of a command that has no backticks.
const ENDS: [&str; 13] =
    [" and ", " for ", " on ", "\n", "  ", ";", ", ", ". ", ")", " |", " >", " &&", " or "];

/// Placeholders for values that the program usually knows.
const KNOWN_VALUES: [&str; 4] = ["NAME", "NODE", "VERSION", "DIGEST"];

/// The commands in which the program does not know such a value.
const CHOICES: [&str; 16] = [
    // The operator chooses it.
    "FORMATTED NAME",
    "apply-config --nodes NODE",
    "apply-config -n NODE",
    "context use NAME",
    "debug NODE",
    "image archives --remove DIGEST",
    "init NAME",
    "node promote NAME",
    "operator add NAME",
    "patch machineconfig -n NODE",
    "release remove VERSION",
    "upgrade-k8s --to VERSION",
    // The files that have the name may be the damaged ones.
    "node remove NAME",
    // The node fills in its name when it reports the problem.
    "logs journal -n NODE",
    "reboot -n NODE",
    "wipe disk FORMATTED -n NODE",
];

/// One command in a text.
#[derive(Debug)]
struct Hint {
    /// The arguments of `musterctl`.
    line: String,
    must_be_complete: bool,
    /// It is in a comment or in a help, which have no values.
    is_general: bool,
}

impl Hint {
    fn words(&self) -> Vec<&str> {
        let parts = self.line.split('\'').zip([false, true].into_iter().cycle());
        let words =
            parts.flat_map(
                |(part, is_quoted)| {
                    if is_quoted { vec![part] } else { part.split_whitespace().collect() }
                },
            );
        words.collect()
    }

    fn check(&self) -> Result<(), String> {
        let words = self.words();
        let has_choice = CHOICES.iter().any(|choice| self.line.starts_with(choice));
        if !self.is_general && !has_choice && words.iter().any(|word| KNOWN_VALUES.contains(word)) {
            return Err("a placeholder stands for a value that the program knows".to_owned());
        }
        let line = ["musterctl"].iter().chain(&words).map(OsString::from).collect();
        let has_placeholder = words.iter().copied().any(is_placeholder);
        let command =
            if has_placeholder { with_any_values(Cli::command()) } else { Cli::command() };
        let Err(error) = command.try_get_matches_from(translate(line)?) else { return Ok(()) };
        let is_at_placeholder = [ContextKind::InvalidSubcommand, ContextKind::InvalidArg]
            .into_iter()
            .filter_map(|kind| error.get(kind))
            .any(|word| [FORMATTED, "COMMAND", "…"].contains(&word.to_string().as_str()));
        let lacks_value =
            error.get(ContextKind::InvalidValue).is_some_and(|value| value.to_string().is_empty());
        let is_allowed = match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
            ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument => is_at_placeholder,
            ErrorKind::InvalidValue => lacks_value && !self.must_be_complete,
            ErrorKind::MissingRequiredArgument
            | ErrorKind::MissingSubcommand
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => !self.must_be_complete,
            _ => false,
        };
        let text = error.to_string();
        let cause: Vec<_> = text.lines().take_while(|line| !line.is_empty()).collect();
        if is_allowed { Ok(()) } else { Err(cause.concat()) }
    }
}

fn is_placeholder(word: &str) -> bool {
    word.contains('…')
        || word.as_bytes().windows(3).any(|three| three.iter().all(u8::is_ascii_uppercase))
}

/// Returns the command without the parsers of its values, which would reject a placeholder.
fn with_any_values(command: Command) -> Command {
    let relax = |arg: clap::Arg| {
        if arg.get_action().takes_values() {
            arg.value_parser(clap::value_parser!(String))
        } else {
            arg
        }
    };
    command.mut_args(relax).mut_subcommands(with_any_values)
}

/// Replaces the arguments of `format!`.
fn without_arguments(text: &str) -> String {
    let is_argument = |inner: &str| !inner.contains([' ', '{']);
    let mut parts = text.split('{');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |done, part| match part.split_once('}') {
        Some((inner, rest)) if is_argument(inner) => done + FORMATTED + rest,
        _ => done + "{" + part,
    })
}

fn hints_in(text: &str, is_general: bool) -> Vec<Hint> {
    let text = without_arguments(text);
    let hint = |(at, name): (usize, &str)| {
        let (before, rest) = (&text[..at], &text[at + name.len()..]);
        let is_quoted = before.matches('`').count() % 2 == 1;
        let ends: &[&str] = if is_quoted { &["`", " |", " >"] } else { &ENDS };
        let line =
            &rest[..ends.iter().filter_map(|end| rest.find(end)).min().unwrap_or(rest.len())];
        let first = line.split(' ').next()?;
        let is_prose = !is_quoted && (PROSE.contains(&first) || first.starts_with('('));
        let lead = before.trim_end_matches(['`', ' ']).rsplit([' ', '\n']).next()?.to_lowercase();
        let must_be_complete = !is_general && INVITATIONS.contains(&lead.as_str());
        (!is_prose).then(|| Hint { line: line.to_owned(), must_be_complete, is_general })
    };
    text.match_indices("musterctl ").filter_map(hint).collect()
}

/// Adds the hints in the string literals. `lead` is the last name before the tokens, such as that of a function.
fn collect(tokens: TokenStream, mut lead: String, is_condition: bool, hints: &mut Vec<Hint>) {
    for token in tokens {
        match token {
            TokenTree::Ident(name) if name != "format" => lead = name.to_string(),
            TokenTree::Group(group) => {
                collect(group.stream(), std::mem::take(&mut lead), is_condition, hints);
            }
            TokenTree::Literal(literal) => {
                let syn::Lit::Str(text) = syn::Lit::new(literal) else { continue };
                let text = text.value();
                // A condition names its next command without the program, and fills in the node.
                let is_next = ["next", "with_next"].contains(&lead.as_str())
                    || (text.contains(" NODE") && !text.contains('`'));
                if is_condition
                    && is_next
                    && lead != "doc"
                    && !text.is_empty()
                    && !text.contains("musterctl ")
                {
                    let line = without_arguments(&text).replace("NODE", "cp-1");
                    hints.push(Hint { line, must_be_complete: true, is_general: false });
                } else if lead == "doc" {
                    // A comment has no command outside of backticks.
                    let quoted = text.split('`').skip(1).step_by(2);
                    hints.extend(quoted.flat_map(|part| hints_in(&format!("`{part}`"), true)));
                } else {
                    hints.extend(hints_in(
                        &text,
                        lead.ends_with("_help") || text.starts_with("Examples:"),
                    ));
                }
            }
            TokenTree::Ident(_) | TokenTree::Punct(_) => {}
        }
    }
}

/// Returns the hints below a path, each with its file. Tests are left out.
fn hints_below(path: &Path) -> Vec<(String, Hint)> {
    let stem = path.file_stem().unwrap_or_default();
    if ["tests", "fuzz", "hint_check", "reference"]
        .iter()
        .any(|name| stem.to_string_lossy().ends_with(name))
    {
        return Vec::new();
    }
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries.flat_map(|entry| hints_below(&entry.unwrap().path())).collect();
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return Vec::new();
    }
    let (source, name) = (fs::read_to_string(path).unwrap(), path.display().to_string());
    let code = source.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
    let mut hints = Vec::new();
    collect(code.parse().unwrap(), String::new(), name.contains("daemon/src/health/"), &mut hints);
    hints.into_iter().map(|hint| (name.clone(), hint)).collect()
}

#[test]
fn every_hint_is_a_command_with_real_values() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let hints: Vec<_> = FOLDERS.iter().flat_map(|name| hints_below(&root.join(name))).collect();
    assert!(hints.len() > 500, "only {} hints were found", hints.len());
    let wrong = hints.iter().filter_map(|(file, hint)| {
        Some(format!("{file}: musterctl {}: {}", hint.line, hint.check().err()?))
    });
    let wrong: Vec<_> = wrong.collect();
    assert!(wrong.is_empty(), "wrong hints:\n{}", wrong.join("\n"));
}

#[test]
fn a_wrong_hint_is_rejected() {
    for (text, is_right) in [
        ("try: musterctl config rollback {before} --yes", true),
        ("see `musterctl members`, then musterctl health --wait; it waits", true),
        ("the file of `musterctl node remove`", true),
        ("try: musterctl config rollback VERSION", false),
        ("try: musterctl config rollback last", false),
        ("try: musterctl verify --no-wait", false),
        ("try: musterctl logs {unit} --no-such-option", false),
        ("the file of `musterctl node erase`", false),
        ("run `musterctl node remove`", false),
    ] {
        let hints = hints_in(text, false);
        assert!(!hints.is_empty(), "{text}");
        assert_eq!(hints.iter().all(|hint| hint.check().is_ok()), is_right, "{text}");
    }
}
