//! Rings of test hosts, each with a messaging daemon and a client that this process controls.
//!
//! In tests, the nodes run the installed Corosync or corosync-lite. Each client reports everything
//! delivered, and [`history`] checks that all received the same. If a daemon of either kind complains
//! about received data, the test fails: see `Ring::check`. In benchmarks, the clients only count
//! messages.

mod client;
mod clients;
mod complaints;
pub mod history;
pub mod load;
mod measure;
pub mod outages;
pub mod protocol;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Error, Result, anyhow, ensure};

use crate::corosync::{Corosync, Messaging, Settings};
use crate::quorum::QuorumView;
use crate::wait::eventually_ok;
use crate::{Host, LINKS, Lab, address};
pub use client::run as run_client;
pub use clients::Clients;
pub(crate) use complaints::complaints;
pub use complaints::is_complaint;
use history::Session;
use protocol::{Event, Fingerprint, Mode, Order};

/// First argument that makes the program run as the client on a host.
pub const CLIENT_OPTION: &str = "--client";
/// Time limit for a change of the ring, even on a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(40);

/// Hosts with daemons and clients. Fields are dropped in order: programs stop before their hosts.
#[derive(Debug)]
pub struct Ring {
    /// The client of each node.
    pub clients: Clients,
    daemons: BTreeMap<usize, Corosync>,
    /// The daemon's program on each node.
    programs: Vec<PathBuf>,
    /// The configuration of all nodes.
    pub settings: Settings,
    /// The hosts and their networks.
    pub lab: Lab,
    /// Whether a membership change is a failure of a measurement.
    pub is_steady: bool,
}

impl Ring {
    /// Creates hosts with clients that have not joined yet; no daemon runs. `program` contains the
    /// client, which runs if the first argument is [`CLIENT_OPTION`].
    ///
    /// # Errors
    /// If a requirement is missing, or a client does not start.
    pub fn new(kinds: &[Messaging], settings: Settings, program: &Path) -> Result<Self> {
        let programs = kinds.iter().map(|kind| kind.binary());
        Self::with_programs(programs.collect::<Result<_>>()?, settings, program)
    }

    fn with_programs(programs: Vec<PathBuf>, settings: Settings, client: &Path) -> Result<Self> {
        let lab = Lab::new(programs.len())?;
        Ok(Self {
            clients: Clients::start(&lab, client)?,
            daemons: BTreeMap::new(),
            programs,
            settings,
            lab,
            is_steady: false,
        })
    }

    /// Like [`Ring::new`], but with all daemons running in one ring and all clients in one group.
    ///
    /// # Errors
    /// If the ring or the group does not form.
    pub fn start(kinds: &[Messaging], settings: Settings, program: &Path) -> Result<Self> {
        let mut ring = Self::new(kinds, settings, program)?;
        let all = ring.nodes();
        ring.start_daemons(&all)?;
        ring.join(&all)?;
        Ok(ring)
    }

    /// Numbers of all nodes.
    #[must_use]
    pub fn nodes(&self) -> Vec<usize> {
        (1..=self.programs.len()).collect()
    }

    /// Nodes whose daemon is running.
    #[must_use]
    pub fn running(&self) -> Vec<usize> {
        self.daemons.keys().copied().collect()
    }

    /// Nodes of one kind.
    #[must_use]
    pub fn of_kind(&self, kind: Messaging) -> Vec<usize> {
        let nodes = self.nodes().into_iter();
        nodes.filter(|id| self.kind(*id) == kind).collect()
    }

    /// One node of each kind.
    #[must_use]
    pub fn one_of_each(&self) -> Vec<usize> {
        let kinds = [Messaging::Corosync, Messaging::Lite].into_iter();
        kinds.filter_map(|kind| self.of_kind(kind).pop()).collect()
    }

    fn kind(&self, id: usize) -> Messaging {
        match Messaging::Corosync.binary() {
            Ok(installed) if installed == self.programs[id - 1] => Messaging::Corosync,
            _ => Messaging::Lite,
        }
    }

    /// The host of a node.
    #[must_use]
    pub fn host(&self, id: usize) -> &Host {
        self.lab.host(id)
    }

    /// Writes the configuration to a host and starts its daemon.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start_daemon(&mut self, id: usize) -> Result<()> {
        self.settings.install(self.host(id))?;
        self.spawn_daemon(id)
    }

    /// Starts the daemons of these nodes, and waits until all running ones are in one ring.
    ///
    /// # Errors
    /// If one cannot be started, or the ring does not form.
    pub fn start_daemons(&mut self, ids: &[usize]) -> Result<()> {
        ids.iter().try_for_each(|id| self.start_daemon(*id))?;
        self.await_ring(&self.running())
    }

    /// Starts the daemon of a node with the configuration that is on its host.
    pub fn spawn_daemon(&mut self, id: usize) -> Result<()> {
        let daemon = Corosync::start_program(self.host(id), &self.programs[id - 1])?;
        self.daemons.insert(id, daemon);
        Ok(())
    }

    /// Kills the daemon of a node, without a leave message.
    pub fn kill_daemon(&mut self, id: usize) {
        if let Some(daemon) = self.daemons.remove(&id) {
            daemon.program().kill();
        }
    }

    /// Stops the daemon of a node cleanly.
    ///
    /// # Errors
    /// If it does not exit, or exits with an error.
    pub fn stop_daemon(&mut self, id: usize) -> Result<()> {
        self.daemons.remove(&id).map_or(Ok(()), Corosync::stop)
    }

    /// Waits for a daemon that exits on its own.
    ///
    /// # Errors
    /// If it does not exit.
    pub fn await_end(&mut self, id: usize) -> Result<ExitStatus> {
        let daemon = self.daemons.remove(&id).context("no running daemon")?;
        daemon.program().wait(DEADLINE)
    }

    /// Waits until each of these nodes sees a ring of exactly these nodes.
    ///
    /// # Errors
    /// If that takes longer than [`DEADLINE`], or a daemon exits.
    pub fn await_ring(&self, ids: &[usize]) -> Result<()> {
        let all = eventually_ok(DEADLINE, &format!("a ring of {ids:?}"), || {
            let mut rings = BTreeSet::new();
            for id in ids {
                let view = QuorumView::of(self.host(*id))?;
                let same = view.members.iter().eq(ids);
                ensure!(same, "n{id} sees {view:?}");
                rings.insert(view.ring);
            }
            ensure!(rings.len() == 1, "they see the rings {rings:?}");
            Ok(())
        });
        all.map_err(|error| self.explain(&error, &self.running()))
    }

    /// Lets clients join the group, and waits until they all see each other.
    ///
    /// # Errors
    /// If that takes longer than [`DEADLINE`].
    pub fn join(&mut self, ids: &[usize]) -> Result<()> {
        self.clients.order(ids, &Order::Join(Mode::Report))?;
        self.await_group(ids)
    }

    /// Waits until each of these members sees a group of exactly these members.
    ///
    /// # Errors
    /// If that takes longer than [`DEADLINE`].
    pub fn await_group(&self, ids: &[usize]) -> Result<()> {
        let all = ids.iter().try_for_each(|id| {
            eventually_ok(DEADLINE, &format!("a group of {ids:?} on n{id}"), || {
                let view = self.clients.view(*id)?;
                ensure!(view == ids, "n{id} sees {view:?}");
                Ok(())
            })
        });
        all.map_err(|error| self.explain(&error, &self.running()))
    }

    /// Lets each of these nodes send messages of these sizes at the same time, and checks that all
    /// nodes receive all messages, unchanged and in the same order.
    ///
    /// # Errors
    /// If they do not, or that takes longer than [`DEADLINE`].
    pub fn exchange(&mut self, ids: &[usize], sizes: &[usize]) -> Result<()> {
        let (mark, total) = (self.clients.mark(), ids.len() * sizes.len());
        let sizes = sizes.to_vec();
        self.clients.order(ids, &Order::Send { sizes })?;
        let mut sent: BTreeMap<u32, Vec<Fingerprint>> = BTreeMap::new();
        let mut delivered: BTreeMap<usize, Vec<(u32, Fingerprint)>> = BTreeMap::new();
        let complete = eventually_ok(DEADLINE, &format!("{total} messages on {ids:?}"), || {
            for id in ids {
                let events = self.clients.since(*id, mark)?;
                let own = u32::try_from(*id)?;
                let is_sent = |event: &Event| match event {
                    Event::Sent(print) => Some(*print),
                    _ => None,
                };
                sent.insert(own, events.iter().filter_map(is_sent).collect());
                let messages: Vec<_> = events.iter().filter_map(history::message).collect();
                ensure!(messages.len() >= total, "n{id} has {}", messages.len());
                delivered.insert(*id, messages);
            }
            Ok(())
        });
        complete.map_err(|error| self.explain(&error, &self.running()))?;
        let first = &delivered[&ids[0]];
        for (id, messages) in &delivered {
            ensure!(
                messages == first,
                "n{id} received different messages than n{}, or in a different order",
                ids[0]
            );
        }
        for (id, sent) in &sent {
            let of_it: Vec<_> = first.iter().filter(|(from, _)| from == id).collect();
            let same = of_it.iter().map(|(_, print)| print).eq(sent);
            ensure!(same, "messages from n{id} were modified or reordered");
        }
        Ok(())
    }

    /// All events reported by the clients of all nodes, by session.
    fn sessions(&self) -> Result<Vec<Session>> {
        let mut all = Vec::new();
        for id in self.nodes() {
            let events = self.clients.since(id, 0)?;
            all.extend(history::sessions(id.try_into()?, self.kind(id), &events));
        }
        Ok(all)
    }

    fn check_running(&self) -> Result<()> {
        let mut daemons = self.daemons.values();
        daemons.try_for_each(|daemon| daemon.program().check_running())
    }

    /// Checks that no daemon has exited or complained about data from others.
    ///
    /// # Errors
    /// If one has; the message contains the log lines.
    pub(crate) fn check(&self) -> Result<()> {
        self.check_running()?;
        let corosyncs = self.of_kind(Messaging::Corosync).into_iter();
        let corosyncs: Vec<_> = corosyncs
            .flat_map(|id| (0..LINKS).map(move |link| address(id, link)))
            .collect();
        for id in self.nodes() {
            let (kind, log) = (self.kind(id), self.host(id).log("corosync"));
            let found = complaints(kind, &log, &corosyncs).join("\n");
            ensure!(found.is_empty(), "n{id} ({kind:?}) logged:\n{found}");
        }
        Ok(())
    }

    /// Checks everything (`check`), then stops all daemons cleanly.
    ///
    /// # Errors
    /// If something was wrong, or a daemon does not exit.
    pub fn finish(mut self) -> Result<()> {
        self.check()?;
        for id in self.running() {
            self.stop_daemon(id)?;
        }
        self.check()
    }

    /// Adds to an error the ends of the logs of these nodes, and of all daemons that have exited.
    fn explain(&self, error: &Error, ids: &[usize]) -> Error {
        let tails = self.daemons.iter().filter_map(|(id, daemon)| {
            let (state, tail) = (daemon.program().exit_status(), daemon.program().log_tail());
            let is_shown = ids.contains(id) || !matches!(state, Ok(None));
            is_shown.then(|| format!("n{id} {:?} {state:?}\n{tail}\n", self.kind(*id)))
        });
        anyhow!("{error:#}\n{}", tails.collect::<String>())
    }
}
