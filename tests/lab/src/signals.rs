//! The end of a command that has something to finish after a signal.

use std::time::Duration;
use std::{process, thread};

use anyhow::Result;
use nix::sys::signal::{SigSet, Signal};

use crate::wait::rest;

/// Exit status of a program that a signal has interrupted.
pub const INTERRUPTED: u8 = 130;
/// Time limit for a clean end, which never comes while a call waits for a daemon that hangs.
const GRACE: Duration = Duration::from_secs(10);

/// Calls `stop` at the first signal. At the second, or ten seconds later, the program exits; the next
/// lab then removes the files of this one. Call it before any thread is started.
pub fn stop_on_signal(stop: impl FnOnce() + Send + 'static) -> Result<()> {
    let signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM]);
    signals.thread_block()?;
    thread::spawn(move || -> nix::Result<()> {
        signals.wait()?;
        stop();
        thread::spawn(|| {
            rest(GRACE);
            process::exit(INTERRUPTED.into())
        });
        signals.wait()?;
        process::exit(INTERRUPTED.into())
    });
    Ok(())
}
