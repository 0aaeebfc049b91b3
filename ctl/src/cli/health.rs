//! `health`: checks the cluster and reports which checks fail.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use muster_messages::operator::{Check, HealthReply, HealthRequest};
use muster_types::limits::MAX_MEMBERS;
use muster_types::text::counted;
use serde::Serialize;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::conditions::{ConditionView, finding_rows};
use super::config::{give_first_settings, has_first_settings};
use super::failure::{CommandError, CommandFailure, ExitCode, summary};
use super::failure_tolerance::FailureToleranceView;
use super::parse;
use super::watch::Watch;
use crate::client::{ApiClient, CALL_TIMEOUT, CallError};
use crate::output::{Printer, ProgressDisplay, Render, print_notice, table};

/// Default limit of `--wait`; `--timeout` overrides it.
const WAIT_TIMEOUT: Duration = Duration::from_mins(5);

/// Interval between two checks while waiting.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Time after the deadline in which a slow check is told from a node that cannot be reached.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Name of the row of the failure tolerance.
const TOLERANCE: &str = "failure tolerance";

/// Check the cluster; exit code 3 if a check fails or cannot run
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl health\n  \
    musterctl health --wait --timeout 10m            after a start or a change\n  \
    musterctl health --wait --members 4              until a new machine has joined\n  \
    musterctl health --strict                        in a pipeline: a warning fails too\n  \
    musterctl health -o json | jq .failureTolerance")]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct Health {
    /// Wait until the cluster is healthy, at most for --timeout
    #[arg(long, conflicts_with = "interval")]
    wait: bool,
    /// Require at least this number of members. A machine that has not joined yet fails no other check
    #[arg(long, value_name = "N", value_parser = member_count, allow_negative_numbers = true)]
    members: Option<u32>,
    /// Let every warning fail, also that of the failure tolerance
    #[arg(long)]
    strict: bool,
    /// Compare the present data of a large etcd, not those of its last compaction. Each member pauses meanwhile
    #[arg(long, conflicts_with = "interval")]
    compare_etcd: bool,
    /// Also list the checks that have no finding
    #[arg(long, short)]
    verbose: bool,
    #[command(flatten)]
    watch: Watch,
}

fn member_count(text: &str) -> Result<u32, String> {
    parse::number(text, 1..=u32::try_from(MAX_MEMBERS).unwrap_or(u32::MAX), 4)
}

impl Health {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        self.watch.run(out, async |out| self.check(api, timeout, out).await).await
    }

    /// Returns the cluster's checks, and that of `--members`.
    async fn ask(&self, api: &mut ApiClient) -> Result<HealthView, CallError> {
        // The members come first, so that the other checks cover all that were counted.
        let mut counted = None;
        if let Some(expected) = self.members {
            let found = api.list_members().await?.members.len();
            counted = Some(enough_members(found, expected));
        }
        let request = HealthRequest { compare_large_etcd: self.compare_etcd };
        let mut reply = api.check_health_with(request).await?;
        reply.checks.extend(counted);
        if self.strict {
            fail_on_warnings(&mut reply);
        }
        Ok(HealthView { is_verbose: self.verbose, ..reply.into() })
    }

    async fn check(
        &self,
        api: &mut ApiClient,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let deadline =
            Instant::now() + timeout.unwrap_or(if self.wait { WAIT_TIMEOUT } else { CALL_TIMEOUT });
        // No check outlasts the deadline by more than one interval.
        let left =
            |max| deadline.saturating_duration_since(Instant::now()).clamp(CHECK_INTERVAL, max);
        let mut check_timeout = CALL_TIMEOUT;
        // Without member names, only the failed checks show whether anything has changed.
        let mut names = Vec::new();
        let mut progress = ProgressDisplay::new();
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut verdict = LastVerdict::default();
        let outcome = loop {
            ticks.tick().await;
            if self.wait {
                api.set_timeout(left(check_timeout));
            }
            let outcome = self.ask(api).await;
            if self.wait && outcome.is_ok() && has_first_settings(api) {
                Box::pin(give_first_settings(api)).await?;
                continue;
            }
            let late = !self.wait || Instant::now() + CHECK_INTERVAL > deadline;
            match &outcome {
                Ok(view) if view.healthy => {
                    // The first command after a birth: the context learns the other endpoints.
                    if self.wait {
                        api.set_timeout(left(CALL_TIMEOUT));
                        api.list_members().await.ok();
                    }
                    break outcome;
                }
                Err(error) if !error.is_transient() => break outcome,
                Ok(_) | Err(_) if late => break verdict.or(outcome),
                Ok(view) => {
                    if view.is_incomplete {
                        check_timeout = check_timeout.saturating_mul(2);
                    }
                    if progress.is_plain() {
                        api.set_timeout(left(CALL_TIMEOUT));
                        if let Ok(reply) = api.list_members().await {
                            names = reply.members.into_iter().map(|member| member.name).collect();
                        }
                    }
                    view.show_progress(&names, &mut progress);
                }
                Err(CallError::NoCluster { nodes, .. }) => {
                    for node in nodes {
                        progress.update(&node.name, &format!("waits for {}", node.waiting_for));
                    }
                }
                Err(error) => {
                    progress.update_keyed("health", &error.change_key(), &summary(error));
                }
            }
            verdict.record(outcome);
        };
        progress.finish();
        // A check waits some seconds for a member that is down, so a short timeout may leave no verdict.
        if is_unanswered(&outcome) && api.any_node_answers(PROBE_TIMEOUT).await {
            return Err(no_verdict(&outcome).into());
        }
        report(&outcome?, out)
    }
}

/// Returns the error for a check that has not finished although a node can be reached.
fn no_verdict(outcome: &Result<HealthView, CallError>) -> NotHealthy {
    let mut lines =
        vec!["not healthy in time: a node answers, but the check has not finished".to_owned()];
    if let Err(CallError::Unreachable { attempts, .. }) = outcome {
        lines.extend(attempts.iter().map(|asked| format!("{}: {}", asked.endpoint, asked.why)));
    }
    lines.push(
        "try: a longer --timeout, or another node with `-e ADDRESS`; `musterctl members` shows who is down"
            .to_owned(),
    );
    NotHealthy(lines.join("\n"))
}

/// Applies `--strict`.
fn fail_on_warnings(reply: &mut HealthReply) {
    for check in &mut reply.checks {
        check.passed &= !check.warning;
    }
    let tolerance = reply.failure_tolerance.clone().map(FailureToleranceView::from);
    if let Some(tolerance) = tolerance.filter(|tolerance| tolerance.warning.is_some()) {
        let (name, detail) = (TOLERANCE.to_owned(), tolerance.describe());
        let id = "failure-tolerance".to_owned();
        reply.checks.push(Check { id, name, detail, warning: true, ..Check::default() });
    }
}

/// Returns the check of `--members`.
fn enough_members(found: usize, expected: u32) -> Check {
    let name = "all expected members have joined".to_owned();
    let id = "members-expected".to_owned();
    if found >= expected as usize {
        return Check { id, name, passed: true, ..Check::default() };
    }
    let (detail, next) = (format!("{found} of {expected}"), "musterctl status".to_owned());
    Check { id, name, detail, next, ..Check::default() }
}

/// Shows the checks. The verdict decides the exit code, even if it cannot be shown.
fn report(view: &HealthView, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
    let shown = out.show(view);
    if view.healthy {
        return Ok(shown?);
    }
    if let Err(error) = Printer::ignore_closed_pipe(shown) {
        print_notice(&format!("cannot write the output: {error}"));
    }
    Err(NotHealthy(view.summary()).into())
}

/// The verdict of the previous check: unhealthy, not ready or no cluster. The deadline may cut off
/// the next check, which then has none. An unanswered check before the deadline voids it.
#[derive(Default)]
struct LastVerdict(Option<Result<HealthView, CallError>>);

impl LastVerdict {
    fn record(&mut self, outcome: Result<HealthView, CallError>) {
        self.0 = Some(outcome).filter(|outcome| !is_unanswered(outcome));
    }

    /// Returns the outcome of the last check, or this verdict if that check was not answered.
    fn or(self, last: Result<HealthView, CallError>) -> Result<HealthView, CallError> {
        if is_unanswered(&last) { self.0.unwrap_or(last) } else { last }
    }
}

fn is_unanswered(outcome: &Result<HealthView, CallError>) -> bool {
    matches!(outcome, Err(CallError::Unreachable { .. } | CallError::OutcomeUnknown { .. }))
}

/// A node answers, and has not found the cluster healthy.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NotHealthy(String);

impl CommandError for NotHealthy {
    fn exit_code(&self) -> ExitCode {
        ExitCode::NotReady
    }
}

/// The checks and their overall result.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HealthView {
    pub(crate) healthy: bool,
    checks: Vec<ConditionView>,
    /// None if the node does not report it.
    failure_tolerance: Option<FailureToleranceView>,
    /// The time did not suffice for all checks.
    #[serde(skip)]
    is_incomplete: bool,
    #[serde(skip)]
    is_verbose: bool,
}

impl From<HealthReply> for HealthView {
    fn from(reply: HealthReply) -> Self {
        let is_incomplete = reply.incomplete;
        let checks: Vec<_> = reply.checks.into_iter().map(ConditionView::from).collect();
        // An empty list proves nothing, so it counts as unhealthy.
        let healthy = !checks.is_empty() && checks.iter().all(|check| check.passed);
        let failure_tolerance = reply.failure_tolerance.map(FailureToleranceView::from);
        Self { healthy, checks, failure_tolerance, is_incomplete, is_verbose: false }
    }
}

impl HealthView {
    /// Lists the failed checks on one line.
    pub(crate) fn failed_checks(&self) -> String {
        let failed =
            self.causes().into_iter().map(|check| format!("{}: {}", check.name, check.detail));
        format!("not healthy: {}", failed.collect::<Vec<_>>().join("; "))
    }

    /// Returns the ids of the checks that could not run.
    pub(crate) fn unknown_checks(&self) -> Vec<&str> {
        self.checks.iter().filter(|check| check.unknown).map(|check| check.id.as_str()).collect()
    }

    /// Returns the last line if no check has failed. The cluster is called healthy only if all have run.
    fn verdict(&self) -> String {
        let unknown = self.unknown_checks().len();
        let passed = counted(self.checks.len() - unknown, "check");
        match unknown {
            0 => format!("healthy: {passed} passed"),
            _ => format!("no fault found: {passed} passed, and {unknown} could not run"),
        }
    }

    /// Returns the checks that have not passed. Unknown ones mostly follow from a failure, so they count only without one.
    fn causes(&self) -> Vec<&ConditionView> {
        let failed = self.checks.iter().filter(|check| !check.passed);
        let (unknown, failed): (Vec<_>, Vec<_>) = failed.partition(|check| check.unknown);
        if failed.is_empty() { unknown } else { failed }
    }

    /// Counts the failed checks.
    fn summary(&self) -> String {
        let failed = self.checks.iter().filter(|check| !check.passed).count();
        format!("not healthy: {failed} of {} checks did not pass", self.checks.len())
    }

    /// Shows a line for each failed check, so that a change of one does not repeat the others.
    fn show_progress(&self, members: &[String], progress: &mut ProgressDisplay) {
        let failed = self.causes();
        progress.keep_only(&failed.iter().map(|check| check.name.as_str()).collect::<Vec<_>>());
        for ConditionView { name, detail, .. } in failed {
            progress.update_keyed(
                name,
                &change_key(detail, members),
                &format!("not yet: {detail}"),
            );
        }
    }
}

/// Returns the `members` that a finding mentions. The rest of its text may change at each check, as durations do.
fn change_key(detail: &str, members: &[String]) -> String {
    let words: BTreeSet<&str> =
        detail.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').collect();
    let named = members.iter().map(String::as_str).filter(|name| words.contains(name));
    named.collect::<Vec<_>>().join(" ")
}

impl Render for HealthView {
    fn text(&self) -> String {
        let mut rows = if self.is_verbose {
            self.checks.iter().map(ConditionView::row).collect()
        } else {
            finding_rows(&self.checks)
        };
        let is_check = self.checks.iter().any(|check| check.name == TOLERANCE);
        if let Some(tolerance) = self.failure_tolerance.as_ref().filter(|_| !is_check)
            && (self.is_verbose || tolerance.warning.is_some())
        {
            let result = if tolerance.warning.is_some() { "WARNING" } else { "ok" };
            rows.push([TOLERANCE.to_owned(), result.to_owned(), tolerance.describe()]);
        }
        let findings = (!rows.is_empty()).then(|| table(["CHECK", "RESULT", "DETAIL"], rows));
        // The error of the command is the other verdict.
        let verdict = self.healthy.then(|| self.verdict());
        findings.into_iter().chain(verdict).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::FailureTolerance;

    use super::*;
    use crate::output::testing::all_formats;

    fn reply(passed: bool) -> HealthReply {
        let check = |name: &str, passed, detail: &str| Check {
            id: name.to_owned(),
            name: name.to_owned(),
            passed,
            detail: detail.to_owned(),
            ..Check::default()
        };
        let checks = vec![
            check("raft", true, "leader cp-1, 3 voters"),
            check("etcd", passed, "cp-2 does not answer"),
            Check { unknown: !passed, ..check("alarms", passed, "unknown: no answer") },
        ];
        let warning = "2 control-plane nodes: if one fails, the cluster stops".to_owned();
        let tolerance = FailureTolerance { control_planes: 2, answering: 2, tolerance: 0, warning };
        HealthReply { checks, failure_tolerance: Some(tolerance), incomplete: false }
    }

    #[test]
    fn one_failed_check_is_ill_health() {
        let view = HealthView::from(reply(false));
        assert!(!view.healthy);
        assert_eq!(view.failed_checks(), "not healthy: etcd: cp-2 does not answer");
        assert_eq!(view.summary(), "not healthy: 2 of 3 checks did not pass");
        insta::assert_snapshot!(all_formats(&view));
        assert!(HealthView::from(reply(true)).healthy);
        assert!(!HealthView::from(HealthReply::default()).healthy);
    }

    #[test]
    fn a_warning_is_ill_health_only_with_strict() {
        let mut warned = reply(true);
        warned.failure_tolerance =
            Some(FailureTolerance { tolerance: 1, ..FailureTolerance::default() });
        fail_on_warnings(&mut warned);
        assert!(HealthView::from(warned.clone()).healthy);
        warned.checks[1].warning = true;
        assert!(HealthView::from(warned.clone()).healthy);
        fail_on_warnings(&mut warned);
        let view = HealthView::from(warned);
        assert!(!view.healthy);
        assert_eq!(view.failed_checks(), "not healthy: etcd: cp-2 does not answer");
    }

    #[test]
    fn no_failure_tolerance_is_ill_health_with_strict() {
        let mut fragile = reply(true);
        fail_on_warnings(&mut fragile);
        let view = HealthView::from(fragile);
        assert!(!view.healthy);
        assert!(view.failed_checks().contains("failure tolerance: 0, with 2 of 2 Raft voters up"));
        assert_eq!(view.text().matches(TOLERANCE).count(), 1);
    }

    /// Regression: each check printed a line because a count of seconds changed.
    #[test]
    fn ill_health_is_reported_again_when_a_check_or_a_node_changes() {
        let members = ["cp-1", "cp-2", "cp-12"].map(str::to_owned);
        let key = |detail| change_key(detail, &members);
        assert_eq!(key("cp-1: no answer for 3 s; cp-2: no space"), "cp-1 cp-2");
        assert_eq!(key("cp-2: no answer for 4 s; cp-1: refused"), "cp-1 cp-2");
        assert_eq!(key("cp-12: no answer for 3 s"), "cp-12");
    }

    #[test]
    fn a_check_beyond_a_limit_is_unknown_and_fails_only_with_strict() {
        let mut large = HealthReply { failure_tolerance: None, ..reply(true) };
        large.checks[1] = Check { unknown: true, warning: true, ..large.checks[1].clone() };
        let view = HealthView::from(large.clone());
        let text = view.text();
        assert!(view.healthy && text.contains("UNKNOWN") && !text.contains("healthy"), "{text}");
        fail_on_warnings(&mut large);
        assert!(!HealthView::from(large).healthy);
    }

    #[test]
    fn many_checks_that_are_unknown_for_one_reason_share_a_row_that_names_them() {
        let check = |number| Check {
            id: format!("id-{number}"),
            name: format!("id-{number}"),
            unknown: true,
            detail: "unknown: no answer from worker-1".to_owned(),
            ..Check::default()
        };
        let reply = HealthReply { checks: (0..9).map(check).collect(), ..HealthReply::default() };
        let text = HealthView::from(reply).text();
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!((0..9).all(|number| text.contains(&format!("id-{number}"))), "{text}");
    }

    #[test]
    fn only_findings_and_the_verdict_are_shown_by_default() {
        let view = HealthView::from(HealthReply { failure_tolerance: None, ..reply(true) });
        assert_eq!(view.text(), "healthy: 3 checks passed");
        assert_eq!(HealthView { is_verbose: true, ..view }.text().lines().count(), 5);
    }
}
