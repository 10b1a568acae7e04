//! Tells which states of a cluster at rest count as equal. They may differ in:
//!
//! - which node has which part, if the nodes have equal votes;
//! - the past that all nodes have in common, except for the lock;
//! - the time, the random IDs of sessions, and the numbers of terms as long as their order is the same;
//! - the queue of a stalled daemon, if reading it has the same effect;
//! - which guests run on a host, if they are of the same kinds;
//! - how much of the common past an image lacks, if that is some work in both states, or none.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use bytes::{Buf as _, Bytes};
use pmxcfs::dcdb::commit::{Committer, Now};

use crate::{
    cluster::{Cluster, Host},
    daemon::{Daemon, node_of},
    disk::Disk,
    event::Shape,
    objects::{FIRST_NEW, Object, conflicts, guests_of, owner},
};

/// Kinds of rows in the ledger; see `docs/internals/formats.md`.
const SEAL: u8 = 1;
const LINEAGE: u8 = 2;
const RECORD: u8 = 7;

/// The seal and the lineage of a database.
#[derive(Default)]
struct Ledger {
    /// The tree's, the committed and the proven one, and the base of offline changes.
    versions: [u64; 4],
    terms: [u64; 2],
    /// Flags, trust and the kind of offline changes.
    state: [u8; 3],
    /// Session, start and term.
    spans: Vec<[u64; 3]>,
    /// Session and version.
    unproven: Vec<[u64; 2]>,
    /// The IDs of the nodes with which it was last writable.
    partners: Vec<u32>,
    /// The IDs of the other nodes in its record, if it has one.
    companions: Option<Vec<u32>>,
    /// The term of that record, and the messages of its tally.
    recorded: [u64; 2],
    is_legacy: bool,
}

fn list<const N: usize>(row: &mut Bytes) -> Vec<[u64; N]> {
    let count = row.try_get_u32_le().unwrap_or(0);
    let item = |_| [(); N].map(|()| row.get_u64_le());
    (0..count).map(item).collect()
}

fn ids(mut row: Bytes) -> Vec<u32> {
    std::iter::from_fn(|| row.try_get_u32_le().ok()).collect()
}

impl Ledger {
    /// A C daemon keeps none, and is judged by its version alone.
    fn of_host(host: &Host) -> Self {
        if !host.runs_c_daemon {
            return Self::of(&host.disk).unwrap_or_default();
        }
        Self {
            versions: [host.disk.stored.tree.root().version, 0, 0, 0],
            is_legacy: true,
            ..Self::default()
        }
    }

    fn of(disk: &Disk) -> Option<Self> {
        let row = |kind| disk.stored.ledger.get(&(kind, 0)).cloned();
        // A checksum comes first.
        let mut record = row(RECORD).map(|it| it.slice(4..)).unwrap_or_default();
        let count = record.try_get_u32_le().ok();
        let companions = count.map(|it| ids(record.split_to(4 * it as usize)));
        let [_, recorded_term, _, _, tally] =
            [(); 5].map(|()| record.try_get_u64_le().unwrap_or(0));
        let (seal, mut row) = (row(SEAL)?, row(LINEAGE)?);
        let [version, committed, proven] =
            [0, 24, seal.len() - 8].map(|at| seal.slice(at..).get_u64_le());
        let [_cluster, promised, term] = [(); 3].map(|()| row.get_u64_le());
        let (flags, trust, _until) = (row.get_u8(), row.get_u8(), row.get_u64_le());
        let (kind, base) = (row.get_u8(), row.get_u64_le());
        let spans = list(&mut row);
        let nodes = row.get_u32_le() as usize;
        // The nodes, and the version of the last repair if more follows.
        row.advance((4 * nodes + 8).min(row.len()));
        let unproven = list(&mut row);
        // The lost receipts, and the length of the next list.
        row.advance(12.min(row.len()));
        Some(Self {
            versions: [version, committed, proven, base],
            terms: [promised, term],
            state: [flags, trust, kind],
            spans,
            unproven,
            partners: ids(row),
            companions,
            recorded: [recorded_term, tally],
            is_legacy: false,
        })
    }
}

/// How many spans all ledgers have in common, and the version up to which they share the last of those.
fn common_past(ledgers: &[Ledger]) -> (usize, u64) {
    let kept = || ledgers.iter().filter(|it| !it.is_legacy);
    let is_common =
        |(at, span): &(usize, &[u64; 3])| kept().all(|it| it.spans.get(*at) == Some(span));
    let first = kept().take(1).flat_map(|it| &it.spans);
    let common = first.enumerate().take_while(is_common).count();
    let end = |it: &Ledger| it.spans.get(common).map_or(it.versions[0], |next| next[1]);
    (common, ledgers.iter().map(end).min().unwrap_or(0))
}

/// What a stalled daemon would find in its queue.
fn queue_state(stalled: &Daemon, now: Now) -> impl std::hash::Hash + use<> {
    let read = stalled.caught_up(now);
    let core = &read.core;
    let ours = |it: &Committer| {
        let is_writable = it.summary().is_writable;
        (it.may_cache(), is_writable, it.has_offline_changes())
    };
    (
        core.tree()
            .root()
            .version
            .checked_sub(stalled.core.tree().root().version),
        (core.mode() as u8, core.members().count(), read.is_quorate),
        core.ours().map(ours),
    )
}

/// What only the hosts of an extended cluster have.
fn extended_state(node: usize, host: &Host) -> Option<impl std::hash::Hash + use<>> {
    let image = host.image.as_ref()?;
    // Its own guests are those that the other nodes take over.
    let kind = |id: &u32| {
        let has_file = owner(&host.disk.stored.tree, *id) == Some(node);
        (guests_of(node).contains(id), *id >= FIRST_NEW, has_file)
    };
    Some((
        BTreeSet::from_iter(host.guests.iter().map(kind)),
        (image.is_unused, host.has_left_image()),
        Ledger::of(&image.disk).map(|it| it.state),
        host.runs_c_daemon,
    ))
}

/// What does not depend on the other nodes.
fn own_state(node: usize, host: &Host, now: Now) -> u64 {
    let mut hasher = DefaultHasher::new();
    extended_state(node, host).hash(&mut hasher);
    let (rows, runtime) = (&host.disk.stored, &host.runtime);
    (
        host.quorum,
        host.is_cut,
        host.frozen_in.as_ref().map(Vec::len),
        host.has_lock,
        host.seniority,
        runtime.unconfirmed.is_some(),
    )
        .hash(&mut hasher);
    (
        rows.ledger.len(),
        conflicts(&rows.tree).len(),
        Object::Lock.read(&rows.tree),
    )
        .hash(&mut hasher);
    let daemon = host.daemon.as_ref().map(|it| {
        let (core, summary) = (&it.core, it.core.ours().map(Committer::summary));
        let is_behind = it.shown.root() != rows.tree.root();
        (
            it.is_stalled.then(|| queue_state(it, now)),
            is_behind,
            core.mode() as u8,
            core.is_idle(),
            summary.map(|it| (it.is_writable, it.is_offline)),
        )
    });
    daemon.hash(&mut hasher);
    hasher.finish()
}

/// All orders of so many nodes.
fn orders(nodes: usize) -> Vec<Vec<usize>> {
    (0..nodes).fold(vec![Vec::new()], |orders, node| {
        let insert = |order: &Vec<usize>, at| [&order[..at], &[node], &order[at..]].concat();
        let all = orders
            .iter()
            .flat_map(|order| (0..=node).map(|at| insert(order, at)));
        all.collect()
    })
}

impl Cluster {
    /// A number that equal states share.
    pub(crate) fn fingerprint(&self) -> u64 {
        let ledgers = Vec::from_iter(self.hosts.iter().map(Ledger::of_host));
        let (common, shared) = common_past(&ledgers);
        let spans = ledgers.iter().flat_map(|it| it.spans.iter().skip(common));
        let terms = ledgers
            .iter()
            .flat_map(|it| [it.terms[0], it.terms[1], it.recorded[0]]);
        let terms = BTreeSet::from_iter(terms.chain(spans.map(|it| it[2])));
        let term = |term: u64| (term > 0).then(|| terms.range(1..term).count());
        let hosts = self.hosts.iter().enumerate();
        let own = Vec::from_iter(hosts.map(|(node, host)| own_state(node, host, self.now())));
        let trees = Vec::from_iter(self.hosts.iter().map(|host| &host.disk.stored.tree));
        let knowledge = self.oracle.outline(&trees);
        let in_order = |order: Vec<usize>| {
            let mut hasher = DefaultHasher::new();
            let place = |node: usize| order.iter().position(|it| *it == node);
            let mut sessions = Vec::new();
            let mut name = |session| {
                let known = sessions.iter().position(|it| *it == session);
                sessions.extend(known.is_none().then_some(session));
                known
            };
            for &node in &order {
                let ledger = &ledgers[node];
                let versions = ledger.versions.map(|it| it.checked_sub(shared));
                (own[node], versions, ledger.terms.map(term), ledger.state).hash(&mut hasher);
                let [recorded_term, tally] = ledger.recorded;
                (term(recorded_term), tally == self.hosts[node].tally).hash(&mut hasher);
                for &[session, start, its_term] in ledger.spans.iter().skip(common) {
                    (name(session), start - shared, term(its_term)).hash(&mut hasher);
                }
                for &[session, version] in &ledger.unproven {
                    (name(session), version.checked_sub(shared)).hash(&mut hasher);
                }
                let set = |ids: &Vec<u32>| {
                    let places = ids.iter().filter_map(|id| place(*id as usize - 1));
                    places.fold(0u8, |set, at| set | 1 << at)
                };
                (set(&ledger.partners), ledger.companions.as_ref().map(set)).hash(&mut hasher);
                let members = self
                    .daemon(node)
                    .into_iter()
                    .flat_map(|it| it.core.members());
                let members = members.filter_map(|it| place(node_of(it)));
                members.fold(0u8, |set, at| set | 1 << at).hash(&mut hasher);
            }
            (self.era, self.oracle.is_managed.then(|| place(0))).hash(&mut hasher);
            self.removal_state(&order).hash(&mut hasher);
            knowledge.hash_in(&order, &mut hasher);
            let caller = self.caller.as_ref().map(|it| &it.client);
            caller
                .map(|it| (place(it.node), it.calls.len(), it.is_at_lock()))
                .hash(&mut hasher);
            hasher.finish()
        };
        let mut orders = orders(self.hosts.len());
        orders.retain(|order| match self.shape {
            Shape::Unequal | Shape::TieBreaker => order.is_sorted(),
            _ => order.is_sorted_by_key(|node| own[*node]),
        });
        orders.into_iter().map(in_order).min().unwrap_or(0)
    }
}
