//! The results of `verify`, with the versions that a bug report needs.

use std::collections::BTreeMap;

use clap::ValueEnum;
use muster_kubernetes_objects::Node;
use muster_messages::operator::Member;
use serde::Serialize;

use crate::output::{Render, table};

/// The detail of a test until it has a result, or a reason why it has none.
const NOT_REACHED: &str = "not reached";

/// One test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Check {
    Health,
    #[value(skip)]
    Pods,
    Logs,
    PodNetwork,
    Services,
    Dns,
    NetworkPolicy,
    Volume,
    Backup,
    #[value(skip)]
    Cleanup,
}

impl Check {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Health => "health",
            Self::Pods => "pods",
            Self::Logs => "logs",
            Self::PodNetwork => "pod-network",
            Self::Services => "services",
            Self::Dns => "dns",
            Self::NetworkPolicy => "network-policy",
            Self::Volume => "volume",
            Self::Backup => "backup",
            Self::Cleanup => "cleanup",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum TestResult {
    Ok,
    Failed,
    /// It could not run.
    Unknown,
    /// The operator has left it out, or it does not apply.
    Skipped,
}

#[derive(Debug, Serialize)]
struct Outcome {
    result: TestResult,
    detail: String,
}

#[derive(Debug, Default, Serialize)]
struct NodeVersions {
    muster: String,
    kubelet: String,
    runtime: String,
    system: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Report {
    musterctl: &'static str,
    nodes: BTreeMap<String, NodeVersions>,
    tests: BTreeMap<Check, Outcome>,
    #[serde(skip)]
    skipped: Vec<Check>,
}

impl Report {
    /// Every test is unknown until it has a result.
    pub(super) fn new(skipped: &[Check]) -> Self {
        let mut report = Self {
            musterctl: env!("CARGO_PKG_VERSION"),
            nodes: BTreeMap::new(),
            tests: BTreeMap::new(),
            skipped: skipped.to_vec(),
        };
        // `--skip` does not take the first two, so they are no values of clap.
        for check in [Check::Pods, Check::Cleanup].iter().chain(Check::value_variants()) {
            if skipped.contains(check) {
                report.skip(*check, "--skip");
            } else {
                report.miss(*check, NOT_REACHED);
            }
        }
        report
    }

    pub(super) fn add_members(&mut self, members: &[Member]) {
        for member in members {
            self.nodes.entry(member.name.clone()).or_default().muster.clone_from(&member.version);
        }
    }

    pub(super) fn add_node(&mut self, node: &Node) {
        let info = &node.status.node_info;
        let versions = self.nodes.entry(node.metadata.name.clone()).or_default();
        versions.kubelet.clone_from(&info.kubelet_version);
        versions.runtime.clone_from(&info.container_runtime_version);
        versions.system =
            format!("{}, {}, {}", info.os_image, info.kernel_version, info.architecture);
    }

    pub(super) fn wants(&self, check: Check) -> bool {
        !self.skipped.contains(&check)
    }

    /// Records what a test has seen, or why it has failed.
    pub(super) fn record(&mut self, check: Check, verdict: Result<String, String>) {
        let (result, detail) = match verdict {
            Ok(detail) => (TestResult::Ok, detail),
            Err(detail) => (TestResult::Failed, detail),
        };
        if self.wants(check) {
            self.tests.insert(check, Outcome { result, detail });
        }
    }

    pub(super) fn skip(&mut self, check: Check, why: &str) {
        self.tests.insert(check, Outcome { result: TestResult::Skipped, detail: why.to_owned() });
    }

    /// Records why a test could not run.
    pub(super) fn miss(&mut self, check: Check, why: &str) {
        self.tests.insert(check, Outcome { result: TestResult::Unknown, detail: why.to_owned() });
    }

    /// Gives the reason to every test that has not been reached.
    pub(super) fn abandon(&mut self, why: &str) {
        for test in self.tests.values_mut().filter(|test| test.detail == NOT_REACHED) {
            why.clone_into(&mut test.detail);
        }
    }

    /// Lists the tests that have failed or could not run, if there are any.
    pub(super) fn shortfall(&self) -> Option<String> {
        let list = |(result, verb)| {
            let tests = self.tests.iter().filter(|(_, test)| test.result == result);
            let names: Vec<_> = tests.map(|(check, _)| check.name()).collect();
            (!names.is_empty()).then(|| format!("{} {verb}", names.join(", ")))
        };
        let kinds = [(TestResult::Failed, "failed"), (TestResult::Unknown, "could not run")];
        let lists: Vec<_> = kinds.into_iter().filter_map(list).collect();
        (!lists.is_empty()).then(|| lists.join("; "))
    }
}

impl Render for Report {
    fn text(&self) -> String {
        let nodes = self.nodes.iter().map(|(name, node)| {
            [name, &node.muster, &node.kubelet, &node.runtime, &node.system].map(String::clone)
        });
        let tests = self.tests.iter().map(|(check, Outcome { result, detail })| {
            let result = match result {
                TestResult::Ok => "ok",
                TestResult::Failed => "FAILED",
                TestResult::Unknown => "UNKNOWN",
                TestResult::Skipped => "skipped",
            };
            [check.name(), result, detail].map(str::to_owned)
        });
        let nodes = table(["NODE", "MUSTER", "KUBELET", "RUNTIME", "SYSTEM"], nodes);
        format!("{nodes}\n\n{}", table(["TEST", "RESULT", "DETAIL"], tests))
    }
}
