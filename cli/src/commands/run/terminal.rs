//! Connects the user's terminal to a task.

use std::io::{self, IsTerminal};

use pando_protocol::task_streams::WindowSize;

use super::input::is_in_background;

/// The size of the caller's terminal. It is `None` unless a task could use it for both input and output.
pub fn size() -> Option<WindowSize> {
    if !io::stdin().is_terminal() || is_in_background() {
        return None;
    }
    let (rows, columns) = crate::terminal::size()?;
    Some(WindowSize {
        rows: rows.try_into().ok()?,
        columns: columns.try_into().ok()?,
    })
}

/// While this exists, all keys are input, even Ctrl-C.
pub struct RawMode(());

impl RawMode {
    pub fn enter() -> io::Result<Self> {
        crossterm::terminal::enable_raw_mode().map(Self)
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        _ = crossterm::terminal::disable_raw_mode();
    }
}
