//! Calls `systemctl`, and makes one line of what it says about a failure.

use std::{io, time::Duration};

use anyhow::{Context as _, Result, ensure};
pub(crate) use pmxcfs_client::systemctl::PROMPT;
use pmxcfs_client::systemctl::Systemctl;

/// So many characters of a program's output are kept, from its end.
const OUTPUT_MAX: usize = 1000;

/// Returns the output.
pub(crate) fn systemctl(args: &[&str], limit: Duration) -> Result<String> {
    systemctl_while(args, limit, || {})
}

/// Like [`systemctl`], and calls `meanwhile` while it waits. After the time limit, systemd's job may still run.
pub(crate) fn systemctl_while(
    args: &[&str],
    limit: Duration,
    meanwhile: impl Fn(),
) -> Result<String> {
    let output = match Systemctl::new(args, limit).output_while(meanwhile) {
        Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(error.into()),
        output => output.context("cannot run 'systemctl'")?,
    };
    ensure!(output.status.success(), "{}", end_of(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The end of a program's output, in one line.
pub(crate) fn end_of(output: &[u8]) -> String {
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
