//! Combines two edits of a text, line by line.

use similar::{Algorithm, DiffTag, MergeResolution, TextMerge, capture_diff_slices};

type Lines<'a> = Vec<&'a [u8]>;

/// The text with both edits; `None` if they change the same lines, or insert lines at the same place.
pub(super) fn merge(base: &[u8], ours: &[u8], theirs: &[u8]) -> Option<Vec<u8>> {
    let merge = TextMerge::from_lines(base, ours, theirs);
    let mut merged = Lines::new();
    for region in merge.regions() {
        let base = Lines::from_iter(region.base_range().filter_map(|at| merge.base_line(at)));
        let ours = Lines::from_iter(region.ours_range().filter_map(|at| merge.ours_line(at)));
        let theirs = Lines::from_iter(region.theirs_range().filter_map(|at| merge.theirs_line(at)));
        merged.extend(match region.resolution() {
            MergeResolution::Unchanged | MergeResolution::Ours | MergeResolution::Both => ours,
            MergeResolution::Theirs => theirs,
            _ => adjacent(&base, &ours, &theirs).or_else(|| adjacent(&base, &theirs, &ours))?,
        });
    }
    // A last line without a line break would run into one that the other side has added.
    let mut inner = merged.iter().rev().skip(1);
    let is_whole = inner.all(|line| line.ends_with(b"\n") || line.ends_with(b"\r"));
    is_whole.then(|| merged.concat())
}

/// Like Git, the library rejects edits of neighbouring lines. In a file with one setting per line, that is the
/// usual case. They can be combined if one side, `in_place`, has only replaced lines that the other has kept.
fn adjacent<'a>(base: &[&[u8]], in_place: &[&'a [u8]], other: &[&'a [u8]]) -> Option<Lines<'a>> {
    let is_replacement = |(old, new): (&&[u8], &&[u8])| old == new || !base.contains(new);
    if base.is_empty()
        || in_place.len() != base.len()
        || !base.iter().zip(in_place).all(is_replacement)
    {
        return None;
    }
    let base: Vec<&[u8]> = base.to_vec();
    let mut merged = Lines::new();
    for step in capture_diff_slices(Algorithm::Myers, &base, other) {
        let (tag, old, new) = step.as_tag_tuple();
        match tag {
            DiffTag::Equal => merged.extend(&in_place[old]),
            _ if in_place[old.clone()] == base[old] => merged.extend(&other[new]),
            _ => return None,
        }
    }
    Some(merged)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// Each character is a line.
    fn merged(texts: [&str; 3]) -> Option<String> {
        let lines = |text: &str| String::from_iter(text.chars().flat_map(|line| [line, '\n']));
        let [base, ours, theirs] = texts.map(lines);
        let merged = merge(base.as_bytes(), ours.as_bytes(), theirs.as_bytes())?;
        Some(String::from_utf8(merged).unwrap().replace('\n', ""))
    }

    #[test]
    fn edits_of_different_lines_are_combined() {
        for (base, one, other, wanted) in [
            ("abc", "Abc", "abC", Some("AbC")),
            ("abc", "Abc", "aBc", Some("ABc")),
            ("abc", "AbC", "aBc", Some("ABC")),
            ("abc", "abC", "abcd", Some("abCd")),
            ("abc", "aBc", "ab", Some("aB")),
            ("abc", "Abc", "AbC", Some("AbC")),
            ("abc", "aXc", "aYc", None),
            ("abc", "ac", "aBc", None),
            ("abc", "abcd", "abce", None),
            ("abc", "ab", "abcd", None),
            ("", "a", "b", None),
        ] {
            for texts in [[base, one, other], [base, other, one]] {
                assert_eq!(merged(texts).as_deref(), wanted, "{texts:?}");
            }
        }
    }

    #[test]
    fn lines_are_never_joined() {
        assert_eq!(merge(b"a\nb\n", b"a\nB", b"a\nb\nc\n"), None);
    }

    proptest! {
        /// Each side replaces, deletes or keeps the lines that are assigned to it.
        #[test]
        fn result_has_exactly_both_edits(edits in vec((0..3usize, any::<bool>()), 0..12)) {
            let text = |sides: &[usize]| {
                let line = |(at, (side, deletes)): (usize, &(usize, bool))| match sides.contains(side) {
                    false => format!("{at}\n"),
                    true if *deletes => String::new(),
                    true => format!("{at} by {side}\n"),
                };
                String::from_iter(edits.iter().enumerate().map(line)).into_bytes()
            };
            match merge(&text(&[]), &text(&[0]), &text(&[1])) {
                Some(merged) => prop_assert_eq!(merged, text(&[0, 1])),
                None => prop_assert!(edits.iter().any(|(side, deletes)| *side < 2 && *deletes)),
            }
        }
    }
}
