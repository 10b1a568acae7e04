//! Keeps the log short when problems of one kind come every few seconds.

use std::time::{Duration, Instant};

/// Time between two log lines about the same kind of problem.
const PAUSE: Duration = Duration::from_secs(3600);

/// Counts problems of one kind and says when to log them.
#[derive(Debug, Default)]
pub struct LogLimit {
    count: u64,
    logged: Option<Instant>,
}

impl LogLimit {
    /// Adds `count` problems. Returns the number of those that were not logged yet, if it is time to
    /// log them: at once for the first ones, then hourly.
    pub fn add(&mut self, now: Instant, count: u64) -> Option<u64> {
        self.count += count;
        let is_due = self
            .logged
            .is_none_or(|logged| now.duration_since(logged) >= PAUSE);
        if self.count == 0 || !is_due {
            return None;
        }
        self.logged = Some(now);
        Some(std::mem::take(&mut self.count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_are_logged_at_once_then_hourly() {
        let start = crate::clock::now();
        let mut reports = LogLimit::default();
        let mut at =
            |minutes: u64, count| reports.add(start + Duration::from_secs(60 * minutes), count);
        assert_eq!(at(0, 0), None);
        assert_eq!(at(1, 2), Some(2));
        assert_eq!(at(2, 3), None);
        assert_eq!(at(60, 1), None);
        assert_eq!(at(61, 0), Some(4));
        assert_eq!(at(200, 0), None);
        assert_eq!(at(201, 1), Some(1));
    }
}
