//! Puts load on a ring while nodes fail.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::history::{self, Session, Step};
use super::protocol::{Event, Order};
use super::{DEADLINE, Ring};
use crate::corosync::Messaging;
use crate::rng::Rng;
use crate::wait::{eventually, now};

/// Parameters of a load test.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Time limit for further failures.
    pub time: Duration,
    /// Seed of the random choices.
    pub seed: u64,
    /// Maximum length of a message in bytes.
    pub longest: usize,
    /// Pause of each sender after each message.
    pub pause: Duration,
}

/// Statistics of a load test.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Number of killed nodes by kind.
    pub killed: BTreeMap<Messaging, usize>,
    /// Number of cleanly stopped nodes by kind.
    pub left: BTreeMap<Messaging, usize>,
    /// Number of messages sent.
    pub sent: usize,
    /// Number of messages delivered, over all members.
    pub delivered: usize,
    /// Number of membership changes reported, over all members.
    pub views: usize,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} messages sent, {} delivered, all in the same order; {} membership changes; \
             killed {:?}, left {:?}",
            self.sent, self.delivered, self.views, self.killed, self.left
        )
    }
}

/// Lets all members send while one node after another is killed or stopped and then restarted.
/// Afterwards, checks that all members received the same events.
///
/// # Errors
/// If they did not, the ring does not recover, or a daemon complains.
pub fn run(ring: &mut Ring, plan: &Plan, mut log: impl FnMut(&str)) -> Result<Outcome> {
    let mut random = Rng::new(plan.seed);
    let mut outcome = Outcome::default();
    let all = ring.nodes();
    begin(ring, plan.longest, plan.pause)?;
    let start = now();
    while start.elapsed() < plan.time {
        let victim = *random.pick(&all);
        let rest: Vec<_> = all.iter().copied().filter(|id| *id != victim).collect();
        await_messages(ring, rest[0], 1 + random.index(300))?;
        let kind = ring.kind(victim);
        if random.index(4) == 0 {
            ring.stop_daemon(victim)?;
            *outcome.left.entry(kind).or_default() += 1;
        } else {
            ring.kill_daemon(victim);
            *outcome.killed.entry(kind).or_default() += 1;
        }
        if random.index(3) > 0 {
            ring.await_ring(&rest)?;
            await_messages(ring, rest[0], 1 + random.index(300))?;
        }
        ring.start_daemons(&[victim])?;
        ring.await_group(&all)?;
        ring.check()?;
        log(&format!(
            "{:.0} s: n{victim} ({kind:?}) is back",
            start.elapsed().as_secs_f64()
        ));
    }
    let sessions = end(ring)?;
    outcome.sent = sessions.iter().map(|it| it.sent.len()).sum();
    let is_message = |step: &&Step| matches!(step, Step::Message(..));
    let delivered = sessions
        .iter()
        .map(|it| it.steps.iter().filter(is_message).count());
    outcome.delivered = delivered.sum();
    let steps: usize = sessions.iter().map(|it| it.steps.len()).sum();
    outcome.views = steps - outcome.delivered;
    ensure!(outcome.delivered > 0, "nothing was sent");
    Ok(outcome)
}

/// Lets all members send messages of up to `longest` bytes, with a pause after each.
///
/// # Errors
/// If a client is gone.
pub fn begin(ring: &mut Ring, longest: usize, pause: Duration) -> Result<()> {
    let load = Order::Load { longest, pause };
    ring.clients.order(&ring.nodes(), &load)
}

/// Ends the load, waits for the last message, and checks that all members received the same events.
/// Returns the events.
///
/// # Errors
/// If they did not, or a daemon complains.
pub fn end(ring: &mut Ring) -> Result<Vec<Session>> {
    let all = ring.nodes();
    ring.clients.order(&all, &Order::Quiet)?;
    drain(ring, &all)?;
    ring.check()?;
    let sessions = ring.sessions()?;
    history::check(&sessions)?;
    Ok(sessions)
}

/// Waits until `count` more messages were delivered at a node: this measures load, not time.
///
/// # Errors
/// If that takes longer than [`DEADLINE`].
pub fn await_messages(ring: &Ring, id: usize, count: usize) -> Result<()> {
    let mark = ring.clients.mark();
    eventually(DEADLINE, &format!("{count} messages on n{id}"), || {
        let events = ring.clients.since(id, mark);
        events.is_ok_and(|it| it.iter().filter_map(history::message).count() >= count)
    })
}

/// Sends one last message from each node, which arrives after all others.
fn drain(ring: &mut Ring, all: &[usize]) -> Result<()> {
    let mark = ring.clients.mark();
    // A length that the load never uses.
    let len = 15;
    ring.clients.order(all, &Order::Send { sizes: vec![len] })?;
    for &id in all {
        eventually(DEADLINE, &format!("the last messages on n{id}"), || {
            let events = ring.clients.since(id, mark).unwrap_or_default();
            let is_last =
                |event: &&Event| matches!(event, Event::Message { print, .. } if print.len == len);
            events.iter().filter(is_last).count() == all.len()
        })?;
    }
    Ok(())
}
