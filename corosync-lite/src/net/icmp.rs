//! Whether this host reports packets as undeliverable.

use std::fs;
use std::time::{Duration, Instant};

/// Time between two samples of the kernel's counters.
const INTERVAL: Duration = Duration::from_secs(5);

/// Follows the number of ICMP messages "destination unreachable" that the host has sent.
#[derive(Debug, Default)]
pub(crate) struct Rejections {
    /// The last two samples. A host sends only a few such messages per second, so all of a burst can
    /// precede the last one.
    samples: [Option<u64>; 2],
    due: Option<Instant>,
}

impl Rejections {
    /// To be called often.
    pub(crate) fn sample(&mut self, now: Instant) {
        if self.due.is_none_or(|due| due <= now) {
            let count = sent();
            self.samples = [self.samples[1].or(count), count];
            self.due = Some(now + INTERVAL);
        }
    }

    /// Whether the host may have rejected a packet in the last five to ten seconds.
    pub(crate) fn are_recent(&self) -> bool {
        self.samples[0].is_none() || self.samples[0] != sent()
    }
}

fn sent() -> Option<u64> {
    let read = |name| fs::read_to_string(format!("/proc/self/net/{name}")).unwrap_or_default();
    count(&read("snmp"), &read("snmp6"))
}

/// IPv4 has a line of names and one of values; IPv6, if it is enabled, has a line for each counter.
fn count(v4: &str, v6: &str) -> Option<u64> {
    let mut lines = v4.lines().filter(|line| line.starts_with("Icmp:"));
    let mut columns = (lines.next()?.split(' ')).zip(lines.next()?.split(' '));
    let (_, v4) = columns.find(|(name, _)| *name == "OutDestUnreachs")?;
    let mut lines = v6.lines();
    let v6 = lines.find_map(|line| line.strip_prefix("Icmp6OutDestUnreachs"));
    let v6 = v6.map_or(Ok(0), |value| value.trim().parse()).ok()?;
    Some(v4.parse::<u64>().ok()?.wrapping_add(v6))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_families_count() {
        let v4 =
            "Ip: Forwarding\nIp: 1\nIcmp: InDestUnreachs OutDestUnreachs OutEchos\nIcmp: 1 20 3\n";
        let v6 = "Icmp6InDestUnreachs     \t5\nIcmp6OutDestUnreachs    \t400\n";
        assert_eq!(count(v4, v6), Some(420));
        assert_eq!(count(v4, ""), Some(20));
        assert_eq!(count("", v6), None);
        assert!(sent().is_some());
    }
}
