//! The terminal's alternate screen, for a page that is redrawn in place. Dropping it restores the terminal.

use std::io::{self, IsTerminal};

use crate::{
    commands::tasks::attach::terminal::{RawMode, size},
    output::{Line, ScreenSize, write_now},
};

/// Alternate screen on, cursor off, line wrapping off.
const ENTER: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &[u8] = b"\x1b[?7h\x1b[?25h\x1b[?1049l";

pub(super) struct Screen {
    /// Restores the terminal's mode when it is dropped, after `Screen::drop`.
    _raw: RawMode,
}

impl Screen {
    /// Returns `None` if standard input or output is not a terminal.
    pub(super) fn begin() -> io::Result<Option<Screen>> {
        if !io::stdout().is_terminal() {
            return Ok(None);
        }
        let Some(raw) = RawMode::begin() else { return Ok(None) };
        let screen = Screen { _raw: raw };
        write_now(io::stdout(), ENTER)?;
        Ok(Some(screen))
    }

    pub(super) fn space(&self) -> ScreenSize {
        let size = size();
        ScreenSize { columns: size.columns.into(), rows: size.rows.into() }
    }

    /// Writes all lines at once, so that the screen does not flicker.
    pub(super) fn draw(&self, lines: &[Line]) -> io::Result<()> {
        let shown = |line: &Line| {
            let (on, off) = if line.head { ("\x1b[1m", "\x1b[0m") } else { ("", "") };
            format!("{on}{}{off}\x1b[K", line.text)
        };
        let lines: Vec<String> = lines.iter().take(self.space().rows).map(shown).collect();
        write_now(io::stdout(), format!("\x1b[H{}\x1b[J", lines.join("\r\n")).as_bytes())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = write_now(io::stdout(), LEAVE);
    }
}
