//! `dashboard`: the cluster on one screen. It only reads.
//!
//! `sources` and `terminal` do all I/O. Replies and keys change the `model`, and `view` is a pure function of it.

mod keys;
mod log;
mod machine;
mod model;
mod navigation;
mod nodes;
mod polled;
mod sources;
mod terminal;
#[cfg(test)]
mod tests;
mod view;

use std::io::{self, IsTerminal as _};
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use ratatui::crossterm::event::{Event, KeyEventKind};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use self::model::{Focus, Model};
use self::sources::Sources;
use self::terminal::FullScreen;
use super::failure::{CommandError, CommandFailure, ExitCode};
use super::parse;
use crate::client::ApiClient;
use crate::context::ContextError;
use crate::output::{Printer, is_terminal};
use crate::signals::TerminationSignals;

/// Least time between two frames that replies cause. A key is answered at once.
const FRAME_INTERVAL: Duration = Duration::from_millis(100);

/// Most time between two frames: ages are shown in seconds.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// Replies that wait for the screen. Then the sources wait.
const MAX_QUEUED: usize = 16;

/// Watch the cluster on one screen: nodes, quorums, conditions, rollouts, events, graphs and logs
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl dashboard                  `?` lists the keys\n  \
    musterctl dashboard -n cp-2          open this node\n  \
    musterctl dashboard -n role=worker   list only these nodes")]
pub(crate) struct Dashboard {
    /// Time between two updates; a large cluster is asked less often
    #[arg(short = 'd', long, value_name = "DURATION", default_value = "2s", value_parser = interval)]
    update_interval: Duration,
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = parse::duration(text)?;
    if interval < FRAME_INTERVAL {
        return Err(format!("{text:?} is too short for an update: {FRAME_INTERVAL:?} or more"));
    }
    Ok(interval)
}

#[derive(Debug, thiserror::Error)]
enum DashboardError {
    #[error(
        "the dashboard needs a terminal that can move its cursor\ntry: musterctl status --watch"
    )]
    NoTerminal,
    #[error("the dashboard has no JSON or YAML\ntry: musterctl status --watch -o json")]
    Format,
    #[error("cannot use the terminal")]
    Terminal(#[from] io::Error),
}

impl CommandError for DashboardError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::NoTerminal | Self::Format => ExitCode::Usage,
            Self::Terminal(_) => ExitCode::Failed,
        }
    }
}

impl Dashboard {
    pub(crate) async fn run(
        self,
        api: impl FnOnce() -> Result<ApiClient, ContextError>,
        out: &Printer<'_>,
    ) -> Result<(), CommandFailure> {
        if !out.is_table() {
            return Err(DashboardError::Format.into());
        }
        let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        if !is_terminal() || !io::stdin().is_terminal() || is_dumb {
            return Err(DashboardError::NoTerminal.into());
        }
        Box::pin(self.show(api()?)).await
    }

    async fn show(self, api: ApiClient) -> Result<(), CommandFailure> {
        // https://no-color.org
        let has_color = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let mut model =
            Model::new(api.context().name.clone(), self.update_interval, Instant::now());
        let (sender, mut updates) = mpsc::channel(MAX_QUEUED);
        let (focus, focused) = watch::channel(Focus::default());
        let sources = Sources::new(api, self.update_interval, sender);
        let mut reading = pin!(sources.run(focused));
        // First, so that no signal leaves the terminal in raw mode.
        let mut signals = TerminationSignals::install();
        let mut screen = FullScreen::enter().map_err(DashboardError::Terminal)?;
        loop {
            model.now = Instant::now();
            let extent = screen
                .draw(|frame| view::draw(&model, has_color, frame))
                .map_err(DashboardError::Terminal)?;
            let drawn = Instant::now();
            let mut next_frame = drawn + CLOCK_INTERVAL;
            loop {
                tokio::select! {
                    biased;
                    _ = signals.next() => return Ok(()),
                    event = screen.next_event() => {
                        if let Event::Key(key) = event.map_err(DashboardError::Terminal)?
                            && key.kind != KeyEventKind::Release
                            && keys::on_key(&mut model, key, extent).is_break()
                        {
                            return Ok(());
                        }
                        break;
                    }
                    () = sleep_until(next_frame) => break,
                    Some(update) = updates.recv() => {
                        model.now = Instant::now();
                        model.apply(update);
                        next_frame = next_frame.min(drawn + FRAME_INTERVAL);
                    }
                    error = &mut reading => return Err(error.into()),
                }
            }
            let wanted = model.focus();
            if *focus.borrow() != wanted {
                focus.send_replace(wanted);
            }
        }
    }
}
