//! Rings for measurements. The controller waits for the events of the clients without polling, so
//! that it takes no CPU time from the daemons.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};

use super::Ring;
use super::protocol::{Event, Mode, Order};
use crate::corosync::{FORM_DEADLINE, Settings};
use crate::wait::now;

impl Ring {
    /// Creates configured hosts for one kind of daemon, with clients that join once it runs.
    pub fn for_measurements(
        daemon: &Path,
        nodes: usize,
        token: Duration,
        client: &Path,
    ) -> Result<Self> {
        let mut settings = Settings::new(nodes);
        settings.token = token;
        let ring = Self::with_programs(vec![daemon.to_owned(); nodes], settings, client)?;
        for host in ring.lab.hosts() {
            ring.settings.install(host)?;
        }
        let join = Order::Join(Mode::Count);
        ring.clients.order(&ring.nodes(), &join)?;
        Ok(ring)
    }

    /// Starts all daemons and waits until all clients see each other. Returns when the last one did.
    pub fn form(&mut self) -> Result<Duration> {
        let nodes = self.nodes();
        nodes.iter().try_for_each(|id| self.spawn_daemon(*id))?;
        self.await_members(&nodes)
    }

    /// Waits until each of these clients reports a group of as many members. Returns when the last
    /// one did.
    pub fn await_members(&self, ids: &[usize]) -> Result<Duration> {
        let what = format!("{} members", ids.len());
        let times = self.collect(ids, FORM_DEADLINE, &what, |event| match event {
            Event::View { members, at, .. } if members.len() == ids.len() => Some(at),
            _ => None,
        })?;
        Ok(Duration::from_nanos(times.into_values().max().unwrap_or(0)))
    }

    /// Waits until each of these clients has reported an event that `pick` accepts. Other events are
    /// dropped. Fails if a client fails, or the membership of a steady ring changes.
    pub fn collect<T>(
        &self,
        from: &[usize],
        deadline: Duration,
        what: &str,
        pick: impl Fn(Event) -> Option<T>,
    ) -> Result<BTreeMap<usize, T>> {
        let mut found = BTreeMap::new();
        let start = now();
        while found.len() < from.len() {
            let (id, error) = match self.clients.next(deadline.saturating_sub(start.elapsed())) {
                Some((id, Event::Failed { text })) => {
                    (id, anyhow!("{what}: the client on n{id}: {text}"))
                }
                Some((id, Event::View { members, .. })) if self.is_steady => (
                    id,
                    anyhow!("{what}: the ring broke: n{id} sees {members:?}"),
                ),
                Some((id, event)) => {
                    let value = pick(event).filter(|_| from.contains(&id));
                    found.extend(value.map(|value| (id, value)));
                    continue;
                }
                None => {
                    let late: Vec<_> = from.iter().filter(|id| !found.contains_key(*id)).collect();
                    let error = anyhow!("timed out after {deadline:?}: {what}; nodes {late:?}");
                    (*late[0], error)
                }
            };
            return Err(self.explain(&error, &[id]));
        }
        Ok(found)
    }

    /// Waits for `interval`, during which no event may arrive.
    pub fn quiet(&self, interval: Duration) -> Result<()> {
        self.clients.next(interval).map_or(Ok(()), |event| {
            let error = anyhow!("unexpected event in a quiet interval: {event:?}");
            Err(self.explain(&error, &[]))
        })
    }

    /// Returns the PIDs of the running daemons.
    pub fn pids(&self) -> Vec<u32> {
        self.daemons.values().map(|it| it.program().pid()).collect()
    }

    /// Checks that all daemons are running.
    pub fn check_daemons(&self) -> Result<()> {
        ensure!(self.running() == self.nodes(), "a daemon is not running");
        self.check_running()
    }
}
