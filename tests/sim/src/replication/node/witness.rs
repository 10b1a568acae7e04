//! Adds all that the commit rules decide to the hash of a history, including what no checker looks at.
//!
//! Equal hashes before and after a refactoring then show that it has changed no message, no stored byte and no timer.
//! Nothing here draws a random number, so a seed gives the same history with and without this module.

use std::{
    hash::{DefaultHasher, Hash as _},
    mem::discriminant,
    sync::Arc,
};

use pmxcfs::{
    dcdb::{
        BusyTimeout, Closed, LedgerEdit, ProposeError, Storage, StorageError, Syncer,
        commit::{Committer, Output, Summary},
    },
    memdb::{Change, Root, Tree},
};

/// Hashes an output. For a job, that is everything which it writes.
pub(super) fn hash_output(output: &Output, hasher: &mut DefaultHasher) {
    discriminant(output).hash(hasher);
    match output {
        Output::Publish(publication) => {
            hash_root(publication.tree.root(), hasher);
            publication.changes.is_some().hash(hasher);
            for (change, ticket) in publication.changes.iter().flatten() {
                hash_change(change, hasher);
                ticket.hash(hasher);
            }
        }
        Output::Answer(ticket, result) => {
            (ticket, result.as_ref().map_err(ProposeError::to_string)).hash(hasher);
        }
        Output::Store(job) => {
            hash_root(job.old.root(), hasher);
            let result = job.run(&mut HashingStorage(hasher));
            result.expect("hashing does not fail");
        }
        Output::Conf(content, reload) => (content, reload).hash(hasher),
        Output::Leave(last) => last.hash(hasher),
        Output::Log(severity, text) => (discriminant(severity), text).hash(hasher),
        Output::Sync | Output::Synchronized => {}
    }
}

/// Hashes what the mount and the administrator are told about the node.
pub(super) fn hash_status(committer: &Committer, summary: &Summary, hasher: &mut DefaultHasher) {
    summary.hash(hasher);
    committer.writable().map_err(|it| it.errno()).hash(hasher);
    (committer.is_quorate(), committer.may_cache()).hash(hasher);
    discriminant(&committer.reads()).hash(hasher);
}

fn hash_root(root: Root, hasher: &mut DefaultHasher) {
    (root.version, root.writer, root.mtime).hash(hasher);
}

fn hash_change(change: &Change, hasher: &mut DefaultHasher) {
    hash_root(change.root, hasher);
    let upsert = change.upsert.as_ref();
    upsert.map(|it| (it.inode.0, it.digest())).hash(hasher);
    change.delete.map(|inode| inode.0).hash(hasher);
}

/// A database that hashes what it is asked to do, and keeps nothing.
struct HashingStorage<'a>(&'a mut DefaultHasher);

impl HashingStorage<'_> {
    fn hash_edits(&mut self, edits: &[LedgerEdit]) {
        for edit in edits {
            discriminant(edit).hash(self.0);
            match edit {
                LedgerEdit::Put(row) => (row.kind, row.number, &row.value).hash(self.0),
                LedgerEdit::Delete(kind, number) => (kind, number).hash(self.0),
                LedgerEdit::Clear(kind) => kind.hash(self.0),
            }
        }
    }
}

impl Storage for HashingStorage<'_> {
    fn set_busy_timeout(&mut self, _: BusyTimeout) {}

    fn commit(&mut self, changes: &[Change]) -> Result<(), StorageError> {
        self.commit_with(changes, &[])
    }

    fn commit_with(
        &mut self,
        changes: &[Change],
        edits: &[LedgerEdit],
    ) -> Result<(), StorageError> {
        changes.iter().for_each(|it| hash_change(it, self.0));
        self.hash_edits(edits);
        Ok(())
    }

    fn replace(&mut self, old: &Tree, new: &Tree) -> Result<(), StorageError> {
        self.replace_with(old, new, &[])
    }

    fn replace_with(
        &mut self,
        _: &Tree,
        new: &Tree,
        edits: &[LedgerEdit],
    ) -> Result<(), StorageError> {
        hash_root(new.root(), self.0);
        for entry in new.entries().values() {
            (entry.inode.0, entry.digest()).hash(self.0);
        }
        self.hash_edits(edits);
        Ok(())
    }

    fn syncer(&self) -> Arc<dyn Syncer> {
        Closed.syncer()
    }

    fn backup(&mut self) -> Result<(), StorageError> {
        "backup".hash(self.0);
        Ok(())
    }

    fn probe(&mut self) -> Result<(), StorageError> {
        "probe".hash(self.0);
        Ok(())
    }
}
