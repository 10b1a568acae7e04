//! Makes untrusted text from users, nodes or files safe for terminals and logs.
//!
//! | module | owns |
//! |---|---|
//! | `command` | shell commands that are safe to paste |
//! | `log` | the message of a log event |
//! | `table` | aligned columns |
//!
//! Invariant: whatever a name or message contains, it cannot control the terminal, start a line
//! that looks like the program's own, or change the reading order of other text.

#[cfg(feature = "output")]
mod command;
#[cfg(feature = "output")]
mod log;
#[cfg(feature = "output")]
mod table;

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, Write};

#[cfg(feature = "output")]
pub use command::ShellCommand;
#[cfg(feature = "output")]
pub use log::log_fields;
#[cfg(feature = "output")]
pub use table::table;

/// Writes one or more lines of text for people, and flushes.
///
/// # Errors
/// If `output` cannot be written.
pub fn write(output: &mut impl Write, text: &str) -> io::Result<()> {
    output.write_all(printable(text).as_bytes())?;
    output.flush()
}

/// Escapes control characters in text of several lines, as `\u{1b}`. Line breaks and tabs are kept.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    escaped(text, |ch| is_control(ch) && !matches!(ch, '\n' | '\t'))
}

/// Escapes control characters in a single line, including line breaks.
#[must_use]
pub fn one_line(text: &str) -> Cow<'_, str> {
    escaped(text, |ch| is_control(ch) && ch != '\t')
}

/// A number with its noun, which gets an "s" unless the number is one.
#[must_use]
pub fn counted<N: Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    let ending = if count == N::from(1) { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

/// Bytes as lower-case hexadecimal digits, two for each.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        text.push(DIGITS[usize::from(byte >> 4)].into());
        text.push(DIGITS[usize::from(byte & 0xf)].into());
    }
    text
}

fn escaped(text: &str, must_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&must_escape) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 16);
    for ch in text.chars() {
        match must_escape(ch) {
            true => shown.extend(ch.escape_default()),
            false => shown.push(ch),
        }
    }
    Cow::Owned(shown)
}

/// Whether a terminal interprets a character instead of showing it: control characters, line and
/// paragraph separators, and characters that change the text direction.
fn is_control(ch: char) -> bool {
    ch.is_control()
        || matches!(
            ch,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn printable_text_is_unchanged() {
        for text in ["", "Größe 3\n\tfür n1\n", "a\\b", "ノード"] {
            assert!(matches!(printable(text), Cow::Borrowed(shown) if shown == text));
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        let name = "n1\u{1b}[2J\r\u{9b}1m\u{7f}\u{202e}x\n";
        assert_eq!(
            printable(name),
            "n1\\u{1b}[2J\\r\\u{9b}1m\\u{7f}\\u{202e}x\n"
        );
        assert_eq!(one_line("a\nok  all is well"), "a\\nok  all is well");
    }

    #[test]
    fn each_byte_has_two_hexadecimal_digits() {
        assert_eq!(hex(b"\x00\x09\xa0\xff"), "0009a0ff");
        for byte in 0..=u8::MAX {
            assert_eq!(hex(&[byte]), format!("{byte:02x}"));
        }
    }

    proptest! {
        #[test]
        fn written_text_has_no_control_characters(text: String) {
            let mut written = Vec::new();
            write(&mut written, &text).unwrap();
            let written = String::from_utf8(written).unwrap();
            prop_assert!(!written.contains(|ch: char| ch.is_control() && !"\n\t".contains(ch)));
            prop_assert!(!one_line(&text).contains('\n'));
        }
    }
}
