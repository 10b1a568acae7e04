//! The values of `totem.ip_dscp` (RFC 2474).

/// The code point with this name or number, which may be hexadecimal or octal as in C.
pub(super) fn parse(text: &str) -> Option<u8> {
    let point = match text.as_bytes() {
        b"ef" => 46,
        [b'c', b's', class @ b'0'..=b'7'] => (class - b'0') * 8,
        [b'a', b'f', class @ b'1'..=b'4', drop @ b'1'..=b'3'] => {
            (class - b'0') * 8 + (drop - b'0') * 2
        }
        [b'0', b'x' | b'X', ..] => u8::from_str_radix(text.get(2..)?, 16).ok()?,
        [b'0', ..] => u8::from_str_radix(text, 8).ok()?,
        _ => text.parse().ok()?,
    };
    (point < 64).then_some(point)
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn names_and_numbers_are_read() {
        let good = ["ef", "cs0", "cs7", "af11", "af43", "0", "46", "0x2e", "056"];
        assert_eq!(
            good.map(parse),
            [46, 0, 56, 10, 38, 0, 46, 46, 46].map(Some)
        );
        for bad in ["", "EF", "cs8", "af51", "af10", "64", "-1", "0x", "08"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
