//! The result of an attempt. No text in it has a value of the chart.

use tokio::task::spawn_blocking;

use crate::api::ApiError;

/// The state of a release, compared with its entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ChartState {
    /// Nothing is known against the chart.
    #[default]
    Unknown,
    Progressing,
    Deployed,
    /// Another attempt may succeed.
    Failed,
    /// The change has failed, and stays in place.
    Stalled,
    RolledBack,
    Uninstalled,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChartReport {
    pub state: ChartState,
    pub detail: String,
    /// The chart's version in the deployed revision, and that revision's number.
    pub version: String,
    pub revision: u32,
}

/// The reason why an attempt has ended early.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChartProblem {
    /// Nothing is known against the chart.
    #[error("{0}")]
    Waits(String),
    #[error("{0}")]
    Failed(String),
}

impl From<ApiError> for ChartProblem {
    fn from(error: ApiError) -> Self {
        match &error {
            ApiError::Refused { status, .. } if status.is_client_error() => {
                Self::Failed(error.to_string())
            }
            _ => Self::Waits(format!("waits for the API of Kubernetes: {error}")),
        }
    }
}

impl From<ChartProblem> for ChartReport {
    fn from(problem: ChartProblem) -> Self {
        let (state, detail) = match problem {
            ChartProblem::Waits(why) => (ChartState::Unknown, why),
            ChartProblem::Failed(why) => (ChartState::Failed, why),
        };
        Self { state, detail, ..Self::default() }
    }
}

/// Runs work that may take long for a large chart.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, ChartProblem> {
    spawn_blocking(work)
        .await
        .map_err(|error| error.to_string())
        .flatten()
        .map_err(ChartProblem::Failed)
}
