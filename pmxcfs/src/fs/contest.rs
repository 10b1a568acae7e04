//! Decides who gets an inode when another node has changed its file while it is being read here.
//!
//! The kernel has one size and one set of pages per inode, so the readers need it for the old
//! version. But locks, mounts and watches hang on the inode too, and are lost if its name leads to
//! another one. So a call that wants the new version waits for the readers, who are usually done
//! within microseconds. If one stays:
//!
//! | the file is | the inode | at the price that |
//! |---|---|---|
//! | part of a mount, locked, or watched by a reader | shows the new version, and the old one to the reader | the kernel can mix them up if both are asked for at the same moment |
//! | any other | stays with the reader; the name gets a new one | the inotify watches of other processes stay with it too |
//!
//! Either way, the name shows a new inode number unless the file has only grown (`numbers`).

use std::{collections::BTreeSet, time::Duration};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::clock;

use super::{
    Attr, Fs, FsError, OpenRequest, Opened, Virtual,
    known::{Known, Retired},
};

/// How long after it was opened a file is expected to be closed again.
const READ_WITHIN: Duration = Duration::from_millis(100);

/// Why a call has no answer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Halt {
    Failed(FsError),
    /// Call [`Fs::decide`] for this inode, and ask again.
    Contested(u64),
    /// Call [`Fs::await_names`] for this directory, and ask again.
    GoneNames(u64),
    /// Call [`Fs::await_group`] for this group, and ask again.
    Group(String),
    /// Call [`Fs::drop_pages`] for this inode, and ask again.
    Pages(u64),
    /// Ask again after this time.
    OldSize(Duration),
}

/// A file whose readers stay.
#[derive(Debug)]
pub(crate) struct Contested {
    pub(crate) path: Vec<u8>,
    /// The kernel shows one of these as the number of its inode.
    pub(crate) numbers: Vec<u64>,
    /// The threads that have opened it.
    pub(crate) readers: BTreeSet<u32>,
}

impl From<FsError> for Halt {
    fn from(error: FsError) -> Self {
        Self::Failed(error)
    }
}

impl Fs {
    /// Like [`Self::getattr`], for the thread `pid`. `is_reader` says whether that thread is one of the
    /// threads that have opened the file, and must not wait for itself.
    pub(crate) fn stat(
        &self,
        ino: u64,
        pid: u32,
        is_reader: impl FnOnce(&[u32]) -> bool,
    ) -> Result<Attr, Halt> {
        if Virtual::from_ino(ino).is_some() {
            return Ok(self.getattr(ino)?);
        }
        let mut known = self.known();
        if known.wait_for_names(ino).is_some() {
            return Err(Halt::GoneNames(ino));
        }
        known.confirm(ino);
        let attr = self.attr_for_kernel(&mut known, ino)?;
        let attr = known.check_pages(ino, attr)?;
        let contested = known.get(ino).filter(|it| it.is_contested());
        let is_recent = contested.map(|it| clock::monotonic() < it.opened_at + READ_WITHIN);
        known.tell(ino, pid);
        self.collect_answers(known, ino, pid);
        let readers = || self.open.through(ino).into_iter().map(|handle| handle.pid);
        match is_recent {
            None => Ok(attr),
            Some(true) if is_reader(&readers().collect::<Vec<_>>()) => Ok(attr),
            Some(_) => Err(Halt::Contested(ino)),
        }
    }

    /// Like [`Self::getattr`], for a read that asks for the end of its version.
    pub(crate) fn attr_for_read(&self, ino: u64, handle: u64) -> Result<Attr, Halt> {
        let attr = self.getattr(ino)?;
        let mut attr = self.known().check_pages(ino, attr)?;
        if let Ok(file) = self.open.file(handle)
            && file.reads_pages
            && let Some(it) = file.file.state().handles.get(&handle)
            && let Some(kept) = &it.kept
        {
            (attr.size, attr.lasting) = (kept.len() as u64, false);
        }
        Ok(attr)
    }

    /// Like [`Self::open`], for the kernel, which may have come to the inode without a name: through a
    /// bind mount or `/proc/PID/fd`.
    pub(crate) fn open_latest(&self, ino: u64, request: OpenRequest) -> Result<Opened, Halt> {
        if Virtual::from_ino(ino).is_some() {
            return Ok(self.open(ino, request)?);
        }
        self.may_truncate(request)?;
        let mut known = self.known();
        known.confirm(ino);
        if known.is_contested(ino) {
            return Err(Halt::Contested(ino));
        }
        if let Some(left) = known.old_size_lasts(ino, request.pid) {
            return Err(Halt::OldSize(left));
        }
        let sent_back = known.take_sent_back(request.pid);
        if known.retired(ino).is_some_and(Retired::is_outdated) {
            match sent_back {
                // The kernel resolves the path once more, and a name then leads to another inode.
                None => {
                    known.send_back(request.pid, ino);
                    return Err(FsError::Stale.into());
                }
                Some(before) if before == ino => self.revive(&mut known, ino),
                // This version was the latest during the call.
                Some(_) => {}
            }
        }
        Ok(self.open_known(&mut known, ino, request)?)
    }

    /// Ends the contest for an inode. Blocks, for [`READ_WITHIN`] at most and for `is_held`, which
    /// tells whether the file must keep the inode.
    pub(crate) fn decide(&self, ino: u64, is_held: impl FnOnce(&Contested) -> bool) {
        let known = self.known();
        let Some(until) = known.get(ino).map(|it| it.opened_at + READ_WITHIN) else {
            return;
        };
        let left = until.saturating_duration_since(clock::monotonic());
        let waited = self
            .closed
            .wait_timeout_while(known, left, |known| known.is_contested(ino));
        let (known, _) = waited.unpoisoned();
        // A later reader may have begun another contest.
        let is_due = |known: &Known| {
            let it = known.get(ino);
            it.is_some_and(|it| it.is_contested() && it.opened_at + READ_WITHIN == until)
        };
        let (Some(it), Some(old), true) = (known.get(ino), known.retired(ino), is_due(&known))
        else {
            return;
        };
        let path = self.snapshot().path_of(it.inode).unwrap_or_default();
        let mut numbers = known.shown_as(ino);
        numbers.push(old.number);
        drop(known);
        let readers = self
            .open
            .through(ino)
            .iter()
            .map(|handle| handle.pid)
            .collect();
        let is_held = is_held(&Contested {
            path,
            numbers,
            readers,
        });
        let mut known = self.known();
        match is_due(&known) {
            true if is_held => self.revive(&mut known, ino),
            true => self.leave_to_readers(&mut known, ino),
            false => {}
        }
    }

    /// From here on, lookups get another inode.
    pub(super) fn leave_to_readers(&self, known: &mut Known, ino: u64) {
        if self.is_standalone
            && let Some(old) = known.retired(ino)
        {
            self.queue_name(&old.entry, &self.snapshot());
        }
        known.leave_to_readers(ino);
        let tree = self.snapshot();
        if let Some(latest) = known.get(ino).and_then(|it| tree.get(it.inode)) {
            known.renumber_for_readers(latest);
        }
    }

    /// An inode shows the latest version from here on. Readers of an earlier one keep theirs.
    pub(super) fn revive(&self, known: &mut Known, ino: u64) {
        let Some(it) = known.get_mut(ino) else {
            return;
        };
        let (inode, old) = (it.inode, it.retired.take());
        if let (Some(old), Some(new)) = (&old, self.snapshot().get(inode))
            && !old.grows_into(new)
        {
            let kept = old.latest().data();
            for handle in self.open.through(ino) {
                if let Some(it) = handle.file.state().handles.get_mut(&handle.id) {
                    it.kept.get_or_insert_with(|| kept.clone());
                }
            }
            // The pages are theirs until the next open drops them. A notification could cross the
            // answer that gives a reader its size, which the kernel would then discard.
            known.share(inode);
            if old.number == known.numbers.of(inode) {
                known.renumber(inode);
            }
            return;
        }
        if old.is_some() || known.current(inode) != Some(ino) {
            known.share(inode);
            self.pages_are_stale(known, inode);
        }
    }

    /// A writer is about to use the pages of an inode, so no reader may fill them with an old version.
    pub(super) fn claim_pages(&self, known: &Known, ino: u64) {
        if known.get(ino).is_some_and(|it| it.page_readers > 0) {
            for handle in self.open.through(ino).iter().filter(|it| it.reads_pages) {
                if let Some(it) = handle.file.state().handles.get_mut(&handle.id) {
                    it.kept = None;
                }
            }
        }
    }
}
