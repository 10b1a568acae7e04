//! The protocol of the socket on which `pmxcfs stop-waiting` reaches the daemon. Each connection carries one request
//! and its answer.

use std::{
    io::{self, Read as _, Write as _},
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

use serde::{Deserialize, Serialize};

/// Name of the socket in the runtime directory.
pub const SOCKET: &str = "stop-waiting.sock";

/// A program that merely connects overrules nothing.
pub const REQUEST: [u8; 13] = *b"stop-waiting\n";

/// Time limit for the other end.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// What a request has found.
#[derive(Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// It has ended the wait for these nodes.
    Ended(Vec<String>),
    /// The node accepts changes.
    Writable,
    /// The node lacks votes, which no request changes.
    NoQuorum,
    /// The node has quorum, and will soon be writable or wait.
    Undecided,
    /// The node is read-only for this other reason.
    ReadOnly(String),
}

/// Asks the daemon to end its wait. `None` if no daemon that could wait is running.
///
/// # Errors
/// If the daemon does not answer in time.
pub fn ask(runtime_dir: &Path) -> io::Result<Option<Answer>> {
    use io::ErrorKind::{ConnectionRefused, NotFound};
    let mut stream = match UnixStream::connect(runtime_dir.join(SOCKET)) {
        Err(error) if matches!(error.kind(), NotFound | ConnectionRefused) => return Ok(None),
        connected => connected?,
    };
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(&REQUEST)?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    Ok(Some(serde_json::from_slice(&answer)?))
}
