//! `--watch`: shows the output of a command again and again. Knows no command.

use std::time::Duration;

use clap::Args;
use tokio::signal::ctrl_c;
use tokio::time::sleep;

use super::failure::{CommandFailure, ExitCode};
use super::parse;
use crate::output::Printer;

/// Option of commands that can repeat their output.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct Watch {
    /// Show it again after each interval, until Ctrl-C [interval: 2s unless given]
    #[arg(short = 'w', long = "watch", value_name = "INTERVAL", value_parser = parse::duration,
        num_args = 0..=1, default_missing_value = "2s")]
    interval: Option<Duration>,
}

impl Watch {
    /// Runs `show` once, or again and again until Ctrl-C. A failure that may pass by itself does not end
    /// the repetition.
    pub(crate) async fn run(
        self,
        out: &mut Printer<'_>,
        mut show: impl AsyncFnMut(&mut Printer<'_>) -> Result<(), CommandFailure>,
    ) -> Result<(), CommandFailure> {
        let Some(interval) = self.interval else { return show(out).await };
        let repeated = async {
            let mut reported = None;
            loop {
                out.begin_repetition();
                match show(out).await {
                    Ok(()) => reported = None,
                    Err(failure) if may_pass(&failure) => {
                        let text = failure.to_string();
                        out.report_failure(&text, reported.as_ref() != Some(&text))?;
                        reported = Some(text);
                    }
                    Err(failure) => return Err(failure),
                }
                sleep(interval).await;
            }
        };
        tokio::select! {
            ended = repeated => ended,
            Ok(()) = ctrl_c() => Ok(()),
        }
    }
}

/// Returns true if the same command can succeed later: no majority, or a node that does not answer.
fn may_pass(failure: &CommandFailure) -> bool {
    matches!(failure.exit_code(), ExitCode::NotReady | ExitCode::Unreachable)
}
