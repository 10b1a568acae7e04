//! What the commands of `pmxcfs` say on standard error.

use std::io;

use corosync_os::{cli::Waiting, text};

/// The exit code of a command or daemon that has failed.
pub const EXIT_FAILURE: u8 = 255;

/// Reports an error, and returns its exit code.
#[must_use]
pub fn fail(error: &anyhow::Error) -> u8 {
    // If standard error cannot be written, there is no other place to report it.
    text::write(&mut io::stderr(), &format!("pmxcfs: {error:#}\n")).ok();
    EXIT_FAILURE
}

/// Prints "waiting for `what`..." on standard error, unless the result is dropped within two seconds.
pub fn waiting(what: &str) -> Waiting {
    Waiting::begin(what, |line| {
        text::write(&mut io::stderr(), &format!("pmxcfs: {line}\n")).ok();
    })
}
