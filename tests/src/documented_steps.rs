//! The commands of the guide, executed by tests exactly as written.

use anyhow::{Result, ensure};

use crate::LabCluster;
use crate::ctl::{CommandOutput, output_of};

const TROUBLESHOOTING: &str = include_str!("../../docs/guide/troubleshooting.md");
const DIAGNOSTICS: &str = include_str!("../../docs/guide/diagnostics.md");

/// Returns the commands of `musterctl` in the guide's table "Without SSH", without the program's name.
pub fn commands_without_ssh() -> Result<Vec<String>> {
    let section = DIAGNOSTICS.split_once("\n## Without SSH\n").map_or("", |(_, rest)| rest);
    let section = section.split("\n## ").next().unwrap_or_default();
    let command = |line: &str| {
        let cell = line.strip_prefix("| `")?.rsplit_once("| `musterctl ")?.1;
        Some(cell.trim_end_matches("` |").to_owned())
    };
    let commands: Vec<_> = section.lines().filter_map(command).collect();
    ensure!(commands.len() > 15, "the guide's table was not understood: {commands:?}");
    Ok(commands)
}

/// Returns the commands under a troubleshooting heading, one per line, without their comments.
pub fn commands_under(heading: &str) -> Result<Vec<String>> {
    let begin = format!("\n### {heading}\n");
    let found = TROUBLESHOOTING.split_once(&begin).map(|(_, rest)| rest);
    let section = found.and_then(|rest| rest.split("\n#").next()).unwrap_or_default();
    let command = |line: &str| line.strip_prefix("    ").map(str::to_owned);
    let bare = |line: String| line.split("  #").next().unwrap_or_default().trim().to_owned();
    let commands: Vec<_> = section.lines().filter_map(command).map(bare).collect();
    ensure!(
        !commands.is_empty(),
        "docs/guide/troubleshooting.md has no commands under {heading:?}"
    );
    Ok(commands)
}

impl LabCluster {
    /// Runs one documented line: `musterctl` and `etcdctl` on the operator's machine, anything else
    /// on `node`, whose state directory stands for `/var/lib/muster`. The test acts as service
    /// manager: `systemctl start` starts `musterd`, other calls do nothing.
    pub fn run_documented_step(&mut self, step: &str, node: &str) -> Result<()> {
        let step = step.replace("NAME", node);
        if step == "systemctl start musterd" {
            return self.start(node);
        }
        if let Some(arguments) = step.strip_prefix("musterctl ") {
            // Every other part is in quotes.
            let words = arguments.split('\'').enumerate().flat_map(|(at, part)| {
                if at % 2 == 0 { part.split_whitespace().collect() } else { vec![part] }
            });
            let arguments: Vec<_> = words.collect();
            return self.ctl(&arguments)?.success().map(|_| ());
        }
        if step.starts_with("etcdctl ") {
            return self.etcdctl_shell(&step)?.success().map(|_| ());
        }
        let host = &self.node(node).host;
        let state = host.dir().join("state").display().to_string();
        let script = format!("systemctl() {{ :; }}; {}", step.replace("/var/lib/muster", &state));
        let mut command = host.command("sh");
        command.args(["-c", &script]);
        output_of(&mut command)?.success().map(|_| ())
    }

    /// Runs a shell line on the operator's machine that may call `etcdctl`.
    pub fn etcdctl_shell(&self, line: &str) -> Result<CommandOutput> {
        self.etcdctl(&["version"])?.success()?; // fetches the credentials
        let credentials = self.operator.dir().join("etcd-client");
        let mut command = self.operator.command("sh");
        command.arg("-c").arg(format!("set -a; . \"$0/etcdctl.env\"; {line}")).arg(credentials);
        output_of(&mut command)
    }
}
