//! Combines two edits of a text, line by line.
//!
//! Where lines repeat, an edit can be read in several ways, and programs differ in the one that they take. So two
//! edits count as separate only if a line between them has stayed in every shortest reading of both.

use std::collections::{BTreeMap, BTreeSet};

/// The largest table in which two texts are compared. Beyond it, all that lies between their first and last
/// difference counts as one edit.
const CELLS_MAX: usize = 1 << 24;

type Line<'a> = &'a [u8];

/// The lines of a text, with their ends.
pub(super) fn split(text: &[u8]) -> impl Iterator<Item = Line<'_>> {
    text.split_inclusive(|byte| *byte == b'\n')
}

/// The text with both edits; `None` if they overlap or touch. `compared`: the part of a line that counts.
pub(super) fn merge(texts: [&[u8]; 3], compared: fn(&[u8]) -> &[u8]) -> Option<Vec<u8>> {
    let [_, own_lines, their_lines] = texts.map(|text| Vec::from_iter(split(text)));
    let [base, ours, theirs] = texts.map(|text| Vec::from_iter(split(text).map(compared)));
    let in_theirs = anchors(&base, &theirs);
    let common = anchors(&base, &ours).into_iter();
    let common = common.filter_map(|(at, own)| Some([at, own, *in_theirs.get(&at)?]));
    let (mut merged, mut from) = (Vec::<Line<'_>>::new(), [0; 3]);
    for to in common.chain([[base.len(), ours.len(), theirs.len()]]) {
        let old = &base[from[0]..to[0]];
        merged.extend(match (&ours[from[1]..to[1]], &theirs[from[2]..to[2]]) {
            (one, other) if other == old || one == other => &own_lines[from[1]..to[1]],
            (one, _) if one == old => &their_lines[from[2]..to[2]],
            _ => return None,
        });
        merged.extend(own_lines.get(to[1]));
        from = to.map(|at| at + 1);
    }
    Some(merged.concat())
}

/// The lines that each text has once, and that have certainly stayed: their index in `new`, by that in `old`.
fn anchors(old: &[Line<'_>], new: &[Line<'_>]) -> BTreeMap<usize, usize> {
    let mut counts = BTreeMap::<Line<'_>, [usize; 2]>::new();
    for (side, lines) in [old, new].into_iter().enumerate() {
        lines
            .iter()
            .for_each(|line| counts.entry(line).or_default()[side] += 1);
    }
    // A line that only one text has takes no part in any reading.
    let [old, new] = [old, new].map(|lines| {
        let numbered = lines.iter().copied().enumerate();
        Vec::from_iter(numbered.filter(|(_, line)| !counts[line].contains(&0)))
    });
    let is_unique = |line: Line<'_>| counts[line] == [1, 1];
    // An equal start is certain up to its last unique line, and likewise an equal end.
    let certain = |pairs: &mut dyn Iterator<Item = (Line<'_>, Line<'_>)>| {
        let equal = (1..).zip(pairs).take_while(|(_, (one, two))| one == two);
        let unique = equal.filter(|(_, (line, _))| is_unique(line));
        unique.last().map_or(0, |(count, _)| count)
    };
    let [a, b] = [&old, &new].map(|lines| Vec::from_iter(lines.iter().map(|it| it.1)));
    let head = certain(&mut a.iter().copied().zip(b.iter().copied()));
    let (a, b) = (&a[head..], &b[head..]);
    let tail = certain(&mut a.iter().copied().rev().zip(b.iter().copied().rev()));
    let middle = in_every_reading(&a[..a.len() - tail], &b[..b.len() - tail]);
    let pairs = (0..head).map(|at| (at, at));
    let pairs = pairs.chain(middle.into_iter().map(|(i, j)| (head + i, head + j)));
    let pairs = pairs.chain((1..=tail).map(|back| (old.len() - back, new.len() - back)));
    let unique = pairs.filter(|(i, _)| is_unique(old[*i].1));
    unique.map(|(i, j)| (old[i].0, new[j].0)).collect()
}

/// The pairs of lines that are part of every longest common subsequence.
fn in_every_reading(a: &[Line<'_>], b: &[Line<'_>]) -> BTreeSet<(usize, usize)> {
    if (a.len() + 1).saturating_mul(b.len() + 1) > CELLS_MAX {
        return BTreeSet::new();
    }
    let mut longest = vec![vec![0_u16; b.len() + 1]; a.len() + 1];
    for i in (0..a.len()).rev() {
        for j in (0..b.len()).rev() {
            longest[i][j] = match a[i] == b[j] {
                true => longest[i + 1][j + 1] + 1,
                false => longest[i + 1][j].max(longest[i][j + 1]),
            };
        }
    }
    // All others lie between the one that skips lines of `a` as early as it can, and the one that skips those of `b`.
    let [first, last] = [(1, 0), (0, 1)].map(|(down, right)| {
        let (mut i, mut j, mut pairs) = (0, 0, BTreeSet::new());
        while longest[i][j] > 0 {
            if longest[i + down][j + right] == longest[i][j] {
                (i, j) = (i + down, j + right);
            } else if a[i] == b[j] {
                pairs.insert((i, j));
                (i, j) = (i + 1, j + 1);
            } else {
                (i, j) = (i + right, j + down);
            }
        }
        pairs
    });
    &first & &last
}
