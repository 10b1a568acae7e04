//! The controller's side of the clients: their connections, and the events that they have reported.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::protocol::{Event, Order};
use super::{CLIENT_OPTION, DEADLINE};
use crate::wait::eventually_ok;
use crate::{Lab, Program};

/// The clients on all hosts of a lab.
#[derive(Debug)]
pub struct Clients {
    connections: BTreeMap<usize, (UnixStream, Program)>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    log: Mutex<Log>,
    grown: Condvar,
}

#[derive(Debug, Default)]
struct Log {
    /// All events with their nodes, in the order of their arrival.
    events: Vec<(usize, Event)>,
    /// How many of them `next` has returned.
    taken: usize,
    views: BTreeMap<usize, Vec<u32>>,
    failures: BTreeMap<usize, String>,
}

impl Shared {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the events of a client until it exits.
    fn record(&self, id: usize, stream: UnixStream) {
        let lines = BufReader::new(stream).lines().map_while(Result::ok);
        let events = lines.map_while(|line| serde_json::from_str(&line).ok());
        let text = "it has exited".to_owned();
        for event in events.chain([Event::Failed { text }]) {
            let mut log = self.log();
            match &event {
                Event::View { members, .. } => drop(log.views.insert(id, members.clone())),
                Event::Ended => drop(log.views.remove(&id)),
                Event::Failed { text } => _ = log.failures.entry(id).or_insert(text.clone()),
                _ => {}
            }
            log.events.push((id, event));
            self.grown.notify_all();
        }
    }
}

impl Clients {
    /// Starts `program` as the client on each host.
    pub(super) fn start(lab: &Lab, program: &Path) -> Result<Self> {
        let socket = lab.dir().join("clients");
        let socket = socket.to_str().context("the path is not valid UTF-8")?;
        let listener =
            UnixListener::bind(socket).with_context(|| format!("cannot listen at {socket}"))?;
        listener.set_nonblocking(true)?;
        let (mut connections, shared) = (BTreeMap::new(), Arc::new(Shared::default()));
        for host in lab.hosts() {
            let id = host.id();
            let client =
                host.start("client", program, &[CLIENT_OPTION, &id.to_string(), socket])?;
            let accept = || Ok(listener.accept()?);
            let (stream, _) = eventually_ok(DEADLINE, "the start of a client", accept)?;
            connections.insert(id, (stream.try_clone()?, client));
            let shared = Arc::clone(&shared);
            thread::spawn(move || shared.record(id, stream));
        }
        Ok(Self {
            connections,
            shared,
        })
    }

    /// Sends an order to the clients of these nodes.
    pub fn order(&self, ids: &[usize], order: &Order) -> Result<()> {
        let line = serde_json::to_string(order)? + "\n";
        for id in ids {
            let mut stream = &self.connections.get(id).context("no such node")?.0;
            let written = stream.write_all(line.as_bytes());
            written.with_context(|| format!("the client on n{id} is gone"))?;
        }
        Ok(())
    }

    /// The position of the next event, for [`Clients::since`].
    #[must_use]
    pub fn mark(&self) -> usize {
        self.shared.log().events.len()
    }

    /// The events of a node from a mark on.
    ///
    /// # Errors
    /// If its client has failed.
    pub fn since(&self, id: usize, mark: usize) -> Result<Vec<Event>> {
        let log = self.checked_log(id)?;
        let own = log.events[mark..].iter().filter(|(node, _)| *node == id);
        Ok(own.map(|(_, event)| event.clone()).collect())
    }

    /// The nodes in the group according to a node; none while its client is not a member.
    pub(super) fn view(&self, id: usize) -> Result<Vec<usize>> {
        let log = self.checked_log(id)?;
        let members = log.views.get(&id).into_iter().flatten();
        Ok(members.map(|node| *node as usize).collect())
    }

    /// Returns each event once, with its node; `None` if there is no further one within `timeout`.
    pub(super) fn next(&self, timeout: Duration) -> Option<(usize, Event)> {
        let is_empty = |log: &mut Log| log.taken == log.events.len();
        let (log, grown) = (self.shared.log(), &self.shared.grown);
        let waited = grown.wait_timeout_while(log, timeout, is_empty);
        let (mut log, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let next = log.events.get(log.taken)?.clone();
        log.taken += 1;
        Some(next)
    }

    /// Makes `next` return the events from a mark on again.
    pub fn rewind(&self, mark: usize) {
        self.shared.log().taken = mark;
    }

    fn checked_log(&self, id: usize) -> Result<MutexGuard<'_, Log>> {
        let log = self.shared.log();
        if let Some(text) = log.failures.get(&id) {
            bail!("the client on n{id}: {text}");
        }
        Ok(log)
    }
}
