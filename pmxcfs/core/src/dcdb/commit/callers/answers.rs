//! The rules that answer a caller.
//!
//! A change is answered when all of this holds:
//!
//! | condition | unless |
//! |---|---|
//! | it is committed | |
//! | every member with a read lease shows it | it is part of a merge, which shows nothing before its end |
//! | this node has stored it | its disk has failed, or is behind |
//!
//! For `fsync`, the first row that applies decides:
//!
//! | the version is | and | answer |
//! |---|---|---|
//! | durable in the session, with all that this node merges | on this disk, or that has failed or taken [`LAG_TIMEOUT`] | success |
//! | on this disk | the node is cut off | success; `EBUSY` if the others may not have synced it, or for a merge |
//! | | this disk has failed, and no majority can take its place, or a merge needs it | the disk's error |
//! | | | none yet |
//!
//! Without a majority, the third row does not wait for the other members even if this disk had synced the version
//! before it failed. It may be the only copy, and nothing says that a failed disk keeps it.
//!
//! `dcdb::session` counts the members' reports: it says which versions are committed, shown and durable.

use std::time::{Duration, Instant};

use super::{Callers, Who};
use crate::{
    dcdb::{ProposeError, commit::Outputs},
    numbers::TreeVersion,
    timing::{HUNG_DISK, LAG_TIMEOUT},
};

/// How far the changes of the session have come, in versions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeFacts {
    /// Committed, and assumed to have reached the legacy members too.
    pub(crate) received: TreeVersion,
    /// Also shown by every member with a read lease.
    pub(crate) confirmed: TreeVersion,
    /// Stored on this node; `None` if its disk has failed, or is behind.
    pub(crate) stored: Option<TreeVersion>,
    pub(crate) is_merging: bool,
}

impl ChangeFacts {
    /// The highest version whose caller is answered.
    fn answered(self) -> TreeVersion {
        let version = if self.is_merging {
            self.received
        } else {
            self.confirmed
        };
        self.stored.map_or(version, |stored| version.min(stored))
    }
}

/// Which versions survive a power cut.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncFacts {
    /// On this node's disk.
    pub(crate) synced: Option<TreeVersion>,
    /// In the session.
    pub(crate) durable: TreeVersion,
    /// In the session, without the members that have lost their lease. That is enough after [`HUNG_DISK`].
    pub(crate) durable_on_prompt: TreeVersion,
    /// Whether the session is a majority's.
    pub(crate) has_majority: bool,
    /// Without quorum no change is under way, and only this node's disk can be asked.
    pub(crate) is_cut_off: bool,
    /// Whether readers may have seen changes that a merge has yet to bring.
    pub(crate) is_unmerged: bool,
    /// Why this node's disk cannot be written.
    pub(crate) trouble: Option<ProposeError>,
}

impl SyncFacts {
    /// The answer to an `fsync` of this version. See [`Callers::may_be_unsynced`].
    fn answer(
        &self,
        who: Who,
        version: TreeVersion,
        waited: Duration,
        may_be_unsynced: bool,
    ) -> Option<Result<u32, ProposeError>> {
        let is_merge = matches!(who, Who::Merge(..));
        let is_here = self.synced >= Some(version);
        let is_slow = self.trouble.is_some() || waited >= LAG_TIMEOUT;
        let durable = if waited >= HUNG_DISK {
            self.durable_on_prompt
        } else {
            self.durable
        };
        // Its caller means the old tree, whose changes have yet to arrive.
        let is_early = self.is_unmerged && !is_merge;
        if durable >= version && (is_here || is_slow) && !is_early {
            Some(Ok(0))
        } else if self.is_cut_off && is_here {
            Some(
                (!may_be_unsynced && !is_merge)
                    .then_some(0)
                    .ok_or(ProposeError::Busy),
            )
        } else if self.is_cut_off || !self.has_majority || is_early {
            self.trouble.clone().map(Err)
        } else {
            None
        }
    }
}

impl Callers {
    pub(in crate::dcdb::commit) fn answer_changes(
        &mut self,
        now: Instant,
        facts: ChangeFacts,
        out: &mut Outputs,
    ) {
        while self
            .first_version()
            .is_some_and(|it| it <= facts.answered())
            && let Some(done) = self.delivered.pop_front()
        {
            self.answered_at = Some(now);
            self.synced_at = self.synced_at.max(Some(now + done.unsynced_for));
            self.reply(done.who, done.result, out);
        }
    }

    pub(in crate::dcdb::commit) fn answer_syncs(
        &mut self,
        now: Instant,
        facts: &SyncFacts,
        out: &mut Outputs,
    ) {
        for waiting in std::mem::take(&mut self.syncing) {
            let waited = now.saturating_duration_since(waiting.since);
            match facts.answer(waiting.who, waiting.version, waited, self.may_be_unsynced) {
                Some(result) => self.reply(waiting.who, result, out),
                None => self.syncing.push(waiting),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_waits_for_readers_and_the_own_disk() {
        for (stored, is_merging, answered) in [
            (Some(9), false, 5),
            (Some(3), false, 3),
            (None, false, 5),
            (Some(9), true, 7),
            (Some(6), true, 6),
        ] {
            let facts = ChangeFacts {
                received: TreeVersion(7),
                confirmed: TreeVersion(5),
                stored: stored.map(TreeVersion),
                is_merging,
            };
            assert_eq!(facts.answered(), TreeVersion(answered), "{facts:?}");
        }
    }

    #[test]
    fn fsync_follows_the_table() {
        let full = ProposeError::NoSpace("full".into());
        let (done, busy, failed) = (
            Some(Ok(0)),
            Some(Err(ProposeError::Busy)),
            Some(Err(full.clone())),
        );
        for (words, seconds, answer) in [
            ("majority durable here", 0, &done),
            ("majority durable", 2, &None),
            ("majority durable", 3, &done),
            ("majority durable trouble", 0, &done),
            ("majority here", 59, &None),
            ("majority trouble", 59, &None),
            ("majority durable here unmerged", 59, &None),
            ("majority durable here unmerged merge", 0, &done),
            ("majority durable unmerged trouble", 0, &failed),
            ("prompt here", 44, &None),
            ("prompt here", 45, &done),
            ("trouble", 0, &failed),
            ("trouble here", 0, &failed),
            ("cut", 59, &None),
            ("cut here", 0, &done),
            ("cut here unsynced", 0, &busy),
            ("cut here merge", 0, &busy),
            ("cut majority trouble", 0, &failed),
        ] {
            let has = |word| words.split(' ').any(|it| it == word);
            let facts = SyncFacts {
                synced: Some(TreeVersion(has("here").into())),
                durable: TreeVersion(has("durable").into()),
                durable_on_prompt: TreeVersion((has("durable") || has("prompt")).into()),
                has_majority: has("majority"),
                is_cut_off: has("cut"),
                is_unmerged: has("unmerged"),
                trouble: has("trouble").then(|| full.clone()),
            };
            let who = if has("merge") {
                Who::Merge(0, 0)
            } else {
                Who::Caller(0)
            };
            let given = facts.answer(
                who,
                TreeVersion(1),
                Duration::from_secs(seconds),
                has("unsynced"),
            );
            assert_eq!(given, *answer, "{words}, after {seconds} s");
        }
    }
}
