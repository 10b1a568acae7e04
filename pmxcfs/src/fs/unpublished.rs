//! The writes to one file that other nodes do not have yet, in the order in which they were made.
//!
//! A publication always takes the oldest ones. It need not take all: the close of one program must not show the half
//! that another has written since. So the writes are kept in batches, each of which ends with the last write of a
//! handle. There are thus about as many batches as handles, however those take turns.

use std::collections::BTreeSet;

use super::pending_writes::PendingWrites;

/// Consecutive writes and truncations.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The handle that has made the last one.
    handle: u64,
    /// All that have made any. Their writes cannot be told apart.
    authors: BTreeSet<u64>,
    pub(super) writes: PendingWrites,
    /// Time set after the last write; it must survive the publication.
    pub(super) mtime: Option<u32>,
    /// Whether a write came from a mapping. The kernel sends those through any handle that has one.
    pub(super) is_mapped: bool,
}

impl Batch {
    fn belongs_to(&self, owner: Owner) -> bool {
        self.handle == owner.handle || self.is_mapped && owner.can_map
    }
}

/// A handle, as the owner of writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owner {
    pub(super) handle: u64,
    /// Whether it can write through a mapping.
    pub(super) can_map: bool,
}

/// What a publication has taken.
#[derive(Debug)]
struct Sent {
    batches: Vec<Batch>,
    /// The edit of the call that waits for it. Nobody sees that before it is applied: it can fail, and another node's
    /// append can come first.
    last: PendingWrites,
    /// Whether the published file has all of it.
    is_applied: bool,
}

/// The unpublished writes of a file. `base` is always the length of the published one.
#[derive(Debug, Default)]
pub(super) struct Unpublished {
    sent: Option<Sent>,
    waiting: Vec<Batch>,
}

impl Unpublished {
    /// The batches that the published file lacks, oldest first.
    fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.under_way().chain(&self.waiting)
    }

    fn under_way(&self) -> impl Iterator<Item = &Batch> {
        let sent = self.sent.iter().filter(|sent| !sent.is_applied);
        sent.flat_map(|sent| &sent.batches)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches().next().is_none()
    }

    /// Whether a handle has writes that are waiting, or whose publication has not ended.
    pub(super) fn has(&self, owner: Owner) -> bool {
        let sent = self.sent.iter().flat_map(|sent| &sent.batches);
        sent.chain(&self.waiting).any(|it| it.belongs_to(owner))
    }

    /// The handle that has written last.
    pub(super) fn last_writer(&self) -> Option<u64> {
        self.batches().last().map(|batch| batch.handle)
    }

    /// How many batches are waiting.
    pub(super) fn count(&self) -> usize {
        self.waiting.len()
    }

    /// How many of them it takes to publish all writes of a handle.
    pub(super) fn count_for(&self, owner: Owner) -> usize {
        let last = self.waiting.iter().rposition(|it| it.belongs_to(owner));
        last.map_or(0, |at| at + 1)
    }

    /// The length of the file with so many of them.
    pub(super) fn length_after(&self, count: usize, base: usize) -> usize {
        let batches = self.under_way().chain(&self.waiting[..count]);
        batches.fold(base, |len, batch| batch.writes.length(len))
    }

    /// The bytes that they hold.
    pub(super) fn held(&self) -> usize {
        self.waiting.iter().map(|it| it.writes.held()).sum()
    }

    /// The same after a handle has written `brought` bytes, for a file of length `len`.
    pub(super) fn held_after(&self, handle: u64, brought: usize, len: usize) -> usize {
        let own = self.waiting.last().filter(|it| it.handle == handle);
        let own = own.map_or(0, |it| it.writes.held());
        self.held() - own + (own + brought).min(len)
    }

    /// The newest batch, if no publication has taken it.
    pub(super) fn newest(&mut self) -> Option<&mut Batch> {
        self.waiting.last_mut()
    }

    /// The batch for the next write of a handle, and the length of the file without that batch.
    pub(super) fn next_of(&mut self, handle: u64, base: usize) -> (&mut Batch, usize) {
        if self.waiting.last().is_none_or(|it| it.handle != handle) {
            // No publication has to end at its earlier write any more.
            while let Some(at) = self.waiting.iter().position(|it| it.handle == handle) {
                self.join_with_next(at, base);
            }
            self.waiting.push(Batch {
                handle,
                authors: BTreeSet::from([handle]),
                ..Batch::default()
            });
        }
        let last = self.waiting.len() - 1;
        let below = self.length_after(last, base);
        self.waiting[last].mtime = None;
        (&mut self.waiting[last], below)
    }

    fn join_with_next(&mut self, at: usize, base: usize) {
        let (below, next) = (self.length_after(at, base), self.waiting.remove(at + 1));
        let batch = &mut self.waiting[at];
        batch.writes.extend(below, next.writes);
        batch.authors.extend(next.authors);
        batch.is_mapped |= next.is_mapped;
        (batch.handle, batch.mtime) = (next.handle, next.mtime);
    }

    /// Applies the writes that processes on this node see to the published content.
    pub(super) fn apply(&self, content: &mut Vec<u8>) {
        self.batches().for_each(|it| it.writes.apply(content));
    }

    /// Applies all writes, and forgets them.
    pub(super) fn drain_into(&mut self, content: &mut Vec<u8>) {
        if let Some(sent) = self.sent.take().filter(|sent| !sent.is_applied) {
            sent.batches.iter().for_each(|it| it.writes.apply(content));
            sent.last.apply(content);
        }
        self.apply(content);
        self.waiting.clear();
    }

    /// Begins to publish so many batches, followed by `last`. Returns all that as one edit, and the time to set.
    pub(super) fn send(
        &mut self,
        count: usize,
        last: PendingWrites,
        base: usize,
    ) -> (PendingWrites, Option<u32>) {
        let batches: Vec<_> = self.waiting.drain(..count).collect();
        let mtime = batches.last().filter(|_| last.is_empty());
        let mtime = mtime.and_then(|batch| batch.mtime);
        let parts = batches.iter().map(|batch| &batch.writes).chain([&last]);
        let whole = parts.cloned().reduce(|mut whole, later| {
            whole.extend(base, later);
            whole
        });
        self.sent = Some(Sent {
            batches,
            last,
            is_applied: false,
        });
        (whole.unwrap_or_default(), mtime)
    }

    /// The published file has got what was sent. Returns whether anything was.
    pub(super) fn note_applied(&mut self) -> bool {
        let sent = self.sent.as_mut();
        sent.is_some_and(|sent| !std::mem::replace(&mut sent.is_applied, true))
    }

    /// Ends a publication that has succeeded.
    pub(super) fn note_published(&mut self) {
        self.sent = None;
    }

    /// Ends a publication that has failed: its batches wait again. Returns the handles whose writes must not be sent
    /// twice: those that were applied after all, and appends if that `is_unknown`.
    pub(super) fn take_back(&mut self, is_unknown: bool) -> Vec<u64> {
        let Some(sent) = self.sent.take() else {
            return Vec::new();
        };
        let is_spent = |it: &&Batch| sent.is_applied || is_unknown && it.writes.has_tail();
        let spent = sent.batches.iter().filter(is_spent).map(|it| it.handle);
        let spent = spent.collect();
        self.waiting.splice(..0, sent.batches);
        spent
    }

    /// Drops the waiting batches of which an author `is_refused`. Returns all their authors.
    pub(super) fn drop_where(&mut self, is_refused: impl Fn(u64) -> bool) -> Vec<u64> {
        let is_due = |it: &mut Batch| it.authors.iter().any(|author| is_refused(*author));
        let dropped = self.waiting.extract_if(.., is_due);
        dropped.flat_map(|batch| batch.authors).collect()
    }
}
