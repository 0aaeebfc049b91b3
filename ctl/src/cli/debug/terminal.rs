//! This program's terminal while a container has it.

use std::io;

use muster_messages::operator::TerminalSize;
use ratatui::crossterm::terminal::{self, disable_raw_mode, enable_raw_mode};

use crate::signals::TerminationSignals;

/// Columns and rows of a terminal that tells none, such as a serial line.
const USUAL_SIZE: (u16, u16) = (80, 24);

pub(super) fn size() -> TerminalSize {
    let size = terminal::window_size().map(|size| (size.columns, size.rows));
    let (columns, rows) =
        size.ok().filter(|(columns, rows)| *columns > 0 && *rows > 0).unwrap_or(USUAL_SIZE);
    TerminalSize { columns: columns.into(), rows: rows.into() }
}

/// Raw mode: every key goes to the container, Ctrl-C too. Dropping it restores the terminal.
pub(super) struct RawTerminal(TerminationSignals);

impl RawTerminal {
    pub(super) fn enter() -> io::Result<Self> {
        let signals = TerminationSignals::install();
        enable_raw_mode()?;
        Ok(Self(signals))
    }

    /// Waits for a signal that would have ended this program in raw mode, and returns its name.
    pub(super) async fn signal(terminal: Option<&mut Self>) -> &'static str {
        match terminal {
            Some(Self(signals)) => signals.next().await,
            None => std::future::pending().await,
        }
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        // A terminal that is gone needs nothing.
        disable_raw_mode().ok();
    }
}
