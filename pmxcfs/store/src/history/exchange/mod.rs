//! The anti-entropy protocol, which fetches the edges that other nodes have. Free of I/O.
//!
//! A node fetches when it rejoins, and whenever its history is read. It divides the versions into windows, and sends
//! the sum of its keys in each. If another node's sum differs, it asks that node for the edges whose keys it lacks. It
//! asks for a little at a time, at the [`Pace`] of the ring, because changes wait while the ring carries an answer. For
//! the same reason, a fetch that no reader waits for pauses most of the time.
//!
//! The windows begin where the last comparison with the asked nodes has ended. Each of them sends its [`Extent`] with its
//! offer, and the fetch starts over from an earlier version if one has gained older changes since.
//!
//! Changes cause no messages, except that their authors and disputed times are announced in batches.
//!
//! Invariants: only members with quorum take part, and they send only edges that led to their present tree. A lost
//! message can leave versions missing, which the chain shows, but never produces a wrong version.
//!
//! With its offer, each node reports where its changes begin, which ones it lacks, and where its index ends. The next
//! comparison begins at that end, unless the node has gained older changes. So that a command finds little left to
//! compare, a node also fetches when its index has grown, at most every ten minutes. The first comparison with a node
//! goes through the whole log, 1 MiB at a time. Only for the ranges of versions that differ does the fetching node keep
//! a hash of each record in memory.
//!
//! A daemon whose thread works for long tells the other nodes so once a second. A node that makes no progress for 5 s
//! is reported as not answering.

mod catalog;
mod message;
mod scanner;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    time::{Duration, Instant},
};

use bytes::Bytes;
use pmxcfs_core::dcdb::commit::Pace;

pub(super) use self::{
    catalog::{Catalog, Window},
    message::{Body, Horizon, Message, Want},
};
use self::{
    catalog::{is_disputed, keys, keys_with_note, note, reading, windows},
    message::MESSAGE_MAX,
    scanner::{Cached, FetchStart, Scanner},
};
use super::{
    edge::{Edge, EdgeKind, Log},
    extent::{Compared, Extent},
    forget::Forgotten,
};

/// How long a node has to answer or to say that it is busy, and how long the catalog and the rest of an answer are kept after their last use.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A background fetch works for `WORK_TIME`, and then pauses for `PAUSE_TIME`. On a slow link it fills the ring, which delays
/// each of the many round trips of a save.
const WORK_TIME: Duration = Duration::from_millis(500);
const PAUSE_TIME: Duration = Duration::from_secs(2);
/// The most bytes that a background fetch asks for at once. Such a fetch can take minutes, and a link that was fast may
/// become congested in that time.
const BACKGROUND_ROOM: usize = 16 << 10;
/// In a large cluster, a background fetch asks only so many nodes, or a few more. Each answer goes to all nodes, and
/// when they start together, each of them fetches.
const ASKED_MIN: usize = 4;
/// The time between two batches of notes.
const NOTES_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of notes in a batch, and of notes that wait for a later one. Other nodes can fetch the rest.
const NOTES_MAX: usize = 128;
const BACKLOG_MAX: usize = 1 << 14;

/// The log of this node.
pub(super) trait EdgeStore {
    /// A catalog of the last of these versions, and of as many before it as are read at once; without any, of the whole
    /// log. `node`: the ID of this node. `None` if the log cannot be read: this node is then silent, so that no other
    /// takes it for one that has nothing.
    fn catalog(&mut self, node: u32, versions: Option<Window>) -> Option<Catalog>;
    fn room(&self) -> Capacity;
    fn store(&mut self, edges: &[Edge]) -> io::Result<()>;
    fn compared(&mut self) -> &Compared;
    fn set_compared(&mut self, extents: Vec<(u32, Extent)>);
    /// All edges that a fetch has brought are stored.
    fn end_fetch(&mut self, _count: usize) {}
}

/// The limits on what one fetch may add to the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    bytes: u64,
    /// Edges from before the start of the log are of no use if they are older than this.
    oldest: u32,
}

impl Capacity {
    /// A nearly full log takes no edges from before its start, since it would fetch again what it has just deleted. The
    /// first comparison for a tree is exempt: the edges that connect the log to that tree are among them.
    pub(super) fn new(bytes: u64, size: u64, oldest: u32, compared: &Compared) -> Self {
        let is_closed = size >= bytes / 4 * 3 && !compared.is_empty();
        let oldest = if is_closed { u32::MAX } else { oldest };
        Self { bytes, oldest }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Output {
    Send(Message),
    /// A fetch has begun. It will get all that the other nodes have recorded so far.
    Begun,
    /// The fetch has ended. These nodes did not answer.
    Ended(Vec<u32>),
}

/// A fetch that is under way.
#[derive(Debug)]
struct Fetch {
    horizon: Horizon,
    windows: Vec<Window>,
    /// The windows that a node has offered, and the keys that this node has in them.
    offered: BTreeSet<Window>,
    known: BTreeSet<catalog::Key>,
    forgotten: Forgotten,
    /// The versions that `forgotten` has to learn from before any edge is taken.
    unread: Option<Window>,
    /// 0 if the log can take no more.
    bytes_left: u64,
    /// How many edges it has brought.
    count: usize,
    /// The version at which the windows begin, and the extents that the nodes have sent with their offers.
    since: u64,
    extents: Compared,
    /// Nodes whose offer is missing, and those that did not answer a request.
    awaited: BTreeSet<u32>,
    silent: BTreeSet<u32>,
    /// Windows and nodes to ask, the newest last.
    offers: BTreeSet<(Window, u32)>,
    /// The request that is not answered yet, with the version below which it asks.
    asking: Option<(Window, u32, u64)>,
    /// The parts of its answer that have arrived.
    parts: Vec<u8>,
    pace: Pace,
    phase: Phase,
    /// Number of the first message.
    first: u32,
    deadline: Instant,
}

/// The duty cycle of a fetch. Unless a reader waits, it leaves the link free for changes most of the time.
#[derive(Debug)]
enum Phase {
    /// A reader waits, so the fetch never pauses.
    Urgent,
    Working {
        until: Instant,
    },
    Paused {
        until: Instant,
        /// The message that is sent then.
        next: Body,
    },
}

impl Fetch {
    /// How many bytes the next part may have.
    fn room(&self) -> usize {
        match self.phase {
            Phase::Urgent => self.pace.limit(),
            _ => self.pace.limit().min(BACKGROUND_ROOM),
        }
    }
}

/// The rest of an answer, kept until the asking node requests more.
#[derive(Debug)]
struct Unsent {
    /// The number of the request.
    number: u32,
    edges: Bytes,
    below: u64,
    since: Instant,
}

/// This node's side of the protocol: its own fetch, and its answers to other nodes.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    /// The ID of this node.
    pub(super) node: u32,
    /// The other nodes in the group.
    others: BTreeSet<u32>,
    is_due: bool,
    is_awaited: bool,
    fetch: Option<Fetch>,
    number: u32,
    catalog: Cached,
    /// The unsent rest of each answer, by the node that has asked.
    unsent: BTreeMap<u32, Unsent>,
    notes: VecDeque<Edge>,
    announce_at: Option<Instant>,
    outputs: Vec<Output>,
}

impl Exchange {
    /// Whether [`Exchange::advance`] must be called even if nothing arrives.
    pub(super) fn is_busy(&self) -> bool {
        let has_work = self.is_due && !self.others.is_empty() || !self.notes.is_empty();
        has_work || self.has_log() || !self.unsent.is_empty()
    }

    /// Whether it holds a part of the log in memory.
    pub(super) fn has_log(&self) -> bool {
        self.fetch.is_some() || self.catalog.is_some()
    }

    pub(super) fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    pub(super) fn set_others(&mut self, others: BTreeSet<u32>) {
        self.is_due |= self.others.is_empty();
        if let Some(fetch) = &mut self.fetch {
            fetch.extents.retain(|node, _| others.contains(node));
            fetch.awaited.retain(|node| others.contains(node));
            fetch.offers.retain(|(_, node)| others.contains(node));
            fetch.asking.take_if(|it| !others.contains(&it.1));
        }
        self.others = others;
    }

    /// Fetches as soon as that is possible.
    pub(super) fn fetch_later(&mut self) {
        self.is_due = true;
    }

    /// Stops waiting for the offers of nodes that are known to be silent.
    pub(super) fn skip_nodes(&mut self, nodes: &[u32]) {
        if let Some(fetch) = &mut self.fetch {
            let silent = nodes.iter().filter(|node| fetch.awaited.remove(node));
            fetch.silent.extend(silent);
        }
    }

    /// Extends the deadline by the time for which this node has not read its messages.
    pub(super) fn extend_deadline(&mut self, time: Duration) {
        if let Some(fetch) = &mut self.fetch {
            fetch.deadline += time;
        }
    }

    /// Fetches for a waiting reader. If no fetch is possible, the reader is answered at once.
    pub(super) fn fetch_now(&mut self) {
        self.is_awaited = true;
    }

    /// Drops all that was read from the log, and restarts a running fetch. Records were erased, and must be neither
    /// sent to other nodes nor taken back from them.
    pub(super) fn interrupt(&mut self) {
        self.catalog = None;
        self.unsent.clear();
        self.restart();
    }

    fn restart(&mut self) {
        match self.fetch.take().map(|fetch| fetch.phase) {
            Some(Phase::Urgent) => self.fetch_now(),
            Some(_) => self.fetch_later(),
            None => {}
        }
    }

    /// Queues notes about edges that this node has recorded.
    pub(super) fn announce(&mut self, edges: &[Edge]) {
        let notes = edges.iter().filter_map(note);
        let authors = notes.filter(|note| note.author.is_some());
        // A node whose clock agrees with the writer's offers its reading only if it knows of a dispute.
        let disputed = edges.iter().filter(|edge| is_disputed(edge));
        let notes = authors.chain(disputed.filter_map(|edge| reading(edge, self.node)));
        let room = match self.others.is_empty() {
            true => 0,
            false => BACKLOG_MAX.saturating_sub(self.notes.len()),
        };
        self.notes.extend(notes.take(room));
    }

    /// Sends the next batch of notes.
    pub(super) fn send_notes(&mut self) {
        let mut out = Vec::new();
        for note in self.notes.drain(..self.notes.len().min(NOTES_MAX)) {
            note.encode(&mut out);
        }
        if !out.is_empty() {
            self.send(0, 0, Body::Notes(out.into()));
        }
    }

    /// Handles a message of another node. `store` is `None` without quorum.
    pub(super) fn receive(
        &mut self,
        from: u32,
        message: Message,
        store: Option<&mut dyn EdgeStore>,
        now: Instant,
    ) {
        let number = message.number;
        match (message.body, store) {
            (Body::Ask(..), None) => self.send(from, number, Body::Offer(Vec::new())),
            (Body::Ask(horizon, sums), Some(store)) => {
                for body in self.offer(horizon, sums, store, now).into_iter().flatten() {
                    self.send(from, number, body);
                }
            }
            (Body::Extent(extent), Some(store)) => self.take_extent(from, extent, store),
            (Body::Busy, _) => self.await_longer(from, now),
            (Body::Want(want), store) => {
                let given = store.map(|store| self.scanner(store, now).give(&want));
                if given.is_none() {
                    self.send(from, number, Body::Extent(Extent::default()));
                }
                let Some((edges, below)) = given.unwrap_or(Some((Bytes::new(), 0))) else {
                    return;
                };
                let answer = Unsent {
                    number,
                    edges,
                    below,
                    since: now,
                };
                self.give(from, answer, want.room);
            }
            (Body::More(room), _) => {
                if let Some(rest) = self
                    .unsent
                    .remove(&from)
                    .filter(|rest| rest.number == number)
                {
                    self.give(from, Unsent { since: now, ..rest }, room);
                }
            }
            (Body::Part(bytes), Some(_)) if number == self.number => {
                self.take_part(from, &bytes, now)
            }
            (Body::Offer(firsts), store) => self.take_offer(from, number, &firsts, store, now),
            (Body::Give(edges, below), Some(store)) if number == self.number => {
                self.take(from, &edges, below, store, now);
            }
            (Body::Notes(edges), Some(store)) => {
                let mut notes = copies(edges);
                notes.retain(|edge| edge.kind == EdgeKind::Note && edge.entries.is_empty());
                notes.truncate(NOTES_MAX);
                // What the log cannot take is fetched when it is needed.
                super::log_failure("store the authors of changes", store.store(&notes));
            }
            (Body::Part(_) | Body::Give(..) | Body::Notes(_) | Body::Extent(_), _) => {}
        }
    }

    /// The answer to the sums of another node.
    fn offer(
        &mut self,
        horizon: Horizon,
        sums: Vec<(u64, u64)>,
        store: &mut dyn EdgeStore,
        now: Instant,
    ) -> Option<[Body; 2]> {
        let windows = windows(sums.iter().map(|it| it.0).collect());
        let (extent, own) = self.scanner(store, now).sums(&windows, horizon)?;
        let windows = windows.into_iter().zip(sums.into_iter().zip(own));
        let differing = windows.filter(|(_, ((_, theirs), own))| ![0, *theirs].contains(own));
        let firsts = differing.map(|(window, _)| window.0).collect();
        Some([Body::Extent(extent), Body::Offer(firsts)])
    }

    fn take_offer(
        &mut self,
        from: u32,
        number: u32,
        firsts: &[u64],
        mut store: Option<&mut dyn EdgeStore>,
        now: Instant,
    ) {
        let is_awaited = |it: &mut Fetch| it.first == number && it.awaited.remove(&from);
        let Some(mut fetch) = self.fetch.take_if(is_awaited) else {
            return;
        };
        let firsts = BTreeSet::from_iter(firsts);
        let windows = fetch.windows.iter().rev();
        for &window in windows.filter(|it| firsts.contains(&it.0)) {
            let compared = match &mut store {
                Some(_) if fetch.offered.contains(&window) => Some(()),
                Some(store) => self
                    .scanner(*store, now)
                    .add_known(window, &mut fetch.known),
                None => None,
            };
            if compared.is_none() {
                fetch.silent.insert(from);
                break;
            }
            fetch.offered.insert(window);
            fetch.offers.insert((window, from));
        }
        self.fetch = Some(fetch);
    }

    fn take_extent(&mut self, from: u32, extent: Extent, store: &mut dyn EdgeStore) {
        let Some(fetch) = &mut self.fetch else { return };
        if !fetch.awaited.contains(&from) {
            fetch.extents.remove(&from);
            return;
        }
        let mut earlier = store.compared().get(&from).cloned().unwrap_or_default();
        let gain = extent.first_gain(&earlier);
        if gain >= fetch.since {
            fetch.extents.insert(from, extent);
            return;
        }
        earlier.indexed_until = gain.saturating_sub(1);
        store.set_compared(vec![(from, earlier)]);
        self.restart();
    }

    /// Extends the deadlines for a node that has sent a heartbeat.
    fn await_longer(&mut self, node: u32, now: Instant) {
        if let Some(rest) = self.unsent.get_mut(&node) {
            rest.since = now;
        }
        let Some(fetch) = &mut self.fetch else { return };
        if fetch
            .asking
            .map_or(fetch.awaited.contains(&node), |it| it.1 == node)
        {
            fetch.deadline = fetch.deadline.max(now + TIMEOUT);
        }
    }

    /// Sends as much of an answer as there is room for.
    fn give(&mut self, to: u32, mut answer: Unsent, room: usize) {
        if answer.edges.len() <= room {
            return self.send(to, answer.number, Body::Give(answer.edges, answer.below));
        }
        self.send(to, answer.number, Body::Part(answer.edges.split_to(room)));
        self.unsent.insert(to, answer);
    }

    fn take_part(&mut self, from: u32, bytes: &[u8], now: Instant) {
        let Some(fetch) = &mut self.fetch else { return };
        let is_asked = fetch.asking.is_some_and(|(_, node, _)| node == from);
        if !is_asked || bytes.is_empty() || fetch.parts.len() + bytes.len() > MESSAGE_MAX {
            return;
        }
        fetch.parts.extend_from_slice(bytes);
        fetch.pace.received(now, bytes.len());
        let room = fetch.room();
        self.request(Body::More(room), now);
    }

    /// Sends a message to the node that is being asked, at once or after a pause.
    fn request(&mut self, body: Body, now: Instant) {
        let Some(fetch) = &mut self.fetch else { return };
        let Some((_, node, _)) = fetch.asking else {
            return;
        };
        if matches!(fetch.phase, Phase::Working { until } if until <= now) {
            fetch.phase = Phase::Paused {
                until: now + PAUSE_TIME,
                next: body,
            };
            fetch.pace = Pace::default();
        } else {
            fetch.deadline = now + TIMEOUT;
            self.send(node, self.number, body);
        }
    }

    fn take(
        &mut self,
        from: u32,
        last_part: &[u8],
        below: u64,
        store: &mut dyn EdgeStore,
        now: Instant,
    ) {
        let Some(fetch) = &mut self.fetch else { return };
        let Some((window, _, asked)) = fetch.asking.take_if(|it| it.1 == from) else {
            return;
        };
        fetch.pace.received(now, last_part.len());
        let mut encoded = std::mem::take(&mut fetch.parts);
        encoded.extend_from_slice(last_part);
        let (mut edges, mut fresh, mut size) = (copies(encoded.into()), Vec::new(), Vec::new());
        if let Some(range) = fetch.unread.filter(|_| !edges.is_empty()) {
            let scanner = Scanner {
                store,
                cached: &mut self.catalog,
                node: self.node,
                now,
            };
            if scanner.add_forgotten(range, &mut fetch.forgotten).is_none() {
                fetch.silent.insert(from);
                return;
            }
            fetch.unread = None;
        }
        fetch.forgotten.learn(&edges);
        fetch.forgotten.erase(&mut edges);
        // Notes go last, since one is not needed if its edge has arrived too.
        edges.sort_by_key(|edge| edge.kind == EdgeKind::Note);
        for edge in edges {
            if !keys(&edge).iter().all(|key| fetch.known.contains(key)) {
                fetch.known.extend(keys_with_note(&edge));
                edge.encode(&mut size);
                fresh.push(edge);
            }
        }
        fetch.count += fresh.len();
        fetch.bytes_left = fetch.bytes_left.saturating_sub(size.len() as u64);
        if fresh.iter().any(|edge| edge.kind == EdgeKind::Forget) {
            self.catalog = None;
        }
        if store.store(&fresh).is_err() || fetch.bytes_left == 0 {
            fetch.bytes_left = 0;
            fetch.offers.clear();
        } else if (1..asked).contains(&below) {
            self.want(window, from, below, now);
        }
    }

    fn want(&mut self, window: Window, node: u32, below: u64, now: Instant) {
        let Some(fetch) = &mut self.fetch else { return };
        let keys = fetch.known.range((window.0, 0)..=(window.1, u64::MAX));
        let keys = keys.take_while(|key| key.0 < below).map(|key| key.1);
        let want = Want {
            horizon: fetch.horizon,
            window,
            keys: keys.collect(),
            below,
            forgotten: fetch.forgotten.paths.clone(),
            room: fetch.room(),
        };
        fetch.parts.clear();
        fetch.asking = Some((window, node, below));
        self.number = self.number.wrapping_add(1);
        self.request(Body::Want(want), now);
    }

    /// Handles expired timers, and starts or continues a fetch.
    pub(super) fn advance(&mut self, mut store: Option<&mut dyn EdgeStore>, now: Instant) {
        if Some(now) >= self.announce_at && !self.notes.is_empty() {
            self.announce_at = Some(now + NOTES_INTERVAL);
            self.send_notes();
        }
        if let Some(ended) = self.continue_fetch(now)
            && let Some(store) = &mut store
        {
            store.set_compared(Vec::from_iter(ended.extents));
            store.end_fetch(ended.count);
        }
        let store = store.as_mut().filter(|_| !self.others.is_empty());
        if self.fetch.is_none() && (self.is_awaited || self.is_due && store.is_some()) {
            let phase = self.next_phase(now);
            self.is_awaited = false;
            self.outputs.push(Output::Begun);
            match store {
                Some(store) => self.begin(*store, phase, now),
                None => self.outputs.push(Output::Ended(Vec::new())),
            }
        }
        self.catalog.take_if(|(_, used)| *used + TIMEOUT < now);
        self.unsent
            .retain(|_, rest| now <= rest.since + PAUSE_TIME + TIMEOUT);
    }

    fn next_phase(&self, now: Instant) -> Phase {
        match self.is_awaited {
            true => Phase::Urgent,
            false => Phase::Working {
                until: now + WORK_TIME,
            },
        }
    }

    /// If the fetch ends, returns it. Its extents say what need not be compared again.
    fn continue_fetch(&mut self, now: Instant) -> Option<Fetch> {
        let phase = self.next_phase(now);
        let fetch = self.fetch.as_mut()?;
        let is_over = matches!(fetch.phase, Phase::Paused { until, .. } if until <= now);
        if (is_over || self.is_awaited)
            && let Phase::Paused { next, .. } = std::mem::replace(&mut fetch.phase, phase)
        {
            self.request(next, now);
            return None;
        }
        if let Phase::Paused { .. } = fetch.phase {
            return None;
        }
        if fetch.deadline < now {
            match fetch.asking.take() {
                Some((_, node, _)) => drop(fetch.silent.insert(node)),
                None => fetch.silent.append(&mut fetch.awaited),
            }
            fetch.offers.retain(|it| !fetch.silent.contains(&it.1));
        }
        if fetch.asking.is_none()
            && let Some((window, node)) = fetch.offers.pop_last()
        {
            self.want(window, node, u64::MAX, now);
        }
        let mut fetch = self
            .fetch
            .take_if(|it| it.asking.is_none() && it.awaited.is_empty())?;
        fetch.extents.retain(|node, _| !fetch.silent.contains(node));
        if fetch.bytes_left == 0 {
            fetch
                .extents
                .values_mut()
                .for_each(|it| it.indexed_until = 0);
        }
        let silent = Vec::from_iter(fetch.silent.iter().copied());
        self.outputs.push(Output::Ended(silent));
        Some(fetch)
    }

    /// The nodes to ask, and the version at which to start.
    fn choose(&self, compared: &Compared, phase: &Phase) -> (BTreeSet<u32>, u64) {
        let step = match phase {
            Phase::Urgent => 1,
            _ => (self.others.len() / ASKED_MIN).max(1),
        };
        let next = |node: u32| compared.get(&node).map_or(0, Extent::next);
        // Those that were compared longest ago come first, so that all get their turn.
        let mut nodes = Vec::from_iter(self.others.iter().copied().enumerate());
        nodes.sort_by_key(|(at, node)| (next(*node), at % step));
        nodes.truncate(self.others.len().div_ceil(step));
        let since = nodes.first().map_or(0, |first| next(first.1));
        (nodes.into_iter().map(|it| it.1).collect(), since)
    }

    fn begin(&mut self, store: &mut dyn EdgeStore, phase: Phase, now: Instant) {
        let (awaited, since) = self.choose(store.compared(), &phase);
        let room = store.room();
        (self.is_due, self.number) = (false, self.number.wrapping_add(1));
        let begun = self.scanner(store, now).begin(since, room.oldest);
        let Some(FetchStart {
            horizon,
            sums,
            forgotten,
            unread,
        }) = begun
        else {
            return self.outputs.push(Output::Ended(Vec::from_iter(awaited)));
        };
        let all = BTreeSet::from([0]);
        let is_all = awaited == self.others;
        for to in if is_all { &all } else { &awaited } {
            self.send(*to, self.number, Body::Ask(horizon, sums.clone()));
        }
        self.fetch = Some(Fetch {
            horizon,
            windows: windows(sums.iter().map(|it| it.0).collect()),
            offered: BTreeSet::new(),
            known: BTreeSet::new(),
            forgotten,
            unread,
            bytes_left: room.bytes,
            count: 0,
            since,
            extents: Compared::new(),
            awaited,
            silent: BTreeSet::new(),
            offers: BTreeSet::new(),
            asking: None,
            parts: Vec::new(),
            pace: Pace::default(),
            phase,
            first: self.number,
            deadline: now + TIMEOUT,
        });
    }

    fn scanner<'a>(&'a mut self, store: &'a mut dyn EdgeStore, now: Instant) -> Scanner<'a> {
        Scanner {
            store,
            cached: &mut self.catalog,
            node: self.node,
            now,
        }
    }

    fn send(&mut self, to: u32, number: u32, body: Body) {
        let message = Message { to, number, body };
        self.outputs.push(Output::Send(message));
    }
}

fn copies(encoded: Bytes) -> Vec<Edge> {
    let mut log = Log::default();
    log.read(encoded);
    log.edges.iter_mut().for_each(|edge| edge.is_copy = true);
    log.edges
}
