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
use pmxcfs_client::clock;
use pmxcfs_client::stop_waiting::{Answer, REQUEST, SOCKET, TIMEOUT};
use pmxcfs_core::dcdb::commit::{Committer, Now};

use super::Shared;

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
