//! The layout of `--help`.

use std::fmt::Write as _;

/// Commands that have a line of their own, with a shorter text than their help.
const EVERYDAY: [(&str, &str); 11] = [
    ("status", "Show whether each node is ready, and what it waits for"),
    ("health", "Check the cluster"),
    ("dashboard", "Watch the cluster on one screen"),
    ("kubeconfig", "Give kubectl access to the cluster"),
    ("logs", "Show the log of a unit, or of musterd"),
    ("config", "Show and change the settings of the nodes"),
    ("upgrade", "Upgrade the nodes to a release, one after the other"),
    ("reboot", "Drain nodes and reboot them, one after the other"),
    ("node", "List, admit, promote and remove nodes"),
    ("backup", "Take, list and verify backups of the whole cluster"),
    ("etcd", "Return etcd to a backup, and operate it"),
];

/// The other commands, by name only. clap has no groups of commands.
const GROUPS: [(&str, &str); 9] = [
    ("Set up a cluster", "init  os  discover  bootstrap  restore  cluster  verify"),
    ("Look at the cluster", "members  describe  kubernetes  services  events  audit  version"),
    ("Look at a machine", "cpu  memory  processes  disks  df  mounts  ls  read  dmesg  time"),
    ("Look at its network", "interfaces  routes  netstat  ping  probe"),
    ("Maintain nodes", "cordon  drain  uncordon  restart  shutdown  service  image  reset  wipe"),
    ("Upgrade and repair", "upgrade-k8s  release  components  rollout  rollback  debug  recover"),
    ("Control access", "operator  token  pki"),
    ("Set up musterctl", "context  completion  explain"),
    ("As in kubectl and talosctl", "get  apply  apply-config  patch  rotate-ca"),
];

/// Replaces the list of commands in the program's own help by groups.
pub(super) fn with_groups(root: clap::Command) -> clap::Command {
    let heading = *root.get_styles().get_header();
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    writeln!(text, "{heading}Everyday commands:{heading:#}").ok();
    for (name, about) in EVERYDAY {
        writeln!(text, "  {name:<12}{about}").ok();
    }
    for (group, names) in GROUPS {
        writeln!(text, "\n{heading}{group}:{heading:#}\n  {names}").ok();
    }
    writeln!(text, "\n{heading}Options:{heading:#}\n{{options}}{{after-help}}").ok();
    root.help_template(text + "`musterctl COMMAND --help` describes a command.")
}

#[cfg(test)]
pub(super) fn listed() -> impl Iterator<Item = &'static str> {
    let others = GROUPS.iter().flat_map(|(_, names)| names.split_whitespace());
    EVERYDAY.iter().map(|(name, _)| *name).chain(others)
}

/// Gives each group of commands without examples the first one of its first commands.
pub(super) fn with_examples(command: clap::Command) -> clap::Command {
    let command = command.mut_subcommands(with_examples);
    let first = |below: &clap::Command| {
        let help = below.get_after_help()?.to_string();
        let line = help.lines().find_map(|line| line.strip_prefix("  musterctl "))?;
        Some(format!("\n  musterctl {}", line.split("  ").next()?))
    };
    let examples: String = command.get_subcommands().filter_map(first).take(5).collect();
    if command.get_after_help().is_some() || examples.is_empty() {
        return command;
    }
    command.after_help(format!("Examples:{examples}"))
}
