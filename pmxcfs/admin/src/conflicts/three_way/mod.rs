//! Combines two edits of a file.
//!
//! | module | task |
//! |---|---|
//! | `outline` | reads a file of Proxmox VE as sections and keys |
//! | `sections` | combines two edits of such a file, key by key |
//! | `sets` | compares and combines its lists of nodes and content types |
//! | `lines` | combines two edits of any other text |
//!
//! Invariant: an edit lands in the section in which it was made, or nothing is proposed.

mod lines;
mod outline;
mod sections;
mod sets;
#[cfg(test)]
mod tests;

use anyhow::{Context as _, Result};

use self::outline::{Item, Syntax};

const SAME_LINES: &str = "both sides have changed the same lines, or lines next to each other";

/// The text with both edits. Fails with the reason why there is none.
pub(super) fn merge(path: &[u8], texts: [&[u8]; 3]) -> Result<Vec<u8>> {
    let [base, ours, theirs] = texts.map(has_crlf);
    let (merged, has_crlf) = match Syntax::of(path, &texts) {
        Some(syntax) => {
            let texts = texts.map(with_plain_ends);
            (
                merge_known(syntax, texts.each_ref().map(Vec::as_slice))?,
                ours,
            )
        }
        None if texts.into_iter().any(has_mixed_ends) => {
            return lines::merge(texts, |line| line).context(SAME_LINES);
        }
        // Other line ends may matter to the program that reads it, so they are one edit of the whole file.
        None => {
            let texts = texts.map(|text| with_ends(text, b"\r\n", b"\n"));
            let merged = lines::merge(texts.each_ref().map(Vec::as_slice), |line| line);
            (
                merged.context(SAME_LINES)?,
                if ours == base { theirs } else { ours },
            )
        }
    };
    Ok(match has_crlf {
        true => with_ends(&merged, b"\n", b"\r\n"),
        false => merged,
    })
}

fn merge_known(syntax: Syntax, texts: [&[u8]; 3]) -> Result<Vec<u8>> {
    let read = |text, side| {
        Item::parse(syntax, text).with_context(|| format!("cannot read the {side} version"))
    };
    let [base, ours, theirs] = texts;
    let (base, ours) = (read(base, "common")?, read(ours, "cluster's")?);
    let merged = sections::merge([&base, &ours, &read(theirs, "offline")?], "")?;
    if syntax == Syntax::Settings {
        // Without sections, the keys only reveal a clash that the lines do not show.
        return lines::merge(texts, <[u8]>::trim_ascii_end).context(SAME_LINES);
    }
    Ok(merged.text(syntax))
}

/// Whether a text has line ends, and all are CR LF.
fn has_crlf(text: &[u8]) -> bool {
    let mut ended = lines::split(text).filter(|line| line.ends_with(b"\n"));
    text.contains(&b'\n') && ended.all(|line| line.ends_with(b"\r\n"))
}

fn has_mixed_ends(text: &[u8]) -> bool {
    !has_crlf(text) && lines::split(text).any(|line| line.ends_with(b"\r\n"))
}

fn with_ends(text: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    let lines = lines::split(text).map(|line| match line.strip_suffix(old) {
        Some(line) => [line, new].concat(),
        None => line.to_vec(),
    });
    lines.flatten().collect()
}

/// Ends each line with LF, and empties blank ones: for Proxmox VE, only an empty line ends a section.
fn with_plain_ends(text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    for line in lines::split(text) {
        if !line.trim_ascii().is_empty() {
            let line = line.strip_suffix(b"\n").unwrap_or(line);
            plain.extend(line.strip_suffix(b"\r").unwrap_or(line));
        }
        plain.push(b'\n');
    }
    plain
}

/// The name of the section of each line; `None` if the file has no sections.
pub(super) fn section_names(path: &[u8], text: &[u8]) -> Option<Vec<String>> {
    let syntax = Syntax::of(path, &[text]).filter(|syntax| *syntax != Syntax::Settings)?;
    Some(Item::parse(syntax, text).ok()?.section_names())
}
