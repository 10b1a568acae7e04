//! The text of a ledger: lines `NAME NUMBER`, and comments. The retired keys and the revoked SSH keys each have one.
//!
//! A line that is lost lets a key back in, so any blanks, line ends and encodings of an editor are accepted.

use std::collections::BTreeMap;

use pmxcfs_core::access_rules::decode;

/// The number of each name. Of several lines for a name, the highest number counts.
#[must_use]
pub fn numbers(text: &[u8]) -> BTreeMap<String, u64> {
    let mut numbers = BTreeMap::new();
    for (name, number) in decode(text).lines().filter_map(entry) {
        let highest = numbers.entry(name.to_owned()).or_default();
        *highest = number.max(*highest);
    }
    numbers
}

/// The first line that is neither an entry nor a comment, counted from 1.
#[must_use]
pub fn first_bad_line(text: &[u8]) -> Option<usize> {
    let is_bad = |line: &str| words(line).next().is_some() && entry(line).is_none();
    decode(text).lines().position(is_bad).map(|at| at + 1)
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split_whitespace();
    words.take_while(|word| !word.starts_with('#'))
}

fn entry(line: &str) -> Option<(&str, u64)> {
    let mut words = words(line);
    let entry = (words.next()?, words.next()?.parse().ok()?);
    words.next().is_none().then_some(entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editors_void_no_line() {
        let wide = "\u{feff}a 2\r\nb 1\r\n".encode_utf16();
        for text in [
            "a 2 \r\nb 1\t\r\n".into(),
            "\u{feff}a 2\rb 1\r".into(),
            "# 3\n\n  a\t2  # why\nb  1\na 1\n".into(),
            Vec::from_iter(wide.flat_map(u16::to_le_bytes)),
        ] {
            let wanted = BTreeMap::from([("a".to_owned(), 2), ("b".to_owned(), 1)]);
            assert_eq!((numbers(&text), first_bad_line(&text)), (wanted, None));
        }
    }

    #[test]
    fn bad_lines_are_found() {
        for bad in ["b", "b x", "b 1 c 2"] {
            assert_eq!(first_bad_line(format!("a 1\n{bad}\n").as_bytes()), Some(2));
        }
    }
}
