//! Input that the terminal does not show.

use std::io;

use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};

/// Disables the terminal's echo while it exists.
#[derive(Debug)]
pub struct Hidden {
    before: Termios,
}

impl Hidden {
    /// `None` if standard input is not a terminal.
    #[must_use]
    pub fn new() -> Option<Self> {
        let before = tcgetattr(io::stdin()).ok()?;
        let mut hidden = before.clone();
        hidden.local_flags.remove(LocalFlags::ECHO);
        tcsetattr(io::stdin(), SetArg::TCSAFLUSH, &hidden).ok()?;
        Some(Self { before })
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        // If this fails, there is nothing else to try.
        tcsetattr(io::stdin(), SetArg::TCSADRAIN, &self.before).ok();
    }
}
