//! Keeps a merge from giving a restricted file new readers.
//!
//! A guard precedes all changes: it makes the cluster's rules as strict as those under which the files were saved. It is
//! decided on the tree of the moment, so it cannot conflict. The node's own file of rules follows all other changes.

use std::collections::BTreeSet;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::{MergeQueue, chunk::Chunk};
use crate::{
    access_rules::{
        Edits, MountGroups, Rule, RuleSet, directory, directory_of, edited, is_blank, text_of,
    },
    layout::{LAST_RULES, RULES},
    memdb::{Op, Tree},
    merge::{
        Context, Divergence,
        batch::Past,
        change::{OfflineChange, Phase, State, write},
        decide::{Attempt, Verdict},
        paths::{find, listed},
        record::Version,
    },
    numbers::TreeVersion,
};

/// Keeps the text of a guard from being taken for the node's file.
const HEADING: &[u8] = b"# the rules under which the offline changes were made";

const STAY: &str = "the last access rules stay; 'pmxcfs access remove' removes one";
const UNGUARDED: &str = "its access rule could not be written";

/// The directories in which these changes leave a file.
fn filled<'a>(changes: impl Iterator<Item = &'a OfflineChange>) -> BTreeSet<&'a str> {
    let files = changes.filter(|it| matches!(it.wanted, Version::File(_)));
    files.filter_map(|it| directory_of(&it.path)).collect()
}

fn is_of_rules(change: &OfflineChange) -> bool {
    change.path == RULES && !change.is_guard
}

/// The line of the rule that applies to a file, which its conflict keeps.
pub(super) fn rule_of(tree: &Tree, file: &[u8]) -> Option<String> {
    let dir = directory(directory_of(file)?).ok()?;
    Some(RuleSet::of(tree).get(dir)?.line(dir))
}

impl MergeQueue {
    /// Queues a guard for the changes that were `found`, and puts that of the rules last.
    pub(super) fn guard_access(&mut self, trees: &Divergence<'_>, found: &mut Vec<OfflineChange>) {
        // Each side's copy is of its own rules.
        found.retain(|change| change.path != LAST_RULES);
        found.sort_by_key(is_of_rules);
        let (own, groups) = (RuleSet::of(trees.own), MountGroups::of(trees.cluster));
        if own.is_empty() && !groups.restrict() {
            return;
        }
        // The guard of waiting changes may have gone into the tree that is given up.
        let has_guard = self.changes.values().any(|it| it.is_guard);
        let waiting = self.changes.values().filter(|_| !has_guard);
        let mut dirs = filled(found.iter().chain(waiting));
        if found.iter().any(is_of_rules) {
            let base = trees.at_fork(RULES.as_bytes()).map(|it| it.data());
            let base = RuleSet::parse(&base.unwrap_or_default());
            let new = own.iter().filter(|(dir, it)| base.get(dir) != Some(it));
            dirs.extend(new.map(|(dir, _)| dir));
        }
        let theirs = RuleSet::of(trees.cluster);
        let rule_of = |dir: &&str| {
            // The text of a guard has only rules, so root's stands for none in a directory that the cluster has opened.
            let is_opened = groups.expose(theirs.grant(dir), own.grant(dir));
            let rule = own.get(dir).cloned();
            let rule = rule.or(is_opened.then(|| Rule::only_root(0o600)))?;
            Some(((*dir).to_owned(), Some(rule)))
        };
        let needed: Edits = dirs.iter().filter_map(rule_of).collect();
        if needed.is_empty() {
            return;
        }
        let text = edited(HEADING, &needed);
        let dirs = needed.keys().map(String::as_str);
        let edits = theirs.stricter(&RuleSet::parse(text.as_bytes()), dirs, &groups);
        if !edits.is_empty() {
            let guarded = Sha256::digest(edited(&text_of(trees.cluster), &edits));
            let changes = found.iter_mut().filter(|it| is_of_rules(it));
            for change in changes.filter(|it| it.phase == Phase::Pending) {
                change.expected = State::File(guarded.into());
            }
        }
        self.put_first(vec![OfflineChange {
            wanted: Version::File(text.into()),
            is_guard: true,
            ..OfflineChange::deletion(RULES.into(), trees.node.now)
        }]);
    }

    /// Takes the next step of the guard in this row.
    pub(super) fn plan_guard(
        &mut self,
        row: u64,
        guard: &OfflineChange,
        tree: &Tree,
        node: &Context,
    ) {
        let edits = self.edits_for(guard, tree, node);
        // It is none of the admin's changes, so it is not counted.
        self.report.repeated.insert(row);
        if edits.is_empty() {
            self.finished.insert(row, None);
            return;
        }
        if self.final_refusal(row).is_some() {
            let is_exposed = |it: &OfflineChange| {
                it.wanted != Version::Absent
                    && directory_of(&it.path).is_some_and(|dir| edits.contains_key(dir))
            };
            let held = [vec![row], self.rows_of(is_exposed)].concat();
            return self.refuse(held, UNGUARDED);
        }
        let (path, found) = (Bytes::from(RULES), find(tree, RULES.as_bytes()));
        let attempt = Attempt {
            op: match found {
                Some(_) => write(path, edited(&text_of(tree), &edits).into()),
                None => Op::Create { path },
            },
            seen: found.map_or(TreeVersion::ABSENT, |it| it.changed()),
            is_last: found.is_some(),
        };
        if attempt.is_last {
            let dirs = Vec::from_iter(edits.keys().map(String::as_str)).join(", ");
            let text = format!(
                "the merge keeps the stricter access rule for: {dirs}; see 'pmxcfs access'"
            );
            self.report.log(false, text);
        }
        let mut chunk = Chunk::default();
        chunk.attempt(tree, row, guard, attempt);
        self.announce(chunk.ops, tree, node);
    }

    /// What a guard has to change. Nothing for what another node has merged: the admin may have opened that since.
    fn edits_for(&self, guard: &OfflineChange, tree: &Tree, node: &Context) -> Edits {
        let origin = RuleSet::parse(guard.wanted.data());
        let conflicts = self.conflicts.iter().map(|(_, change)| change);
        let all = self.changes.values().chain(conflicts);
        let all = all.filter(|it| !it.is_guard);
        let pasts = self.pasts(all.clone(), tree, node);
        let open = all.zip(pasts).filter(|(_, past)| *past != Past::Merged);
        let open = Vec::from_iter(open.map(|(change, _)| change));
        let dirs = match open.iter().any(|it| is_of_rules(it)) {
            true => origin.iter().map(|(dir, _)| dir).collect(),
            false => filled(open.into_iter()),
        };
        let guarded = dirs.into_iter().filter(|dir| origin.has_rule(dir));
        RuleSet::of(tree).stricter(&origin, guarded, &MountGroups::of(tree))
    }

    /// Holds back a change of the rules that would open more than the admin who made it has seen.
    pub(super) fn with_access(
        &self,
        verdict: Verdict,
        change: &OfflineChange,
        tree: &Tree,
        node: &Context,
    ) -> Verdict {
        if !is_of_rules(change) || !matches!(verdict, Verdict::Submit(..)) {
            return verdict;
        }
        let (old, new) = (RuleSet::of(tree), RuleSet::parse(change.wanted.data()));
        if is_blank(change.wanted.data()) && !is_blank(&text_of(tree)) {
            return Verdict::Conflict(STAY.into());
        }
        let fork = change.origin.map_or(TreeVersion::ZERO, |it| it.fork);
        let theirs = listed(tree, |it| {
            !it.is_dir() && it.changed() > fork && it.writer != node.id
        });
        let conflicts = self.conflicts.iter().map(|(_, it)| it.path.clone());
        let paths = Vec::from_iter(theirs.map(|(path, _)| path).chain(conflicts));
        // It overrules the other side's rules.
        let is_contested = self.conflicts.iter().any(|(_, it)| is_of_rules(it));
        let unseen = BTreeSet::from_iter(paths.iter().filter_map(|path| directory_of(path)));
        let groups = MountGroups::of(tree);
        let mut opened = new.widened(&old, &groups).into_iter().map(|(dir, _)| dir);
        match opened.find(|dir| is_contested || unseen.contains(dir)) {
            Some(dir) => Verdict::Conflict(
                format!("it would open '{dir}', where the cluster has changes too").into(),
            ),
            None => verdict,
        }
    }
}
