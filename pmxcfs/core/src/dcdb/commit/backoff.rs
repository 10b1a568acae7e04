//! Pauses that grow while a fault keeps coming back.

use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backoff {
    /// The last pause, and when it began.
    last: Option<(Duration, Instant)>,
}

impl Backoff {
    /// Returns twice the last pause, within these limits; the shortest one again after a quiet time of
    /// twice the longest.
    pub(super) fn next(&mut self, now: Instant, [shortest, longest]: [Duration; 2]) -> Duration {
        let recent = self
            .last
            .filter(|(pause, at)| now < *at + *pause + 2 * longest);
        let pause = recent.map_or(shortest, |(pause, _)| longest.min(2 * pause));
        self.last = Some((pause, now));
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_doubles_up_to_limit_and_is_forgotten() {
        let (start, mut backoff) = (corosync_os::clock::now(), Backoff::default());
        let limits = [1, 4].map(Duration::from_secs);
        let pauses =
            [0, 1, 3, 14, 26].map(|at| backoff.next(start + Duration::from_secs(at), limits));
        assert_eq!(pauses.map(|pause| pause.as_secs()), [1, 2, 4, 4, 1]);
    }
}
