//! What Proxmox VE's reader of the file fails on.
//!
//! That reader ignores lines. It drops everything after `#`, splits the rest at white space, and expects
//! `NAME {`, `KEY: VALUE` and `}` as separate words.

use std::collections::BTreeMap;

use crate::config::error::Place;

/// Only these sections may be repeated.
const LISTS: [&str; 2] = ["node", "interface"];
/// After parsing, the reader looks into these.
const NEEDED: [&str; 4] = ["totem", "nodelist", "node", "interface"];

const WORDS: &str = "write 'name {' and 'key: value' with these blanks, and one word as the value";
const TWICE: &str = "merge the sections of this name, and remove any key of that name";
const SECTION: &str = "write 'name {', without a colon";

/// The first fault, and how to fix it.
pub(super) fn fault(text: &str) -> Option<(Place, &'static str)> {
    let mut words = words(text).peekable();
    // For each open section: its names so far, and whether they are lists.
    let mut open = vec![BTreeMap::new()];
    // The reader stumbles over the word that follows a fault, so blame the first line that it misreads.
    let mut misread = None;
    while let Some((line, word)) = words.next() {
        let mut fail = |hint| Some((place(text, misread.take().unwrap_or(line)), hint));
        let name = word.strip_suffix(':');
        if words.next_if(|(_, next)| *next == "{").is_some() {
            let is_list = LISTS.contains(&word);
            if name.is_some_and(|name| NEEDED.contains(&name)) {
                return fail(SECTION);
            }
            if open
                .last_mut()?
                .insert(word, is_list)
                .is_some_and(|was_list| !was_list)
            {
                return fail(TWICE);
            }
            open.push(BTreeMap::new());
        } else if word == "}" {
            open.pop();
            if open.is_empty() {
                return fail(WORDS);
            }
        } else {
            let Some((name, (value_line, _))) = name.zip(words.next()) else {
                return fail(WORDS);
            };
            if NEEDED.contains(&name) && open.len() <= 2 {
                return fail(SECTION);
            }
            misread = misread.or((value_line != line).then_some(line));
            open.last_mut()?.insert(name, false);
        }
    }
    // It does not fail, but has taken the next line for a value.
    misread.map(|line| (place(text, line), WORDS))
}

/// The words, each with the index of its line.
fn words(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.split('\n').enumerate().flat_map(|(index, line)| {
        let settings = line.split('#').next().unwrap_or_default();
        let words = settings.split(|c: char| c.is_ascii_whitespace() || c == '\x0b');
        words
            .filter(|word| !word.is_empty())
            .map(move |word| (index, word))
    })
}

fn place(text: &str, index: usize) -> Place {
    let line = text.split('\n').nth(index).unwrap_or_default();
    Place {
        line: index + 1,
        column: line.len() - line.trim_start().len() + 1,
        text: line.trim_end().to_owned(),
    }
}
