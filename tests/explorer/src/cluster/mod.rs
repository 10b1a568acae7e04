//! A whole cluster: what each event does to it, and how it comes to rest.

mod calls;
mod examples;
mod hangs;
mod hosts;
mod proofs;
mod removal;
mod restarts;
mod steps;
mod waits;

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use clap::ValueEnum as _;
use pmxcfs::{dcdb::commit::Now, wire::MemberId};

pub use self::removal::ConfRule;
use self::{
    calls::Caller,
    hosts::{Era, Image},
    proofs::Proofs,
    removal::Removal,
    waits::Seniority,
};
use crate::{
    daemon::{Daemon, Runtime, node_id, node_list},
    disk::Disk,
    event::{Action, Event, Sequence, Shape},
    objects::first_tree,
    oracle::{Oracle, Verdict, Violation},
    quorum::Quorum,
};

#[derive(Clone, Debug)]
pub(crate) struct Host {
    /// `None` while the host is off.
    pub(crate) quorum: Option<Quorum>,
    pub(crate) is_cut: bool,
    /// Grows with each change of its ring or its votes.
    pub(crate) tally: u64,
    /// While it stands still: the hosts with which it was in a ring.
    pub(crate) frozen_in: Option<Vec<usize>>,
    pub(crate) daemon: Option<Daemon>,
    pub(crate) disk: Disk,
    pub(crate) runtime: Runtime,
    /// Whether a program on it holds the lock.
    pub(crate) has_lock: bool,
    /// The guests that run on it. They end with the host, not with the daemon.
    pub(crate) guests: BTreeSet<u32>,
    pub(crate) image: Option<Image>,
    pub(crate) runs_c_daemon: bool,
    pub(crate) seniority: Seniority,
}

/// The state of all hosts, and what the oracle knows.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub(crate) shape: Shape,
    pub(crate) hosts: Vec<Host>,
    pub(crate) oracle: Oracle,
    pub(crate) caller: Option<Caller>,
    /// `None` unless the cluster is extended.
    pub(crate) era: Option<Era>,
    removal: Removal,
    proofs: Proofs,
    origin: Instant,
    elapsed: Duration,
    /// When the last event has happened.
    began_at: Duration,
    /// When a caller or reader could last have noticed a change.
    moved_at: Duration,
    /// The node whose turn it is.
    next: usize,
    /// Counts the processes, and the texts that clients write.
    processes: u32,
    texts: u32,
    /// How many clients have begun, and not made all their calls.
    unfinished_clients: u32,
    /// The calls and their results, if they are recorded.
    pub(crate) calls: Option<Vec<String>>,
    /// The nodes whose wait an administrator has overruled in the last event.
    pub(crate) overruled: Vec<usize>,
    /// See [`Self::patient`].
    is_patient: bool,
    /// See [`Self::saving_in_steps`].
    saves_in_steps: bool,
    /// Whether the oracle judges what readers see.
    is_judged: bool,
    /// Whether it prints what happens.
    pub is_loud: bool,
}

impl Cluster {
    /// A cluster whose nodes all run, and are in sync.
    ///
    /// # Errors
    /// If it does not get there.
    pub fn new(shape: Shape) -> Result<Self, Violation> {
        let host = Host {
            quorum: None,
            is_cut: false,
            tally: 0,
            frozen_in: None,
            daemon: None,
            disk: Disk::new(first_tree(shape)),
            runtime: Runtime::default(),
            has_lock: false,
            guests: BTreeSet::new(),
            image: None,
            runs_c_daemon: false,
            seniority: Seniority::default(),
        };
        let mut cluster = Self {
            shape,
            hosts: vec![host; shape.nodes()],
            oracle: Oracle::new(shape),
            caller: None,
            era: None,
            removal: Removal::default(),
            proofs: Proofs::default(),
            origin: corosync_os::clock::now(),
            elapsed: Duration::ZERO,
            began_at: Duration::ZERO,
            moved_at: Duration::ZERO,
            next: 0,
            processes: 0,
            texts: 0,
            unfinished_clients: 0,
            calls: None,
            overruled: Vec::new(),
            is_patient: false,
            saves_in_steps: false,
            is_judged: true,
            is_loud: false,
        };
        (0..shape.nodes()).for_each(|node| cluster.boot(node));
        cluster.rest()?;
        Ok(cluster)
    }

    /// The time of changes stands still, so that it tells no two trees apart.
    pub(crate) fn now(&self) -> Now {
        Now {
            at: self.origin + self.elapsed,
            steady: self.elapsed.as_secs(),
            unix: 1_700_000_000,
        }
    }

    fn say(&self, text: impl FnOnce() -> String) {
        if self.is_loud {
            println!("{:8.3} {}", self.elapsed.as_secs_f64(), text());
        }
    }

    /// The events that can happen next.
    pub fn events(&self) -> impl Iterator<Item = Event> {
        let on_node = |node| {
            Action::value_variants().iter().map(move |&action| Event {
                action,
                node,
                steps: None,
            })
        };
        let all = (0..self.hosts.len()).flat_map(on_node);
        all.filter(|event| !event.action.is_on_request() && self.allows(*event))
    }

    fn allows(&self, event @ Event { action, node, .. }: Event) -> bool {
        let Some(host) = self.hosts.get(node) else {
            return false;
        };
        let is_on = host.quorum.is_some();
        let is_quorate = host.quorum.is_some_and(|it| it.is_quorate);
        let is_stalled = host.daemon.as_ref().map(|it| it.is_stalled);
        let is_stopped = is_on && is_stalled.is_none();
        match action {
            _ if host.frozen_in.is_some() && action != Action::Heal => {
                matches!(action, Action::Thaw | Action::PowerLoss)
            }
            _ if action.needs_patience() => self.allows_restart(event),
            Action::Stop | Action::Shutdown if is_stalled == Some(true) => false,
            Action::Stop | Action::Stall => is_stalled == Some(false),
            Action::Kill => is_stalled.is_some(),
            Action::Start => is_stopped,
            Action::Shutdown | Action::PowerLoss => is_on,
            Action::Boot => !is_on && !self.has_left_model(node),
            Action::Conf | Action::Drop | Action::Shrink => self.allows_removal(event),
            Action::Cut => is_on && !host.is_cut,
            Action::Heal => node == 0 && self.hosts.iter().any(|it| it.is_cut),
            Action::Force => is_on && !is_quorate,
            Action::Resume | Action::Watchdog => is_stalled == Some(true),
            _ if action.is_extended() => self.allows_extended(event),
            // Clients work one at a time: two that race may overwrite each other on any file system.
            _ if self.caller.is_some() => false,
            Action::Work | Action::Status => {
                is_quorate && is_stalled == Some(false) && !self.is_waiting(node)
            }
            _ => is_stopped,
        }
    }

    /// Lets an event happen, and takes the steps that follow: as many as it says, or all.
    ///
    /// # Errors
    /// The first guarantee that does not hold, or an event that cannot happen.
    pub(crate) fn play(&mut self, event: Event) -> Verdict {
        self.begin(event)?;
        self.take_steps(event.steps)?;
        self.follow_removal()
    }

    fn take_steps(&mut self, steps: Option<u32>) -> Verdict {
        match steps {
            Some(steps) => (0..steps).try_for_each(|_| self.step().map(drop)),
            None => self.rest(),
        }
    }

    /// Plays one event after another.
    ///
    /// # Errors
    /// See `play`.
    pub fn play_all(&mut self, events: &Sequence) -> Verdict {
        events.0.iter().try_for_each(|event| self.play(*event))
    }

    /// The next event that brings back a node or a link.
    pub(crate) fn repair(&self) -> Option<Event> {
        use Action::{Boot, Heal, Resume, Start, Thaw};
        let mut events = self.events();
        events.find(|it| matches!(it.action, Boot | Heal | Resume | Start | Thaw))
    }

    pub(crate) fn begin(&mut self, event: Event) -> Verdict {
        if !self.allows(event) {
            let (rule, text) = ("events are possible", format!("'{event}' is not"));
            return Err(Violation { rule, text });
        }
        self.say(|| format!("== {event}"));
        (self.began_at, self.moved_at) = (self.elapsed, self.elapsed);
        self.overruled.clear();
        self.proofs.begin(event.action);
        self.note_majorities()?;
        let node = event.node;
        for daemon in self.hosts.iter().filter_map(|it| it.daemon.as_ref()) {
            self.oracle.exposes(&daemon.shown);
        }
        match event.action {
            Action::Stop | Action::Kill => self.end_daemon(node, event.action == Action::Stop),
            Action::Start => self.start_daemon(node),
            Action::Shutdown => self.switch_off(node, true),
            Action::PowerLoss => self.switch_off(node, false),
            Action::Boot => self.boot(node),
            Action::Cut => {
                self.oracle.departs(node, true);
                self.rewire(|hosts| hosts[node].is_cut = true);
            }
            Action::Heal => self.rewire(|hosts| hosts.iter_mut().for_each(|it| it.is_cut = false)),
            Action::Force => self.force(node),
            Action::Stall => {
                (self.hosts[node].daemon.iter_mut()).for_each(|it| it.is_stalled = true)
            }
            Action::Resume => {
                self.hosts[node].daemon.iter_mut().for_each(Daemon::resume);
                if self.hosts[node].quorum.is_some_and(|it| !it.is_quorate) {
                    self.oracle.loses_queue(node);
                }
                self.oracle.resumes(node);
            }
            Action::Watchdog => {
                self.end_daemon(node, false);
                self.start_daemon(node);
            }
            Action::Work | Action::Status => self.begin_calls(node, event.action),
            Action::Conf | Action::Drop | Action::Shrink => self.begin_removal(event)?,
            Action::Local => self.work_locally(node)?,
            action if action.needs_patience() => self.begin_restart(event)?,
            _ => self.begin_extended(event)?,
        }
        if !matches!(event.action, Action::CDaemon | Action::Ha) {
            let is_legacy = event.action.is_legacy();
            self.era = self
                .era
                .map(|_| if is_legacy { Era::Legacy } else { Era::Later });
        }
        Ok(())
    }

    fn boot(&mut self, node: usize) {
        let quorum = Quorum::new(self.shape);
        self.rewire(|hosts| hosts[node].quorum = Some(quorum));
        self.start_daemon(node);
    }

    fn switch_off(&mut self, node: usize, is_orderly: bool) {
        self.end_daemon(node, is_orderly);
        self.oracle.goes_down(node, !is_orderly);
        let host = &mut self.hosts[node];
        if is_orderly {
            host.disk.sync();
        }
        host.disk.lose_power();
        (host.runtime, host.has_lock) = (Runtime::default(), false);
        self.set_guests(node, BTreeSet::new());
        self.rewire(|hosts| (hosts[node].quorum, hosts[node].frozen_in) = (None, None));
    }

    fn next_member(&mut self, node: usize) -> MemberId {
        self.processes += 1;
        MemberId {
            node: node_id(node),
            pid: self.processes,
        }
    }

    fn start_daemon(&mut self, node: usize) {
        let (now, member) = (self.now(), self.next_member(node));
        let host = &mut self.hosts[node];
        let nodes = node_list(self.shape.listed_nodes(), |node| self.shape.votes([node]));
        host.daemon = Some(match host.runs_c_daemon {
            true => Daemon::start_legacy(now, member, &host.disk),
            false => Daemon::start(now, nodes, member, &host.disk, &mut host.runtime),
        });
        self.oracle.starts(node);
        self.tell_quorum(node);
    }

    fn end_daemon(&mut self, node: usize, is_orderly: bool) {
        let now = self.now();
        let host = &mut self.hosts[node];
        if let Some(mut daemon) = host.daemon.take() {
            if is_orderly {
                daemon.stop(now, &mut host.disk);
            }
            daemon.leave_record(&host.disk, &mut host.runtime);
        }
        host.seniority.is_unbroken = false;
        self.oracle.loses_queue(node);
        self.oracle.departs(node, false);
        self.caller.take_if(|caller| caller.client.node == node);
        self.regroup();
    }
}
