//! Removes the temporary files of a command that is interrupted or killed. They hold secrets.
//!
//! Another process does it, after this one has ended: a signal handler would remove files that the
//! command is still reading, and nothing handles `SIGKILL`.

use std::{
    io::{self, Write as _},
    os::unix::{ffi::OsStrExt as _, process::CommandExt as _},
    path::{self, Path},
    process::{Child, Command, Stdio},
    sync::Mutex,
};

use corosync_os::locks::Unpoisoned as _;

enum State {
    Off,
    On(Option<Child>),
}

static STATE: Mutex<State> = Mutex::new(State::Off);

/// While this exists, [`add`] has an effect.
#[derive(Debug)]
pub struct Sweeper(());

impl Sweeper {
    /// Begins to note temporary files. The process that removes them starts with the first one.
    pub fn start() -> Self {
        *STATE.lock().unpoisoned() = State::On(None);
        Self(())
    }
}

impl Drop for Sweeper {
    /// The command has ended in order, and has removed its files itself.
    fn drop(&mut self) {
        let state = std::mem::replace(&mut *STATE.lock().unpoisoned(), State::Off);
        if let State::On(Some(mut child)) = state {
            child.kill().and_then(|()| child.wait()).ok();
        }
    }
}

/// Registers a file or directory that has just been created under a random name. If that fails, it is
/// still private.
pub fn add(path: &Path) {
    if let State::On(child) = &mut *STATE.lock().unpoisoned() {
        send(child, path).ok();
    }
}

fn send(child: &mut Option<Child>, path: &Path) -> io::Result<()> {
    if child.is_none() {
        // It collects names until its input ends. In its own group, Ctrl-C does not reach it.
        let mut xargs = Command::new("xargs");
        xargs.args(["-0r", "rm", "-rf", "--"]).process_group(0);
        xargs.stdout(Stdio::null()).stderr(Stdio::null());
        *child = Some(xargs.stdin(Stdio::piped()).current_dir("/").spawn()?);
    }
    // One write to a pipe is atomic up to this size, and a part of a path would name its parent.
    let name = [path::absolute(path)?.as_os_str().as_bytes(), b"\0"].concat();
    match child.as_mut().and_then(|child| child.stdin.as_mut()) {
        Some(input) if name.len() <= libc::PIPE_BUF => input.write_all(&name),
        _ => Ok(()),
    }
}
