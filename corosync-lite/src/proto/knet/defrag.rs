//! Duplicate detection and reassembly for the messages of one host.
//!
//! A duplicate is a datagram with the same bytes as a recently accepted one: a copy from another
//! link, a copy made by the network, or a replay. The packet's sequence number is not used for
//! this: it has only 16 bits and restarts with its sender, and a replayed packet with a future
//! number must not block the real packet with that number.
//!
//! Datagrams recorded before the remembered period, or before this program started, pass this
//! filter. The ring protocol detects them by its own sequence numbers.
//!
//! The wire format does not tie the fragments of a message together, so a replayed fragment can
//! meet a new message with the same number. When two different fragments claim the same position,
//! the whole message is dropped; the ring protocol requests it again, and it gets a new number.
//!
//! Limits per host: [`RECENT_SETS`] * [`RECENT_WAYS`] datagrams are remembered, and [`MAX_OPEN`]
//! messages of at most [`MAX_MESSAGE_LEN`] bytes are being reassembled. A message is dropped after
//! [`MAX_SILENCE`] without another fragment; over a slow network it takes seconds.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::proto::knet::Discard;
use crate::wire::knet::DataHeader;

/// Maximum message length.
pub(crate) const MAX_MESSAGE_LEN: usize = 65_536;

const RECENT_SETS: usize = 4096;
const RECENT_WAYS: usize = 4;
/// Not zero, so that the memory is allocated at once and not page by page while the ring is
/// running.
const FREE: u64 = u64::MAX;
const MAX_OPEN: usize = 32;
const MAX_SILENCE: Duration = Duration::from_secs(1);

/// Hash of a whole datagram. Not cryptographic: anyone who can create two authentic datagrams with
/// the same hash can create any datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fingerprint(u64);

impl Fingerprint {
    pub(super) fn of(datagram: &[u8]) -> Self {
        const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
        let add = |hash: u64, word: &[u8; 8]| {
            (hash.rotate_left(23) ^ u64::from_le_bytes(*word)).wrapping_mul(FACTOR)
        };
        let (words, tail) = datagram.as_chunks::<8>();
        // In parallel, as a single accumulator would wait for each multiplication.
        let (rows, rest) = words.as_chunks::<4>();
        let mut lanes = [1, 2, 3, 4];
        for row in rows {
            for (lane, word) in lanes.iter_mut().zip(row) {
                *lane = add(*lane, word);
            }
        }
        let mut last = [0; 8];
        last.iter_mut().zip(tail).for_each(|(to, from)| *to = *from);
        let hash = FACTOR ^ u64::try_from(datagram.len()).unwrap_or(0);
        let hash = rest.iter().chain([&last]).fold(hash, add);
        let lanes = lanes.map(u64::to_le_bytes);
        let hash = lanes.iter().fold(hash, add);
        Self((hash ^ (hash >> 32)).wrapping_mul(FACTOR))
    }

    fn set(self) -> usize {
        usize::try_from(self.0 >> 40).unwrap_or(0) % RECENT_SETS
    }
}

/// Remembers the latest datagrams of a host.
#[derive(Debug)]
pub(super) struct DuplicateFilter {
    /// Latest first in each set; [`FREE`] marks unused entries.
    sets: Vec<[u64; RECENT_WAYS]>,
}

impl DuplicateFilter {
    pub(super) fn new() -> Self {
        Self {
            // Allocated on demand: in a large cluster, many hosts may never be up.
            sets: Vec::new(),
        }
    }

    /// Records a datagram; returns `false` if it is a duplicate.
    pub(super) fn insert(&mut self, fingerprint: Fingerprint) -> bool {
        if self.sets.is_empty() {
            self.sets = vec![[FREE; RECENT_WAYS]; RECENT_SETS];
        }
        let Some(set) = self.sets.get_mut(fingerprint.set()) else {
            return true;
        };
        if set.contains(&fingerprint.0) {
            return false;
        }
        set.rotate_right(1);
        if let Some(first) = set.first_mut() {
            *first = fingerprint.0;
        }
        true
    }
}

/// Reassembles fragments.
#[derive(Debug, Default)]
pub(super) struct Defrag {
    /// Oldest first.
    open: VecDeque<Assembly>,
}

impl Defrag {
    /// Adds a fragment; returns the message once it is complete.
    pub(super) fn insert(
        &mut self,
        now: Instant,
        header: &DataHeader,
        fragment: &[u8],
    ) -> Result<Option<Vec<u8>>, Discard> {
        self.open
            .retain(|assembly| now.saturating_duration_since(assembly.last_at) < MAX_SILENCE);
        let index = match self.open.iter().position(|it| it.header.seq == header.seq) {
            Some(index) => index,
            None => {
                if self.open.len() == MAX_OPEN {
                    self.open.pop_front();
                }
                self.open.push_back(Assembly::new(now, header));
                self.open.len() - 1
            }
        };
        let Some(assembly) = self.open.get_mut(index) else {
            return Ok(None);
        };
        assembly.last_at = now;
        let result = assembly.insert(header, fragment);
        if let Ok(Some(_)) = result {
            self.open.remove(index);
        }
        result
    }

    pub(super) fn clear(&mut self) {
        self.open.clear();
    }

    #[cfg(test)]
    fn bytes_held(&self) -> usize {
        let held = |assembly: &Assembly| assembly.body.capacity() + assembly.last.capacity();
        self.open.iter().map(held).sum()
    }
}

#[derive(Debug)]
struct Assembly {
    /// Header of the first fragment received; the others must match.
    header: DataHeader,
    /// Arrival of the latest fragment.
    last_at: Instant,
    /// Two fragments claimed the same position, or their headers conflict.
    spoilt: bool,
    /// Bitmap of the received fragments.
    present: [u64; 4],
    count: u8,
    /// Length of each fragment but the last, once one of them has been received.
    size: Option<usize>,
    /// All fragments but the last, each at its offset.
    body: Vec<u8>,
    last: Vec<u8>,
}

impl Assembly {
    fn new(now: Instant, header: &DataHeader) -> Self {
        Self {
            header: *header,
            last_at: now,
            spoilt: false,
            present: [0; 4],
            count: 0,
            size: None,
            body: Vec::new(),
            last: Vec::new(),
        }
    }

    fn insert(&mut self, header: &DataHeader, fragment: &[u8]) -> Result<Option<Vec<u8>>, Discard> {
        let expected = DataHeader {
            fragment: header.fragment,
            ..self.header
        };
        // Identical bytes would already have been dropped as a duplicate.
        let claimed = !self.mark(header.fragment);
        if self.spoilt || claimed || expected != *header || !self.store(header, fragment) {
            self.spoil();
            return Err(Discard::Conflict);
        }
        self.count += 1;
        if self.count < self.header.fragments {
            return Ok(None);
        }
        let mut message = std::mem::take(&mut self.body);
        message.append(&mut self.last);
        if message.len() > MAX_MESSAGE_LEN {
            return Err(Discard::Malformed);
        }
        Ok(Some(message))
    }

    /// Keeps the assembly, so that its remaining fragments are not mistaken for a new message.
    fn spoil(&mut self) {
        self.spoilt = true;
        self.body = Vec::new();
        self.last = Vec::new();
    }

    /// Marks a fragment as received; returns `false` if it already was.
    fn mark(&mut self, fragment: u8) -> bool {
        let bit = 1 << (fragment % 64);
        let Some(word) = self.present.get_mut(usize::from(fragment / 64)) else {
            return false;
        };
        let new = *word & bit == 0;
        *word |= bit;
        new
    }

    /// Returns `false` if the fragment does not match the others.
    fn store(&mut self, header: &DataHeader, fragment: &[u8]) -> bool {
        if header.fragment == header.fragments {
            self.last = fragment.to_vec();
            return fragment.len() <= MAX_MESSAGE_LEN;
        }
        let before_last = usize::from(header.fragments - 1);
        let total = fragment.len() * before_last;
        if fragment.is_empty() || total > MAX_MESSAGE_LEN {
            return false;
        }
        if *self.size.get_or_insert(fragment.len()) != fragment.len() {
            return false;
        }
        self.body.resize(total, 0);
        let start = fragment.len() * usize::from(header.fragment - 1);
        let Some(place) = self.body.get_mut(start..start + fragment.len()) else {
            return false;
        };
        place.copy_from_slice(fragment);
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::proto::knet::tests::base;

    fn header(seq: u16, fragments: u8, fragment: u8) -> DataHeader {
        DataHeader {
            seq,
            compression: 0,
            broadcast: true,
            fragments,
            fragment,
            channel: 0,
        }
    }

    proptest! {
        #[test]
        fn fragments_join_in_any_order(
            message in prop::collection::vec(any::<u8>(), 2..5000),
            size in 1..5000_usize,
            seed: u64,
        ) {
            let size = size.clamp(message.len().div_ceil(254), message.len() - 1);
            let mut parts: Vec<_> = message.chunks(size).enumerate().collect();
            let count = u8::try_from(parts.len()).unwrap();
            parts.sort_by_key(|(index, _)| Fingerprint::of(&[&seed.to_le_bytes()[..], &index.to_le_bytes()].concat()).0);
            let mut defrag = Defrag::default();
            let mut result = None;
            for (index, part) in parts {
                prop_assert!(result.is_none());
                let header = header(9, count, u8::try_from(index + 1).unwrap());
                result = defrag.insert(base(), &header, part).unwrap();
            }
            prop_assert_eq!(result, Some(message));
            prop_assert!(defrag.open.is_empty());
        }

        #[test]
        fn arbitrary_fragments_stay_within_limit(
            parts in prop::collection::vec(
                (0..40_u16, 2..=254_u8, any::<u8>(), 0..70_000_usize), 1..200),
        ) {
            let mut defrag = Defrag::default();
            for (seq, fragments, fragment, len) in parts {
                let header = header(seq, fragments, 1 + fragment % fragments);
                let _ignored = defrag.insert(base(), &header, &vec![0; len]);
                prop_assert!(defrag.bytes_held() <= MAX_OPEN * 3 * MAX_MESSAGE_LEN);
            }
        }
    }

    #[test]
    fn conflicting_fragment_discards_message() {
        let mut defrag = Defrag::default();
        let mut insert = |now, number, data: &[u8]| defrag.insert(now, &header(1, 3, number), data);
        assert_eq!(insert(base(), 1, b"aa"), Ok(None));
        assert_eq!(insert(base(), 1, b"xx"), Err(Discard::Conflict));
        assert_eq!(insert(base(), 2, b"bb"), Err(Discard::Conflict));
        let later = base() + MAX_SILENCE;
        assert_eq!(insert(later, 1, b"aa"), Ok(None));
        assert_eq!(insert(later, 2, b"bb"), Ok(None));
        assert_eq!(insert(later, 3, b"c"), Ok(Some(b"aabbc".to_vec())));
    }

    #[test]
    fn oldest_message_is_evicted() {
        let mut defrag = Defrag::default();
        for seq in 1..=33 {
            assert_eq!(defrag.insert(base(), &header(seq, 2, 1), b"a"), Ok(None));
        }
        assert_eq!(defrag.open.len(), MAX_OPEN);
        let mut complete = |seq| defrag.insert(base(), &header(seq, 2, 2), b"b");
        assert_eq!(complete(2), Ok(Some(b"ab".to_vec())));
        assert_eq!(complete(1), Ok(None));
    }

    #[test]
    fn duplicate_filter_remembers_recent_messages() {
        let mut recent = DuplicateFilter::new();
        let print = |number: u32| Fingerprint::of(&number.to_le_bytes());
        assert!((0..8000).all(|number| recent.insert(print(number))));
        let again = (4000..8000).filter(|number| recent.insert(print(*number)));
        assert!(again.count() < 100);
        assert!((8000..100_000).all(|number| recent.insert(print(number))));
        let remembered = (0..8000).filter(|number| !recent.insert(print(*number)));
        assert!(remembered.count() < 100);
    }
}
