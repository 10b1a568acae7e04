//! Whether a link that answers loses a part of its packets.
//!
//! A ping is lost if a later one is answered. So a peer that pauses loses none, and an outage counts as
//! one gap, however long it lasts.

/// This many separate gaps among the last 32 pings make a link lossy, until no gap remains.
const GAPS: u32 = 3;
/// At most so many pings of a gap count.
const GAP_LEN_MAX: usize = 4;

/// The fate of the last pings of a link.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Loss {
    /// A bit for each ping, set if it was lost; the lowest is the latest.
    lost: u32,
    /// Number of pings in it.
    len: u32,
    is_lossy: bool,
}

impl Loss {
    /// A ping was answered, and so many before it were not.
    pub(super) fn note_pong(&mut self, missed: usize) {
        let gap = std::iter::repeat_n(1, missed.min(GAP_LEN_MAX));
        for bit in gap.chain([0]) {
            self.lost = self.lost << 1 | bit;
            self.len = (self.len + 1).min(u32::BITS);
        }
        let gaps = (self.lost & !(self.lost << 1)).count_ones();
        self.is_lossy = gaps >= if self.is_lossy { 1 } else { GAPS };
    }

    /// The share of lost pings in percent, if the link is lossy.
    pub(super) fn percent(self) -> Option<u8> {
        let percent = (self.lost.count_ones() * 100).checked_div(self.len)?;
        u8::try_from(percent).ok().filter(|_| self.is_lossy)
    }

    /// 0 for a clean link; the higher, the worse. Coarse, so that similar links do not take turns.
    pub(super) fn rank(self) -> u8 {
        self.percent().map_or(0, |percent| 1 + percent / 33)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_is_not_loss() {
        let mut loss = Loss::default();
        for missed in [0, 0, 1000, 0, 0, 1, 0] {
            loss.note_pong(missed);
            assert_eq!(loss.percent(), None);
        }
    }

    #[test]
    fn link_is_lossy_until_all_gaps_are_forgotten() {
        let mut loss = Loss::default();
        (0..3).for_each(|_| loss.note_pong(1));
        assert_eq!(loss.percent(), Some(50));
        (0..30).for_each(|_| loss.note_pong(0));
        assert_eq!((loss.percent(), loss.rank()), (Some(3), 1));
        loss.note_pong(0);
        assert_eq!((loss.percent(), loss.rank()), (None, 0));
    }
}
