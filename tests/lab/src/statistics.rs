//! Summaries of measurements.

use std::time::Duration;

/// Sorts the values and returns a percentile by nearest rank, or zero if there are none.
pub fn percentile<T: Copy + Default + Ord>(values: &mut [T], percent: usize) -> T {
    values.sort_unstable();
    let rank = (values.len() * percent).div_ceil(100).max(1);
    values.get(rank - 1).copied().unwrap_or_default()
}

/// A duration in milliseconds.
#[must_use]
pub fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_ranks() {
        for (count, expected) in [(0, [0, 0]), (100, [50, 99]), (200, [100, 198])] {
            let mut values: Vec<u64> = (1..=count).rev().collect();
            assert_eq!([50, 99].map(|it| percentile(&mut values, it)), expected);
        }
    }
}
