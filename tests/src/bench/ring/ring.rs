//! A ring: hosts, each with a daemon and a client.
//!
//! The events of all clients arrive on one channel, so the code waits for events and never sleeps
//! for a fixed time. The two exceptions, where time is part of the measurement (a quiet interval
//! and a flood), are marked as such.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::AGENT_OPTION;
use super::protocol::{Event, Order};
use crate::bench::{STREAM_OPTION, Side};
use crate::lab::corosync::Settings;
use crate::lab::{Lab, Limit, Program};
use crate::wait::{eventually_ok, now};

/// Time limit for a client to start and connect to this process.
const HELLO_DEADLINE: Duration = Duration::from_secs(30);
/// Port of the first TCP stream.
const STREAM_PORT: usize = 20_000;

/// Hosts with daemons and clients. Fields are dropped in declaration order: programs exit before
/// their hosts are removed.
#[derive(Debug)]
pub struct Ring {
    agents: BTreeMap<usize, Agent>,
    daemons: BTreeMap<usize, Program>,
    streams: Vec<Program>,
    lab: Lab,
    incoming: Receiver<Incoming>,
    side: Side,
    /// Whether a membership change is a failure.
    steady: bool,
}

#[derive(Debug)]
struct Agent {
    orders: UnixStream,
    _program: Program,
}

#[derive(Debug)]
enum Incoming {
    Connected(usize, UnixStream),
    Event(usize, Event),
    Gone(usize),
}

impl Ring {
    /// Creates the hosts and starts the program `client` on each. No daemon is started yet.
    ///
    /// # Errors
    /// If the machine lacks a requirement, or a client does not start.
    pub fn new(side: &Side, nodes: usize, token: Duration, client: &Path) -> Result<Self> {
        let lab = Lab::new(nodes)?;
        let mut settings = Settings::new(nodes);
        settings.token = token;
        let socket = lab.dir().join("clients");
        let listener = UnixListener::bind(&socket)
            .with_context(|| format!("cannot listen at {}", socket.display()))?;
        let (sender, incoming) = channel();
        thread::spawn(move || accept(&listener, nodes, &sender));
        let mut programs = BTreeMap::new();
        for host in lab.hosts() {
            settings.install(host)?;
            let socket = socket.to_str().context("the path is not valid UTF-8")?;
            let args = [AGENT_OPTION, &host.id().to_string(), socket];
            programs.insert(host.id(), host.start("client", client, &args)?);
        }
        let mut ring = Self {
            agents: BTreeMap::new(),
            daemons: BTreeMap::new(),
            streams: Vec::new(),
            lab,
            incoming,
            side: side.clone(),
            steady: false,
        };
        while !programs.is_empty() {
            let incoming = ring.incoming.recv_timeout(HELLO_DEADLINE);
            let Ok(Incoming::Connected(id, orders)) = incoming else {
                bail!("a client did not start: {incoming:?}");
            };
            let program = programs.remove(&id).context("an unknown client")?;
            ring.agents.insert(
                id,
                Agent {
                    orders,
                    _program: program,
                },
            );
        }
        Ok(ring)
    }

    /// Returns the numbers of all nodes.
    #[must_use]
    pub fn nodes(&self) -> Vec<usize> {
        self.agents.keys().copied().collect()
    }

    /// Starts the daemon of a node.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start_daemon(&mut self, id: usize) -> Result<()> {
        let daemon = self
            .lab
            .host(id)
            .start("daemon", &self.side.binary, &["-f"])?;
        self.daemons.insert(id, daemon);
        Ok(())
    }

    /// Starts all daemons and waits until all clients see each other.
    ///
    /// # Errors
    /// If that takes longer than `deadline`.
    pub fn form(&mut self, deadline: Duration) -> Result<()> {
        let nodes = self.nodes();
        nodes.iter().try_for_each(|id| self.start_daemon(*id))?;
        self.await_members(&nodes, nodes.len(), deadline).map(drop)
    }

    /// The hosts and their network.
    pub fn lab(&mut self) -> &mut Lab {
        &mut self.lab
    }

    /// Kills the daemon of a node, which cannot send a leave message.
    pub fn kill_daemon(&mut self, id: usize) {
        if let Some(daemon) = self.daemons.remove(&id) {
            daemon.kill();
        }
    }

    /// Limits the bandwidth of all links of a host.
    ///
    /// # Errors
    /// If the kernel rejects the limit.
    pub fn limit(&self, id: usize, limit: Limit) -> Result<()> {
        self.lab.limit(id, limit)
    }

    /// Starts a TCP stream over the first link that uses all available bandwidth until the ring is
    /// dropped.
    ///
    /// # Errors
    /// If a program cannot be started, or the receiver does not listen.
    pub fn start_stream(&mut self, program: &Path, from: usize, to: usize) -> Result<()> {
        let port = STREAM_PORT + self.streams.len();
        let (number, receiver) = (port.to_string(), self.lab.host(to));
        let ends = [
            (receiver, String::new()),
            (self.lab.host(from), receiver.address(0)),
        ];
        for (host, peer) in ends {
            let args = [STREAM_OPTION, &number, &peer];
            self.streams.push(host.start("stream", program, &args)?);
            eventually_ok(HELLO_DEADLINE, "a stream", || {
                let state = if peer.is_empty() {
                    "listening"
                } else {
                    "established"
                };
                let found = host.sh_ok(&format!(
                    "ss -Htn state {state} '( sport = {port} or dport = {port} )'"
                ))?;
                ensure!(!found.is_empty(), "no socket is {state}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Waits until each of these clients sees `wanted` members. Returns the time at which each of
    /// them did.
    ///
    /// # Errors
    /// As for [`Ring::collect`].
    pub fn await_members(
        &self,
        from: &[usize],
        wanted: usize,
        deadline: Duration,
    ) -> Result<BTreeMap<usize, u64>> {
        let what = format!("{wanted} members");
        self.collect(from, deadline, &what, |event| match event {
            Event::Members { count, at } if count == wanted => Some(at),
            _ => None,
        })
    }

    /// Sets whether a membership change is a failure from now on.
    pub fn set_steady(&mut self, steady: bool) {
        self.steady = steady;
    }

    /// Returns the PIDs of the running daemons.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        self.daemons.values().map(Program::pid).collect()
    }

    /// Sends an order to some of the clients.
    ///
    /// # Errors
    /// If a client is gone.
    pub fn order(&mut self, to: &[usize], order: &Order) -> Result<()> {
        let mut line = serde_json::to_vec(order)?;
        line.push(b'\n');
        for id in to {
            let agent = self.agents.get_mut(id).context("no such client")?;
            agent
                .orders
                .write_all(&line)
                .with_context(|| format!("the client on n{id} is gone"))?;
        }
        Ok(())
    }

    /// Waits until each of these clients has sent an event that `pick` accepts. Events of other
    /// clients are ignored.
    ///
    /// # Errors
    /// If that takes longer than `deadline`, or if a client or daemon fails. The error includes the
    /// end of a daemon's log.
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
            let left = deadline.saturating_sub(start.elapsed());
            match self.incoming.recv_timeout(left) {
                Ok(Incoming::Event(id, Event::Failed { text })) => {
                    let error = anyhow!("{what}: the client on n{id}: {text}");
                    return Err(self.failure(Some(id), &error));
                }
                Ok(Incoming::Event(id, Event::Members { count, .. })) if self.steady => {
                    let error = anyhow!("{what}: the ring broke: n{id} sees {count} members");
                    return Err(self.failure(Some(id), &error));
                }
                Ok(Incoming::Event(id, event)) if from.contains(&id) => {
                    if let Some(value) = pick(event) {
                        found.insert(id, value);
                    }
                }
                Ok(Incoming::Event(..) | Incoming::Connected(..)) => {}
                Ok(Incoming::Gone(id)) => {
                    let error = anyhow!("{what}: the client on n{id} exited");
                    return Err(self.failure(Some(id), &error));
                }
                Err(RecvTimeoutError::Timeout) => {
                    let missing: Vec<_> =
                        from.iter().filter(|id| !found.contains_key(id)).collect();
                    let error = anyhow!("timed out after {deadline:?}: {what}; nodes {missing:?}");
                    return Err(self.failure(missing.first().map(|id| **id), &error));
                }
                Err(RecvTimeoutError::Disconnected) => bail!("all clients are gone"),
            }
        }
        Ok(found)
    }

    /// Waits for `interval`, during which no event may arrive.
    ///
    /// # Errors
    /// If an event arrives.
    pub fn quiet(&self, interval: Duration) -> Result<()> {
        match self.incoming.recv_timeout(interval) {
            Err(RecvTimeoutError::Timeout) => Ok(()),
            other => {
                let error = anyhow!("unexpected event in a quiet interval: {other:?}");
                Err(self.failure(None, &error))
            }
        }
    }

    /// Adds the end of a daemon's log to an error: of a daemon that has exited, or else of that of
    /// `node`.
    fn failure(&self, node: Option<usize>, error: &anyhow::Error) -> anyhow::Error {
        let mut daemons = self.daemons.values();
        let ended = daemons.find(|daemon| daemon.check_running().is_err());
        let shown = ended.or_else(|| self.daemons.get(&node?));
        let tail = shown.map(Program::log_tail).unwrap_or_default();
        anyhow!("{error:#}\n{tail}")
    }

    /// Checks that all daemons are running.
    ///
    /// # Errors
    /// If one of them has exited.
    pub fn check_daemons(&self) -> Result<()> {
        ensure!(
            self.daemons.len() == self.agents.len(),
            "a daemon is not running"
        );
        self.daemons.values().try_for_each(Program::check_running)
    }
}

/// Accepts the connections of `count` clients.
fn accept(listener: &UnixListener, count: usize, sender: &Sender<Incoming>) {
    for stream in listener.incoming().take(count).flatten() {
        let sender = sender.clone();
        thread::spawn(move || read_events(stream, &sender));
    }
}

/// Forwards the events of a client. If the receiver is gone, they are dropped.
fn read_events(stream: UnixStream, sender: &Sender<Incoming>) {
    let mut id = 0;
    let Ok(orders) = stream.try_clone() else {
        return;
    };
    let mut orders = Some(orders);
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        let incoming = match (serde_json::from_str(&line), orders.take()) {
            (Ok(Event::Hello { id: told }), Some(orders)) => {
                id = told;
                Incoming::Connected(id, orders)
            }
            (Ok(event), _) => Incoming::Event(id, event),
            (Err(_), _) => break,
        };
        drop(sender.send(incoming));
    }
    drop(sender.send(Incoming::Gone(id)));
}
