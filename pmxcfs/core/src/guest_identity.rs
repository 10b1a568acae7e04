//! What tells one guest from another, in the text of its configuration.
//!
//! Proxmox VE gives each guest a `uid` in its line `meta`, and no two guests of a cluster may have the same. Equal ones prove
//! that two files are of one guest. Different ones prove nothing: two sides can each have given one to an older guest. A guest
//! without one gets a new one when Proxmox VE next saves it.

use std::ops::Range;

const META: &[u8] = b"meta:";
const UID: &[u8] = b"uid=";
/// Proxmox VE sets this time together with the `uid`.
const TIME: &[u8] = b"rtime=";

/// The lines before the first snapshot, each with its place in the text.
fn main_lines(conf: &[u8]) -> impl Iterator<Item = (Range<usize>, &[u8])> {
    let lines = conf.split_inclusive(|byte| *byte == b'\n');
    let placed = lines.scan(0, |end, line| {
        *end += line.len();
        Some((*end - line.len()..*end, line))
    });
    placed.take_while(|(_, line)| !line.starts_with(b"["))
}

/// The place of the line `meta`, and its properties. Of several, the last one counts.
fn meta(conf: &[u8]) -> Option<(Range<usize>, Vec<&[u8]>)> {
    let lines = main_lines(conf);
    let lines = lines.filter_map(|(place, line)| Some((place, line.strip_prefix(META)?)));
    let (place, value) = lines.last()?;
    let properties = value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    Some((place, properties.filter(|it| !it.is_empty()).collect()))
}

/// The `uid` of a guest.
#[must_use]
pub fn uid(conf: &[u8]) -> Option<&[u8]> {
    let mut properties = meta(conf)?.1.into_iter();
    let uid = properties.find_map(|it| it.strip_prefix(UID));
    uid.filter(|it| !it.is_empty())
}

/// A configuration with the `uid` of another one, or with none if that has none. All else stays as it is.
#[must_use]
pub fn with_uid_of(conf: &[u8], other: &[u8]) -> Vec<u8> {
    let is_identity = |it: &&[u8]| it.starts_with(UID) || it.starts_with(TIME);
    let (place, mut properties) = meta(conf).unwrap_or_else(|| (new_place(conf), Vec::new()));
    properties.retain(|it| !is_identity(it));
    let others = meta(other).into_iter().flat_map(|(_, all)| all);
    properties.extend(others.filter(is_identity));
    let mut text = conf[..place.start].to_vec();
    if !properties.is_empty() {
        if text.last().is_some_and(|last| *last != b'\n') {
            text.push(b'\n');
        }
        text.extend([META, b" ", &properties.join(&b','), b"\n"].concat());
    }
    text.extend(&conf[place.end..]);
    text
}

/// Where Proxmox VE would put the line `meta`: it sorts the keys, and ends the section with an empty line.
fn new_place(conf: &[u8]) -> Range<usize> {
    let earlier = main_lines(conf).filter(|(_, it)| !it.trim_ascii().is_empty() && *it < META);
    let at = earlier.last().map_or(0, |(place, _)| place.end);
    at..at
}

/// The UUIDs and MAC addresses of a guest. Those last as long as it does, and a clone gets new ones.
pub(crate) fn identifiers(conf: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_identifier = |word: &&[u8]| {
        let has = |len, separator: u8, count| {
            let others = word.iter().filter(|byte| !byte.is_ascii_hexdigit());
            word.len() == len && others.eq([&separator].repeat(count))
        };
        has(36, b'-', 4) || has(17, b':', 5)
    };
    let words = conf.split(|byte| b",= \n".contains(byte));
    words.filter(is_identifier)
}

/// Whether two files with one VMID are of different guests: both have UUIDs or MAC addresses, but none in common, and no
/// `uid` proves the opposite.
#[must_use]
pub fn are_distinct(one: &[u8], other: &[u8]) -> bool {
    let [own, others] = [one, other].map(|it| Vec::from_iter(identifiers(it)));
    let is_proven = uid(one).is_some() && uid(one) == uid(other);
    !(is_proven || own.is_empty() || others.is_empty() || own.iter().any(|it| others.contains(it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAVED: &str = "cores: 2\nmeta: ctime=1,rtime=5,uid=abc\nname: a\n";

    #[test]
    fn only_the_main_section_has_the_uid() {
        for (conf, wanted) in [
            (SAVED, Some("abc")),
            ("meta: uid=old\r\nmeta: uid=abc , x=1\r\n", Some("abc")),
            ("#meta: uid=abc\nsmbios1: uuid=abc\n", None),
            ("meta: uuid=abc,uid=\n", None),
            ("name: a\n\n[snap]\nmeta: uid=abc\n", None),
        ] {
            assert_eq!(uid(conf.as_bytes()), wanted.map(str::as_bytes), "{conf}");
        }
    }

    #[test]
    fn uid_is_set_and_nothing_else_changes() {
        let snapshot = "\n[snap]\nmeta: uid=old\n";
        for (conf, other, wanted) in [
            ("cores: 2\nmeta: ctime=1\nname: a\n", SAVED, SAVED),
            (SAVED, "", "cores: 2\nmeta: ctime=1\nname: a\n"),
            ("meta: rtime=5,uid=abc\nname: a\n", "", "name: a\n"),
            ("meta: x=1,uid=z\n", SAVED, "meta: x=1,rtime=5,uid=abc\n"),
            (
                "#note\ncores: 1\nname: b\n",
                SAVED,
                "#note\ncores: 1\nmeta: rtime=5,uid=abc\nname: b\n",
            ),
        ] {
            let found = with_uid_of(format!("{conf}{snapshot}").as_bytes(), other.as_bytes());
            assert_eq!(found, format!("{wanted}{snapshot}").as_bytes(), "{conf}");
        }
        let found = with_uid_of(b"cores: 1", SAVED.as_bytes());
        assert_eq!(found, b"cores: 1\nmeta: rtime=5,uid=abc\n");
    }
}
