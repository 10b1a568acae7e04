//! Decides when this node takes its turn. It has no I/O, and is passed the time.
//!
//! Invariants:
//! * files on which a turn has failed get no other turn, unless that node was removed or may repeat it;
//! * files on which a turn is unfinished get a turn only on that node, unless it was removed, and only one more;
//! * a turn stays due until one has worked, even if the files change back: the service may have read them in between.

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;

use std::time::Duration;

use pmxcfs_core::memdb::LOCK_LIFETIME_SECS;

use crate::{cluster::members::Presence, files::Digest, records::Turns};

/// How long the files must stay as they are. It is longer than the gaps between the saves of a playbook, and than the
/// second in which a further save would get the same time.
pub(crate) const PAUSE: Duration = Duration::from_secs(2);

/// How long a connected node may keep the others from new files, without the lock. Its watch may have been stopped.
const PATIENCE: Duration = Duration::from_secs(LOCK_LIFETIME_SECS);

/// The last turn, if that has failed or has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Last {
    pub(crate) node: String,
    presence: Presence,
    /// The digest of its files.
    files: Digest,
    has_failed: bool,
}

/// How many turns a node has left unfinished on the same files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unfinished {
    None,
    /// The cause may have been unrelated to the files, so it tries once more.
    Once,
    /// That counts as a failure.
    Twice,
}

impl Turns {
    /// The turn that decides what happens to `files`.
    pub(crate) fn last(&self, files: &Digest, presence: impl Fn(&str) -> Presence) -> Option<Last> {
        let (record, has_failed) = match (&self.failed, &self.begun) {
            (Some(failed), _)
                if failed.files == *files && presence(&failed.node) != Presence::Removed =>
            {
                (failed, true)
            }
            (_, Some(begun)) => (begun, false),
            (failed, None) => (failed.as_ref()?, true),
        };
        Some(Last {
            node: record.node.clone(),
            presence: presence(&record.node),
            files: record.files.clone(),
            has_failed,
        })
    }

    /// Whether a turn on these files has failed or is unfinished on another member than `node`.
    pub(crate) fn is_held_elsewhere(
        &self,
        node: &str,
        files: &Digest,
        presence: impl Fn(&str) -> Presence,
    ) -> bool {
        let last = self.last(files, presence);
        last.is_some_and(|last| {
            last.files == *files && last.node != node && last.presence != Presence::Removed
        })
    }

    /// Only the holder of the lock knows that a turn which has begun is not under way.
    pub(crate) fn unfinished(&self, node: &str, files: &Digest) -> Unfinished {
        match &self.begun {
            Some(begun) if begun.node != node || begun.files != *files => Unfinished::None,
            Some(begun) if begun.why.is_empty() => Unfinished::Once,
            Some(_) => Unfinished::Twice,
            None => Unfinished::None,
        }
    }
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The service has the current files.
    Rest,
    /// The files have to stay as they are for this much longer.
    Pause(Duration),
    /// A turn has failed on the current files.
    Halt,
    /// Another node goes first.
    Yield,
    Turn,
}

/// How a turn has ended, unless it was interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The service runs with the files, or will read them when it starts.
    Done,
    /// The files have to work on another node first.
    Postponed,
    Failed,
}

#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    node: String,
    /// The digest of the files, and since when they have it.
    seen: Option<(Digest, Duration)>,
    /// The last digest that has lasted for a pause.
    settled: Option<Digest>,
    is_due: bool,
    /// Whether this node repeats a turn of its own that has failed.
    may_repeat: bool,
    /// For whom this node waits, and since when.
    waiting: Option<(Last, Duration)>,
}

impl Schedule {
    /// `served` is the digest of the files that the service is known to have. Otherwise a turn is due.
    pub(crate) fn new(node: &str, served: Option<Digest>) -> Self {
        Self {
            node: node.to_owned(),
            seen: None,
            is_due: served.is_none(),
            settled: served,
            may_repeat: false,
            waiting: None,
        }
    }

    /// The service needs a turn although the files are the same.
    pub(crate) fn make_due(&mut self) {
        self.is_due = true;
    }

    /// Like [`Self::make_due`], after a change that may have removed the cause of a failure on this node.
    pub(crate) fn begin_anew(&mut self) {
        self.is_due = true;
        self.may_repeat = true;
    }

    /// Only what this returns under the lock counts; without the lock, it says whether to ask for it.
    pub(crate) fn next(&mut self, files: &Digest, last: Option<&Last>, now: Duration) -> Step {
        self.seen.take_if(|(seen, _)| seen != files);
        let (_, since) = self.seen.get_or_insert_with(|| (files.clone(), now));
        let left = (*since + PAUSE).saturating_sub(now);
        // A deploy is complete when it appears.
        if !left.is_zero() && !files.is_revision() {
            return Step::Pause(left);
        }
        if self.settled.as_ref() != Some(files) {
            self.settled = Some(files.clone());
            self.is_due = true;
            self.waiting = None;
        }
        self.waiting.take_if(|(waited, _)| Some(&*waited) != last);
        let Some(last) = last else {
            return if self.is_due { Step::Turn } else { Step::Rest };
        };
        let (is_own, is_on_these) = (last.node == self.node, last.files == *files);
        match last.presence {
            // Somebody has to clear its record.
            Presence::Removed => Step::Turn,
            _ if is_on_these && last.has_failed && !(is_own && self.may_repeat) => Step::Halt,
            _ if is_own => Step::Turn,
            _ if !self.is_due => Step::Rest,
            // The files may be what has cut that node off.
            _ if is_on_these => Step::Yield,
            Presence::Away => Step::Turn,
            Presence::Connected => {
                let (_, since) = self.waiting.get_or_insert_with(|| (last.clone(), now));
                if now < *since + PATIENCE {
                    Step::Yield
                } else {
                    Step::Turn
                }
            }
        }
    }

    /// `files` is the digest after the turn. If it is another, nobody knows which files the service has read.
    pub(crate) fn end(&mut self, end: End, files: &Digest) {
        self.may_repeat = false;
        self.is_due = end != End::Done || self.settled.as_ref() != Some(files);
        self.waiting = None;
    }
}
