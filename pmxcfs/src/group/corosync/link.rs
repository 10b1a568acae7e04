//! The connections to Corosync's services, and the merging of their events into one ordered stream.
//!
//! Each service has its own connection, so Corosync does not order their events. [`Link::dispatch`] restores the order
//! on which replication relies: a loss of quorum comes before any message that may have been sent after it.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use corosync_client::client::quorum::{Partition, Quorum};
use corosync_client::client::{Error, cpg};
use corosync_client::service::TRACK_CHANGES;
use corosync_client::service::cpg::{Address, Reason};
use corosync_os::readiness::{Ready, wait_ready};
use pmxcfs_client::clock;
use pmxcfs_client::corosync::{NodeMap, RESPONSE_TIMEOUT};
use pmxcfs_core::group::{GroupError, GroupEvent, GroupName, MemberId, NodeList, Tally};

use super::forced::{self, Votes};
use super::pauses;
use super::tally::Counters;

/// Most events of one group that one [`Link::dispatch`] hands out.
const BATCH_EVENTS: usize = 256;

/// A batch ends after this many bytes of messages: state transfers send many large ones.
const BATCH_BYTES: usize = 8 << 20;

/// Delay before retrying to read the node list, or looking for the tally.
const STALE_RETRY: Duration = Duration::from_millis(100);

/// The open connections to Corosync's services.
pub(super) struct Link {
    pub(super) local: u32,
    pub(super) quorum: Quorum,
    pub(super) votes: Votes,
    map: NodeMap,
    pub(super) nodes: NodeList,
    pub(super) token_timeout: Duration,
    /// Whether the map changed, but could not be read because Corosync was busy.
    nodes_stale: bool,
    /// The last known state of quorum.
    is_quorate: bool,
    /// Whether the last batch of the configuration group was full.
    pub(super) has_backlog: bool,
    /// The nodes in the last quorum event, and the sequence number of their ring.
    ring: Vec<u32>,
    ring_seq: u64,
    counters: Counters,
    /// The Unix time up to which all events have been read.
    drained_at: u64,
    /// Whether quorum was lost since then.
    has_lost_quorum: bool,
    /// The members of the configuration group.
    members: Vec<MemberId>,
    /// The return of quorum, and the number of events before it was noticed.
    regained: Option<(usize, GroupEvent)>,
    /// The receiving halves of joined groups; the slots have the others.
    pub(super) config: Option<cpg::Receiver>,
    status: Option<cpg::Receiver>,
    arrivals: Option<cpg::Receiver>,
}

/// Why the connection is lost.
pub(super) struct Lost(pub(super) String);

/// Result of one poll.
pub(super) struct Polled {
    /// The Unix time before it.
    began_at: u64,
    pub(super) wake: bool,
    quorum: Ready,
    map: Ready,
    counters: Ready,
    config: Ready,
    status: Ready,
    arrivals: Ready,
}

impl Link {
    /// Also returns the first tally.
    pub(super) fn open() -> Result<(Self, Option<Tally>), GroupError> {
        let mut quorum = Quorum::connect(RESPONSE_TIMEOUT)?;
        if !quorum.has_provider()? {
            return Err(GroupError::NoQuorumProvider);
        }
        let ring_seq = quorum.partition()?.map_or(0, |it| it.ring_seq);
        quorum.track(TRACK_CHANGES)?;
        let votes = Votes::open()?;
        let mut map = NodeMap::open()?;
        let nodes = map.read()?;
        let (counters, tally) = Counters::open(ring_seq)?;
        let link = Self {
            // Members are known by the id that CPG uses.
            local: cpg::local_node(RESPONSE_TIMEOUT)?,
            quorum,
            votes,
            token_timeout: map.token_timeout()?,
            map,
            nodes,
            nodes_stale: false,
            is_quorate: false,
            has_backlog: false,
            ring: Vec::new(),
            ring_seq,
            counters,
            drained_at: clock::unix_seconds(),
            has_lost_quorum: false,
            members: Vec::new(),
            regained: None,
            config: None,
            status: None,
            arrivals: None,
        };
        Ok((link, tally))
    }

    pub(super) fn member(&mut self, group: GroupName) -> &mut Option<cpg::Receiver> {
        match group {
            GroupName::Config => &mut self.config,
            GroupName::Status => &mut self.status,
            GroupName::Arrivals => &mut self.arrivals,
        }
    }

    pub(super) fn poll(&self, timeout: Option<Duration>, wake: BorrowedFd<'_>) -> Polled {
        let began_at = clock::unix_seconds();
        let timeout = if self.nodes_stale || self.counters.is_due() {
            Some(timeout.map_or(STALE_RETRY, |time| time.min(STALE_RETRY)))
        } else {
            timeout
        };
        let mut fds = vec![
            wake,
            self.quorum.as_fd(),
            self.map.as_fd(),
            self.counters.as_fd(),
        ];
        let members = [&self.config, &self.status, &self.arrivals];
        fds.extend(
            members
                .iter()
                .filter_map(|member| member.as_ref())
                .map(AsFd::as_fd),
        );
        let mut ready = wait_ready(&fds, timeout).into_iter();
        let mut next = || ready.next().unwrap_or(Ready::No);
        // In the order of the descriptors above.
        let [wake, quorum, map, counters] = [(); 4].map(|()| next());
        let [config, status, arrivals] =
            members.map(|member| member.as_ref().map_or(Ready::No, |_| next()));
        Polled {
            began_at,
            wake: wake != Ready::No,
            quorum,
            map,
            counters,
            config,
            status,
            arrivals,
        }
    }

    pub(super) fn dispatch(
        &mut self,
        ready: &Polled,
        events: &mut Vec<GroupEvent>,
    ) -> Result<(), Lost> {
        let first = events.len();
        let result = self.dispatch_ready(ready, events);
        if result.is_err() {
            self.dispatch_rest(events);
        }
        if let Some((noticed, event)) = self.regained.take() {
            events.insert(regained_at(events, noticed), event);
        }
        let tally = result?;
        let is_report = |it: &GroupEvent| {
            use GroupEvent::{Absence, BrokenRing, Quorum};
            matches!(it, Quorum { .. } | BrokenRing | Absence)
        };
        // The tally must follow all that it covers, and no report that it does not.
        if events[first..].iter().any(is_report) || tally.is_some() && self.has_backlog {
            self.counters.outdate();
        } else {
            events.extend(tally.map(GroupEvent::Tally));
        }
        if !self.has_backlog {
            (self.drained_at, self.has_lost_quorum) = (ready.began_at, false);
        }
        Ok(())
    }

    /// Dispatches quorum first: if this node ends up in a minority while a write is pending, it
    /// must know that before the message is applied. Returns a tally from before the events.
    fn dispatch_ready(
        &mut self,
        ready: &Polled,
        events: &mut Vec<GroupEvent>,
    ) -> Result<Option<Tally>, Lost> {
        let is_due = ready.counters != Ready::No || self.counters.is_due();
        let tally = is_due.then(|| self.counters.take(self.ring_seq)).flatten();
        let has_tally = tally.is_some();
        if ready.quorum != Ready::No || has_tally {
            self.dispatch_quorum(events)?;
        }
        if ready.map != Ready::No || self.nodes_stale {
            self.dispatch_map(events)?;
        }
        if ready.status != Ready::No {
            self.dispatch_group(GroupName::Status, events)?;
        }
        if ready.arrivals != Ready::No {
            self.dispatch_group(GroupName::Arrivals, events)?;
        }
        let is_ready = ready.config != Ready::No || self.regained.is_some() || has_tally;
        self.has_backlog = is_ready && self.dispatch_group(GroupName::Config, events)?;
        let all = [
            ready.quorum,
            ready.map,
            ready.counters,
            ready.config,
            ready.status,
            ready.arrivals,
        ];
        if all.contains(&Ready::HungUp) {
            // Reading events normally reports this. If it has not, polling again would spin.
            return Err(Lost("connection closed".to_owned()));
        }
        Ok(tally)
    }

    /// Dispatches what the groups received before the connection was lost. If this node was removed,
    /// the configuration without it may be among that.
    fn dispatch_rest(&mut self, events: &mut Vec<GroupEvent>) {
        for group in GroupName::ALL {
            loop {
                let before = events.len();
                // Without a connection, this may fail after each event.
                self.dispatch_group(group, events).unwrap_or_default();
                if events.len() == before {
                    break;
                }
            }
        }
    }

    fn dispatch_quorum(&mut self, events: &mut Vec<GroupEvent>) -> Result<(), Error> {
        let (mut news, mut result) = self.quorum_news();
        let Some(last) = news.last() else {
            return result;
        };
        // A reload may have removed nodes a moment ago. Reading the list takes four requests for each node.
        let may_differ = self.nodes_stale || self.map.may_have_change();
        let read = may_differ.then(|| self.map.read().ok()).flatten();
        let nodes = read.unwrap_or_else(|| self.nodes.clone()).nodes;
        if self.votes.restores(self.local, &nodes, last) {
            // A loss that ends at once does not count: changes that are under way continue.
            let since = clock::monotonic();
            while result.is_ok() && forced::await_news(self.quorum.as_fd(), since) {
                let more;
                (more, result) = self.quorum_news();
                if let Some(last) = more.last() {
                    self.votes.restores(self.local, &nodes, last);
                    news = more;
                    break;
                }
            }
        }
        for partition in news {
            let is_regained = partition.is_quorate && !self.is_quorate;
            self.is_quorate = partition.is_quorate;
            self.has_lost_quorum |= !partition.is_quorate;
            // The group shows nothing if the other nodes of the old ring had no daemons.
            let is_new_ring =
                std::mem::replace(&mut self.ring_seq, partition.ring_seq) != partition.ring_seq;
            if is_new_ring && self.ring.len() > 1 && self.has_stood_still() {
                events.push(GroupEvent::Absence);
            }
            self.ring.clone_from(&partition.members);
            let event = GroupEvent::Quorum {
                quorate: partition.is_quorate,
                members: partition.members,
            };
            match &mut self.regained {
                Some((_, regained)) if partition.is_quorate => *regained = event,
                _ if is_regained => self.regained = Some((events.len(), event)),
                _ => {
                    self.regained = None;
                    events.push(event);
                }
            }
        }
        result
    }

    /// The changes that wait, also if the connection is lost after them.
    fn quorum_news(&mut self) -> (Vec<Partition>, Result<(), Error>) {
        let mut news = Vec::new();
        loop {
            match self.quorum.take() {
                Ok(Some(partition)) => news.push(partition),
                Ok(None) => return (news, Ok(())),
                Err(error) => return (news, Err(error)),
            }
        }
    }

    fn dispatch_map(&mut self, events: &mut Vec<GroupEvent>) -> Result<(), Error> {
        self.map.take_changes()?;
        let read = self.map.token_timeout().and_then(|timeout| {
            self.token_timeout = timeout;
            self.map.read()
        });
        let nodes = match read {
            Ok(nodes) => nodes,
            Err(error) if error.is_busy() => {
                self.nodes_stale = true;
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        self.nodes_stale = false;
        if nodes != self.nodes {
            self.nodes = nodes.clone();
            events.push(GroupEvent::NodeList(nodes));
        }
        Ok(())
    }

    fn has_stood_still(&self) -> bool {
        // A lost connection is reported by the next wait.
        pauses::has_stood_still(self.token_timeout, self.drained_at).unwrap_or(false)
    }

    /// Whether nodes seem to have failed, while it was this one that the ring had given up. A loss of quorum that was read
    /// ahead of a long queue may belong here, too.
    fn was_absent(&self, event: &cpg::Event) -> bool {
        let cpg::Event::Confchg { left, .. } = event else {
            return false;
        };
        left.iter().any(|it| it.reason == Reason::NodeDown)
            && (self.has_lost_quorum || self.has_stood_still())
    }

    /// Dispatches a batch of events of a group. Returns whether it was full.
    ///
    /// Checks quorum again after each event, and returns a loss before the event: the event may have
    /// been sent after the loss, but never the other way round.
    fn dispatch_group(
        &mut self,
        group: GroupName,
        events: &mut Vec<GroupEvent>,
    ) -> Result<bool, Error> {
        let mut bytes = 0;
        for _ in 0..BATCH_EVENTS {
            let Some(receiver) = self.member(group) else {
                return Ok(false);
            };
            let (taken, announced) = (receiver.take(), receiver.last_ring());
            if receiver.take_skipped_ring() && group == GroupName::Config {
                events.push(GroupEvent::Confchg {
                    group,
                    members: self.members.clone(),
                    left: Vec::new(),
                    joined: Vec::new(),
                });
            }
            if taken.is_err() {
                // Nothing may follow after a gap.
                *self.member(group) = None;
            }
            let Some(event) = taken? else {
                return Ok(false);
            };
            let quorum = match self.quorum.may_have_change() {
                true => self.dispatch_quorum(events),
                false => Ok(()),
            };
            match &event {
                cpg::Event::Deliver { data, .. } => bytes += data.len(),
                cpg::Event::Confchg { members, .. } if group == GroupName::Config => {
                    self.members = member_ids(members);
                }
                cpg::Event::Confchg { .. } => {}
            }
            if self.is_quorate
                && self.regained.is_none()
                && precedes_quorum(&event, announced, self.ring_seq)
            {
                events.push(GroupEvent::BrokenRing);
            }
            if group == GroupName::Config && self.was_absent(&event) {
                events.push(GroupEvent::Absence);
            }
            events.push(group_event(group, event));
            quorum?;
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        Ok(true)
    }
}

/// Whether an event shows that nodes have left the ring for which quorum was last `reported`. Corosync tells groups of
/// that first. But a daemon that was paused reads all reports first, and the ring that was `announced` to the group is
/// then an older one.
fn precedes_quorum(event: &cpg::Event, announced: Option<u64>, reported: u64) -> bool {
    let is_down = |it: &Address| it.reason == Reason::NodeDown;
    announced.is_none_or(|it| it >= reported)
        && matches!(event, cpg::Event::Confchg { left, .. } if left.iter().any(is_down))
}

/// The position for the return of quorum, which was `noticed` there: before the members of the majority
/// join. What comes before them is from the minority.
fn regained_at(events: &[GroupEvent], noticed: usize) -> usize {
    let is_join = |event: &GroupEvent| match event {
        GroupEvent::Confchg { group, joined, .. } => {
            *group == GroupName::Config && !joined.is_empty()
        }
        _ => false,
    };
    noticed + events[noticed..].iter().position(is_join).unwrap_or(0)
}

fn group_event(group: GroupName, event: cpg::Event) -> GroupEvent {
    match event {
        cpg::Event::Deliver { nodeid, pid, data } => GroupEvent::Deliver {
            group,
            from: MemberId { node: nodeid, pid },
            payload: data,
        },
        cpg::Event::Confchg {
            members,
            left,
            joined,
        } => GroupEvent::Confchg {
            group,
            members: member_ids(&members),
            left: member_ids(&left),
            joined: member_ids(&joined),
        },
    }
}

fn member_ids(addresses: &[Address]) -> Vec<MemberId> {
    let id = |address: &Address| MemberId {
        node: address.nodeid,
        pid: address.pid,
    };
    let mut ids: Vec<_> = addresses.iter().map(id).collect();
    ids.sort_unstable();
    ids
}

impl From<Error> for Lost {
    fn from(error: Error) -> Self {
        Self(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loss_of_a_node_after_the_last_report_precedes_quorum() {
        let left = |reason| cpg::Event::Confchg {
            members: Vec::new(),
            left: vec![Address {
                nodeid: 2,
                pid: 9,
                reason,
            }],
            joined: Vec::new(),
        };
        for (announced, is_news) in [(4, false), (8, true), (12, true)] {
            let precedes = precedes_quorum(&left(Reason::NodeDown), Some(announced), 8);
            assert_eq!(precedes, is_news, "{announced}");
        }
        assert!(!precedes_quorum(&left(Reason::Leave), Some(8), 8));
    }
}
