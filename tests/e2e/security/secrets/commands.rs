//! Every command of `musterctl` that the run executes.

use anyhow::{Result, ensure};
use muster_tests::secrets::commands as listed_commands;

use crate::calls::{CALLS, CREATE_TOKEN, every_call_has_a_row};

pub(super) const FORMATS: [&str; 3] = ["table", "json", "yaml"];

/// Every command that calls no cluster, with its allowed exit codes. `DIR` is the operator's directory,
/// `FORM` the output format.
const LOCAL: &[(&str, &[i32])] = &[
    ("init made-FORM --out DIR/made-FORM", &[0]),
    (
        "cluster create --no-kubernetes --control-planes 1 --workers 0 --name local-FORM --dir DIR/local-FORM",
        &[0],
    ),
    ("cluster list", &[0]),
    ("cluster show local-FORM", &[0]),
    ("cluster stop local-FORM", &[0]),
    ("cluster start local-FORM", &[0]),
    ("cluster add local-FORM", &[0]),
    ("cluster power-cut worker-1 local-FORM", &[0]),
    ("cluster wipe worker-1 local-FORM --yes", &[0]),
    (DESTROY, &[0]),
    ("context add DIR/made-FORM --name added-FORM", &[0]),
    ("context endpoints 10.0.0.1 --context added-FORM", &[0]),
    // The last one made or added is the current one.
    ("context use lab", &[0]),
    ("bootstrap", &[0]),
    ("bootstrap --again", &[1]),
    ("context list", &[0]),
    ("context show", &[0]),
    ("context current", &[0]),
    ("get contexts", &[0]),
    ("context rename added-FORM renamed-FORM", &[0]),
    ("context remove renamed-FORM --yes", &[0]),
    ("operator keygen DIR/key-FORM", &[0]),
    ("release keygen DIR/release-FORM.key", &[0]),
    ("release public-key DIR/release-FORM.key", &[0]),
    ("release build DIR DIR/release-FORM", &[1]),
    ("release sign DIR/token --key DIR/release-FORM.key", &[1]),
    (
        "release verify DIR/token --key RWQf6LRCGA9i53mlYecO4IzT51TGPpvWucNSCh1CBM0QTaLn73Y7GFO3",
        &[1],
    ),
    ("release push DIR/token --to 127.0.0.1:1/muster:1", &[1]),
    ("components fetch DIR/components-FORM --from DIR/missing.yaml", &[1]),
    ("os image DIR/medium-FORM --config DIR/token --from DIR/token", &[1]),
    ("os adopt 127.0.0.1:1 --file DIR/token", &[1]),
    ("os logs 127.0.0.1:1", &[4]),
    ("os reboot 127.0.0.1:1", &[4]),
    ("os wipe 127.0.0.1:1 --yes", &[4]),
    (
        "os recover-admin 127.0.0.1:1 --public-key ed25519:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=",
        &[4],
    ),
    ("os recovery-key DIR/recovery-FORM", &[0]),
    ("os unlock 127.0.0.1:1 --recovery-key DIR/recovery-FORM", &[4]),
    ("os unblock 127.0.0.1:1 --yes", &[4]),
    ("os identity keep 127.0.0.1:1", &[4]),
    ("os identity new 127.0.0.1:1 --yes", &[4]),
    ("os backup 127.0.0.1:1 DIR/backup-FORM", &[4]),
    ("os space 127.0.0.1:1", &[4]),
    ("os free 127.0.0.1:1 --logs --yes", &[4]),
    ("os fsck 127.0.0.1:1 --yes", &[4]),
    ("discover 127.0.0.1:1", &[0]),
    ("backup verify DIR/token --identity DIR/made-FORM/backup.key", &[1]),
    // This cluster has no bucket.
    ("backup list", &[1, 2]),
    ("completion bash", &[0]),
    ("config diff", &[0, 2]),
    // There is no terminal. An editor of the environment may change nothing.
    ("config edit", &[0, 2]),
    // This cluster has no Kubernetes.
    ("verify", &[1, 3]),
    // It needs a terminal.
    ("dashboard", &[2]),
    ("config rollback 1 --yes", &[0]),
    ("config explain", &[0]),
    ("explain exit-codes", &[0]),
    ("config rollout --timeout 2s", &[0, 3]),
    ("config import DIR/node.yaml", &[1, 78]),
    ("config addon local-path", &[0]),
    ("config schema", &[0]),
    ("config validate -f /dev/null", &[1]),
];

pub(super) const DESTROY: &str = "cluster destroy local-FORM";

/// Returns every command with its allowed exit codes, except [`CREATE_TOKEN`]: its output is the secret,
/// and [`Run::token`] removes it, in every format. `OUT` is a directory for files, `TOKEN` a token's id.
pub(super) fn commands() -> impl Iterator<Item = (&'static str, &'static [i32])> {
    let calls = CALLS.iter().filter(|row| row.line != CREATE_TOKEN);
    LOCAL.iter().copied().chain(calls.map(|row| (row.line, row.in_cluster)))
}

/// Fails when `musterctl` has a command without a row.
pub(super) fn every_command_has_a_row() -> Result<()> {
    every_call_has_a_row()?;
    let rows = || commands().map(|(line, _)| line).chain([CREATE_TOKEN]);
    let is_of = |line: &str, command: &str| format!("{line} ").starts_with(&format!("{command} "));
    let new =
        listed_commands()?.into_iter().find(|command| !rows().any(|line| is_of(line, command)));
    ensure!(new.is_none(), "`musterctl {}` has no row in CALLS or LOCAL", new.unwrap_or_default());
    Ok(())
}
