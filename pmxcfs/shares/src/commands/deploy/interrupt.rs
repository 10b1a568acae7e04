//! Says at a Ctrl-C whether the deploy continues.

use std::{sync::Mutex, thread};

use anyhow::{Context as _, Result};
use corosync_os::locks::Unpoisoned as _;
use nix::sys::signal::{SigSet, Signal, raise};

use crate::say;

/// What an interruption would mean at this moment.
static MEANING: Mutex<String> = Mutex::new(String::new());

pub(super) fn means(meaning: impl Into<String>) {
    *MEANING.lock().unpoisoned() = meaning.into();
}

/// Must be called before other threads start. The signal still ends the process.
pub(super) fn explain() -> Result<()> {
    means("nothing was deployed");
    let signals = SigSet::from(Signal::SIGINT);
    signals.thread_block()?;
    let run = move || {
        signals.wait()?;
        // The command takes no further step that would make this untrue.
        let meaning = MEANING.lock().unpoisoned();
        say(&format!("interrupted; {meaning}"));
        signals.thread_unblock()?;
        raise(Signal::SIGINT)
    };
    let thread = thread::Builder::new().name("interrupt".to_owned());
    thread.spawn(run).map(drop).context("cannot start a thread")
}
