//! The upgrades that take a cluster to a version of Kubernetes, in their order. Pure.

use std::fmt::Write as _;

use muster_release::ProgramVersion;
use muster_release::version_rules::{
    etcd_for_old_logs, etcd_steps, etcd_warning, fitting_etcd, is_known_etcd, latest_etcd_patch,
};

use crate::cli::failure::{CommandError, ExitCode};

/// The versions that a cluster runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Running {
    /// That of the oldest API server.
    pub(super) kubernetes: ProgramVersion,
    /// The oldest and the newest.
    pub(super) etcd: [ProgramVersion; 2],
}

/// The choices of the operator.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wanted {
    pub(super) kubernetes: ProgramVersion,
    pub(super) etcd: Option<ProgramVersion>,
    /// etcd may get a newer minor version, which cannot be undone.
    pub(super) upgrades_etcd: bool,
}

/// The rollouts to one version of Kubernetes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Steps {
    /// One for each rollout. The first one also brings the other components.
    pub(super) etcd: Vec<ProgramVersion>,
    /// The etcd that fits better, if the operator has not asked for it.
    pub(super) later_etcd: Option<ProgramVersion>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum StepError {
    #[error(
        "the cluster runs Kubernetes {from}, and an upgrade may skip no minor version; nothing was changed\n\
         try: these commands, one after the other{}", commands(*from, *to)
    )]
    Skips { from: ProgramVersion, to: ProgramVersion },
    #[error("this Muster does not know etcd {0}\ntry: an older etcd, or upgrade Muster first")]
    UnknownEtcd(ProgramVersion),
    #[error(
        "etcd {etcd} may crash on the data of an earlier minor version; nothing was changed\n\
         try: the command without --etcd, or with --etcd {needed}"
    )]
    FailsOnData { etcd: ProgramVersion, needed: ProgramVersion },
}

impl CommandError for StepError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

fn commands(from: ProgramVersion, to: ProgramVersion) -> String {
    let minors = (from.minor + 1..to.minor).take(20).map(|minor| format!("1.{minor}"));
    minors.chain([to.to_string()]).fold(String::new(), |mut text, version| {
        write!(text, "\n  musterctl upgrade-k8s --to {version}").ok(); // a string takes all
        text
    })
}

impl Steps {
    pub(super) fn plan(running: Running, wanted: Wanted) -> Result<Self, StepError> {
        let (from, to) = (running.kubernetes, wanted.kubernetes);
        if to.minor > from.minor + 1 {
            return Err(StepError::Skips { from, to });
        }
        let [oldest, newest] = running.etcd;
        let (present, fitting) = (latest_etcd_patch(newest), fitting_etcd(to));
        let is_too_old = etcd_warning(present, true).is_some();
        let own = if wanted.upgrades_etcd || is_too_old { fitting.max(present) } else { present };
        let last = wanted.etcd.unwrap_or(own);
        if !is_known_etcd(last) {
            return Err(StepError::UnknownEtcd(last));
        }
        if let Some(needed) = etcd_for_old_logs(last).filter(|_| oldest.series() < last.series()) {
            return Err(StepError::FailsOnData { etcd: last, needed });
        }
        let mut etcd = etcd_steps(oldest, last);
        // A rollback of Kubernetes must stay possible, so its rollout keeps the minor version of etcd.
        if to.minor != from.minor && etcd[0].series() > newest.series() && !is_too_old {
            etcd.insert(0, present);
        }
        let later_etcd = Some(fitting).filter(|fitting| wanted.etcd.is_none() && *fitting > last);
        Ok(Self { etcd, later_etcd })
    }

    /// Returns the list for people. `others`: the components besides Kubernetes and etcd.
    pub(super) fn describe(&self, kubernetes: &str, others: &str, running: Running) -> String {
        let mut lines = vec![format!("The steps to Kubernetes {kubernetes}:")];
        let mut before = running.etcd[0];
        for (number, etcd) in (1..).zip(&self.etcd) {
            let with = if number == 1 {
                format!("Kubernetes {kubernetes}, {others} and ")
            } else {
                String::new()
            };
            let note = if etcd.series() > before.series() { ": no way back" } else { "" };
            lines.push(format!("{number}. {with}etcd {etcd}{note}"));
            before = *etcd;
        }
        lines.extend(self.later_etcd.map(|etcd| {
            format!("Upstream tests this version with etcd {}.{}. That upgrade cannot be undone, so it needs --upgrade-etcd.", etcd.major, etcd.minor)
        }));
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(from: &str, etcd: &str, to: &str, upgrades_etcd: bool) -> Result<String, StepError> {
        let [kubernetes, etcd, to] = [from, etcd, to].map(|text| text.parse().unwrap());
        let running = Running { kubernetes, etcd: [etcd; 2] };
        let steps = Steps::plan(running, Wanted { kubernetes: to, etcd: None, upgrades_etcd })?;
        Ok(steps.etcd.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn etcd_gets_another_minor_version_only_on_request_and_after_kubernetes() {
        assert_eq!(plan("1.34.3", "3.5.30", "1.35.0", false).unwrap(), "3.5.37");
        assert_eq!(plan("1.34.3", "3.5.30", "1.35.0", true).unwrap(), "3.5.37 3.6.18");
        assert_eq!(plan("1.36.0", "3.6.14", "1.37.0", true).unwrap(), "3.6.18 3.7.5");
        assert_eq!(plan("1.37.0", "3.6.14", "1.37.0", true).unwrap(), "3.7.5");
        assert_eq!(plan("1.33.0", "3.7.4", "1.34.0", true).unwrap(), "3.7.5");
    }

    #[test]
    fn no_plan_takes_older_data_to_an_etcd_that_crashes_on_it() {
        let plan = |from: &str, to: &str| {
            let [kubernetes, from, to] = ["1.37.0", from, to].map(|text| text.parse().unwrap());
            let wanted = Wanted { kubernetes, etcd: Some(to), upgrades_etcd: true };
            Steps::plan(Running { kubernetes, etcd: [from; 2] }, wanted)
        };
        for from in ["3.5.30", "3.6.18"] {
            assert!(matches!(plan(from, "3.7.3"), Err(StepError::FailsOnData { .. })), "{from}");
            assert!(plan(from, "3.7.4").is_ok(), "{from}");
        }
        assert!(plan("3.7.0", "3.7.1").is_ok());
    }

    #[test]
    fn a_skipped_minor_version_is_refused_with_the_commands() {
        let text = plan("1.34.3", "3.5.30", "1.37.4", false).unwrap_err().to_string();
        let targets: Vec<_> = text.lines().filter_map(|line| line.split("--to ").nth(1)).collect();
        assert_eq!(targets, ["1.35", "1.36", "1.37.4"]);
    }
}
