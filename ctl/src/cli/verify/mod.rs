//! `verify`: tests a cluster with real pods, and prints a report for a bug.

mod checks;
mod namespace;
mod objects;
mod report;

use std::time::Duration;

use clap::Args;
use muster_types::error::chain;

use self::checks::Workload;
use self::namespace::TestNamespace;
use self::report::{Check, Report};
use super::etcd::test_snapshot;
use super::failure::{CommandError, CommandFailure, ExitCode, summary};
use super::health::HealthView;
use super::kubeconfig::{self, KubernetesApi};
use crate::client::ApiClient;
use crate::output::Printer;
use crate::signals::TerminationSignals;

/// The busybox of Kubernetes' own tests (`test/utils/image/manifest.go`), built for all its architectures.
const IMAGE: &str = "registry.k8s.io/e2e-test-images/busybox:1.36.1-1";

/// Default limit of each wait; `--timeout` overrides it.
const WAIT_TIMEOUT: Duration = Duration::from_mins(2);

/// Test the cluster with real pods, in a namespace that is removed afterwards; exit code 3 if a test fails or cannot run
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl verify\n  \
    musterctl verify --image registry.example.com/busybox:1    without access to the internet\n  \
    musterctl verify -o yaml > report.yaml                     to attach to a bug")]
pub(crate) struct Verify {
    /// Image with busybox for the pods
    #[arg(long, value_name = "REF", default_value = IMAGE)]
    image: String,
    /// Leave out these tests, separated by commas
    #[arg(long, value_name = "TEST", value_enum, value_delimiter = ',')]
    skip: Vec<Check>,
    /// URL of Kubernetes' API [default: as for `kubeconfig`]
    #[arg(long, value_name = "URL", value_parser = kubeconfig::server_url)]
    server: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum VerifyError {
    #[error(
        "not verified: {0}\ntry: `musterctl status`; `musterctl debug bundle` collects the logs for a bug"
    )]
    Failed(String),
    #[error("interrupted by {0}")]
    Interrupted(&'static str),
}

impl CommandError for VerifyError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Failed(_) => ExitCode::NotReady,
            Self::Interrupted(_) => ExitCode::Failed,
        }
    }
}

fn judge_health(health: &HealthView) -> Result<String, String> {
    match health.unknown_checks().as_slice() {
        _ if !health.healthy => Err(health.failed_checks()),
        [] => Ok(String::new()),
        unknown => Ok(format!("except {}, which could not run", unknown.join(", "))),
    }
}

impl Verify {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let mut report = Report::new(&self.skip);
        let mut signals = TerminationSignals::install();
        let connected = tokio::select! {
            connected = Box::pin(self.test_outside(api, &mut report)) => connected,
            signal = signals.next() => Err(VerifyError::Interrupted(signal).into()),
        };
        let outcome = match connected {
            Ok(Some(kubernetes)) => {
                let tested =
                    self.test_inside(&kubernetes, timeout, &mut signals, &mut report).await;
                tested.map_err(CommandFailure::from)
            }
            other => other.map(drop),
        };
        if let Err(error) = &outcome {
            report.abandon(&summary(error));
        }
        out.show_before_verdict(&report)?;
        outcome?;
        Ok(report.shortfall().map_or(Ok(()), |tests| Err(VerifyError::Failed(tests)))?)
    }

    /// Runs the tests that need only Muster. Returns the API of Kubernetes, if this machine can use it.
    async fn test_outside(
        &self,
        api: &mut ApiClient,
        report: &mut Report,
    ) -> Result<Option<KubernetesApi>, CommandFailure> {
        report.add_members(&api.list_members().await?.members);
        if report.wants(Check::Health) {
            match api.check_health().await {
                Ok(reply) => report.record(Check::Health, judge_health(&reply.into())),
                Err(error) => report.miss(Check::Health, &summary(&error)),
            }
        }
        if report.wants(Check::Backup) {
            report.record(Check::Backup, test_snapshot(api).await.map_err(|error| chain(&*error)));
        }
        match kubeconfig::connect(api, self.server.clone()).await {
            Ok(kubernetes) => Ok(Some(kubernetes)),
            // Its advice is about the options of `kubeconfig`.
            Err(error) if error.exit_code() == ExitCode::NotReady => {
                report.abandon(&summary(&error));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Runs the tests that need pods. Removes their namespace also after a signal; a second one ends the wait for that.
    async fn test_inside(
        &self,
        api: &KubernetesApi,
        timeout: Option<Duration>,
        signals: &mut TerminationSignals,
        report: &mut Report,
    ) -> Result<(), VerifyError> {
        let namespace = TestNamespace::new(api, timeout.unwrap_or(WAIT_TIMEOUT));
        let workload = Workload { namespace: &namespace, image: &self.image };
        let outcome = tokio::select! {
            () = Box::pin(workload.test(report)) => Ok(()),
            signal = signals.next() => Err(VerifyError::Interrupted(signal)),
        };
        let removal = tokio::select! {
            removal = namespace.remove() => removal,
            _ = signals.next() => Err("the wait was interrupted".to_owned()),
        };
        let left = |why| format!("the namespace {} may be left: {why}", namespace.name);
        report.record(Check::Cleanup, removal.map(|()| String::new()).map_err(left));
        outcome
    }
}
