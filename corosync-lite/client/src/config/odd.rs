//! Detects characters that look like others or are invisible. They come from web pages, word
//! processors and other keyboard layouts, and cannot be spotted in a line.

use std::fmt;

/// Such a character and its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Confusable {
    /// Byte offset in the line, counted from 1.
    column: usize,
    character: char,
    name: &'static str,
}

impl fmt::Display for Confusable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (column, name, number) = (self.column, self.name, u32::from(self.character));
        write!(f, "column {column} holds a {name} (U+{number:04X})")
    }
}

/// Finds the first one in a line.
pub(super) fn find(line: &str) -> Option<Confusable> {
    line.char_indices().find_map(|(at, character)| {
        let name = name(character)?;
        let column = at + 1;
        Some(Confusable {
            column,
            character,
            name,
        })
    })
}

fn name(character: char) -> Option<&'static str> {
    Some(match character {
        '\t' => return None,
        '\u{a0}' | '\u{202f}' => "no-break space",
        '\u{1680}' | '\u{2000}'..='\u{200a}' | '\u{205f}' | '\u{3000}' => "space of another width",
        '\u{200b}' => "zero-width space",
        '\u{200c}' | '\u{200d}' | '\u{2060}' => "zero-width joiner",
        '\u{feff}' => "byte order mark",
        '\u{ad}' => "soft hyphen",
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            "mark of text direction"
        }
        '\u{2028}' | '\u{2029}' | '\u{85}' => "line separator",
        '\u{2010}'..='\u{2015}' | '\u{2212}' => "dash that is not '-'",
        '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => "typographic quotation mark",
        '\u{ff01}'..='\u{ff5e}' => "full-width character",
        '\u{370}'..='\u{52f}' => "letter of another alphabet",
        '\u{fffd}' => "byte that is not UTF-8",
        '\r' => "carriage return",
        '\u{c}' => "form feed",
        other if other.is_control() => "control character",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invisible_characters_are_named_with_column() {
        let said = |line| find(line).map(|odd| odd.to_string());
        let space = "column 13 holds a no-break space (U+00A0)";
        assert_eq!(said("ring0_addr: \u{a0}10.0.0.1").as_deref(), Some(space));
        let letter = "column 10 holds a letter of another alphabet (U+043E)";
        assert_eq!(said("secauth: \u{43e}n").as_deref(), Some(letter));
        assert_eq!(said("\tname: b\u{fc}ro"), None);
    }
}
