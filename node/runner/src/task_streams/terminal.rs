//! Manages the pseudo-terminal of a task.

use std::io;
use std::os::fd::OwnedFd;

use pando_protocol::task_streams::WindowSize;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{InputModes, OptionalActions, Winsize, tcgetattr, tcsetattr, tcsetwinsize};
use tokio::net::unix::pipe::{Receiver, Sender};

/// Both sides of a new terminal.
pub(crate) struct Terminal {
    pub keyboard: Sender,
    pub screen: Receiver,
    pub window: Window,
    /// The three standard streams of the task.
    pub ends: Vec<OwnedFd>,
}

impl Terminal {
    pub fn open(size: WindowSize) -> io::Result<Self> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let window = Window(openpt(flags)?);
        unlockpt(&window.0)?;
        window.resize(size)?;
        rustix::io::ioctl_fionbio(&window.0, true)?;
        let end = ioctl_tiocgptpeer(&window.0, flags)?;
        // Backspace then removes a whole character.
        let mut modes = tcgetattr(&end)?;
        modes.input_modes |= InputModes::IUTF8;
        tcsetattr(&end, OptionalActions::Now, &modes)?;
        Ok(Self {
            keyboard: Sender::from_owned_fd_unchecked(window.0.try_clone()?)?,
            screen: Receiver::from_owned_fd_unchecked(window.0.try_clone()?)?,
            window,
            ends: vec![end.try_clone()?, end.try_clone()?, end],
        })
    }
}

/// A handle for the size of a terminal.
#[derive(Debug)]
pub(crate) struct Window(OwnedFd);

impl Window {
    /// The kernel tells the task about the new size with SIGWINCH.
    pub fn resize(&self, WindowSize { rows, columns }: WindowSize) -> io::Result<()> {
        Ok(tcsetwinsize(
            &self.0,
            Winsize {
                ws_row: rows,
                ws_col: columns,
                ws_xpixel: 0,
                ws_ypixel: 0,
            },
        )?)
    }
}
