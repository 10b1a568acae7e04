//! Keeps the last rules in the tree while their file is missing or empty, so that they outlast a restart, and reach
//! the nodes that join.

use std::{sync::Arc, thread};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;
use pmxcfs_core::{
    access_rules::{is_blank, text_of},
    dcdb::{Applied, Caller},
    layout::{LAST_RULES, RULES},
    memdb::{Op, Stamp, Tree, split},
};

use super::super::Fs;

/// The operations that give the copy this content.
fn copying(tree: &Tree, data: Bytes) -> impl Iterator<Item = Op> + use<> {
    let path = Bytes::from(LAST_RULES);
    let dir = path.slice_ref(split(&path).0);
    let mkdir = tree.find(&dir).is_none().then_some(Op::Mkdir { path: dir });
    let is_new = tree.find(&path).is_none();
    let create = is_new.then(|| Op::Create { path: path.clone() });
    let write = Op::Write {
        path,
        offset: 0,
        data,
        truncate: true,
    };
    mkdir.into_iter().chain(create).chain([write])
}

/// Whether a change is this daemon's writing of the copy, of which its kernel knows nothing.
pub(in crate::fs) fn is_copy(applied: &Applied) -> bool {
    let (name, entry) = (split(LAST_RULES.as_bytes()).1, &applied.change.upsert);
    applied.author.is_none() && entry.as_ref().is_some_and(|it| *it.name == *name)
}

impl Fs {
    /// Submits the copy, if an operation that is about to follow would leave the file without content.
    pub(in crate::fs) fn keep_rules_before(&self, op: &Op) {
        let is_target = matches!(op, Op::Rename { to, .. } if to == RULES);
        if op.path() != RULES && !is_target {
            return;
        }
        let tree = self.backend.snapshot();
        let mut after = Tree::clone(&tree);
        let (writer, mtime) = (0, 0);
        after.apply(op, Stamp { writer, mtime });
        let text = text_of(&tree);
        let is_emptied = is_blank(&after.file(RULES.as_bytes()).unwrap_or_default());
        if is_emptied && text_of(&after) != text && !is_blank(&text) {
            // After a failure, `restore_last_rules` tries again.
            let submit = |op| self.backend.submit(op, Box::new(drop));
            Caller::serve(None, || copying(&tree, text).for_each(submit));
        }
    }

    /// Writes the copy if the rules that apply are only in memory: an older daemon has removed their file, or the copy
    /// was deleted too. Does not wait.
    pub(in crate::fs) fn restore_last_rules(&self, tree: &Tree) {
        let text = self.access.loaded.read().unpoisoned().text.clone();
        if is_blank(&text) || text == text_of(tree) {
            return;
        }
        let (backend, access) = (Arc::clone(&self.backend), Arc::clone(&self.access));
        let restore = move || {
            let tree = backend.snapshot();
            if text == text_of(&tree) || text != access.loaded.read().unpoisoned().text {
                return;
            }
            // Other nodes do the same, so only the last result counts.
            let results = Vec::from_iter(copying(&tree, text).map(|op| backend.propose(op)));
            if let Some(Err(error)) = results.last() {
                tracing::warn!(
                    "cannot keep the last access rules beyond a restart: {error}; restore '{RULES}'"
                );
            }
        };
        let thread = thread::Builder::new().name("pmxcfs-rules".to_owned());
        if let Err(error) = thread.spawn(restore) {
            tracing::warn!("cannot keep the last access rules beyond a restart: {error}");
        }
    }
}
