//! Prints the difference between two texts.

use std::{
    io::{self, IsTerminal as _, Write},
    time::Duration,
};

use anyhow::Result;
use corosync_os::text;
use pmxcfs_client::clock;
use similar::{Algorithm, ChangeTag, TextDiff, capture_diff_slices_deadline};

/// After this time, a diff of large files may be longer than necessary.
const DIFF_TIME: Duration = Duration::from_secs(2);
/// Unchanged lines around a change.
const CONTEXT: usize = 3;

/// Prints a unified diff; each side is a name and a text.
pub(super) fn print(old: (&str, &[u8]), new: (&str, &[u8]), out: &mut dyn Write) -> Result<()> {
    let diff = TextDiff::configure()
        .timeout(DIFF_TIME)
        .diff_lines(old.1, new.1);
    let mut text = Vec::new();
    let mut unified = diff.unified_diff();
    unified.header(old.0, new.0).to_writer(&mut text)?;
    write(text, out)
}

/// A line of a diff.
struct Row<'a> {
    tag: ChangeTag,
    section: &'a str,
    line: &'a [u8],
    /// How many lines of each text precede it.
    after: [usize; 2],
}

/// Like [`print()`], but each hunk stays within one section, and names it. `sections` has the name for each line.
pub(super) fn print_by_section(
    old: (&str, &[u8]),
    new: (&str, &[u8]),
    sections: [&[String]; 2],
    out: &mut dyn Write,
) -> Result<()> {
    // Equal lines of different sections must not be taken for one.
    let [before, after] = [(old.1, sections[0]), (new.1, sections[1])].map(|(text, names)| {
        let lines = text.split_inclusive(|byte| *byte == b'\n');
        Vec::from_iter(names.iter().map(String::as_str).zip(lines))
    });
    let deadline = Some(clock::monotonic() + DIFF_TIME);
    let steps = capture_diff_slices_deadline(Algorithm::Myers, &before, &after, deadline);
    let (mut rows, mut counts) = (Vec::new(), [0; 2]);
    for change in steps.iter().flat_map(|it| it.iter_changes(&before, &after)) {
        let (tag, (section, line)) = (change.tag(), change.value());
        rows.push(Row {
            tag,
            section,
            line,
            after: counts,
        });
        counts[0] += usize::from(tag != ChangeTag::Insert);
        counts[1] += usize::from(tag != ChangeTag::Delete);
    }
    let mut text = format!("--- {}\n+++ {}\n", old.0, new.0).into_bytes();
    for section in rows.chunk_by(|one, other| one.section == other.section) {
        let changed = (0..section.len()).filter(|at| section[*at].tag != ChangeTag::Equal);
        for near in Vec::from_iter(changed).chunk_by(|one, next| next - one <= 2 * CONTEXT + 1) {
            let end = section.len().min(near[near.len() - 1] + CONTEXT + 1);
            add_hunk(&section[near[0].saturating_sub(CONTEXT)..end], &mut text);
        }
    }
    write(text, out)
}

fn add_hunk(rows: &[Row<'_>], text: &mut Vec<u8>) {
    let range = |side: usize, other| {
        let start = rows[0].after[side];
        match rows.iter().filter(|row| row.tag != other).count() {
            0 => format!("{start},0"),
            1 => format!("{}", start + 1),
            count => format!("{},{count}", start + 1),
        }
    };
    let (old, new) = (range(0, ChangeTag::Insert), range(1, ChangeTag::Delete));
    text.extend(format!("@@ -{old} +{new} @@ {}\n", rows[0].section).bytes());
    for row in rows {
        text.extend(row.tag.to_string().bytes());
        text.extend(row.line);
        if !row.line.ends_with(b"\n") {
            text.extend(b"\n\\ No newline at end of file\n");
        }
    }
}

fn write(mut text: Vec<u8>, out: &mut dyn Write) -> Result<()> {
    if io::stdout().is_terminal() {
        text = text::printable(&String::from_utf8_lossy(&text))
            .into_owned()
            .into_bytes();
    }
    Ok(out.write_all(&text)?)
}
