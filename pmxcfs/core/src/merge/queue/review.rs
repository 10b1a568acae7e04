//! Lets the daemon hold back waiting changes for what their content means, which the core does not know.

use bytes::Bytes;

use super::MergeQueue;
use crate::{
    memdb::Tree,
    merge::{
        change::{OfflineChange, State},
        paths::find,
        record::Version,
    },
};

/// A departure from what a merge or restore was going to do with a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Amendment {
    /// It need not be among the changes.
    pub path: Bytes,
    /// What is written in place of the change. Without it, the path stays as it is.
    pub instead: Option<Version>,
    /// Why, if the admin has to know. A merge then keeps the change as a conflict, with this reason.
    pub why: Option<String>,
}

/// Judges the waiting changes and conflicts. The trees are the one that this node gives up, and the cluster's.
pub type Review = fn(&Tree, &Tree, &[(Bytes, Version)]) -> Vec<Amendment>;

impl MergeQueue {
    pub(crate) fn set_review(&mut self, review: Review) {
        self.review = Some(review);
    }

    /// Amends all that waits, when the `cluster`'s tree replaces this node's. What is written instead comes first.
    pub(crate) fn review(&mut self, own: &Tree, cluster: &Tree, now: u32) {
        let Some(review) = self.review.filter(|_| self.has_changes()) else {
            return;
        };
        let conflicts = self.conflicts.iter().map(|(_, it)| it);
        let all = conflicts.chain(self.changes.values());
        let all = Vec::from_iter(all.map(|it| (it.path.clone(), it.wanted.clone())));
        let mut first = Vec::new();
        for Amendment { path, instead, why } in review(own, cluster, &all) {
            self.interrupted();
            let is_meant = |it: &OfflineChange| it.path == path;
            match why {
                Some(why) => self.refuse(self.rows_of(is_meant), why),
                None => self.discard(is_meant),
            }
            first.extend(instead.map(|wanted| OfflineChange {
                expected: State::new(find(cluster, &path)),
                wanted,
                ..OfflineChange::deletion(path, now)
            }));
        }
        self.put_first(first);
    }
}
