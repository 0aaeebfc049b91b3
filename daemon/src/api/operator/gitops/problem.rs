//! The error that keeps the leader from following the object, for the log and for `health`.

use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};

/// Time for which rounds must fail before that is a problem. A restart of the API server is none.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct LastingProblem {
    failing_since: Option<Instant>,
    reported: Option<String>,
}

impl LastingProblem {
    /// Takes the error of a round, and logs each change of the problem. Returns the problem.
    pub(super) fn observe(&mut self, error: Option<String>, now: Instant) -> Option<&str> {
        self.failing_since = error.as_ref().map(|_| self.failing_since.unwrap_or(now));
        let has_lasted = self.failing_since.is_some_and(|since| now - since >= PATIENCE);
        let problem = error.filter(|_| has_lasted);
        if problem != self.reported {
            if let Some(reason) = &problem {
                warn!(reason, "cannot follow the MusterConfig object");
            } else {
                info!("following the MusterConfig object again");
            }
            self.reported = problem;
        }
        self.reported.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_that_lasts_is_a_problem_and_one_good_round_ends_it() {
        let (mut problem, start) = (LastingProblem::default(), Instant::now());
        let error = || Some("refused".to_owned());
        assert_eq!(problem.observe(error(), start), None);
        assert_eq!(problem.observe(error(), start + PATIENCE), Some("refused"));
        assert_eq!(problem.observe(None, start + PATIENCE), None);
        assert_eq!(problem.observe(error(), start + 2 * PATIENCE), None);
    }
}
