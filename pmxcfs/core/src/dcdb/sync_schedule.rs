//! Which transactions start the timer for a sync, although no caller has asked for one.
//!
//! HA replaces its status files and refreshes its locks every few seconds, also on an idle node. A sync for each of those
//! would wear the disk, for content that is written again right after a power cut. So they go with the next sync.
//!
//! | a transaction that changes | starts the timer |
//! |---|---|
//! | `nodes/NODE/lrm_status`, or the temporary file with which it is replaced | no |
//! | a lock, by refreshing or releasing it | no |
//! | a lock, by taking it | while the lock is held. Otherwise nodes that have lost power could grant it again |
//! | a new temporary file, `NAME.tmp.NUMBER` | until it replaces a `NAME` with the same content |
//! | a file, by a save in one change | unless its content is the same |
//! | the seal | only if it records how far one of the other changes is committed or proven |
//! | anything else in the tree or the ledger | yes |
//!
//! `ha/manager_status` counts as the same if only its time differs. Any other difference must reach the disk: a manager
//! that finds a status from before a migration puts the guest into the state `error`.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use imbl::OrdMap;
use serde_json::{Map, Value};

use super::{
    LedgerEdit,
    lineage::ledger::{Bookkeeping, bookkeeping},
};
use crate::{
    layout::{Role, role},
    memdb::{Change, Inode, TreeEntry, lock_name, path_in, split},
    merge::paths::{is_alike, is_temporary},
    numbers::TreeVersion,
};

type Entries = OrdMap<Inode, Arc<TreeEntry>>;

/// What a database has stored since its last sync began.
#[derive(Debug, Default)]
pub struct SyncSchedule {
    /// When the first transaction was stored that starts the timer in any case.
    since: Option<Instant>,
    /// The new locks and temporary files, which need no sync if they go away in time. With each, when it was created,
    /// and the version of its last change that a sync would have to keep.
    transient: BTreeMap<Inode, (Instant, TreeVersion)>,
    /// The version of the last change that could not wait.
    urgent: TreeVersion,
    /// The committed and the proven version in the seal.
    sealed: [TreeVersion; 2],
}

impl SyncSchedule {
    /// The database must sync what starts no timer within this time.
    pub const LATEST: Duration = Duration::from_secs(120);

    /// When the timer has started; `None` if nothing needs it.
    #[must_use]
    pub fn since(&self) -> Option<Instant> {
        // An inode is the version that has created it, so the first is the oldest.
        let created = self.transient.first_key_value().map(|(_, (at, _))| *at);
        created.into_iter().chain(self.since).min()
    }

    /// Starts the timer, unless it runs already.
    pub fn start(&mut self, now: Instant) {
        self.since.get_or_insert(now);
    }

    /// A sync begins, which covers all that is stored.
    pub fn begin_sync(&mut self) {
        for (_, version) in std::mem::take(&mut self.transient).into_values() {
            self.urgent = self.urgent.max(version);
        }
        self.since = None;
    }

    /// A change that cannot wait was stored, with this version.
    pub fn stored_urgent(&mut self, now: Instant, version: u64) {
        self.urgent = TreeVersion(version);
        self.start(now);
    }

    /// The changes of one transaction were stored, on top of these `entries`.
    pub fn stored(&mut self, now: Instant, entries: &Entries, changes: &[Change]) {
        let Some(version) = changes.last().map(|it| it.root.version) else {
            return;
        };
        let steps = steps(entries, changes);
        if !steps.is_some_and(|steps| self.follow(now, TreeVersion(version), &steps)) {
            self.stored_urgent(now, version);
        }
    }

    /// Keeps track of the transient entries. Returns whether all steps can do without the timer otherwise.
    fn follow(&mut self, now: Instant, version: TreeVersion, steps: &[Step<'_>]) -> bool {
        let before = by_path(steps.iter().filter_map(|it| it.old.as_ref()));
        let after = by_path(steps.iter().filter_map(|it| it.new.as_ref()));
        let is_in = |it: &Placed<'_>, side: &BTreeMap<&[u8], &TreeEntry>| {
            side.get(it.path.as_slice())
                .is_some_and(|other| it.is_repeated_by(other))
        };
        steps
            .iter()
            .all(|Step { inode, old, new }| match (old, new) {
                _ if old.iter().chain(new).all(Placed::is_lrm_status) => true,
                (None, Some(new)) if new.is_lock() || new.is_temporary() => {
                    self.transient.insert(*inode, (now, version));
                    true
                }
                (Some(old), None) if old.is_lock() => {
                    self.transient.remove(inode);
                    true
                }
                (Some(old), Some(new)) if old.path == new.path => {
                    let filled = self.transient.get_mut(inode).filter(|_| new.is_temporary());
                    filled.map(|(_, last)| *last = version).is_some() || new.is_lock()
                }
                // A temporary file that has been synced would come back after a power cut.
                (Some(old), Some(new)) => {
                    replaced_file(&old.path) == new.path
                        && is_in(new, &before)
                        && self.transient.remove(inode).is_some()
                }
                (None, Some(new)) => is_in(new, &before),
                (Some(old), None) => is_in(old, &after),
                (None, None) => true,
            })
    }

    /// The ledger was edited, in a transaction that has led to this version. Its changes must have been passed first.
    pub fn edited(&mut self, now: Instant, version: u64, edits: &[LedgerEdit]) {
        for edit in edits {
            match bookkeeping(edit) {
                Some(Bookkeeping::Seal { committed, proven }) => {
                    let sealed = [committed, proven];
                    let before = std::mem::replace(&mut self.sealed, sealed);
                    let mut steps = before.into_iter().zip(sealed);
                    if steps.any(|(from, to)| from != to && from < self.urgent) {
                        self.start(now);
                    }
                }
                Some(Bookkeeping::Departure) => {}
                None => self.stored_urgent(now, version),
            }
        }
    }
}

/// What a transaction has made of one entry.
struct Step<'a> {
    inode: Inode,
    old: Option<Placed<'a>>,
    new: Option<Placed<'a>>,
}

/// The steps of a transaction; `None` if one of them is in a directory that `entries` lacks.
///
/// A standalone node stores each operation as a change, but a member stores the differences between two trees. There, a
/// rename over a file is two changes, and a temporary file may never appear.
fn steps<'a>(entries: &'a Entries, changes: &'a [Change]) -> Option<Vec<Step<'a>>> {
    let place = |entry: Option<&'a Arc<TreeEntry>>| match entry {
        Some(entry) => path_in(entries, entry).map(|path| Some(Placed { entry, path })),
        None => Some(None),
    };
    let step = |(inode, new)| {
        let (old, new) = (place(entries.get(&inode))?, place(new)?);
        Some(Step { inode, old, new })
    };
    Change::last_states(changes).into_iter().map(step).collect()
}

fn by_path<'a>(all: impl Iterator<Item = &'a Placed<'a>>) -> BTreeMap<&'a [u8], &'a TreeEntry> {
    all.map(|it| (it.path.as_slice(), it.entry)).collect()
}

/// An entry with its path.
struct Placed<'a> {
    entry: &'a TreeEntry,
    path: Vec<u8>,
}

impl Placed<'_> {
    fn is_lrm_status(&self) -> bool {
        !self.entry.is_dir() && is_lrm_status(&self.path)
    }

    fn is_lock(&self) -> bool {
        self.entry.is_dir() && lock_name(&self.path).is_some()
    }

    fn is_temporary(&self) -> bool {
        !self.entry.is_dir() && is_temporary(&self.path)
    }

    /// Whether both are files that say the same.
    fn is_repeated_by(&self, other: &TreeEntry) -> bool {
        !other.is_dir() && is_alike(self.entry, other)
            || role(&self.path) == Role::HaStatus
                && without_time(self.entry).is_some_and(|it| Some(it) == without_time(other))
    }
}

/// The manager's status, apart from its time. Perl writes the keys in any order, so the texts cannot be compared.
fn without_time(status: &TreeEntry) -> Option<Map<String, Value>> {
    let mut fields: Map<String, Value> = serde_json::from_slice(&status.data()).ok()?;
    fields.remove("timestamp");
    Some(fields)
}

/// Whether a change of this path may start no timer. So may a save of any path.
pub(super) fn may_wait(path: &[u8]) -> bool {
    lock_name(path).is_some() || is_temporary(path) || is_lrm_status(path)
}

/// Whether a path is that of a node's status for HA, or of its temporary file.
fn is_lrm_status(path: &[u8]) -> bool {
    match role(replaced_file(path)) {
        Role::LrmStatus => true,
        Role::Data
        | Role::Setting
        | Role::Members
        | Role::ClusterId
        | Role::UsedIds
        | Role::AccessRules
        | Role::LastAccessRules
        | Role::FormerStorages
        | Role::LockDirectory
        | Role::Lock
        | Role::HaStatus
        | Role::HaCommands
        | Role::Receipts
        | Role::Progress
        | Role::NodeRecord
        | Role::NodeRootKeys
        | Role::NodeKey
        | Role::ClusterKey(_)
        | Role::ClusterRecord
        | Role::RetiredKeys
        | Role::TokenDirectory
        | Role::Token
        | Role::RootKeys
        | Role::RootKeyRecord => false,
    }
}

/// The file that a temporary file is to replace. Any other path is returned as it is.
fn replaced_file(path: &[u8]) -> &[u8] {
    const MARK: &[u8] = b".tmp.";
    if !is_temporary(path) {
        return path;
    }
    let name = split(path).1;
    let mark = name.windows(MARK.len()).position(|it| it == MARK);
    mark.map_or(path, |at| &path[..path.len() - name.len() + at])
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::{check_paths, words};

    use super::*;
    use crate::{
        dcdb::lineage::{
            Standing,
            ledger::{Ledger, changes_between},
        },
        memdb::{Op, Tree},
        test_support::{built, create, delete, mkdir, put, rename, stamp, touch},
    };

    const LOCK: &str = "priv/lock/held";
    const STATUS: &str = "nodes/n1/lrm_status";
    const MANAGER: &str = "ha/manager_status";
    const STARTED: &str = r#"{"timestamp":1,"service_status":{"vm:1":{"node":"n1","uid":"a"}}}"#;
    const LATER: &str = r#"{"service_status":{"vm:1":{"uid":"a","node":"n1"}},"timestamp":11}"#;
    const MOVED: &str = r#"{"timestamp":11,"service_status":{"vm:1":{"node":"n2","uid":"a"}}}"#;

    /// A database in which everything is synced.
    struct Database {
        schedule: SyncSchedule,
        ledger: Ledger,
        standing: Standing,
    }

    /// How the operations reach the database, and how many in one transaction.
    #[derive(Clone, Copy, Debug)]
    enum Batches {
        Standalone(usize),
        Member(usize),
    }

    impl Database {
        fn new() -> Self {
            let dirs = [
                "ha",
                "nodes",
                "nodes/n1",
                "priv",
                "priv/lock",
                LOCK,
                "a",
                "a/ha",
                "empty",
            ];
            let files = [
                STATUS,
                MANAGER,
                "ha/crm_commands",
                "f",
                "a/ha/manager_status",
            ];
            let texts = [MANAGER, "a/ha/manager_status"].map(|it| put(it, STARTED));
            let ops = [dirs.map(mkdir).as_slice(), &files.map(create), &texts].concat();
            let (ledger, standing) = Ledger::load(built(stamp(1, 1), &ops), &[]);
            let mut database = Self {
                schedule: SyncSchedule::default(),
                ledger,
                standing,
            };
            assert!(database.store(&[]), "the first lineage");
            database.commit();
            database.store(&[]);
            database.schedule.begin_sync();
            database
        }

        fn commit(&mut self) {
            self.standing.mark_committed(self.ledger.tree.version());
        }

        /// Stores the operations, and returns whether the timer runs afterwards.
        fn store(&mut self, ops: &[Op]) -> bool {
            self.store_as(Batches::Standalone(1), ops)
        }

        fn store_as(&mut self, batches: Batches, ops: &[Op]) -> bool {
            let now = corosync_os::clock::now();
            let mut tree: Tree = self.ledger.tree.clone();
            let (Batches::Standalone(size) | Batches::Member(size)) = batches;
            for ops in ops.chunks(size) {
                let before = tree.clone();
                let apply = |op| tree.apply(op, stamp(1, 2)).change.unwrap();
                let mut changes = Vec::from_iter(ops.iter().map(apply));
                if let Batches::Member(_) = batches {
                    changes = changes_between(&before, &tree);
                }
                self.schedule.stored(now, before.entries(), &changes);
            }
            let (ledger, edits) = self.ledger.next(&tree, &self.standing);
            self.schedule.edited(now, tree.root().version, &edits);
            self.ledger = ledger;
            self.schedule.since().is_some()
        }
    }

    fn replace(path: &str) -> Vec<Op> {
        save(path, "text")
    }

    fn save(path: &str, text: &str) -> Vec<Op> {
        let temporary = format!("{path}.tmp.4711");
        let text = put(&temporary, text);
        vec![create(&temporary), text, rename(&temporary, path)]
    }

    #[test]
    fn only_what_is_renewed_or_repeated_starts_no_timer() {
        let waiting = [
            replace(STATUS),
            save(MANAGER, LATER),
            save("ha/crm_commands", ""),
            save("a/ha/manager_status", STARTED),
            vec![put(STATUS, "text")],
            vec![touch(LOCK, 99)],
            vec![delete(LOCK)],
            vec![mkdir("priv/lock/new"), delete("priv/lock/new")],
        ];
        let urgent = [
            replace("f"),
            save(MANAGER, MOVED),
            replace(MANAGER),
            [save(MANAGER, MOVED), save(MANAGER, MOVED)].concat(),
            save("a/ha/manager_status", LATER),
            save("new", ""),
            vec![touch("f", 99)],
            vec![rename("ha/crm_commands", "f")],
            vec![delete("f"), mkdir("f")],
            replace("ha/crm_commands"),
            replace("priv/.merged"),
            replace("nodes/lrm_status"),
            replace("a/ha/manager_status"),
            vec![create("f.tmp.1")],
            vec![create("ha/manager_status.old")],
            vec![create("ha/manager_status.old.tmp.1")],
            vec![mkdir("ha/manager_status.tmp.1")],
            vec![rename("f", STATUS)],
            vec![rename(STATUS, "g")],
            vec![mkdir("priv/lock/new"), touch("priv/lock/new", 99)],
            vec![delete(LOCK), mkdir(LOCK)],
            vec![rename("empty", LOCK)],
            vec![create("priv/lock/file")],
            vec![create("priv/lock/held/file")],
        ];
        for (cases, expected) in [(&waiting[..], false), (&urgent, true)] {
            for ops in cases {
                for batches in (1..=3).flat_map(|it| [Batches::Standalone(it), Batches::Member(it)])
                {
                    let is_timed = Database::new().store_as(batches, ops);
                    assert_eq!(is_timed, expected, "{ops:?}, {batches:?}");
                }
            }
        }
    }

    #[test]
    fn save_in_one_change_waits_like_its_steps() {
        for (path, text, is_urgent) in [
            (STATUS, "text", false),
            (MANAGER, LATER, false),
            ("f", "", false),
            (MANAGER, MOVED, true),
            ("f", "text", true),
            ("new", "", true),
        ] {
            let op = [crate::test_support::save(path, text)];
            for batches in [Batches::Standalone(1), Batches::Member(1)] {
                let is_timed = Database::new().store_as(batches, &op);
                assert_eq!(is_timed, is_urgent, "{op:?}, {batches:?}");
            }
        }
    }

    /// The kernel may have written back the transaction that has created it.
    #[test]
    fn other_file_that_was_stored_must_not_come_back() {
        for ops in [
            [create("f.tmp.1"), delete("f.tmp.1")],
            [create("g"), rename("g", "f")],
            [create("g.tmp.1"), rename("g.tmp.1", "f")],
        ] {
            assert!(Database::new().store(&ops), "{ops:?}");
        }
    }

    #[test]
    fn temporary_file_that_has_been_synced_must_not_come_back() {
        for last in [put("f.tmp.1", "text"), rename("f.tmp.1", "f")] {
            let mut database = Database::new();
            assert!(database.store(&[create("f.tmp.1")]));
            database.schedule.begin_sync();
            assert!(database.store(&[last]));
        }
    }

    #[test]
    fn release_of_a_new_lock_leaves_the_timer_of_other_changes() {
        let mut database = Database::new();
        assert!(database.store(&[mkdir("priv/lock/new")]));
        database.store(&replace("f"));
        assert!(database.store(&[delete("priv/lock/new")]));
    }

    /// The record may be stored only after the sync of the change, and an election depends on it.
    #[test]
    fn record_of_a_commit_is_as_urgent_as_the_change() {
        let lock = vec![mkdir("priv/lock/new")];
        for (ops, is_urgent) in [
            (replace("f"), true),
            (lock, true),
            (vec![create("f.tmp.1"), put("f.tmp.1", "text")], true),
            (replace(STATUS), false),
            (save(MANAGER, LATER), false),
        ] {
            let mut database = Database::new();
            database.store(&ops);
            database.schedule.begin_sync();
            database.commit();
            assert_eq!(database.store(&replace(STATUS)), is_urgent, "{ops:?}");
            database.schedule.begin_sync();
            database.commit();
            assert!(!database.store(&replace(STATUS)), "{ops:?}");
        }
    }

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("sync-schedule", |path| {
            let path = path.as_bytes();
            words(&[
                ("may-wait", may_wait(path)),
                ("lrm-status", is_lrm_status(path)),
            ])
        });
    }
}
