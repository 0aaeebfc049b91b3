//! Evaluates the table of conditions for `health`, `status` and `rollout status`. Pure.

mod coverage;
mod table;
#[cfg(test)]
mod tests;

use muster_messages::operator as wire;
use muster_types::kubernetes::{UNITS, UnitDescriptor};

use self::coverage::{Gap, Source};
use self::table::{CONDITIONS, Condition, Severity};
use super::checks;
use super::finding::{Finding, RuleOutcome};
use super::inputs::{HealthInputs, InputCost};
use super::warnings::MAX_FINDINGS;

/// Findings that a failed condition lists.
const MAX_FAILURES: usize = 100;

/// Returns the conditions that apply and whose inputs cost at most `gathered`, the most severe kind first.
pub(crate) fn evaluate(inputs: &HealthInputs, gathered: InputCost) -> Vec<wire::Check> {
    let rows = CONDITIONS.iter().filter(|row| row.cost() <= gathered);
    let rows = rows.filter(|row| row.scope.includes(inputs));
    let (vital, others): (Vec<_>, Vec<_>) = rows.partition(|row| row.severity == Severity::Failure);
    let units = UNITS
        .iter()
        .filter(|unit| gathered >= InputCost::Status && checks::may_run_unit(unit, inputs))
        .map(|unit| unit_check(unit, inputs));
    let check = |row| check(row, inputs);
    vital.into_iter().map(check).chain(units).chain(others.into_iter().map(check)).collect()
}

/// Returns the check that stands for a failure tolerance that could not be determined.
pub(crate) fn unknown_tolerance(why: String) -> wire::Check {
    let outcome = RuleOutcome::BeyondLimit(why.into());
    wire::Check {
        id: "failure-tolerance".to_owned(),
        name: "failure tolerance".to_owned(),
        ..result(outcome, None, Severity::Warning, "members")
    }
}

/// Returns true if a condition needs no call to another node.
pub(crate) fn is_local(id: &str) -> bool {
    CONDITIONS.iter().any(|row| row.id == id && row.cost() == InputCost::Local)
}

/// Returns the conditions that concern the rollout of `inputs`. `reasons` gains those that its next step omits.
pub(crate) fn explain_rollout(
    inputs: &HealthInputs,
    reasons: &mut Vec<String>,
) -> Vec<wire::Check> {
    let awaited = super::rollouts::awaited_nodes(inputs).into_iter().take(MAX_FINDINGS);
    let silent = awaited.filter_map(|finding| Some(format!("{} does not answer", finding.node?)));
    let silent: Vec<_> = silent.filter(|reason| !reasons.contains(reason)).collect();
    reasons.splice(..0, silent);
    if reasons.is_empty() {
        reasons.extend(super::rollouts::settling(inputs).map(|finding| finding.text));
    }
    // The caller asks etcd only if that holds the rollout up.
    let rows = CONDITIONS.iter().filter(|row| {
        row.id.starts_with("rollout-") || (row.id == "etcd-quorum" && inputs.etcd.is_some())
    });
    rows.filter(|row| row.scope.includes(inputs)).map(|row| check(row, inputs)).collect()
}

fn check(row: &Condition, inputs: &HealthInputs) -> wire::Check {
    let gap = row.reads.iter().find_map(|source| source.gap(inputs));
    let result = result((row.rule)(inputs), gap, row.severity, row.next);
    wire::Check { id: row.id.to_owned(), name: row.name.to_owned(), ..result }
}

fn unit_check(unit: &UnitDescriptor, inputs: &HealthInputs) -> wire::Check {
    let name = unit.name;
    let source = if unit.is_on_workers { Source::Nodes } else { Source::ControlPlane };
    let outcome = checks::unit_problems(unit, inputs);
    wire::Check {
        id: format!("{name}-ready"),
        name: format!("{name} is ready"),
        ..result(outcome, source.gap(inputs), Severity::Failure, &format!("logs {name} -n NODE"))
    }
}

/// Converts an outcome to a message without id and name. A rule that has missed a part cannot pass.
fn result(outcome: RuleOutcome, gap: Option<Gap>, severity: Severity, next: &str) -> wire::Check {
    let passed = wire::Check { passed: true, ..Default::default() };
    match (outcome, gap) {
        (RuleOutcome::Checked(findings), _) if !findings.is_empty() => {
            violated(&findings, severity, next)
        }
        (RuleOutcome::Failed(findings), _) => violated(&findings, Severity::Failure, next),
        (RuleOutcome::NotDue(finding), _) => violated(&[finding], Severity::Notice, next),
        (RuleOutcome::Unknown(why), _) => unknown(Gap::because(why)),
        (_, Some(gap)) => unknown(gap),
        (RuleOutcome::BeyondLimit(finding), None) => {
            let warning = violated(&[finding], Severity::Warning, next);
            wire::Check { unknown: true, detail: format!("unknown: {}", warning.detail), ..warning }
        }
        (RuleOutcome::Held(age), None) => {
            wire::Check { detail: format!("checked {} s ago", age.as_secs()), ..passed }
        }
        (RuleOutcome::Checked(_), None) => passed,
    }
}

fn unknown(Gap { why, mut nodes }: Gap) -> wire::Check {
    nodes.truncate(MAX_FINDINGS);
    wire::Check {
        unknown: true,
        detail: format!("unknown: {why}"),
        nodes,
        next: "musterctl status".to_owned(),
        ..Default::default()
    }
}

fn violated(findings: &[Finding], severity: Severity, next: &str) -> wire::Check {
    let limit = if severity == Severity::Failure { MAX_FAILURES } else { MAX_FINDINGS };
    let (listed, rest) = findings.split_at(limit.min(findings.len()));
    let mut texts: Vec<_> = listed.iter().map(|finding| finding.text.clone()).collect();
    texts.extend((!rest.is_empty()).then(|| format!("and {} more", rest.len())));
    let mut nodes: Vec<_> = listed.iter().filter_map(|finding| finding.node.clone()).collect();
    nodes.dedup();
    let first = listed.iter().find(|finding| finding.node.is_some() || finding.next.is_some());
    let node = first.and_then(|finding| finding.node.as_deref());
    let next = match (first.and_then(|finding| finding.next.as_deref()).unwrap_or(next), node) {
        ("", _) => String::new(),
        (arguments, Some(node)) => format!("musterctl {}", arguments.replace("NODE", node)),
        (arguments, None) if arguments.contains("NODE") => "musterctl status".to_owned(),
        (arguments, None) => format!("musterctl {arguments}"),
    };
    wire::Check {
        passed: severity != Severity::Failure,
        warning: severity == Severity::Warning,
        notice: severity == Severity::Notice,
        detail: texts.join("; "),
        nodes,
        next,
        ..Default::default()
    }
}
