//! Which transactions start the timer for a sync, although no caller has asked for one.
//!
//! HA replaces its status files and refreshes its locks every few seconds, also on an idle node. A sync for each of those
//! would wear the disk, for content that is written again right after a power cut. So they go with the next sync.
//!
//! | a transaction that changes | starts the timer |
//! |---|---|
//! | `nodes/NODE/lrm_status`, `ha/manager_status`, or the temporary files with which those are replaced | no |
//! | a lock, by refreshing or releasing it | no |
//! | a lock, by taking it | while the lock is held. Otherwise nodes that have lost power could grant it again |
//! | the seal | only if it records how far one of the other changes is committed or proven |
//! | anything else in the tree or the ledger | yes |

use std::{
    collections::BTreeMap,
    iter::successors,
    sync::Arc,
    time::{Duration, Instant},
};

use imbl::OrdMap;

use super::{
    LedgerEdit,
    lineage::ledger::{Bookkeeping, bookkeeping},
};
use crate::{
    layout::{Role, role},
    memdb::{Change, Inode, TreeEntry, lock_name, split},
    merge::paths::is_temporary,
    numbers::TreeVersion,
};

type Entries = OrdMap<Inode, Arc<TreeEntry>>;

/// What a database has stored since its last sync began.
#[derive(Debug, Default)]
pub struct SyncSchedule {
    /// When the first transaction was stored that starts the timer in any case.
    since: Option<Instant>,
    /// The new locks that are still held, and when each was stored.
    new_locks: BTreeMap<Inode, Instant>,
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
        self.new_locks.values().chain(&self.since).min().copied()
    }

    /// Starts the timer, unless it runs already.
    pub fn start(&mut self, now: Instant) {
        self.since.get_or_insert(now);
    }

    /// A sync begins, which covers all that is stored.
    pub fn begin_sync(&mut self) {
        // The inode of a lock is the version that has created it.
        if let Some((inode, _)) = std::mem::take(&mut self.new_locks).pop_last() {
            self.urgent = self.urgent.max(TreeVersion(inode.0));
        }
        self.since = None;
    }

    /// A change that cannot wait was stored, with this version.
    pub fn stored_urgent(&mut self, now: Instant, version: u64) {
        self.urgent = TreeVersion(version);
        self.start(now);
    }

    /// A change was stored, on top of these `entries`.
    pub fn stored(&mut self, now: Instant, entries: &Entries, change: &Change) {
        let new = change.upsert.as_ref();
        let old = new.and_then(|entry| entries.get(&entry.inode));
        let deleted = change.delete.and_then(|inode| entries.get(&inode));
        let mut touched = [new, old, deleted].into_iter().flatten();
        if !touched.all(|entry| is_renewed(entries, entry)) {
            return self.stored_urgent(now, change.root.version);
        }
        if let Some(inode) = change.delete {
            self.new_locks.remove(&inode);
        }
        if let Some(lock) = new.filter(|entry| entry.is_dir() && old.is_none()) {
            self.new_locks.insert(lock.inode, now);
        }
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

/// Whether a change of this path may start no timer.
pub(super) fn may_wait(path: &[u8]) -> bool {
    lock_name(path).is_some() || is_ha_status(path)
}

/// Whether an entry is a lock, or one of HA's status files.
fn is_renewed(entries: &Entries, entry: &TreeEntry) -> bool {
    let parent = |entry: &&TreeEntry| entries.get(&entry.parent).map(Arc::as_ref);
    // All of those are at most three levels deep.
    let mut line: Vec<&TreeEntry> = successors(Some(entry), parent).take(3).collect();
    line.reverse();
    let names: Vec<&[u8]> = line.iter().map(|entry| &*entry.name).collect();
    let path = names.join(&b'/');
    let is_whole = line.first().is_some_and(|top| top.parent == Inode::ROOT);
    if entry.is_dir() {
        is_whole && lock_name(&path).is_some()
    } else {
        is_whole && is_ha_status(&path)
    }
}

/// Whether a path is that of a status file of HA, or of its temporary file.
fn is_ha_status(path: &[u8]) -> bool {
    match role(replaced_file(path)) {
        Role::HaStatus | Role::LrmStatus => true,
        Role::Data
        | Role::Setting
        | Role::Members
        | Role::AccessRules
        | Role::LastAccessRules
        | Role::FormerStorages
        | Role::LockDirectory
        | Role::Lock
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
        dcdb::lineage::{Standing, ledger::Ledger},
        memdb::{Op, Tree},
        test_support::{built, create, delete, mkdir, put, rename, stamp, touch},
    };

    const LOCK: &str = "priv/lock/held";
    const STATUS: &str = "nodes/n1/lrm_status";

    /// A database in which everything is synced.
    struct Database {
        schedule: SyncSchedule,
        ledger: Ledger,
        standing: Standing,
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
            ];
            let files = [STATUS, "ha/manager_status", "f"];
            let ops = [dirs.map(mkdir).as_slice(), &files.map(create)].concat();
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

        /// Runs a transaction, and returns whether the timer runs afterwards.
        fn store(&mut self, ops: &[Op]) -> bool {
            let now = corosync_os::clock::now();
            let mut tree: Tree = self.ledger.tree.clone();
            for op in ops {
                let before = tree.entries().clone();
                let change = tree.apply(op, stamp(1, 2)).change.unwrap();
                self.schedule.stored(now, &before, &change);
            }
            let (ledger, edits) = self.ledger.next(&tree, &self.standing);
            self.schedule.edited(now, tree.root().version, &edits);
            self.ledger = ledger;
            self.schedule.since().is_some()
        }
    }

    fn replace(path: &str) -> Vec<Op> {
        let temporary = format!("{path}.tmp.4711");
        let text = put(&temporary, "text");
        vec![create(&temporary), text, rename(&temporary, path)]
    }

    #[test]
    fn only_what_ha_renews_starts_no_timer() {
        let waiting = [
            replace(STATUS),
            replace("ha/manager_status"),
            vec![put(STATUS, "text")],
            vec![touch(LOCK, 99)],
            vec![delete(LOCK)],
            vec![mkdir("priv/lock/new"), delete("priv/lock/new")],
        ];
        let urgent = [
            replace("f"),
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
            vec![rename("a/ha", LOCK)],
            vec![create("priv/lock/file")],
            vec![create("priv/lock/held/file")],
        ];
        for (cases, expected) in [(&waiting[..], false), (&urgent, true)] {
            for ops in cases {
                assert_eq!(Database::new().store(ops), expected, "{ops:?}");
            }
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
        for (ops, is_urgent) in [(replace("f"), true), (lock, true), (replace(STATUS), false)] {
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
                ("ha-status", is_ha_status(path)),
            ])
        });
    }
}
