//! RRD lines in a form that clients can receive.

use std::borrow::Cow;

use bytes::Bytes;

/// What may be missing in the lines of guests, in the order in which it is left out.
///
/// Without these lines the web interface knows no guest's state, and HA takes all for stopped. Their
/// columns: uptime, name, status, template, time, processors, load, memory (2), disk (2), network (2),
/// disk transfer (2), memory on the host, pressure (6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cut {
    /// Pressure, which is only read from the archives.
    Pressure,
    /// All but four digits of load and sizes.
    Digits,
    /// Bytes transferred.
    Transfer,
}

/// Shortens the lines of guests if `dump` exceeds `limit`: from about 5,000 guests, it is more than
/// clients from before pve-cluster 9.1.7 can receive.
pub(super) fn fit(dump: Bytes, limit: usize) -> Bytes {
    [Cut::Pressure, Cut::Digits, Cut::Transfer]
        .into_iter()
        .fold(dump, |dump, cut| {
            if dump.len() <= limit {
                dump
            } else {
                shortened(&dump, cut).into()
            }
        })
}

fn shortened(dump: &[u8], cut: Cut) -> Vec<u8> {
    let mut short = Vec::with_capacity(dump.len());
    for line in dump.split_inclusive(|byte| *byte == b'\n') {
        let is_guest = line.starts_with(b"pve-vm-") || line.starts_with(b"pve2.3-vm/");
        let (line, end) = match line {
            [line @ .., b'\n'] if is_guest => (line, &b"\n"[..]),
            line => {
                short.extend_from_slice(line);
                continue;
            }
        };
        // The first part is the key.
        for (number, column) in line.split(|byte| *byte == b':').enumerate() {
            let Some(column) = cut_column(number, column, cut) else {
                break;
            };
            if number > 0 {
                short.push(b':');
            }
            short.extend_from_slice(&column);
        }
        short.extend_from_slice(end);
    }
    short
}

/// The text of a column, counted from 1; `None` if it and all later ones are left out.
fn cut_column(number: usize, text: &[u8], cut: Cut) -> Option<Cow<'_, [u8]>> {
    match number {
        17.. => None,
        12..=15 if cut == Cut::Transfer => Some(Cow::Borrowed(b"0")),
        7..=16 if cut >= Cut::Digits => Some(rounded(text)),
        _ => Some(Cow::Borrowed(text)),
    }
}

/// Four digits of a number, in a form that Perl reads as one.
fn rounded(number: &[u8]) -> Cow<'_, [u8]> {
    if number.starts_with(b"0.") {
        return Cow::Borrowed(number.get(..6).unwrap_or(number));
    }
    match number.split_at_checked(4) {
        Some((digits, rest)) if rest.len() > 2 && number.iter().all(u8::is_ascii_digit) => {
            Cow::Owned([digits, b"e", rest.len().to_string().as_bytes()].concat())
        }
        _ => Cow::Borrowed(number),
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    const NODE: &str = "pve-node-9.0/n1:86400::1732616626:0.01:8:0.0123456789:0:123456789012\n";

    fn dump(guests: u32) -> Bytes {
        let mut text = NODE.to_owned();
        for vmid in 10_000..10_000 + guests {
            writeln!(
                text,
                "pve-vm-9.0/{vmid}:8640000:123456789:running:0:1732616626:4:0.0123456789012345:\
                 8589934592:4294967296:34359738368:0:123456789012:123456789012:1234567890123:\
                 1234567890123:4400000000:0.00:0.00:0.00:0.00:0.00:0.00"
            )
            .unwrap();
        }
        text.into()
    }

    #[test]
    fn short_dumps_are_unchanged() {
        let dump = dump(3);
        assert_eq!(fit(dump.clone(), dump.len()), dump);
    }

    #[test]
    fn long_dumps_drop_least_important_data() {
        let whole = dump(1);
        let expect = |limit, line: &str| {
            let text = String::from_utf8(fit(whole.clone(), limit).into()).unwrap();
            assert_eq!(
                text,
                format!("{NODE}pve-vm-9.0/10000:8640000:123456789:running:0:{line}\n")
            );
        };
        expect(
            whole.len() - 1,
            "1732616626:4:0.0123456789012345:8589934592:4294967296:34359738368:0:123456789012:\
             123456789012:1234567890123:1234567890123:4400000000",
        );
        expect(
            whole.len() - 40,
            "1732616626:4:0.0123:8589e6:4294e6:3435e7:0:1234e8:1234e8:1234e9:1234e9:4400e6",
        );
        expect(
            0,
            "1732616626:4:0.0123:8589e6:4294e6:3435e7:0:0:0:0:0:4400e6",
        );
    }

    #[test]
    fn dump_fits_ten_thousand_guests() {
        let limit = super::super::ANSWER_MAX;
        let text = fit(dump(10_000), limit);
        assert!(text.len() <= limit, "{}", text.len());
        assert_eq!(text.iter().filter(|byte| **byte == b'\n').count(), 10_001);
    }
}
