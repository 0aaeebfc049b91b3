//! The kernel's virtual console. The screen has its upper rows, and the cursor rests below them, where the kernel goes on
//! writing its messages. Nothing confines those, so that a panic is seen whole. When they scroll the screen, it is drawn again.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

use muster_os::paths::MONITOR;
use ratatui::backend::{Backend as _, CrosstermBackend};
use ratatui::buffer::Buffer;
use ratatui::crossterm::cursor::{Hide, MoveTo, RestorePosition, SavePosition};
use ratatui::crossterm::queue;
use ratatui::crossterm::terminal::{Clear, ClearType};
use ratatui::layout::Rect;
use rustix::fs::OFlags;
use rustix::termios::{
    InputModes, LocalModes, OptionalActions, tcgetattr, tcgetwinsize, tcsetattr,
};

use crate::facts::Facts;
use crate::view;

/// The characters on [`MONITOR`], a byte for each cell (vcs(4)).
const CONTENT: &str = "/dev/vcs1";

pub(crate) struct Monitor {
    terminal: File,
    content: File,
    drawn: Buffer,
}

impl Monitor {
    pub(crate) fn open() -> io::Result<Self> {
        let flags = OFlags::NOCTTY.bits().cast_signed();
        let terminal = File::options().write(true).custom_flags(flags).open(MONITOR)?;
        // Keys would be echoed, and Ctrl-S would freeze the screen.
        let mut settings = tcgetattr(&terminal)?;
        settings.local_modes -= LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG;
        settings.input_modes -= InputModes::IXON;
        tcsetattr(&terminal, OptionalActions::Now, &settings)?;
        Ok(Self { terminal, content: File::open(CONTENT)?, drawn: Buffer::default() })
    }

    fn area(&self) -> io::Result<Rect> {
        let size = tcgetwinsize(&self.terminal)?;
        Ok(view::area(size.ws_col, size.ws_row))
    }

    pub(crate) fn clear(&mut self) -> io::Result<()> {
        let mut bytes = Vec::new();
        queue!(bytes, Clear(ClearType::All), MoveTo(0, self.area()?.height))?;
        self.terminal.write_all(&bytes)
    }

    /// Writes the cells that have changed, or all if something else has written over them.
    pub(crate) fn show(&mut self, facts: &Facts) -> io::Result<()> {
        let frame = view::render(facts, self.area()?);
        if frame.area != self.drawn.area && !self.drawn.area.is_empty() {
            self.clear()?;
        }
        let mut content = vec![0; frame.content.len()];
        let is_intact = frame.area == self.drawn.area
            && self.content.read_exact_at(&mut content, 0).is_ok()
            && has_text_of(&self.drawn, &content);
        let cells = if is_intact {
            self.drawn.diff(&frame)
        } else {
            frame.area.positions().map(|at| (at.x, at.y, &frame[at])).collect()
        };
        if !cells.is_empty() {
            // One write, so that hardly a message of the kernel finds the cursor within the screen.
            let mut bytes = Vec::new();
            queue!(bytes, Hide, SavePosition)?;
            CrosstermBackend::new(&mut bytes).draw(cells.into_iter())?;
            queue!(bytes, RestorePosition)?;
            self.terminal.write_all(&bytes)?;
        }
        self.drawn = frame;
        Ok(())
    }
}

/// Compares only ASCII: the other bytes are positions in the font.
fn has_text_of(drawn: &Buffer, content: &[u8]) -> bool {
    let mut cells = drawn.content.iter().zip(content);
    cells.all(|(cell, byte)| !cell.symbol().is_ascii() || cell.symbol().as_bytes() == [*byte])
}
