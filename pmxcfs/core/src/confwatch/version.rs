//! Finds the version of a `corosync.conf`, as all nodes do before they apply it.

const KEY: &[u8] = b"config_version";

/// The decimal number after the first `config_version`, optional blanks and a colon, even in a
/// comment: nodes of one cluster must find the same version in the same file, and all of them
/// search like this. [`super::check()`] rejects files where that gives a wrong version.
///
/// Numbers that do not fit in 64 bits become the maximum. `None` without a match.
#[must_use]
pub fn config_version(text: &[u8]) -> Option<u64> {
    let mut rest = text;
    while let Some(at) = rest.windows(KEY.len()).position(|window| window == KEY) {
        rest = rest.get(at + KEY.len()..)?;
        if let Some(version) = number_after_colon(rest) {
            return Some(version);
        }
    }
    None
}

/// The text with `version` in place of every number that [`config_version`] could find.
pub fn with_version(text: &[u8], version: u64) -> Vec<u8> {
    let (mut new, mut rest) = (Vec::new(), text);
    while let Some(at) = rest.windows(KEY.len()).position(|window| window == KEY) {
        let (before, after) = rest.split_at(at + KEY.len());
        new.extend_from_slice(before);
        rest = after;
        if number_after_colon(after).is_some() {
            let blanks = after.iter().take_while(|b| !b.is_ascii_digit()).count();
            let (blanks, number) = after.split_at(blanks);
            let digits = number.iter().take_while(|b| b.is_ascii_digit()).count();
            new.extend_from_slice(blanks);
            new.extend_from_slice(version.to_string().as_bytes());
            rest = number.split_at(digits).1;
        }
    }
    new.extend_from_slice(rest);
    new
}

fn number_after_colon(text: &[u8]) -> Option<u64> {
    let text = skip_blanks(skip_blanks(text).strip_prefix(b":")?);
    let end = text
        .iter()
        .position(|byte| !byte.is_ascii_digit())
        .unwrap_or(text.len());
    let digits = text.get(..end).filter(|digits| !digits.is_empty())?;
    Some(digits.iter().fold(0, |number: u64, digit| {
        number
            .saturating_mul(10)
            .saturating_add(u64::from(digit - b'0'))
    }))
}

fn skip_blanks(text: &[u8]) -> &[u8] {
    let blank = |byte: &u8| matches!(byte, b' ' | b'\t'..=b'\r');
    let start = text
        .iter()
        .position(|byte| !blank(byte))
        .unwrap_or(text.len());
    text.get(start..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn first_complete_match_is_the_version() {
        for (text, version) in [
            ("totem {\n  config_version: 3\n}\n", 3),
            // Also in a comment, or in another word.
            ("# config_version: 77\ntotem {\n config_version: 3\n}", 77),
            ("my_config_version:5x", 5),
            // Blanks and line ends are skipped.
            ("config_version \t:\n\n 12", 12),
            ("config_version\x0b\x0c\r:1", 1),
            // So are incomplete matches.
            ("config_version 4\nconfig_version: x\nconfig_version:8", 8),
            ("config_versionconfig_version:9", 9),
            // Large numbers saturate.
            ("config_version: 18446744073709551615", u64::MAX),
            ("config_version: 99999999999999999999999", u64::MAX),
            ("config_version: 0000007", 7),
        ] {
            assert_eq!(config_version(text.as_bytes()), Some(version), "{text:?}");
        }
        for text in ["config_version", "config_version:", ""] {
            assert_eq!(config_version(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn with_version_changes_only_numbers() {
        let text =
            b"# config_version, config_version:7\ntotem {\n config_version : 7\n version: 2\n}";
        let new =
            b"# config_version, config_version:12\ntotem {\n config_version : 12\n version: 2\n}";
        assert_eq!(with_version(text, 12), new);
    }

    proptest! {
        #[test]
        fn parse_never_panics(text in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(config_version(&text).is_none_or(|_| text.len() > KEY.len()));
        }

        #[test]
        fn written_version_is_found(before in "[a-z{}\n #]{0,40}", version: u64, after in "([^0-9].{0,20})?") {
            let text = format!("{before}config_version: {version}{after}");
            prop_assert_eq!(config_version(text.as_bytes()), Some(version));
        }
    }
}
