//! The terminal while the dashboard has it: raw mode, the alternate screen, and its events.

use std::io;

use ratatui::crossterm::event::{self, Event};
use ratatui::{DefaultTerminal, Frame};
use tokio::sync::mpsc;

/// Dropping it restores the terminal. So does a panic, before its message.
pub(super) struct FullScreen {
    terminal: DefaultTerminal,
    events: mpsc::Receiver<io::Result<Event>>,
}

impl FullScreen {
    pub(super) fn enter() -> io::Result<Self> {
        let terminal = ratatui::try_init().inspect_err(|_| drop(ratatui::try_restore()))?;
        // A thread, because a read cannot be cancelled.
        let (sender, events) = mpsc::channel(1);
        std::thread::spawn(move || while sender.blocking_send(event::read()).is_ok() {});
        Ok(Self { terminal, events })
    }

    /// Draws a frame in the terminal's present size, and returns the result of `render`.
    pub(super) fn draw<T: Default>(
        &mut self,
        render: impl FnOnce(&mut Frame<'_>) -> T,
    ) -> io::Result<T> {
        let mut result = T::default();
        self.terminal.draw(|frame| result = render(frame))?;
        Ok(result)
    }

    /// Waits for a key or a change of the size. Cancel safe.
    pub(super) async fn next_event(&mut self) -> io::Result<Event> {
        self.events.recv().await.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        // A terminal that is gone needs nothing.
        self.terminal.show_cursor().ok();
        ratatui::try_restore().ok();
    }
}
