//! Combines versions of an `authorized_keys` file.
//!
//! Invariant: lines keep their order and their comments. Tools such as Ansible's `blockinfile` find
//! their keys between two comments, and cannot revoke one that has been moved out of there.

use std::collections::BTreeSet;

use similar::{Algorithm, DiffTag, capture_diff_slices};

use super::keys::{Entry, Key, entries, lines};

/// A key with its options. The same key with other options has another meaning.
type Grant<'a> = (&'a [u8], Key);

/// The lines of `text`, except those with a key that `is_gone`.
pub(super) fn without(text: &[u8], is_gone: impl Fn(&Entry<'_>) -> bool) -> Vec<u8> {
    let all = text.split_inclusive(|byte| *byte == b'\n');
    let kept = all.filter(|line| !Entry::parse(line).is_some_and(|entry| is_gone(&entry)));
    kept.flatten().copied().collect()
}

/// Applies the edits that both sides have made to `base`. What one side has removed is gone, even if the
/// other has moved the line or changed its comment.
pub(super) fn combined(base: &[u8], theirs: &[u8], ours: &[u8]) -> Vec<u8> {
    if ours == base || ours == theirs {
        return theirs.to_vec();
    }
    if theirs == base {
        return ours.to_vec();
    }
    let old: Vec<&[u8]> = lines(base).collect();
    let (first, mut second) = (Edit::new(&old, theirs), Edit::new(&old, ours));
    let mut out = Vec::new();
    for (at, (added, more)) in first.added.iter().zip(&mut second.added).enumerate() {
        // Both have added this key, in different places.
        more.retain(|line| {
            Entry::parse(line).is_none()
                || added.contains(line)
                || !first.added.iter().any(|lines| lines.contains(line))
        });
        out.extend(interleaved(added, more));
        let is_kept = !first.removed.contains(&at) && !second.removed.contains(&at);
        out.extend(old.get(at).filter(|_| is_kept));
    }
    let before = grants(base);
    let sides = [grants(theirs), grants(ours)];
    let has_key = |grants: &BTreeSet<Grant<'_>>, key| grants.iter().any(|(_, it)| *it == key);
    without(&joined(&out), |entry| {
        let grant = (entry.options, entry.key.clone());
        sides.iter().any(|side| {
            before.contains(&grant) && !side.contains(&grant)
                || has_key(&before, entry.key.clone()) && !has_key(side, entry.key.clone())
        })
    })
}

/// Adds the keys and comments of `more` that `text` lacks: between the same two comments as there if `text`
/// has those, and otherwise at the end.
pub(super) fn extended(text: &[u8], more: &[u8]) -> Vec<u8> {
    let mut out: Vec<&[u8]> = lines(text).collect();
    let (mut seen, count) = (grants(text), out.len());
    let is_known = |line: &[u8]| lines(text).any(|it| it.trim_ascii() == line.trim_ascii());
    let is_marker = |line: &&&[u8]| line.starts_with(b"#") && is_known(line);
    let more: Vec<&[u8]> = lines(more).collect();
    for (at, line) in more.iter().enumerate() {
        let is_new = match Entry::parse(line) {
            Some(entry) => seen.insert((entry.options, entry.key)),
            None => count == 0 || !line.trim_ascii().is_empty() && !is_known(line),
        };
        if !is_new {
            continue;
        }
        let (above, below) = more.split_at(at);
        let markers = above
            .iter()
            .rfind(is_marker)
            .zip(below.iter().find(is_marker));
        let place = markers.and_then(|(begin, end)| {
            let begin = out.iter().position(|it| it == begin)?;
            (begin + 1..out.len()).find(|at| out.get(*at) == Some(end))
        });
        out.insert(place.unwrap_or(out.len()), line);
    }
    match out.len() == count {
        true => text.to_vec(),
        false => joined(&out),
    }
}

/// What one side has done to the lines of the base.
struct Edit<'a> {
    removed: BTreeSet<usize>,
    /// The lines before each line of the base, and those at the end.
    added: Vec<Vec<&'a [u8]>>,
}

impl<'a> Edit<'a> {
    fn new(base: &[&'a [u8]], side: &'a [u8]) -> Self {
        let side: Vec<&[u8]> = lines(side).collect();
        let mut edit = Self {
            removed: BTreeSet::new(),
            added: vec![Vec::new(); base.len() + 1],
        };
        let mut at = 0;
        for op in capture_diff_slices(Algorithm::Myers, base, &side) {
            let (tag, old, new) = op.as_tag_tuple();
            at += old.len();
            if tag != DiffTag::Equal
                && let Some(added) = edit.added.get_mut(at)
            {
                edit.removed.extend(old);
                added.extend(side.get(new).unwrap_or_default());
            }
        }
        edit
    }
}

/// The lines of both in their order, and those that they share once.
fn interleaved<'a>(first: &[&'a [u8]], second: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let mut out = Vec::new();
    for op in capture_diff_slices(Algorithm::Myers, first, second) {
        let (tag, old, new) = op.as_tag_tuple();
        out.extend(first.get(old).unwrap_or_default());
        if tag != DiffTag::Equal {
            out.extend(second.get(new).unwrap_or_default());
        }
    }
    out
}

fn grants(text: &[u8]) -> BTreeSet<Grant<'_>> {
    entries(text).map(|it| (it.options, it.key)).collect()
}

fn joined(lines: &[&[u8]]) -> Vec<u8> {
    let ended = lines.iter().flat_map(|line| [line, &b"\n"[..]]);
    ended.flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::super::keys::tests::line;
    use super::*;

    /// A file with a line for each word: `a` is a key, `a:x` has a comment, `!a` an option, `#x` is a comment.
    fn file(words: &str) -> Vec<u8> {
        let of = |word: &str| {
            let (options, word) = word
                .strip_prefix('!')
                .map_or(("", word), |it| ("restrict ", it));
            match word.as_bytes() {
                [b'#', ..] => format!("{word}\n"),
                b"_" => "\n".to_owned(),
                name => format!("{options}{}\n", line("ssh-rsa", name[0], &word[1..])),
            }
        };
        let text: String = words.split_whitespace().map(of).collect();
        text.into_bytes()
    }

    #[test]
    fn combined_keeps_places_and_removals() {
        for (base, theirs, ours, wanted) in [
            ("n #( a #)", "n #( a #)", "n #( a b #)", "n #( a b #)"),
            ("n #( a #)", "n #( a #) m", "n #( a b #)", "n #( a b #) m"),
            ("n", "n #( a #)", "n #( b #)", "n #( a b #)"),
            ("n", "n m #( a #)", "n #( a #)", "n m #( a #)"),
            ("n a _ #", "m n a _ #", "n _ # _ # b", "m n _ # _ # b"),
            ("n m", "a n m", "n m a", "a n m"),
            ("n a", "n", "a:moved n", "n"),
            ("n a", "n !a", "n", "n"),
            ("n a", "n !a", "n a:other", "n !a"),
        ] {
            let found = combined(&file(base), &file(theirs), &file(ours));
            assert_eq!(found, file(wanted), "{base} | {theirs} | {ours}");
        }
    }

    #[test]
    fn extended_loses_and_duplicates_nothing() {
        for (text, more, wanted) in [
            ("#x _ a !c a", "b _ #x #y !c a:other", "#x _ a !c a b #y"),
            ("!a", "a", "!a a"),
            ("n #( a #) m", "#( a b #) c", "n #( a b #) m c"),
            ("", "# a _ # b", "# a _ # b"),
        ] {
            let found = extended(&file(text), &file(more));
            assert_eq!(found, file(wanted), "{text} | {more}");
            assert_eq!(extended(&found, &file(more)), found);
        }
    }

    #[test]
    fn other_bytes_are_kept() {
        let mut text = line("ssh-rsa", 1, "caf").into_bytes();
        text.extend(b"\xe9 \r\n\xff\n");
        assert_eq!(without(&text, |_| false), text);
        assert_eq!(extended(&text, &file("a")), [text, file("a")].concat());
    }
}
