//! Calls `systemctl`, always with a time limit.

use std::{
    os::fd::AsFd as _,
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use nix::poll::{PollFd, PollFlags, poll};
use pmxcfs_client::clock;

/// The limit for a request that starts no job.
pub(super) const PROMPT: Duration = Duration::from_secs(30);
/// How often a caller that waits gets to do something.
const TICK_MS: u8 = 10;
/// So many characters of a program's output are kept, from its end.
const OUTPUT_MAX: usize = 1000;

/// Returns the output, which must fit into a pipe.
pub(super) fn systemctl(args: &[&str], limit: Duration) -> Result<String> {
    systemctl_while(args, limit, || {})
}

/// Like [`systemctl`], and calls `meanwhile` while it waits. After the time limit, systemd's job may still run.
pub(super) fn systemctl_while(
    args: &[&str],
    limit: Duration,
    meanwhile: impl Fn(),
) -> Result<String> {
    let mut command = Command::new("systemctl");
    command.args(args).env_remove("NOTIFY_SOCKET");
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().context("cannot run 'systemctl'")?;
    let start = clock::monotonic();
    while !exits_soon(&child) {
        if clock::monotonic() - start >= limit {
            child.kill()?;
            child.wait()?;
            bail!("systemctl has not returned within {} s", limit.as_secs());
        }
        meanwhile();
    }
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{}", end_of(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Waits for at most one tick. A program has exited once its output is closed, which `poll` reports unasked.
fn exits_soon(child: &Child) -> bool {
    child.stdout.as_ref().is_none_or(|output| {
        let mut closed = [PollFd::new(output.as_fd(), PollFlags::empty())];
        poll(&mut closed, TICK_MS) == Ok(1)
    })
}

/// The end of a program's output, in one line.
pub(super) fn end_of(output: &[u8]) -> String {
    let line = Vec::from_iter(String::from_utf8_lossy(output).split_whitespace()).join(" ");
    match line.char_indices().nth_back(OUTPUT_MAX) {
        Some((cut, _)) => format!("...{}", &line[cut..]),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_output_keeps_its_end() {
        assert_eq!(end_of(b"one\n  two\n"), "one two");
        let end = end_of(format!("{}\nerror\n", "ä".repeat(5000)).as_bytes());
        assert!(end.starts_with("...ä") && end.ends_with("ä error"), "{end}");
        assert!(end.chars().count() < OUTPUT_MAX + 10);
    }
}
