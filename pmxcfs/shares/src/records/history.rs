//! The list of a share's deploys, in `priv/pmxcfs-revisions/NAME+deploys`. Does no I/O.
//!
//! No rollout depends on it. A pointer can also come from a restore, or from a release that keeps no list. So the list is
//! not written with each step, but catches up with the pointer and the record of the last deploy whenever it is read.

use serde::{Deserialize, Serialize};

use super::{last_deploy::LastDeploy, pointer::Pointer};
use crate::files::Digest;

/// So many entries are kept.
const ENTRIES_MAX: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    /// Its rollout has not ended.
    Open,
    Deployed,
    Failed,
    /// The share got other files before this one had reached all nodes.
    #[serde(other)]
    Replaced,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) number: u64,
    pub(crate) deploy: Pointer,
    pub(crate) result: Outcome,
}

/// The oldest comes first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    pub(crate) deploys: Vec<Entry>,
}

impl History {
    /// Adds what the share's pointer and the record of its last deploy show.
    pub(crate) fn catch_up(&mut self, present: Option<&Pointer>, last: Option<&LastDeploy>) {
        if let Some(last) = last {
            if !self.ends_with(&last.pointer) {
                last.before.iter().for_each(|before| self.note_good(before));
                self.push(&last.pointer, Outcome::Open);
            }
            if last.failure.is_some() {
                self.close(Outcome::Failed);
            }
            // The record is written before the pointer, and says why that was set back.
            let explains = |present: &Pointer| {
                last.covers(&present.digest())
                    || last
                        .before
                        .as_ref()
                        .is_some_and(|before| before.revision == present.revision)
            };
            if present.is_none_or(explains) {
                return;
            }
        }
        match present {
            Some(present) => self.note_good(present),
            None => self.close(Outcome::Replaced),
        }
    }

    /// Whether the last entry is this deploy. To deploy the current files again makes no new one.
    fn ends_with(&self, pointer: &Pointer) -> bool {
        self.deploys.last().is_some_and(|last| {
            let is_standing = matches!(last.result, Outcome::Open | Outcome::Deployed);
            last.deploy.has_same_files(pointer) && (is_standing || last.deploy.time == pointer.time)
        })
    }

    fn note_good(&mut self, pointer: &Pointer) {
        if self.ends_with(pointer) {
            return self.close(Outcome::Deployed);
        }
        self.close(Outcome::Replaced);
        if self
            .good()
            .next()
            .is_none_or(|good| !good.deploy.has_same_files(pointer))
        {
            self.push(pointer, Outcome::Deployed);
        }
    }

    /// Gives the last entry its result, unless it has one.
    fn close(&mut self, result: Outcome) {
        if let Some(last) = self
            .deploys
            .last_mut()
            .filter(|last| last.result == Outcome::Open)
        {
            last.result = result;
        }
    }

    fn push(&mut self, pointer: &Pointer, result: Outcome) {
        self.close(Outcome::Replaced);
        let number = self.deploys.last().map_or(1, |last| last.number + 1);
        self.deploys.push(Entry {
            number,
            deploy: pointer.clone(),
            result,
        });
        self.deploys
            .drain(..self.deploys.len().saturating_sub(ENTRIES_MAX));
    }

    /// The deploys that have worked, the newest first.
    pub(crate) fn good(&self) -> impl Iterator<Item = &Entry> {
        self.deploys
            .iter()
            .rev()
            .filter(|entry| entry.result == Outcome::Deployed)
    }

    /// Whether the last deploy of these files has worked.
    pub(crate) fn has_worked(&self, files: &Digest) -> bool {
        let last = self.deploys.iter().rfind(|it| it.deploy.digest() == *files);
        last.is_some_and(|last| last.result == Outcome::Deployed)
    }

    /// The entry of the share's pointer.
    pub(crate) fn entry_of(&self, pointer: &Pointer) -> Option<&Entry> {
        let mut entries = self
            .deploys
            .iter()
            .rev()
            .filter(|entry| entry.deploy.has_same_files(pointer));
        let first = entries.clone().next();
        entries
            .find(|entry| entry.result != Outcome::Replaced)
            .or(first)
    }

    /// Whether the share has this pointer because of an undo, or because it was restored from the history or a backup.
    pub(crate) fn has_returned_to(&self, pointer: &Pointer) -> bool {
        let times = self.good().filter(|entry| entry.deploy == *pointer).count();
        pointer.restores.is_some() || times > 1
    }

    pub(crate) fn numbered(&self, number: u64) -> Option<&Entry> {
        self.deploys.iter().find(|entry| entry.number == number)
    }

    /// The deploy to which an undo returns. A second undo goes further back, and not to what the first has undone.
    pub(crate) fn undo_target(&self, present: &Pointer) -> Option<&Entry> {
        let mut entry = self.entry_of(present)?;
        while let Some(number) = entry
            .deploy
            .restores
            .filter(|number| *number < entry.number)
        {
            entry = self.numbered(number)?;
        }
        self.before(entry)
    }

    /// The last good deploy before an entry that had other files.
    pub(crate) fn before(&self, entry: &Entry) -> Option<&Entry> {
        self.good().find(|good| {
            good.number < entry.number && good.deploy.revision != entry.deploy.revision
        })
    }
}
