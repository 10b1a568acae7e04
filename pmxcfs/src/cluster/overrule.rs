//! The socket on which `pmxcfs stop-waiting` reaches the daemon.
//!
//! The mount and `pve2` would reach other daemons too, and others than root. Each connection carries one request and
//! its answer. The daemon remembers no request, so a command that is interrupted has no later effect.

use std::{
    fs::{self, Permissions},
    io::{self, Read as _, Write as _},
    os::unix::{
        fs::PermissionsExt as _,
        net::{UnixListener, UnixStream},
    },
    path::Path,
    sync::Weak,
    thread,
    time::Duration,
};

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use serde::{Deserialize, Serialize};

use super::Shared;
use crate::{
    clock,
    dcdb::commit::{Committer, Now},
};

/// Name of the socket in the runtime directory.
const SOCKET: &str = "stop-waiting.sock";
/// A program that merely connects overrules nothing.
const REQUEST: [u8; 13] = *b"stop-waiting\n";
/// Time limit for the other end.
const TIMEOUT: Duration = Duration::from_secs(20);

/// What a request has found.
#[derive(Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    /// It has ended the wait for these nodes.
    Ended(Vec<String>),
    Writable,
    NoQuorum,
    /// The node has quorum, and will soon be writable or wait.
    Undecided,
    /// The node is read-only for this other reason.
    ReadOnly(String),
}

fn overrule(committer: &mut Committer, now: Now) -> Answer {
    let summary = committer.summary();
    if committer.stop_waiting(now) {
        return Answer::Ended(summary.waits_for);
    }
    let trouble = summary.read_only.filter(|_| summary.waits_for.is_empty());
    match summary.refused.or(trouble) {
        Some(why) => Answer::ReadOnly(why),
        None if summary.is_writable => Answer::Writable,
        None if committer.has_reported_quorum() => Answer::Undecided,
        None => Answer::NoQuorum,
    }
}

/// Starts to answer root, in a thread.
pub(super) fn serve(runtime_dir: &Path, shared: Weak<Shared>) -> io::Result<()> {
    let socket = runtime_dir.join(SOCKET);
    // Left by the last daemon; there is only one for a runtime directory.
    fs::remove_file(&socket).ok();
    let listener = UnixListener::bind(&socket)?;
    fs::set_permissions(&socket, Permissions::from_mode(0o600))?;
    let run = move || {
        loop {
            if let Err(error) = listener.accept().and_then(|it| answer(it.0, &shared)) {
                tracing::warn!("cannot answer 'pmxcfs stop-waiting': {error}");
                // The error may last, as when descriptors have run out.
                clock::pause(Duration::from_secs(1));
            }
        }
    };
    let thread = thread::Builder::new().name("overrule".into());
    thread.spawn(run).map(drop)
}

fn answer(mut stream: UnixStream, shared: &Weak<Shared>) -> io::Result<()> {
    if getsockopt(&stream, PeerCredentials)?.uid() != 0 {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut request = [0; REQUEST.len()];
    stream.read_exact(&mut request)?;
    if request != REQUEST {
        return Err(io::ErrorKind::InvalidData.into());
    }
    // A daemon that was paused finds requests whose commands have given up. Writing to them fails.
    stream.write_all(b" ")?;
    let shared = shared.upgrade().ok_or(io::ErrorKind::NotConnected)?;
    let answer = shared.drive(|core, now| overrule(&mut core.committer, now));
    // It reports the new state.
    shared.wake();
    stream.write_all(&serde_json::to_vec(&answer)?)
}

/// Asks the daemon to end its wait. `None` if no daemon that could wait is running.
pub(crate) fn ask(runtime_dir: &Path) -> io::Result<Option<Answer>> {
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
