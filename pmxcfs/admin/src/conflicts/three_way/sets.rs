//! The lists that Proxmox VE keeps as sets. Each save writes their members in another order.

use std::collections::{BTreeMap, BTreeSet};

/// Their keys in typed sections.
const KEYS: [&[u8]; 4] = [b"content", b"exitnodes", b"nodes", b"resources"];

/// A line with such a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Set<'a> {
    key: &'a [u8],
    /// By name, which for a node in HA is what precedes its priority: `n1:2`.
    members: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> Set<'a> {
    /// `None` for any other line of a typed section.
    pub(super) fn parse(line: &'a [u8]) -> Option<Self> {
        let words = line.split(|byte| byte.is_ascii_whitespace() || b",;".contains(byte));
        let mut words = words.filter(|word| !word.is_empty());
        let key = words.next().filter(|key| KEYS.contains(key))?;
        let mut members = BTreeMap::new();
        for word in words {
            let name = word.split(|byte| *byte == b':' && key == b"nodes").next()?;
            if members
                .insert(name, word)
                .is_some_and(|other| other != word)
            {
                return None;
            }
        }
        Some(Self { key, members })
    }

    /// The line, with its members sorted.
    pub(super) fn line(&self) -> Vec<u8> {
        let members = Vec::from_iter(self.members.values().copied());
        [b"\t", self.key, b" ", &members.join(&b','), b"\n"].concat()
    }

    /// The set with both edits. There is none if they differ about a member, or if together they change what the
    /// list means: no nodes are all nodes, and the content `none` must stand alone.
    pub(super) fn merge(sides: &[Self; 3]) -> Option<Self> {
        let mut members = BTreeMap::new();
        for name in BTreeSet::from_iter(sides.iter().flat_map(|side| side.members.keys())) {
            let member = match sides.each_ref().map(|side| side.members.get(name)) {
                [old, own, other] if other == old || other == own => own,
                [old, own, other] if own == old => other,
                _ => return None,
            };
            members.extend(member.map(|member| (*name, *member)));
        }
        let key = sides[1].key;
        let is_mixed = key == b"content" && members.len() > 1 && members.contains_key(&b"none"[..]);
        (!members.is_empty() && !is_mixed).then_some(Self { key, members })
    }
}
