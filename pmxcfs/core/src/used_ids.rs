//! The list of the VMIDs that guests have had, which Proxmox VE keeps in [`USED_IDS`](crate::layout::USED_IDS).
//!
//! Each line has a number `N`, or an inclusive range `N-M`. No number is ever removed, so this type can only grow.

use std::{collections::BTreeSet, fmt};

use bytes::Bytes;

use crate::access_rules::decode;

/// Proxmox VE keeps the file below this size, well within the limit of a file, by closing the smallest gaps.
const MAX_BYTES: usize = 768 * 1024;

/// The first and the last number of a range.
type Range = (u32, u32);

/// A set of VMIDs. `Display` gives the text of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsedIds {
    /// Sorted, with a gap between any two.
    ranges: Vec<Range>,
    /// The lines that are no ranges. They mean nothing today, but a later release of Proxmox VE may have written them.
    unknown: BTreeSet<String>,
}

impl UsedIds {
    /// Reads the file. Its ranges may overlap, and come in any order.
    #[must_use]
    pub fn parse(text: &[u8]) -> Self {
        let mut list = Self::default();
        for line in decode(text).lines().filter(|it| !it.trim().is_empty()) {
            match range(line.trim()) {
                Some(range) => list.ranges.push(range),
                None => list.unknown.extend([line.to_owned()]),
            }
        }
        list.join_ranges();
        list
    }

    /// Whether a VMID is in the list.
    #[must_use]
    pub fn contains(&self, id: u32) -> bool {
        self.next_unused(id) != Some(id)
    }

    /// The lowest number from `id` on that is not in the list.
    #[must_use]
    pub fn next_unused(&self, id: u32) -> Option<u32> {
        let at = self.ranges.partition_point(|(_, last)| *last < id);
        match self.ranges.get(at) {
            Some((first, last)) if *first <= id => last.checked_add(1),
            _ => Some(id),
        }
    }

    /// The list with all that is in this one or in the other.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let mut both = self.clone();
        both.ranges.extend(&other.ranges);
        both.unknown.extend(other.unknown.iter().cloned());
        both.join_ranges();
        both
    }

    fn join_ranges(&mut self) {
        self.ranges.sort_unstable();
        self.ranges.dedup_by(|next, kept| {
            let touches = next.0 <= kept.1.saturating_add(1);
            if touches {
                kept.1 = kept.1.max(next.1);
            }
            touches
        });
    }

    /// The lines of the ranges, with as many of the smallest gaps closed as it takes to fit into `limit` bytes.
    fn lines(&self, limit: usize) -> String {
        let text = self.lines_without(&[]);
        if text.len() <= limit {
            return text;
        }
        let mut gaps = Vec::from_iter(1..self.ranges.len());
        gaps.sort_by_key(|at| self.ranges[*at].0 - self.ranges[*at - 1].1);
        // Closing a gap never makes the text longer.
        let counts = Vec::from_iter(0..gaps.len());
        let needed = counts.partition_point(|n| self.lines_without(&gaps[..*n]).len() > limit);
        self.lines_without(&gaps[..needed])
    }

    /// The lines of the ranges, without the gaps before the ranges that have these indexes.
    fn lines_without(&self, gaps: &[usize]) -> String {
        let mut is_closed = vec![false; self.ranges.len()];
        for at in gaps {
            is_closed[*at] = true;
        }
        let mut ranges: Vec<Range> = Vec::new();
        for (range, is_closed) in self.ranges.iter().zip(is_closed) {
            match ranges.last_mut().filter(|_| is_closed) {
                Some(before) => before.1 = range.1,
                None => ranges.push(*range),
            }
        }
        let line = |(first, last): Range| match first == last {
            true => format!("{first}\n"),
            false => format!("{first}-{last}\n"),
        };
        ranges.into_iter().map(line).collect()
    }
}

impl fmt::Display for UsedIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines(MAX_BYTES))?;
        self.unknown.iter().try_for_each(|it| writeln!(f, "{it}"))
    }
}

/// The text that adds the `other` list to the `present` one; `None` if there is nothing to add.
#[must_use]
pub fn joined(present: &[u8], other: &[u8]) -> Option<Bytes> {
    let present = UsedIds::parse(present);
    let both = present.union(&UsedIds::parse(other));
    (both != present).then(|| both.to_string().into())
}

fn range(line: &str) -> Option<Range> {
    // `parse` alone would accept a plus sign.
    let number = |text: &str| text.parse().ok().filter(|_| !text.starts_with('+'));
    let (first, last) = line.split_once('-').unwrap_or((line, line));
    let range: Range = (number(first)?, number(last)?);
    (range.0 <= range.1).then_some(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> UsedIds {
        UsedIds::parse(text.as_bytes())
    }

    #[test]
    fn ranges_are_sorted_and_joined() {
        let used = list("1050-1120\n103\n\n101-102\n1001-1060\n1010-1011\n4294967295\n");
        assert_eq!(used.to_string(), "101-103\n1001-1120\n4294967295\n");
        let found = Vec::from_iter((0..1002).filter(|id| used.contains(*id)));
        assert_eq!(found, [101, 102, 103, 1001]);
        assert!(used.contains(1120) && !used.contains(1121));
        assert_eq!(list("").to_string(), "");
    }

    #[test]
    fn editors_void_no_line() {
        assert_eq!(list("\u{feff}100 \r\n 102-104"), list("100\n102-104\n"));
    }

    #[test]
    fn unknown_lines_stay_and_mean_nothing() {
        for line in ["# note", "9-7", "+8", "8-", "-8", "7-8-9", "8 pool=a"] {
            let used = list(&format!("{line}\n100\n"));
            assert!(!used.contains(8), "{line}");
            assert_eq!(used.to_string(), format!("100\n{line}\n"));
        }
    }

    #[test]
    fn joined_is_none_without_new_numbers() {
        let add = |ids: &str| joined(b"100\n102\n", ids.as_bytes());
        assert_eq!(add("102\n"), None);
        assert_eq!(add("101\n").unwrap(), "100-102\n");
        assert_eq!(add("102\n101\n99\n").unwrap(), "99-102\n");
    }

    #[test]
    fn union_has_both_sides() {
        let (one, other) = (list("100-105\n200\na\n"), list("103-110\n300\na\nb\n"));
        assert_eq!(one.union(&other).to_string(), "100-110\n200\n300\na\nb\n");
        assert_eq!(one.union(&other), other.union(&one));
        assert_eq!(one.union(&one), one);
    }

    #[test]
    fn long_list_loses_its_smallest_gaps() {
        let used = list("100-101\n110-111\n113-114\n118-119\n");
        assert_eq!(used.lines(32), used.to_string());
        assert_eq!(used.lines(31), "100-101\n110-114\n118-119\n");
        assert_eq!(used.lines(16), "100-101\n110-119\n");
        assert_eq!(used.lines(0), "100-119\n");
    }
}
