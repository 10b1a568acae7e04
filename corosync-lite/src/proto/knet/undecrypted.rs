//! Short-lived buffer for datagrams that no key can decrypt.
//!
//! During a key change, a peer can be ahead: its first datagrams with the new key may arrive before
//! this node has loaded the key, or even heard of the change. If they were dropped, they would be
//! missing just when peers drop the old key after delivering their own messages.
//!
//! Invariants: the buffer is limited and short-lived, whatever arrives; its contents are not parsed.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use bytes::Bytes;

/// Maximum number of datagrams.
const COUNT_MAX: usize = 4096;
/// Maximum total size.
const BYTES_MAX: usize = 4 << 20;
/// Older datagrams are discarded.
const AGE_MAX: Duration = Duration::from_secs(1);

/// Number of datagrams on which a key is tried before it is loaded.
const LATEST: usize = 32;

/// The socket at which a datagram arrived, and its source.
type Ends = (SocketAddr, IpAddr);

/// The latest undecryptable datagrams.
#[derive(Debug, Default)]
pub(super) struct Undecrypted {
    kept: VecDeque<(Instant, Ends, Bytes)>,
    bytes: usize,
}

impl Undecrypted {
    /// Adds a datagram, replacing the oldest ones if necessary.
    pub(super) fn keep(&mut self, now: Instant, ends: Ends, datagram: &[u8]) {
        if datagram.len() > BYTES_MAX {
            return;
        }
        while self.kept.len() >= COUNT_MAX || self.bytes + datagram.len() > BYTES_MAX {
            let Some((_, _, oldest)) = self.kept.pop_front() else {
                break;
            };
            self.bytes -= oldest.len();
        }
        self.bytes += datagram.len();
        let datagram = Bytes::copy_from_slice(datagram);
        self.kept.push_back((now, ends, datagram));
    }

    /// The last few datagrams.
    pub(super) fn latest(&self) -> impl Iterator<Item = &Bytes> {
        let kept = self.kept.iter().rev().take(LATEST);
        kept.map(|(_, _, datagram)| datagram)
    }

    /// Removes all datagrams; returns the recent ones in order of arrival.
    pub(super) fn take(&mut self, now: Instant) -> impl Iterator<Item = (Ends, Bytes)> + use<> {
        self.bytes = 0;
        let kept = std::mem::take(&mut self.kept).into_iter();
        kept.filter(move |(at, _, _)| now.saturating_duration_since(*at) <= AGE_MAX)
            .map(|(_, ends, datagram)| (ends, datagram))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::super::tests::base;
    use super::*;

    #[test]
    fn undecrypted_datagrams_are_few_and_short_lived() {
        let (mut undecrypted, start) = (Undecrypted::default(), base());
        let ends = (
            (Ipv4Addr::LOCALHOST, 5405).into(),
            Ipv4Addr::LOCALHOST.into(),
        );
        for number in 0..5000_u16 {
            undecrypted.keep(start, ends, &number.to_le_bytes());
        }
        let kept: Vec<_> = undecrypted.take(start + AGE_MAX).collect();
        assert_eq!(kept.len(), COUNT_MAX);
        assert_eq!(kept.last().unwrap().1[..], 4999_u16.to_le_bytes());
        assert_eq!(undecrypted.take(start).count(), 0);
        for _ in 0..100 {
            undecrypted.keep(start, ends, &[0; 65_000]);
        }
        assert_eq!(undecrypted.kept.len(), 64);
        undecrypted.keep(start, ends, &vec![0; BYTES_MAX + 1]);
        assert_eq!(undecrypted.bytes, 64 * 65_000);
        let late = start + AGE_MAX + Duration::from_nanos(1);
        assert_eq!(undecrypted.take(late).count(), 0);
        assert_eq!(undecrypted.bytes, 0);
    }
}
