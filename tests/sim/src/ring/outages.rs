//! Outages that follow each other so closely that they hit a merge, and the time that the ring needs
//! afterwards to be whole again. `bench ring-outages` does the same to real daemons.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use corosync_lite::proto::srp::Phase;

use super::{
    host::Host,
    world::{MS, World},
};
use crate::report::Failure;

/// A ring that is not whole after this time is stuck.
const STUCK: u64 = 60_000 * MS;
const STEP: u64 = 50 * MS;
/// After an outage of this length the links are down. Corosync pings more slowly than the transport of the
/// simulated members, so its links come up later, each at its own time.
const LINKS_DOWN: u64 = 1500 * MS;
const COROSYNC_LATER_MS: u64 = 2000;

/// Two nodes do not reach each other during this time.
type Cut = ([u32; 2], Range<u64>);

impl World {
    /// Forms a ring and cuts nodes off two or three times. Returns how long after the last outage the ring
    /// was whole for good, or `None` if it is stuck.
    ///
    /// # Errors
    /// If an invariant is violated; the text ends with the last events.
    pub fn outages(mut self) -> Result<Option<Duration>, String> {
        let time = self.undergo_outages();
        time.map_err(|failure| self.explain(&failure))
    }

    fn undergo_outages(&mut self) -> Result<Option<Duration>, Failure> {
        self.prepare()?;
        let (cuts, end) = self.draw_cuts();
        let changes = cuts.iter().flat_map(|(_, time)| [time.start, time.end]);
        for at in changes.collect::<BTreeSet<u64>>() {
            self.run_until(at)?;
            let current = cuts.iter().filter(|(_, time)| time.contains(&at));
            let pairs: Vec<[u32; 2]> = current.map(|(pair, _)| *pair).collect();
            self.note(0, format_args!("cut {pairs:?}"));
            self.network.cut.clear();
            self.sever(|from, to| pairs.contains(&[from.min(to), from.max(to)]));
        }
        // A token that was lost in the outage is missed within this time.
        let lasting = MS * (self.options.token_ms + 650 * u64::from(self.options.nodes));
        let mut broken_at = self.now;
        while self.now < broken_at + lasting {
            self.run_until(self.now + STEP)?;
            if !self.is_whole() || !self.hosts.iter().all(is_operational) {
                broken_at = self.now;
            }
            if broken_at > end + STUCK {
                return Ok(None);
            }
        }
        Ok(Some(Duration::from_nanos(broken_at - end)))
    }

    /// Returns the cuts, and when the last outage ends.
    fn draw_cuts(&mut self) -> (Vec<Cut>, u64) {
        let nodes: Vec<u32> = (1..=self.options.nodes).collect();
        let (mut cuts, mut start, mut last_end) = (Vec::new(), self.now, self.now);
        for _ in 0..self.rng.between(2, 3) {
            let mut side = vec![*self.rng.pick(&nodes)];
            if self.rng.chance(250) {
                side.push(*self.rng.pick(&nodes));
            }
            let end = start + MS * self.rng.between(500, 12_000);
            for inside in &side {
                for outside in nodes.iter().filter(|node| !side.contains(node)) {
                    let pair = [*inside.min(outside), *inside.max(outside)];
                    let has_corosync = pair.iter().any(|id| self.options.corosync.contains(id));
                    let later = match has_corosync && end - start > LINKS_DOWN {
                        true => MS * self.rng.below(COROSYNC_LATER_MS),
                        false => 0,
                    };
                    cuts.push((pair, start..end + later));
                }
            }
            last_end = last_end.max(end);
            start = match self.rng.chance(250) {
                true => self.rng.between(start, end),
                false => end + MS * self.rng.below(4000),
            };
        }
        (cuts, last_end)
    }
}

fn is_operational(host: &Host) -> bool {
    let node = host.node.as_ref();
    node.is_some_and(|node| node.phase() == Phase::Operational)
}
