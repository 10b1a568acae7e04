//! Reads and edits files of `KEY: VALUE`, such as `datacenter.cfg` and those of guests.
//!
//! Invariant: an edit keeps all other lines, byte for byte.

/// A line that is not blank.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Line<'a> {
    /// What follows a `#` in the first column: a line of the description.
    Description(&'a str),
    /// An indented comment.
    Comment,
    /// `[NAME]`, which begins a snapshot or a part of the firewall's rules.
    Heading,
    Setting(&'a str, &'a str),
    Invalid,
}

impl<'a> Line<'a> {
    fn setting(self) -> Option<(&'a str, &'a str)> {
        match self {
            Self::Setting(key, value) => Some((key, value)),
            _ => None,
        }
    }
}

/// The lines that are not blank, each with its text.
pub(crate) fn lines(file: &str) -> impl Iterator<Item = (Line<'_>, &str)> {
    let texts = file.lines().filter(|text| !text.trim().is_empty());
    texts.map(|text| {
        let line = match (text.strip_prefix('#'), text.trim()) {
            (Some(description), _) => Line::Description(description),
            (_, text) if text.starts_with('#') => Line::Comment,
            (_, text) if text.starts_with('[') => Line::Heading,
            (_, text) => text.split_once(':').map_or(Line::Invalid, |(key, value)| {
                Line::Setting(key.trim_end(), value.trim_start())
            }),
        };
        (line, text)
    })
}

/// The keys and values of all sections.
pub(crate) fn all(file: &str) -> impl Iterator<Item = (&str, &str)> {
    lines(file).filter_map(|(line, _)| line.setting())
}

/// The value of a key before the first heading; the last one counts.
pub(crate) fn value<'a>(file: &'a str, key: &str) -> Option<&'a str> {
    let main = lines(file).take_while(|(line, _)| *line != Line::Heading);
    let settings = main.filter_map(|(line, _)| line.setting());
    let (_, value) = settings.filter(|(it, _)| *it == key).last()?;
    Some(value)
}

/// Splits a value such as `secure,network=10.0.0.0/24` into its parts, of which one may lack a key.
pub(crate) fn parts(value: &str) -> impl Iterator<Item = (Option<&str>, &str)> {
    let parts = value.split(',').map(str::trim);
    parts
        .filter(|part| !part.is_empty())
        .map(|part| match part.split_once('=') {
            Some((key, value)) => (Some(key.trim()), value.trim()),
            None => (None, part),
        })
}

/// All lines with their line breaks, each with its meaning unless it is blank.
fn raw_lines(file: &[u8]) -> impl Iterator<Item = (Option<Line<'_>>, &[u8])> {
    file.split_inclusive(|byte| *byte == b'\n').map(|bytes| {
        let text = bytes.utf8_chunks().next().map_or("", |it| it.valid());
        (lines(text).next().map(|(line, _)| line), bytes)
    })
}

/// The file with another value for a key, or without the key. A new key is sorted in, as by Proxmox VE.
pub(crate) fn with_value(file: &[u8], key: &str, value: Option<&str>) -> Vec<u8> {
    let all = Vec::from_iter(raw_lines(file));
    let has_key =
        |line: &Option<Line<'_>>| matches!(line, Some(Line::Setting(it, _)) if *it == key);
    let is_later = |line: &Option<Line<'_>>| match line {
        Some(Line::Setting(other, _)) => *other > key,
        _ => *line == Some(Line::Heading),
    };
    let place = all.iter().rposition(|(line, _)| has_key(line));
    let place = place.or_else(|| all.iter().position(|(line, _)| is_later(line)));
    let (before, after) = all.split_at(place.unwrap_or(all.len()));
    let [mut text, rest] = [before, after].map(|lines| {
        let others = lines.iter().filter(|(line, _)| !has_key(line));
        Vec::from_iter(others.flat_map(|(_, bytes)| *bytes).copied())
    });
    if let Some(value) = value {
        if text.last().is_some_and(|last| *last != b'\n') {
            text.push(b'\n');
        }
        text.extend(format!("{key}: {value}\n").bytes());
    }
    [text, rest].concat()
}

/// The file with these comments as its description.
pub(crate) fn with_description(file: &[u8], comments: &str) -> Vec<u8> {
    let others = raw_lines(file).filter(|(line, _)| !matches!(line, Some(Line::Description(_))));
    let others = others.flat_map(|(_, bytes)| bytes).copied();
    comments.bytes().chain(others).collect()
}
