//! The range of versions that a node's log covers. Free of I/O.

use std::collections::BTreeMap;

use bytes::BufMut as _;
use pmxcfs_core::wire::{DecodeError, Reader};

use super::record::{list, put_list};

/// The extent that each other node had when this one last fetched all that it offered.
pub type Compared = BTreeMap<u32, Extent>;

/// A node's summary of its log, so that others compare only the part that is new to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// The version after which it has each individual change.
    pub(super) start: u64,
    /// The ranges of versions in which it lacks them.
    pub(super) holes: Vec<(u64, u64)>,
    /// The last indexed version, up to which the node records nothing more; 0 if there is none.
    pub(super) indexed_until: u64,
}

impl Extent {
    /// The version at which the next comparison begins, unless the node gains older changes.
    pub(super) fn next(&self) -> u64 {
        match self.indexed_until {
            0 => 0,
            indexed_until => indexed_until.saturating_add(1),
        }
    }

    /// The lowest version of which the node may know more than it did at the `earlier` comparison.
    pub(super) fn first_gain(&self, earlier: &Self) -> u64 {
        let is_filled = |hole: &&(u64, u64)| self.start < hole.1 && !self.holes.contains(hole);
        let filled = earlier.holes.iter().filter(is_filled).map(|hole| hole.0);
        let older = (self.start < earlier.start).then_some(0);
        filled.chain(older).fold(earlier.next(), u64::min)
    }

    /// Whether the node has any of the changes between two versions.
    pub fn has_some(&self, since: u64, until: u64) -> bool {
        let is_around = |hole: &(u64, u64)| hole.0 <= since && until <= hole.1;
        self.start < until && !self.holes.iter().any(is_around)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.start);
        out.put_u64_le(self.indexed_until);
        put_list(out, &self.holes, |out, (since, until)| {
            out.put_u64_le(*since);
            out.put_u64_le(*until);
        });
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            start: reader.u64()?,
            indexed_until: reader.u64()?,
            holes: list(reader, |it| Ok((it.u64()?, it.u64()?)))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_begins_at_oldest_gain() {
        let extent = |start, holes: &[_], indexed_until| Extent {
            start,
            holes: holes.to_vec(),
            indexed_until,
        };
        let earlier = extent(10, &[(20, 30)], 50);
        for (later, first) in [
            (extent(10, &[(20, 30)], 90), 51),
            (extent(40, &[], 90), 51),
            (extent(10, &[(20, 25)], 90), 20),
            (extent(5, &[(20, 30)], 90), 0),
        ] {
            assert_eq!(later.first_gain(&earlier), first, "{later:?}");
        }
    }
}
