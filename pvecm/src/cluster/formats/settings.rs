//! Reads files of `KEY: VALUE`, such as `datacenter.cfg` and those of guests.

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
