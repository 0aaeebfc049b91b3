//! Evaluates the table of conditions for `health`, `status` and `rollout status`. Pure.

mod table;
#[cfg(test)]
mod tests;

use muster_messages::operator as wire;
use muster_types::kubernetes::UNITS;

use self::table::{CONDITIONS, Condition, Severity};
use super::checks;
use super::finding::{Finding, RuleOutcome};
use super::inputs::{HealthInputs, InputCost};
use super::warnings::MAX_FINDINGS;

/// Findings that a failed condition lists.
const MAX_FAILURES: usize = 100;

/// Returns the conditions whose inputs cost at most `gathered`, the most severe kind first.
pub(crate) fn evaluate(inputs: &HealthInputs, gathered: InputCost) -> Vec<wire::Check> {
    let rows = CONDITIONS.iter().filter(|row| row.cost <= gathered);
    let (vital, others): (Vec<_>, Vec<_>) = rows.partition(|row| row.severity == Severity::Failure);
    let units = UNITS.iter().filter(|_| gathered >= InputCost::Status).filter_map(|unit| {
        let name = unit.name;
        let outcome = checks::unit_problems(unit, inputs.state, &inputs.nodes);
        let result = result(outcome, Severity::Failure, &format!("logs {name} -n NODE"))?;
        Some(wire::Check {
            id: format!("{name}-ready"),
            name: format!("{name} is ready"),
            ..result
        })
    });
    let check = |row| check(row, inputs);
    vital
        .into_iter()
        .filter_map(check)
        .chain(units)
        .chain(others.into_iter().filter_map(check))
        .collect()
}

/// Returns true if a condition needs no call to another node.
pub(crate) fn is_local(id: &str) -> bool {
    CONDITIONS.iter().any(|row| row.id == id && row.cost == InputCost::Local)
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
    let rows =
        CONDITIONS.iter().filter(|row| row.id == "etcd-quorum" || row.id.starts_with("rollout-"));
    rows.filter_map(|row| check(row, inputs)).collect()
}

fn check(row: &Condition, inputs: &HealthInputs) -> Option<wire::Check> {
    let result = result((row.rule)(inputs), row.severity, row.next)?;
    Some(wire::Check { id: row.id.to_owned(), name: row.name.to_owned(), ..result })
}

/// Converts an outcome to a message without id and name.
fn result(outcome: RuleOutcome, severity: Severity, next: &str) -> Option<wire::Check> {
    Some(match outcome {
        RuleOutcome::Omitted => return None,
        RuleOutcome::Unknown(why) => wire::Check {
            unknown: true,
            detail: format!("unknown: {why}"),
            next: "musterctl status".to_owned(),
            ..Default::default()
        },
        RuleOutcome::Checked(findings) if findings.is_empty() => {
            wire::Check { passed: true, ..Default::default() }
        }
        RuleOutcome::Checked(findings) => violated(&findings, severity, next),
        RuleOutcome::Failed(findings) => violated(&findings, Severity::Failure, next),
        RuleOutcome::NotDue(finding) => violated(&[finding], Severity::Notice, next),
    })
}

fn violated(findings: &[Finding], severity: Severity, next: &str) -> wire::Check {
    let limit = if severity == Severity::Failure { MAX_FAILURES } else { MAX_FINDINGS };
    let (listed, rest) = findings.split_at(limit.min(findings.len()));
    let mut texts: Vec<_> = listed.iter().map(|finding| finding.text.clone()).collect();
    texts.extend((!rest.is_empty()).then(|| format!("and {} more", rest.len())));
    let mut nodes: Vec<_> = listed.iter().filter_map(|finding| finding.node.clone()).collect();
    nodes.dedup();
    let first = listed.iter().find(|finding| finding.node.is_some() || finding.next.is_some());
    let node = first.and_then(|finding| finding.node.as_deref()).unwrap_or("NODE");
    let next = match first.and_then(|finding| finding.next.as_deref()).unwrap_or(next) {
        "" => String::new(),
        arguments => format!("musterctl {}", arguments.replace("NODE", node)),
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
