//! The cluster thread: connects to Corosync and drives its groups.

use std::{
    collections::VecDeque,
    os::fd::AsFd as _,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use pmxcfs_client::clock;
use pmxcfs_core::{
    dcdb::{
        arrival::Arrival,
        commit::{Now, QuorumState},
    },
    dfsm::{Action, Mode},
    group::{
        Group, GroupEvent, GroupName, McastError, NodeList,
        retry::{self, Busy},
    },
    status::{ClusterConfig, NodeInfo, Outgoing},
    wire::MemberId,
};

use super::{
    BEHIND, Core, Shared,
    drive::{self, Leaving},
    events::{Events, unconnected},
    misplaced::GuestCheck,
    report::{Reporter, logs_events},
    sockets::SocketState,
    starts::Start,
    workers::SyncJob,
};
use crate::{guests::HostGuests, metrics::METRICS};

/// Interval between attempts to connect to Corosync. Both services start together, and everything
/// that needs quorum waits for the first successful attempt.
const CONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// Pause between leaving the status group because of a fault and rejoining it: a node that fails repeatedly
/// must not keep the others busy with synchronization.
const REJOIN_PAUSE: Duration = Duration::from_secs(5);

/// Pause before retrying to join if Corosync was busy.
const JOIN_RETRY: Duration = Duration::from_millis(100);

/// With so many status messages waiting for Corosync, new ones remain where newer values replace
/// them.
const STATUS_OUTBOX_MAX: usize = 64;

/// Interval of the status group's timer.
const TICK: Duration = Duration::from_secs(1);

/// How often the file for `pvecm` is looked at while messages arrive.
const REPORT: Duration = Duration::from_millis(100);

/// How long after the start a lack of Corosync or quorum is no reason for a warning.
const START_GRACE: Duration = Duration::from_secs(30);

/// How long an entry of the cluster log waits for the status group; its time is that of the writing.
const EVENT_DELAY_MAX: Duration = Duration::from_secs(5);

const RETRYING: &str = "retrying until it responds";
const READ_ONLY: &str = "/etc/pve is read-only until a majority of the nodes is connected again";

struct Queued {
    message: Bytes,
    or_leave: bool,
}

/// State of the status group, as this thread sees it.
struct Membership {
    joined: bool,
    join_at: Instant,
    outbox: VecDeque<Queued>,
    send_at: Option<Instant>,
    busy: Busy,
}

impl Membership {
    fn new(now: Instant) -> Self {
        Self {
            joined: false,
            join_at: now,
            outbox: VecDeque::new(),
            send_at: None,
            busy: Busy::default(),
        }
    }
}

pub(super) struct Runner<G> {
    shared: Arc<Shared>,
    group: G,
    status: Membership,
    arrival: Arrival,
    /// When to join the group of arrivals, if that is wanted; `None` while this daemon is a member.
    queue_at: Option<Instant>,
    /// Until this daemon has settled.
    start: Option<Start>,
    connect_at: Instant,
    tick_at: Instant,
    reporter: Reporter,
    /// When the file for `pvecm` is compared next.
    report_at: Instant,
    /// Whether anything but the summary may have changed since. Changes of files alone do not set it.
    has_news: bool,
    connect_failure: Option<String>,
    nodes: NodeList,
    /// The nodes in the last report of quorum.
    ring: Vec<u32>,
    is_quorate: bool,
    /// The end of [`START_GRACE`], until the first quorum.
    starts_until: Option<Instant>,
    events: Events,
    /// When those are written at the latest.
    events_at: Option<Instant>,
    guests: Arc<HostGuests>,
    misplaced: GuestCheck,
}

impl<G: Group> Runner<G> {
    pub(super) fn new(shared: Arc<Shared>, group: G, start: Option<Start>) -> Self {
        let now = clock::monotonic();
        let guests = HostGuests::new(Path::new("/"));
        Self {
            shared,
            group,
            status: Membership::new(now),
            arrival: Arrival::default(),
            queue_at: Some(now),
            connect_at: start.as_ref().map_or(now, Start::join_at),
            start,
            tick_at: now,
            reporter: Reporter::default(),
            report_at: now,
            has_news: true,
            connect_failure: None,
            nodes: NodeList::default(),
            ring: Vec::new(),
            is_quorate: false,
            starts_until: Some(now + START_GRACE),
            events: Events::default(),
            events_at: None,
            misplaced: GuestCheck::new(Arc::clone(&guests), now),
            guests,
        }
    }

    pub(super) fn run(mut self) {
        let (mut events, mut datagrams) = (Vec::new(), Vec::new());
        let shared = Arc::clone(&self.shared);
        while let Some(until) = self.prepare() {
            let timeout = until.saturating_duration_since(clock::monotonic());
            if self
                .group
                .wait(Some(timeout), shared.sockets.as_fd(), &mut events)
            {
                shared.sockets.receive(&mut datagrams);
            }
            // A pause may follow the wait, so the clock alone does not tell when that ended.
            let drained = self
                .group
                .is_drained()
                .then(|| clock::monotonic().min(until));
            events.retain(|event| self.handle_arrival(event) && self.handle_status(event));
            // The next claim lists the guests. The host is asked before the core is locked.
            let is_confchg = |event: &GroupEvent| matches!(event, GroupEvent::Confchg { .. });
            let running = events.iter().any(is_confchg).then(|| self.guests.running());
            shared.drive(|core, now| {
                core.sleeps_until = None;
                if let Some(running) = running {
                    let ids = running.into_keys().collect();
                    core.committer.set_running_guests(ids);
                }
                shared.freshness.report(now.at, &mut core.committer);
                for (from, len) in self.group.unfinished() {
                    core.committer.handle_unfinished(from, len);
                }
                for event in events.drain(..) {
                    self.handle_config(core, now, event);
                }
                for datagram in datagrams.drain(..) {
                    core.committer.handle_datagram(&datagram);
                }
            });
            if let Some(at) = drained {
                shared.freshness.drained(at);
            }
            self.guide_status();
            self.tick();
            self.log_events();
            self.drain_status();
        }
        // Log entries of the shutdown.
        self.drain_status();
        self.group.disconnect();
        if let Some(start) = self.start {
            start.forget();
        }
    }

    /// Connects, leaves and joins as needed. Returns until when to wait, or `None` to stop.
    fn prepare(&mut self) -> Option<Instant> {
        self.connect();
        let now = drive::now();
        let (leave, wants_join) = {
            let mut core = self.shared.lock_core();
            if let Some(deadline) = self.arrival.deadline() {
                if now.at >= deadline && !self.arrival.may_join() {
                    tracing::info!(
                        "no longer waiting for quorum, or for other nodes to join first"
                    );
                }
                (self.arrival).advance(now.at, core.committer.writable().is_ok());
            }
            (core.leave.take(), core.committer.wants_join(now))
        };
        if let Some(Leaving { last }) = leave {
            if let Some(Err(error)) =
                last.map(|it| self.shared.sender.mcast(GroupName::Config, &it))
            {
                tracing::debug!("the last message to the group was not sent: {error}");
            }
            self.group.leave(GroupName::Config);
        }
        self.queue(now.at);
        let may_join = self.arrival.may_join();
        if may_join {
            if wants_join {
                let has_joined = self.join(GroupName::Config);
                self.shared
                    .lock_core()
                    .committer
                    .handle_join(now, has_joined);
            }
            if !self.status.joined && now.at >= self.status.join_at {
                self.status.joined = self.join(GroupName::Status);
                self.status.join_at = now.at + JOIN_RETRY;
            }
        }
        let report_at = self.report(now);
        let mut core = self.shared.lock_core();
        let status = &self.status;
        let times = [
            core.due,
            Some(core.committer.deadline(now)),
            (!self.group.is_connected()).then_some(self.connect_at),
            self.arrival.deadline(),
            self.queue_at.filter(|_| self.arrival.is_in_queue()),
            (may_join && !status.joined).then_some(status.join_at),
            status.send_at,
            report_at,
        ];
        let next = times.into_iter().flatten().fold(self.tick_at, Instant::min);
        // With the core locked: a thread that starts a timer afterwards sees it.
        core.sleeps_until = Some(next);
        (!core.is_stopping).then_some(next.max(now.at))
    }

    /// Joins or leaves the group of arrivals.
    fn queue(&mut self, now: Instant) {
        match (self.arrival.is_in_queue(), self.queue_at) {
            (true, Some(at)) if now >= at => {
                self.queue_at = (!self.join(GroupName::Arrivals)).then(|| now + JOIN_RETRY);
            }
            (false, None) => {
                self.group.leave(GroupName::Arrivals);
                self.queue_at = Some(now);
            }
            _ => {}
        }
    }

    fn join(&mut self, group: GroupName) -> bool {
        let joined = self.group.join(group);
        joined
            .inspect_err(|error| tracing::debug!(%group, "unable to join: {error}"))
            .is_ok()
    }

    /// Updates the file for `pvecm`. Returns when to do so, if it is too early.
    fn report(&mut self, now: Now) -> Option<Instant> {
        let path = self.shared.report.get()?;
        if now.at < self.report_at {
            return Some(self.report_at);
        }
        let core = self.shared.lock_core();
        let (mut summary, detour) = (core.committer.summary(), core.committer.detour(now));
        self.reporter.set_awaited(core.committer.awaited_nodes());
        METRICS.fallbacks.set_total(core.committer.fallbacks());
        drop(core);
        if self.shared.freshness.is_behind() && summary.waits_for.is_empty() {
            (summary.is_writable, summary.read_only) = (false, Some(BEHIND.into()));
            summary.stays_out = false;
        }
        self.report_at = now.at + REPORT;
        if !std::mem::take(&mut self.has_news)
            && self.reporter.has_written(&summary, detour.as_deref())
        {
            return None;
        }
        self.reporter.update(
            path,
            summary,
            detour,
            self.shared.programs(),
            self.misplaced.announced(),
            &self.shared.status,
        );
        None
    }

    fn connect(&mut self) {
        let now = clock::monotonic();
        if self.group.is_connected() || now < self.connect_at {
            return;
        }
        self.connect_at = now + CONNECT_INTERVAL;
        match self.group.connect() {
            Ok(()) => {
                self.connect_failure = None;
                let node = self.group.local_node_id().unwrap_or_default();
                tracing::info!(node, "connected to corosync");
                let own = MemberId {
                    node,
                    pid: std::process::id(),
                };
                self.shared
                    .drive(|core, now| core.committer.handle_connected(now, own));
                let mut status = self.shared.status.lock();
                status.set_own(own);
                status.app_mut().set_node_id(node);
                self.status.join_at = now;
            }
            Err(error) => {
                let text = error.to_string();
                if self.connect_failure.as_ref() != Some(&text) {
                    match self.starts_until {
                        Some(_) => tracing::info!("{text}; {RETRYING}"),
                        None => tracing::warn!("{text}; {RETRYING}"),
                    }
                }
                self.connect_failure = Some(text);
            }
        }
    }

    /// Handles an event as far as the arrival is concerned. Returns whether it concerns anything else.
    fn handle_arrival(&mut self, event: &GroupEvent) -> bool {
        let now = clock::monotonic();
        self.arrival.handle_event(now, event);
        match event {
            GroupEvent::Deliver { group, .. } | GroupEvent::Confchg { group, .. } => {
                *group != GroupName::Arrivals
            }
            GroupEvent::Disconnected { .. } => {
                self.queue_at = Some(now);
                true
            }
            _ => true,
        }
    }

    /// Handles an event as far as the status group and the log are concerned. Returns whether it
    /// concerns the configuration group.
    fn handle_status(&mut self, event: &GroupEvent) -> bool {
        let (now, status) = (clock::steady_seconds, &self.shared.status);
        self.has_news |= !matches!(
            event,
            GroupEvent::Deliver {
                group: GroupName::Config,
                ..
            }
        );
        match event {
            GroupEvent::Deliver {
                group: GroupName::Status,
                from,
                payload,
            } => {
                status.lock().handle_message(now(), *from, payload);
                return false;
            }
            GroupEvent::Deliver { .. }
            | GroupEvent::BrokenRing
            | GroupEvent::Absence
            | GroupEvent::Tally(_) => {}
            GroupEvent::Confchg { .. } if is_skipped_ring(event) => {}
            GroupEvent::Confchg {
                group,
                members,
                joined,
                left,
            } => {
                tracing::info!(
                    %group,
                    members = %self.names(members),
                    joined = %self.names(joined),
                    left = %self.names(left),
                    "members of the group changed"
                );
                if *group == GroupName::Status {
                    let new = !joined.is_empty();
                    status.lock().handle_membership(now(), members, new);
                    return false;
                }
                METRICS.members.set(members.len());
            }
            GroupEvent::Quorum { quorate, members } => self.log_quorum(*quorate, members),
            GroupEvent::NodeList(nodes) => {
                status.lock().app_mut().set_cluster(cluster_config(nodes));
                self.events.handle_nodes(&self.nodes, nodes);
                self.nodes = nodes.clone();
            }
            GroupEvent::Disconnected { reason } => {
                tracing::warn!("lost the connection to corosync ({reason}): no quorum, read-only");
                METRICS.members.set(0);
                let mut status = status.lock();
                status.restart();
                status.app_mut().disconnected();
                self.is_quorate = false;
                self.events.handle_disconnected();
                self.connect_at = clock::monotonic();
                self.status = Membership::new(self.connect_at);
            }
        }
        true
    }

    fn handle_config(&mut self, core: &mut Core, now: Now, event: GroupEvent) {
        let committer = &mut core.committer;
        match event {
            GroupEvent::Deliver { from, payload, .. } => {
                committer.handle_message(now, from, &payload);
            }
            GroupEvent::Confchg { .. } if is_skipped_ring(&event) => {
                committer.handle_skipped_ring(now)
            }
            GroupEvent::Confchg {
                members, joined, ..
            } => committer.handle_membership(now, &members, &joined),
            GroupEvent::Quorum { quorate, members } => {
                // A node may have joined because its name has a new address.
                let joined = members.iter().filter(|node| !self.ring.contains(node));
                core.outdated_peers.extend(joined);
                core.sockets = SocketState::Outdated.min(core.sockets);
                self.ring.clone_from(&members);
                let quorum = QuorumState {
                    is_quorate: quorate,
                    is_forced: self.group.is_quorum_forced(),
                    ring: members,
                };
                committer.handle_quorum(now, quorum);
            }
            GroupEvent::BrokenRing => committer.handle_broken_ring(now),
            GroupEvent::Absence => committer.handle_absence(),
            GroupEvent::Tally(tally) => committer.handle_tally(tally),
            GroupEvent::NodeList(nodes) => {
                (core.outdated_peers).extend(nodes.nodes.iter().map(|node| node.id));
                committer.handle_nodes(now, nodes);
                core.sockets = SocketState::Outdated;
                core.queue_sync_job(SyncJob::OpenSockets);
                core.queue_sync_job(SyncJob::FindPrograms);
            }
            GroupEvent::Disconnected { .. } => {
                committer.handle_disconnected(now);
                // Corosync may start again with other ports.
                core.sockets = SocketState::Closed;
                self.shared.sockets.open(&[]);
            }
        }
    }

    /// The nodes of these members, for the log.
    fn names(&self, members: &[MemberId]) -> String {
        let name = |member: &MemberId| {
            let node = self.nodes.nodes.iter().find(|node| node.id == member.node);
            node.map_or_else(|| member.to_string(), |node| node.name.clone())
        };
        let names: Vec<String> = members.iter().map(name).collect();
        format!("[{}]", names.join(", "))
    }

    fn log_quorum(&mut self, quorate: bool, online: &[u32]) {
        self.events.handle_quorum(&self.nodes, quorate, online);
        if std::mem::replace(&mut self.is_quorate, quorate) == quorate {
            return;
        }
        if quorate {
            self.starts_until = None;
            return tracing::info!("node has quorum");
        }
        tracing::warn!(
            "node lost quorum: {}; {READ_ONLY}",
            unconnected(&self.nodes, online)
        );
    }

    /// Reports a start that has not led to quorum. A healthy one also lacks Corosync and the other nodes at first.
    fn log_slow_start(&mut self, now: Instant) {
        if self.starts_until.take_if(|until| now >= *until).is_some() {
            match &self.connect_failure {
                Some(text) => tracing::warn!("{text}; {RETRYING}"),
                None => tracing::warn!("node has no quorum yet; {READ_ONLY}"),
            }
        }
    }

    /// The status group follows the configuration group, which knows who is silent and why. It does not wait for the
    /// nodes that are left out there, and does not leave for a timeout while that one is still waiting too.
    fn guide_status(&self) {
        if self.shared.status.lock().mode() != Mode::StartSync {
            return;
        }
        let core = self.shared.lock_core();
        let (mode, left_out) = (core.committer.mode(), core.committer.left_out_nodes());
        drop(core);
        let (now, mut status) = (clock::steady_seconds(), self.shared.status.lock());
        if mode == Mode::StartSync {
            status.wait_longer(now);
        }
        status.do_without(now, &left_out);
    }

    /// An entry that is written during a synchronization reaches the others only with the next one, so this waits
    /// for its end.
    fn log_events(&mut self) {
        if self.events.is_empty() {
            return;
        }
        let left_out = self.shared.lock_core().committer.left_out_nodes();
        let (now, status) = (clock::monotonic(), self.shared.status.lock());
        if status.mode() != Mode::Synced
            && now < *self.events_at.get_or_insert(now + EVENT_DELAY_MAX)
        {
            return;
        }
        self.events_at = None;
        let reports = |id| !left_out.contains(&id) && logs_events(status.app(), id);
        let entries = self.events.take(status.own().node, reports);
        drop(status);
        for (priority, text) in entries {
            self.shared.status.log(priority, "cluster", &text);
        }
    }

    fn tick(&mut self) {
        let now = clock::monotonic();
        if now < self.tick_at {
            return;
        }
        (self.tick_at, self.has_news) = (now + TICK, true);
        self.log_slow_start(now);
        if let Some(start) = self.start.take_if(|start| start.has_settled(now)) {
            start.forget();
        }
        (self.shared.options.alive)();
        self.misplaced.tick(now, &self.shared);
        let core = self.shared.lock_core();
        if core.sockets == SocketState::Outdated {
            core.queue_sync_job(SyncJob::OpenSockets);
        }
        drop(core);
        let is_stalled = self.group.is_stalled();
        // It was asked at the last tick.
        let lost_at = now + self.group.token_timeout().saturating_sub(TICK);
        (self.shared.freshness).set_stalled(is_stalled.then_some(lost_at));
        if is_stalled {
            // The others may go on without this node, which then hears nothing of it.
            self.shared.drive(|core, _| core.committer.handle_pause());
        }
        let seconds = clock::steady_seconds();
        self.shared.status.lock().handle_tick(seconds);
    }

    /// Carries out the actions of the status group.
    fn drain_status(&mut self) {
        self.take_status_actions();
        while self.flush_status() {
            self.take_status_actions();
        }
        let unsent = self.shared.lock_core().committer.unsent();
        METRICS.message_queue.set(unsent + self.status.outbox.len());
    }

    fn take_status_actions(&mut self) {
        let shared = Arc::clone(&self.shared);
        let mut dfsm = shared.status.lock();
        while let Some(action) = dfsm.poll_action() {
            match action {
                Action::Send { message, or_leave } => {
                    self.status.outbox.push_back(Queued { message, or_leave });
                }
                Action::Answer { .. } => {}
                Action::Leave { reason } => {
                    tracing::error!("leaving the status group: {reason}");
                    self.group.leave(GroupName::Status);
                    dfsm.restart();
                    self.status = Membership::new(clock::monotonic() + REJOIN_PAUSE);
                }
                Action::Log(text) => tracing::warn!(group = %GroupName::Status, "{text}"),
            }
        }
        // After the messages of a synchronization, which have the older values.
        if dfsm.mode() != Mode::Synced || self.status.outbox.len() >= STATUS_OUTBOX_MAX {
            return;
        }
        for Outgoing { subtype, payload } in shared.status.take_unsent() {
            let (_, message) = dfsm.make_normal(clock::unix_seconds_u32(), subtype, payload);
            self.status.outbox.push_back(Queued {
                message,
                or_leave: false,
            });
        }
    }

    /// Sends queued messages in order. Returns true if a failure has created new actions.
    fn flush_status(&mut self) -> bool {
        let (group, membership) = (GroupName::Status, &mut self.status);
        membership.send_at = None;
        while let Some(queued) = membership.outbox.front() {
            let Err(error) = self.shared.sender.mcast(group, &queued.message) else {
                membership.outbox.pop_front();
                membership.busy.end();
                continue;
            };
            let now = clock::monotonic();
            membership.busy.refused(now);
            // No caller waits for a status message, and nothing repeats it.
            let or_leave = queued.or_leave;
            if error == McastError::Backpressure && !(or_leave && membership.busy.is_hopeless(now))
            {
                membership.send_at = Some(now + retry::PAUSE);
                return false;
            }
            membership.busy.end();
            membership.outbox.pop_front();
            tracing::warn!(%group, "a message could not be sent: {error}");
            if or_leave {
                let text = error.to_string();
                self.shared.status.lock().handle_send_failure(&text);
                return true;
            }
        }
        false
    }
}

fn is_skipped_ring(event: &GroupEvent) -> bool {
    matches!(event, GroupEvent::Confchg { group: GroupName::Config, left, joined, .. } if left.is_empty() && joined.is_empty())
}

fn cluster_config(nodes: &NodeList) -> ClusterConfig {
    let node = |node: &pmxcfs_core::group::NodeInfo| NodeInfo {
        id: node.id,
        name: node.name.clone(),
        votes: Some(node.votes),
    };
    ClusterConfig {
        name: nodes.cluster_name.clone(),
        version: nodes.display_version(),
        nodes: nodes.nodes.iter().map(node).collect(),
    }
}
