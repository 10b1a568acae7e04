//! The lines of an `authorized_keys` file, and what a new version of the file changes. `pvecm` uses this too.
//!
//! Invariant: every line with which sshd lets a key log in is parsed, and all spellings of a key are equal. A line
//! with an unknown key type or option counts too, since a newer sshd may accept it.
//!
//! Lines are bytes, as comments may use any encoding.

mod access;
mod key;

use std::collections::{BTreeMap, BTreeSet};

use pmxcfs_core::memdb::printable;

use self::access::Access;
pub use self::key::Key;

/// A line of `authorized_keys` or of a public key file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// Options that restrict the key; may be empty.
    pub options: &'a [u8],
    /// The key.
    pub key: Key,
    /// The rest of the line.
    pub comment: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Parses a line; returns nothing if it contains no key.
    #[must_use]
    pub fn parse(line: &'a [u8]) -> Option<Self> {
        // sshd reads a C string.
        let line = line.split(|byte| *byte == 0).next()?.trim_ascii();
        if line.starts_with(b"#") {
            return None;
        }
        let entry = |options, rest| {
            let (kind, rest) = split_word(rest);
            let until = |ends: &[u8]| {
                let (text, comment) = split_unquoted(rest, ends);
                Some(Self {
                    options,
                    key: Key::parse(kind, text)?,
                    comment: comment.trim_ascii_start(),
                })
            };
            // A carriage return may end the key, or be inside it.
            match until(b" \t\r") {
                Some(entry) if entry.key.is_whole() => Some(entry),
                short => until(b" \t").or(short),
            }
        };
        entry(b"", line).or_else(|| {
            let (options, rest) = split_unquoted(line, b" \t");
            entry(options, rest.trim_ascii_start())
        })
    }

    /// The fingerprint and the comment, for a message.
    #[must_use]
    pub fn name(&self) -> String {
        match self.comment {
            [] => self.key.fingerprint(),
            comment => format!("{} ({})", self.key.fingerprint(), printable(comment)),
        }
    }
}

/// The entries of all lines that contain a key.
pub fn entries(text: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    text.split(|byte| *byte == b'\n').filter_map(Entry::parse)
}

/// Splits a line after the first word and the following blanks.
#[must_use]
pub fn split_word(line: &[u8]) -> (&[u8], &[u8]) {
    let end = line.iter().position(|byte| b" \t\r\n".contains(byte));
    let (word, rest) = line.split_at(end.unwrap_or(line.len()));
    (word, rest.trim_ascii_start())
}

/// Splits at the first of the `separators` outside quotes, and drops that byte.
fn split_unquoted<'a>(text: &'a [u8], separators: &[u8]) -> (&'a [u8], &'a [u8]) {
    let mut is_quoted = false;
    let mut bytes = text.iter().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'\\' if text.get(at + 1) == Some(&b'"') => drop(bytes.next()),
            b'"' => is_quoted = !is_quoted,
            _ if !is_quoted && separators.contains(byte) => {
                let (first, rest) = text.split_at(at);
                return (first, rest.get(1..).unwrap_or_default());
            }
            _ => {}
        }
    }
    (text, b"")
}

/// What the lines of each key permit, except for those lines that sshd never reaches.
fn permitted(text: &[u8]) -> BTreeMap<Key, Vec<Access<'_>>> {
    let mut all: BTreeMap<Key, Vec<Access<'_>>> = BTreeMap::new();
    for entry in entries(text) {
        let lines = all.entry(entry.key).or_default();
        if lines.last().is_none_or(Access::is_conditional) {
            lines.push(Access::new(entry.options));
        }
    }
    all
}

/// The keys that can do something with `text` that they cannot with `other`, and whether `other` has them at all.
#[must_use]
pub fn exceeding<'a>(text: &'a [u8], other: &[u8]) -> Vec<(Entry<'a>, bool)> {
    let (ours, theirs) = (permitted(text), permitted(other));
    let mut seen = BTreeSet::new();
    let judge = |entry: Entry<'a>| {
        let Some(limits) = theirs.get(&entry.key) else {
            return Some((entry, false));
        };
        let is_within = |line: &Access<'_>| limits.iter().any(|limit| limit.covers(line));
        (!ours.get(&entry.key)?.iter().all(is_within)).then_some((entry, true))
    };
    let first_lines = entries(text).filter(|entry| seen.insert(entry.key.clone()));
    first_lines.filter_map(judge).collect()
}

fn names(keys: Vec<(Entry<'_>, bool)>, if_in_both: &str) -> Option<String> {
    let name = |(entry, is_in_both): (Entry<'_>, bool)| {
        entry.name() + if is_in_both { if_in_both } else { "" }
    };
    let names: Vec<String> = keys.into_iter().map(name).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// Names the keys that get access, or more of it, if a file changes from `old` to `new`.
#[must_use]
pub fn gained(old: &[u8], new: &[u8]) -> Option<String> {
    names(exceeding(new, old), " with fewer restrictions")
}

/// Names the keys that lose their access, or some of it.
#[must_use]
pub fn lost(old: &[u8], new: &[u8]) -> Option<String> {
    names(exceeding(old, new), " through new restrictions")
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";
    const NAME: &str = "SHA256:ZkAslGjFiUHdGf/WUL8rQvkib4PTvQatUV0OUQSncCA (ann)";

    /// A line for each set of options; `|` separates them.
    fn file(options: &str) -> Vec<u8> {
        let lines = options.split('|').map(|it| format!("{it} {KEY} ann\n"));
        lines.collect::<String>().into_bytes()
    }

    #[test]
    fn keys_that_come_and_go_are_named() {
        assert_eq!(gained(&file("#"), &file("no-pty|")).unwrap(), NAME);
        assert_eq!(lost(&file(""), &file("#")).unwrap(), NAME);
        assert_eq!(gained(&file(""), &file("#")), None);
    }

    #[test]
    fn carriage_returns_hide_no_key() {
        for at in "ssh-ed25519 ".len()..=KEY.len() {
            let line = format!("{}\r{} ann", &KEY[..at], &KEY[at..]);
            assert_eq!(Entry::parse(line.as_bytes()).unwrap().name(), NAME, "{at}");
        }
        let line = format!("{KEY}\rAAAA");
        assert!(Entry::parse(line.as_bytes()).unwrap().key.text() == KEY);
    }

    #[test]
    fn fewer_restrictions_are_more_access() {
        for (old, new, is_more, is_less) in [
            ("", "", false, false),
            (r#"restrict,command="a, b""#, "", true, false),
            (r#"restrict,command="a""#, "restrict", true, false),
            (r#"command="a""#, r#"command="b""#, true, true),
            (
                r#"command="a",no-pty"#,
                r#"NO-PTY,Command="a""#,
                false,
                false,
            ),
            ("restrict", "restrict,pty", true, false),
            ("restrict", "pty,restrict", false, false),
            ("no-pty", "restrict", false, true),
            ("", r#"from="10.0.0.1""#, false, true),
            (
                r#"permitopen="a:1""#,
                r#"permitopen="a:1",permitopen="b:1""#,
                true,
                true,
            ),
            ("", "cert-authority", true, true),
            ("restrict|", "", true, false),
            ("restrict", "|restrict", true, false),
            (r#"from="a"|from="b""#, r#"from="b""#, false, true),
            ("unknown", "unknown|", true, false),
        ] {
            let (before, after) = (file(old), file(new));
            let more = is_more.then(|| format!("{NAME} with fewer restrictions"));
            assert_eq!(gained(&before, &after), more, "{old} -> {new}");
            assert_eq!(lost(&before, &after).is_some(), is_less, "{old} -> {new}");
        }
    }
}
