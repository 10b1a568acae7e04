//! The differences that are deliberate. `tests/proxmox/accepted.txt` has them, each with its row of `compatibility.md`.

use std::fs;

use anyhow::{Context, Result, ensure};

use super::results::Pair;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const LIST: &str = "tests/proxmox/accepted.txt";
const PAGE: &str = "docs/internals/compatibility.md";

#[derive(Debug)]
pub(super) struct Accepted(Vec<Entry>);

#[derive(Debug)]
struct Entry {
    /// The first cell of its row.
    row: String,
    /// Patterns for the name of the result and its two values.
    result: String,
    original: String,
    ours: String,
}

impl Accepted {
    pub(super) fn read() -> Result<Self> {
        let read = |file: &'static str| fs::read_to_string(format!("{ROOT}/{file}")).context(file);
        Self::parse(&read(LIST)?, &read(PAGE)?).context(LIST)
    }

    pub(super) fn parse(list: &str, page: &str) -> Result<Self> {
        let rows = page.lines().filter_map(|line| line.strip_prefix("| "));
        let rows = Vec::from_iter(rows.filter_map(|line| Some(line.split_once(" | ")?.0)));
        let lines = list.lines().map(str::trim);
        let mut lines = lines
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .peekable();
        let mut entries = Vec::new();
        while lines.peek().is_some() {
            let mut field = |name: &str| {
                let line = lines.next().unwrap_or_default();
                let value = line.strip_prefix(name).map(|it| it.trim().to_owned());
                value.with_context(|| format!("expected '{name}', but found '{line}'"))
            };
            let entry = Entry {
                row: field("row:")?,
                result: field("result:")?,
                original: field("original:")?,
                ours: field("ours:")?,
            };
            ensure!(
                rows.contains(&entry.row.as_str()),
                "no row of {PAGE} begins with the cell '{}': correct the entry, or remove it if the difference is gone",
                entry.row
            );
            entries.push(entry);
        }
        Ok(Self(entries))
    }

    /// The row that lists this difference.
    pub(super) fn row_of(&self, pair: &Pair<'_>) -> Option<&str> {
        let fits = |entry: &&Entry| {
            matches(&entry.result, pair.what)
                && matches(&entry.original, pair.original)
                && matches(&entry.ours, pair.ours)
        };
        self.0.iter().find(fits).map(|entry| entry.row.as_str())
    }
}

/// Whether a pattern covers all of a text. `*` matches any characters.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    text.strip_prefix(start).is_some_and(|text| {
        let mut tails = (0..=text.len()).filter_map(|at| text.get(at..));
        tails.any(|tail| matches(rest, tail))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: &str = "# why\nrow: is slow\nresult: time of * calls\noriginal: 2\nours: 1*\n";

    #[test]
    fn each_accepted_difference_has_its_row() {
        assert!(!Accepted::read().unwrap().0.is_empty());
    }

    #[test]
    fn entry_without_its_row_or_a_field_is_refused() {
        let error = |list, page| Accepted::parse(list, page).unwrap_err().to_string();
        for page in ["| is slower | is fast |", "| a | is slow |", "is slow"] {
            assert!(error(ENTRY, page).contains("the cell 'is slow'"));
        }
        assert!(error("row: is slow\nours: 1", "").contains("expected 'result:'"));
    }

    #[test]
    fn entry_accepts_only_its_own_values() {
        let accepted = Accepted::parse(ENTRY, "| is slow | is fast |").unwrap();
        let row = |what, original, ours| {
            accepted.row_of(&Pair {
                what,
                original,
                ours,
            })
        };
        assert_eq!(row("time of ten calls", "2", "1.5"), Some("is slow"));
        assert_eq!(row("time of ten calls", "2", "3"), None);
        assert_eq!(row("time of ten calls", "22", "1"), None);
        assert_eq!(row("time of ten calls again", "2", "1"), None);
    }
}
