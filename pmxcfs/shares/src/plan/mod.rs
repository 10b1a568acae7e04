//! What a deploy will change on each disk, and for which reasons it needs consent. Does no I/O.
//!
//! Invariant: an ordinary deploy has no objection, or people would add `--force` to their scripts.

pub(crate) mod changes;
mod readers;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use corosync_os::text::one_line;
use pmxcfs_client::access::readers::Shift;
use serde::Serialize;

use self::changes::Change;
use crate::{
    files::{differences, rules::Rules, walk::is_hidden},
    options::Reason,
    records::survey::{Edit, Finding, How, Inventory},
    source::revision::{Revision, RevisionEntry},
};

/// All that a plan is made of.
pub(crate) struct Facts<'a> {
    /// The last deploy, or the files in the mount; empty if there are none.
    pub(crate) old: &'a Revision,
    pub(crate) new: &'a Revision,
    /// Those of the new files.
    pub(crate) rules: &'a Rules,
    /// By node.
    pub(crate) findings: &'a BTreeMap<String, Finding>,
    pub(crate) lineage: &'a Lineage,
    /// Whether the admin has just written the rules, so that they say who is meant to read. Not so in an undo.
    pub(crate) are_rules_meant: bool,
    pub(crate) with_diff: bool,
}

/// Whether the new files include the last deploy.
pub(crate) enum Lineage {
    Includes,
    /// Git says that they do not, as this sentence explains.
    Lacks(String),
    /// They come from elsewhere, so only their contents can tell.
    Unknown {
        /// Who has made the last deploy, where and when.
        last: String,
        /// The deploy before it, and then any other on which the new files may be based.
        earlier: Vec<Revision>,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Against the last deploy.
    pub(crate) changes: Vec<Change>,
    /// What else happens on single nodes.
    pub(crate) edits: Vec<NodeChange>,
    /// A sentence for each case.
    pub(crate) objections: BTreeMap<Reason, Vec<String>>,
    /// Why a node could not take the files. No consent helps then.
    pub(crate) obstacle: Option<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct NodeChange {
    pub(crate) node: String,
    pub(crate) path: String,
    pub(crate) change: Fate,
}

/// What becomes of a path in which a copy differs from the new files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Fate {
    Remove,
    Replace,
    Restore,
    /// A directory stays for the excluded files in it.
    Keep,
}

impl NodeChange {
    fn words(&self) -> (&'static str, &'static str) {
        match self.change {
            Fate::Remove => ("remove", "was added or changed"),
            Fate::Replace => ("replace", "differs"),
            Fate::Restore => ("restore", "is missing"),
            Fate::Keep => ("keep", "has excluded files"),
        }
    }

    fn line(&self) -> String {
        let (Self { node, path, .. }, (verb, why)) = (self, self.words());
        format!(
            "{verb:7} {} (it {why} on {})\n",
            one_line(path),
            one_line(node)
        )
    }
}

pub(crate) fn plan(facts: &Facts<'_>) -> Plan {
    let Facts { old, new, .. } = facts;
    let mut plan = Plan {
        changes: changes::between(old, new, facts.rules, facts.with_diff),
        ..Plan::default()
    };
    for (node, finding) in facts.findings {
        match finding {
            Finding::Known(inventory) => plan.add_node(facts, node, inventory),
            Finding::Unknown(why) => {
                plan.object(Reason::Edits, format!("{node} may have edits: {why}"))
            }
        }
    }
    if old == new {
        return plan;
    }
    plan.add_readers(facts);
    plan.add_lineage(facts);
    if new
        .0
        .iter()
        .all(|(path, member)| member.is_directory() || is_hidden(path))
    {
        plan.object(
            Reason::Empty,
            "the directory has no files, apart from dotfiles".to_owned(),
        );
    }
    plan
}

impl Plan {
    /// For people.
    pub(crate) fn text(&self) -> String {
        let changes = self.changes.iter().map(Change::text);
        changes
            .chain(self.edits.iter().map(NodeChange::line))
            .collect()
    }

    pub(crate) fn object(&mut self, reason: Reason, case: String) {
        self.objections.entry(reason).or_default().push(case);
    }

    fn add_node(&mut self, facts: &Facts<'_>, node: &str, inventory: &Inventory) {
        let mut fates = Vec::new();
        for edit in &inventory.edits {
            let path = Path::new(&edit.path);
            fates.extend(fate(edit, facts.new.0.get(path)).map(|fate| (path, fate)));
        }
        let mut holders = BTreeSet::new();
        for excluded in inventory.excluded.iter().map(Path::new) {
            for path in excluded.ancestors() {
                match facts.new.0.get(path) {
                    Some(new) if !new.is_directory() || path == excluded => {
                        self.obstacle = Some(format!(
                            "'{}' is excluded, but the new files would replace it or its directory on {node}; move it away",
                            excluded.display()
                        ));
                    }
                    None if path != excluded && facts.old.0.contains_key(path) => {
                        _ = holders.insert(path)
                    }
                    _ => {}
                }
            }
        }
        fates.extend(holders.into_iter().map(|path| (path, Fate::Keep)));
        for (path, change) in fates {
            let member = facts.new.0.get(path).or(facts.old.0.get(path));
            let path = changes::shown(path, member.is_some_and(RevisionEntry::is_directory));
            let edit = NodeChange {
                node: node.to_owned(),
                path,
                change,
            };
            if matches!(change, Fate::Remove | Fate::Replace) {
                self.object(
                    Reason::Edits,
                    format!("'{}' {} on {node}", edit.path, edit.words().1),
                );
            }
            self.edits.push(edit);
        }
    }

    fn add_readers(&mut self, facts: &Facts<'_>) {
        let changed = differences(&facts.old.0, &facts.new.0).into_iter();
        for (path, old) in changed.filter_map(|path| facts.old.0.get_key_value(path)) {
            let Some((shift, new)) =
                readers::shift(facts.new, path, old).zip(facts.new.0.get(path))
            else {
                continue;
            };
            if facts.are_rules_meant && facts.rules.grant(path, new.is_directory()).is_some() {
                continue;
            }
            let who = match shift {
                Shift::More => "more",
                Shift::Fewer => "fewer",
            };
            let (path, after, before) = (
                changes::shown(path, new.is_directory()),
                new.attributes(),
                old.attributes(),
            );
            self.object(
                Reason::Readers,
                format!("{who} users could read '{path}' ({after}; was {before})"),
            );
        }
    }

    fn add_lineage(&mut self, facts: &Facts<'_>) {
        let (last, earlier) = match facts.lineage {
            Lineage::Includes => return,
            Lineage::Lacks(why) => return self.object(Reason::Outdated, why.clone()),
            Lineage::Unknown { last, earlier } => (last, earlier),
        };
        let Some(previous) = earlier.first() else {
            return;
        };
        for path in differences(&previous.0, &facts.old.0) {
            let [before, old, new] =
                [previous, facts.old, facts.new].map(|revision| revision.0.get(path));
            let is_directory = old.or(before).is_some_and(RevisionEntry::is_directory);
            let mut states = earlier.iter().map(|revision| revision.0.get(path));
            if !facts.rules.excludes(path, is_directory)
                && states.any(|state| returns_to(state, old, new))
            {
                let path = changes::shown(path, is_directory);
                self.object(
                    Reason::Outdated,
                    format!("this would undo the change of '{path}' in {last}"),
                );
            }
        }
    }
}

/// Returns nothing if the new files have the path as the node has it.
fn fate(edit: &Edit, new: Option<&RevisionEntry>) -> Option<Fate> {
    let Some(new) = new else {
        return (edit.how == How::Written && edit.content.is_some()).then_some(Fate::Remove);
    };
    let differs = edit
        .content
        .as_ref()
        .is_some_and(|content| *content != new.content().mark())
        || edit
            .access
            .as_ref()
            .is_some_and(|access| *access != new.attributes());
    match edit.how {
        How::Deleted => Some(Fate::Restore),
        How::Written | How::Holder => differs.then_some(Fate::Replace),
    }
}

/// Whether the step from `old` to `new` takes a path's content, or its mode and owner, back to an earlier `state`.
fn returns_to(
    state: Option<&RevisionEntry>,
    old: Option<&RevisionEntry>,
    new: Option<&RevisionEntry>,
) -> bool {
    let [then, before, after] = [state, old, new].map(|it| it.map(|it| (it.kind, &it.data)));
    let has_content_back = then != before && then == after;
    let [then, before, after] =
        [state, old, new].map(|it| it.map(|it| (it.mode, &it.user, &it.group)));
    has_content_back || before.is_some() && then != before && then == after
}
