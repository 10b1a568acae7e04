//! Prints the difference between two texts.

use std::{
    io::{self, IsTerminal as _, Write},
    time::Duration,
};

use anyhow::Result;
use corosync_os::text;
use similar::TextDiff;

/// After this time, a diff of large files may be longer than necessary.
const DIFF_TIME: Duration = Duration::from_secs(2);

/// Prints a unified diff; each side is a name and a text.
pub(super) fn print(old: (&str, &[u8]), new: (&str, &[u8]), out: &mut dyn Write) -> Result<()> {
    let diff = TextDiff::configure()
        .timeout(DIFF_TIME)
        .diff_lines(old.1, new.1);
    let mut text = Vec::new();
    let mut unified = diff.unified_diff();
    unified.header(old.0, new.0).to_writer(&mut text)?;
    if io::stdout().is_terminal() {
        text = text::printable(&String::from_utf8_lossy(&text))
            .into_owned()
            .into_bytes();
    }
    Ok(out.write_all(&text)?)
}
