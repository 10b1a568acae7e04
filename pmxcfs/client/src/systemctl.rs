//! Runs `systemctl`, always with a time limit. The other crates call it only through this module.

use std::{
    ffi::OsStr,
    fmt,
    fs::File,
    io::{self, Read as _},
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::process::CommandExt as _,
    },
    process::{Child, Command, Output, Stdio},
    time::Duration,
};

use corosync_os::text::ShellCommand;
use nix::poll::{PollFd, PollFlags, poll};

use crate::clock;

/// The limit for a request that waits for no job.
pub const PROMPT: Duration = Duration::from_secs(30);
/// The limit for a job that has none of its own. A unit may take long to stop, so this only ends a wait that is endless.
pub const PATIENT: Duration = Duration::from_secs(3600);
/// How often a caller that waits gets to do something.
const TICK_MS: u8 = 10;
/// For each of the two streams.
const OUTPUT_MAX: usize = 16 << 20;

/// One call of `systemctl`. It is displayed as its command line.
#[derive(Debug)]
pub struct Systemctl {
    command: Command,
    shown: ShellCommand,
    limit: Duration,
}

impl Systemctl {
    /// A call with these arguments, which is ended after `limit`. The job in systemd may still run then.
    pub fn new(args: impl IntoIterator<Item = impl AsRef<OsStr>>, limit: Duration) -> Self {
        let (mut command, mut shown) = (Command::new("systemctl"), ShellCommand::new("systemctl"));
        for arg in args {
            shown = shown.arg(&arg);
            command.arg(arg);
        }
        command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Self {
            command,
            shown,
            limit,
        }
    }

    /// Looks for the program in these directories, instead of those in the caller's `PATH`.
    #[must_use]
    pub fn found_in(mut self, path: &str) -> Self {
        self.command.env("PATH", path);
        self
    }

    /// Detaches it from the terminal's process group, so that Ctrl-C does not end it.
    #[must_use]
    pub fn apart(mut self) -> Self {
        self.command.process_group(0);
        self
    }

    /// Runs it, and returns its exit code and all that it has printed.
    ///
    /// # Errors
    /// If it cannot be started; of the kind `TimedOut` after the time limit.
    pub fn output(&mut self) -> io::Result<Output> {
        self.output_while(|| {})
    }

    /// Like [`Self::output`], and calls `meanwhile` while it waits.
    ///
    /// # Errors
    /// As for [`Self::output`].
    pub fn output_while(&mut self, meanwhile: impl Fn()) -> io::Result<Output> {
        let mut child = self.command.spawn()?;
        let printed = collect(&mut child, self.limit, meanwhile);
        if printed.is_err() {
            child.kill()?;
        }
        let status = child.wait()?;
        let [stdout, stderr] = printed?;
        Ok(Output {
            status,
            stdout,
            stderr,
        })
    }
}

impl fmt::Display for Systemctl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shown.fmt(formatter)
    }
}

/// Reads both streams until they are closed, which shows that the program has exited.
fn collect(child: &mut Child, limit: Duration, meanwhile: impl Fn()) -> io::Result<[Vec<u8>; 2]> {
    let pipes = [
        child.stdout.take().map(OwnedFd::from),
        child.stderr.take().map(OwnedFd::from),
    ];
    let mut pipes = pipes.map(|pipe| pipe.map(File::from));
    let (start, mut printed) = (clock::monotonic(), [Vec::new(), Vec::new()]);
    while pipes.iter().any(Option::is_some) {
        if clock::monotonic() - start >= limit {
            let why = format!("systemctl has not returned within {} s", limit.as_secs());
            return Err(io::Error::new(io::ErrorKind::TimedOut, why));
        }
        if !is_ready(pipes.iter().flatten(), TICK_MS) {
            meanwhile();
        }
        for (pipe, printed) in pipes.iter_mut().zip(&mut printed) {
            if !is_ready(pipe.iter(), 0) {
                continue;
            }
            let mut buffer = [0; 8192];
            match pipe
                .as_ref()
                .map_or(Ok(0), |mut pipe| pipe.read(&mut buffer))?
            {
                0 => *pipe = None,
                count if printed.len() < OUTPUT_MAX => printed.extend(&buffer[..count]),
                _ => return Err(io::Error::other("systemctl prints without end")),
            }
        }
    }
    Ok(printed)
}

/// Whether one of the pipes has data, or was closed.
fn is_ready<'a>(pipes: impl Iterator<Item = &'a File>, within_ms: u8) -> bool {
    let mut pipes = Vec::from_iter(pipes.map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLIN)));
    poll(&mut pipes, within_ms).is_ok_and(|ready| ready > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_script(script: &str, limit: Duration) -> io::Result<Output> {
        let mut call = Systemctl::new([""; 0], limit);
        call.command = Command::new("sh");
        call.command.args(["-c", script]);
        call.command.stdout(Stdio::piped()).stderr(Stdio::piped());
        call.output()
    }

    #[test]
    fn output_may_be_larger_than_a_pipe() {
        let script = "head -c 200000 /dev/zero >&2; head -c 100000 /dev/zero; exit 3";
        let output = with_script(script, PROMPT).unwrap();
        let found = (
            output.status.code(),
            output.stdout.len(),
            output.stderr.len(),
        );
        assert_eq!(found, (Some(3), 100_000, 200_000));
    }

    #[test]
    fn call_ends_at_its_limit() {
        let error = with_script("exec sleep 600", Duration::from_millis(20)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
