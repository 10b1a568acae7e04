//! Combines two edits of a file.
//!
//! | module | task |
//! |---|---|
//! | `outline` | reads a file of Proxmox VE as sections and keys |
//! | `sections` | combines two edits of such a file, key by key |
//! | `lines` | combines two edits of any other text |
//!
//! Invariant: an edit lands in the section in which it was made, or nothing is proposed.

mod lines;
mod outline;
mod sections;
#[cfg(test)]
mod tests;

use anyhow::{Context as _, Result};

use self::outline::{Item, Syntax};

const SAME_LINES: &str = "both sides have changed the same lines, or lines next to each other";

/// The text with both edits. Fails with the reason why there is none.
pub(super) fn merge(path: &[u8], texts: [&[u8]; 3]) -> Result<Vec<u8>> {
    let Some(syntax) = Syntax::of(path) else {
        return lines::merge(texts).context(SAME_LINES);
    };
    let read = |text, side| {
        Item::parse(syntax, text).with_context(|| format!("cannot read the {side} version"))
    };
    let [base, ours, theirs] = texts;
    let (base, ours) = (read(base, "common")?, read(ours, "cluster's")?);
    let merged = sections::merge([&base, &ours, &read(theirs, "offline")?], "")?;
    if syntax == Syntax::Settings {
        // Without sections, the keys only reveal a clash that the lines do not show.
        return lines::merge(texts).context(SAME_LINES);
    }
    Ok(merged.text(syntax))
}

/// The name of the section of each line; `None` if the file has no sections.
pub(super) fn section_names(path: &[u8], text: &[u8]) -> Option<Vec<String>> {
    let syntax = Syntax::of(path).filter(|syntax| *syntax != Syntax::Settings)?;
    Some(Item::parse(syntax, text).ok()?.section_names())
}
