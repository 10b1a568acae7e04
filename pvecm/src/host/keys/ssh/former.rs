//! The keys that the cluster's file has had. Some came and went while no service was looking, so only the history
//! knows them until they are entered in the ledger.
//!
//! Fetching the history of the other nodes can take minutes. So the ledger says up to which version of the file it is
//! complete, and the service of each node moves that mark on. A search asks other nodes only if there is no mark, or this
//! node has missed a later change of the file.
//!
//! Invariant: the mark passes changes that this node has missed only after every node was asked for them.

use std::os::unix::fs::MetadataExt as _;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use pmxcfs_admin::history::{Contents, PathHistory};

use super::copy::{KeyFiles, SHARED, Tree};
use super::keys::{Keys, fingerprints};
use super::ledger::{self, Ledger};
use crate::error::{CommandError, CommandResult};
use crate::host::changes::{Changes, Mode};
use crate::host::{Host, pve, wait};

/// By these words, a joining node knows that only the member's history is in its way.
pub(crate) const NO_HISTORY: &str = "cannot look up revoked SSH keys in the history";
/// The cause after [`NO_HISTORY`] if the time was up. A fetch without progress fails by itself after a minute.
pub(crate) const STILL_FETCHING: &str = "it is still being fetched from the other nodes";
/// How long a member waits for a fetch when a node only checks whether it can join. That node then asks again.
pub(crate) const PREVIEW_TIMEOUT: Duration = Duration::from_secs(240);

/// The result of a search.
#[derive(Debug, Default)]
pub(crate) struct FormerKeys {
    /// They include all that the ledger lacks, unless there is a `fault`.
    pub(super) keys: Keys,
    /// The version of the file up to which no node knows of another key.
    up_to: Option<u64>,
    /// Why keys may be missing. It begins with [`NO_HISTORY`].
    pub(crate) fault: Option<String>,
}

impl FormerKeys {
    /// Searches the history of this node, and if necessary waits until it has that of the others. Proxmox VE's daemon
    /// keeps none.
    pub(crate) fn search(host: &Host, timeout: Duration) -> Self {
        let mark = || ledger::complete_up_to(&host.paths).ok().flatten();
        let mut tried = mark();
        let (own, is_complete) = Self::own(host, tried);
        if is_complete {
            return own;
        }
        let (give, take) = mpsc::channel();
        let fetching = host.clone();
        // If it is too late, there is no receiver.
        let fetch = move || drop(give.send(Self::of_all_nodes(&fetching)));
        if let Err(error) = thread::Builder::new().spawn(fetch) {
            return own.lacking(&error.to_string());
        }
        let found = wait::until(timeout, || {
            // Another node may be faster, above all just after this one has joined.
            if tried != mark() {
                tried = mark();
                if let (own, true) = Self::own(host, tried) {
                    return Some(Ok(own));
                }
            }
            take.recv_timeout(KeyFiles::INTERVAL).ok()
        });
        match found {
            Some(Ok(all)) => all,
            Some(Err(cause)) => own.lacking(&cause),
            None => own.lacking(STILL_FETCHING),
        }
    }

    /// Searches only the history of this node. It is no fault that other nodes may know more.
    pub(crate) fn search_here(host: &Host) -> Self {
        Self::own(host, ledger::complete_up_to(&host.paths).ok().flatten()).0
    }

    /// What this node knows, and whether that is all that came after the `mark`.
    fn own(host: &Host, mark: Option<u64>) -> (Self, bool) {
        if let Ok(false) = host.paths.database("history").try_exists() {
            return (Self::default(), true);
        }
        let history = PathHistory::read_own(&host.paths.database("config.db"), SHARED);
        match history.and_then(|it| it.contents_after(mark)) {
            Ok((contents, is_complete)) => (Self::new(&contents, is_complete), is_complete),
            Err(error) => (Self::default().lacking(&format!("{error:#}")), false),
        }
    }

    fn of_all_nodes(host: &Host) -> Result<Self, String> {
        let were_online = are_all_online(host);
        let history = PathHistory::read(&host.paths.database("config.db"), SHARED);
        let contents = history.and_then(|it| it.try_contents());
        let contents = contents.map_err(|error| format!("{error:#}"))?;
        Ok(Self::new(&contents, were_online && are_all_online(host)))
    }

    fn new(contents: &Contents, is_complete: bool) -> Self {
        Self {
            keys: Keys::from_iter(contents.all.iter().flat_map(|it| fingerprints(it))),
            up_to: contents.version.filter(|_| is_complete),
            fault: None,
        }
    }

    fn lacking(self, cause: &str) -> Self {
        let fault = Some(format!("{NO_HISTORY}: {cause}"));
        Self { fault, ..self }
    }

    /// Enters the keys in the ledger, and moves its mark.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub(crate) fn note(&self, host: &Host) -> CommandResult {
        let changes = &mut Changes::new(host, Mode::Apply, true);
        let found = KeyFiles::read(host)?;
        found.note(changes, &self.keys)?;
        match self.up_to.filter(|_| found.tree == Tree::Current) {
            Some(version) => Ledger::mark_complete(changes, &self.keys, version),
            None => Ok(()),
        }
    }
}

/// What the result of a search depends on. While this stays the same, another search is very unlikely to find more.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Occasion {
    /// The time and size of the cluster's file.
    file: (i64, u64),
    /// Times are whole seconds, so until that second is over, a key can come and go without changing either.
    is_second_over: bool,
    /// Older releases drop the mark when they write the ledger.
    has_mark: bool,
    are_all_online: bool,
}

impl Occasion {
    /// `now` is in seconds since 1970. None if the cluster has no file of keys.
    pub(crate) fn at(host: &Host, now: i64) -> Option<Self> {
        let file = host.paths.pve(SHARED).metadata().ok()?;
        Some(Self {
            file: (file.mtime(), file.len()),
            // The writer's clock may be a little behind.
            is_second_over: now > file.mtime() + 1,
            has_mark: matches!(ledger::complete_up_to(&host.paths), Ok(Some(_))),
            are_all_online: are_all_online(host),
        })
    }
}

/// Completes the ledger away from joins.
///
/// # Errors
/// If a file cannot be read or written, or the history is incomplete after `timeout`.
pub(crate) fn complete_ledger(host: &Host, timeout: Duration) -> CommandResult {
    // When the mark was set, this node may not have shared its history, as with the daemon of Proxmox VE.
    FormerKeys::own(host, None).0.note(host)?;
    let former = FormerKeys::search(host, timeout);
    former.note(host)?;
    former.fault.map(CommandError::failed).map_or(Ok(()), Err)
}

fn are_all_online(host: &Host) -> bool {
    pve::members(&host.paths).is_ok_and(|it| it.nodelist.values().all(|node| node.online == 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;

    #[test]
    fn search_is_repeated_once_when_the_time_of_the_file_is_over() {
        let host = TestNode::new("n1", &[]);
        host.write(&format!("etc/pve/{SHARED}"), "");
        let written = host.paths.pve(SHARED).metadata().unwrap().mtime();
        let [at_once, next, later] = [0, 3, 3600].map(|it| Occasion::at(&host, written + it));
        assert_ne!(at_once, next);
        assert_eq!(next, later);
    }
}
