//! Moves a daemon to the background with a single fork, before any thread exists. All daemons of
//! this workspace use it.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};

use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{Pid, dup2_stderr, dup2_stdin, dup2_stdout, pipe, setsid};

use crate::sys;

/// Reports the result of the startup to the parent process.
#[derive(Debug)]
pub struct Parent(Option<File>);

impl Parent {
    /// For a daemon that stays in the foreground.
    #[must_use]
    pub fn none() -> Self {
        Self(None)
    }

    /// Signals that the daemon is serving, so the parent can exit, and detaches from the terminal.
    ///
    /// # Errors
    /// If `/dev/null` cannot be opened.
    pub fn ready(&mut self) -> io::Result<()> {
        let Some(mut pipe) = self.0.take() else {
            return Ok(());
        };
        let null = OpenOptions::new()
            .read(true)
            .write(true)
            .open("/dev/null")?;
        dup2_stdin(&null)?;
        dup2_stdout(&null)?;
        dup2_stderr(&null)?;
        // The daemon continues even if the parent was killed.
        pipe.write_all(b"1").ok();
        Ok(())
    }
}

/// The role of this process after the fork.
#[derive(Debug)]
pub enum Side {
    /// The original process, which must exit with this code.
    Parent(u8),
    /// The daemon.
    Daemon(Parent),
}

/// Forks; the parent waits until the daemon is ready or has exited. The parent's exit code is 0, or
/// the daemon's, or `failed` if the daemon has none.
///
/// # Errors
/// If the process or the pipe cannot be created.
///
/// # Panics
/// If the process has more than one thread.
pub fn detach(failed: u8) -> io::Result<Side> {
    let threads = std::fs::read_dir("/proc/self/task").map_or(1, Iterator::count);
    assert_eq!(threads, 1, "a fork copies one thread only");
    let (reader, writer) = pipe()?;
    match sys::fork()? {
        Some(child) => {
            drop(writer);
            let ready = File::from(reader).read_exact(&mut [0]).is_ok();
            Ok(Side::Parent(if ready {
                0
            } else {
                exit_code(child).unwrap_or(failed)
            }))
        }
        None => {
            drop(reader);
            setsid()?;
            Ok(Side::Daemon(Parent(Some(File::from(writer)))))
        }
    }
}

fn exit_code(child: Pid) -> Option<u8> {
    match waitpid(child, None) {
        Ok(WaitStatus::Exited(_, code)) => u8::try_from(code).ok(),
        _ => None,
    }
}
