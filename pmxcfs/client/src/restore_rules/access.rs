//! Old content gives no restricted file a new reader: old rules open nothing, and old files bring their rule along.
//!
//! A merge does the same in its own steps, because the cluster can change its rules while that goes on.

use std::collections::BTreeSet;

use anyhow::Result;
use bytes::Bytes;
use pmxcfs_core::{
    access_rules::{Edits, MountGroups, RuleSet, directory_of, edited, in_force, is_blank},
    layout::{LAST_RULES, RULES},
    merge::record::Version,
};

use super::{Amendment, Lookup, Restore};

fn content(version: Version) -> Bytes {
    match version {
        Version::File(data) => data,
        Version::Absent | Version::Directory => Bytes::new(),
    }
}

fn text_in(tree: Lookup<'_>) -> Result<Bytes> {
    in_force(|path| tree(path.as_bytes()).map(content))
}

pub(super) fn check(restore: &Restore<'_>, changes: &[(Bytes, Version)]) -> Result<Vec<Amendment>> {
    let changed = |path: &str| changes.iter().find(|it| it.0 == path).map(|it| &it.1);
    let (current, source) = (text_in(restore.current)?, text_in(restore.source)?);
    let is_restored = changed(RULES).or(changed(LAST_RULES)).is_some();
    let wanted = changed(RULES).cloned().map(content);
    let wanted = wanted.filter(|text| !is_blank(text));
    let (base, mut edits) = if is_restored {
        let base = wanted.clone().unwrap_or(source.clone());
        let edits = keeping(restore.current, &base, restore.groups)?;
        (base, edits)
    } else {
        (current.clone(), Edits::new())
    };
    if restore.knows_rules {
        let files = changes.iter().filter(|it| matches!(it.1, Version::File(_)));
        let dirs = BTreeSet::from_iter(files.filter_map(|it| directory_of(&it.0)));
        let rules = RuleSet::parse(edited(&base, &edits).as_bytes());
        edits.extend(rules.stricter(&RuleSet::parse(&source), dirs, restore.groups));
    }

    let mut amendments = Vec::new();
    // The copy is the daemon's.
    amendments.extend(changed(LAST_RULES).map(|_| Amendment {
        path: LAST_RULES.into(),
        instead: None,
        why: None,
    }));
    // Deleting or emptying the file would only leave the present rules in force.
    if !edits.is_empty() || is_restored && wanted.is_none() {
        let text = edited(&base, &edits);
        let is_new = RuleSet::parse(text.as_bytes()) != RuleSet::parse(&current);
        amendments.push(Amendment {
            path: RULES.into(),
            instead: is_new.then(|| Version::File(text.into())),
            why: note(&edits),
        });
    }
    Ok(amendments)
}

/// The edits that the `wanted` text needs, so that it opens nothing in a tree.
///
/// # Errors
/// If the tree cannot be read.
pub fn keeping(tree: Lookup<'_>, wanted: &[u8], groups: &MountGroups) -> Result<Edits> {
    let text = text_in(tree)?;
    let (current, wanted) = (RuleSet::parse(&text), RuleSet::parse(wanted));
    let mut edits = Edits::new();
    for (dir, grant) in wanted.widened(&current, groups) {
        let exists = || anyhow::Ok(tree(dir.as_bytes())? == Version::Directory);
        let stays = match current.get(dir) {
            Some(_) if current.has_rule(dir) => true,
            // A bad line closes all of its words.
            Some(_) => exists()?,
            None if groups.expose(wanted.grant(dir), current.grant(dir)) => exists()?,
            // Its files are not restricted, but the admin has taken them from all other users.
            None => grant.is_public() && !is_blank(&text) && exists()?,
        };
        edits.extend(stays.then(|| (dir.to_owned(), current.get(dir).cloned())));
    }
    Ok(edits)
}

/// Tells the admin of these edits.
pub fn note(edits: &Edits) -> Option<String> {
    let rules = edits.iter().map(|(dir, rule)| match rule {
        Some(rule) => format!("'{}'", rule.line(dir)),
        None => format!("none for '{dir}'"),
    });
    let rules = Vec::from_iter(rules).join(", ");
    (!edits.is_empty()).then(|| {
        format!("the stricter access rule applies: {rules}; change it with 'pmxcfs access'")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restore_rules::tests::{Files, amendments, version};

    fn restored(now: Files<'_>, then: Files<'_>, paths: &[&str]) -> (String, bool) {
        restored_on("www-data", now, then, paths)
    }

    /// The rules after these paths are restored on a host whose mount has this group, and whether the admin is told of
    /// a difference.
    fn restored_on(group: &str, now: Files<'_>, then: Files<'_>, paths: &[&str]) -> (String, bool) {
        let amendments = amendments((now, then), paths, group, |restore| restore);
        let is_skipped = |it: &Amendment| it.path == LAST_RULES && it.instead.is_none();
        assert_eq!(
            amendments.iter().any(is_skipped),
            paths.contains(&LAST_RULES)
        );
        let amendment = amendments.iter().find(|it| it.path == RULES);
        let result = match amendment {
            None if paths.contains(&RULES) => Some(version(then, RULES.as_bytes())),
            _ => amendment.and_then(|it| it.instead.clone()),
        };
        let text = content(result.unwrap_or(version(now, RULES.as_bytes())));
        let is_told = amendment.is_some_and(|it| it.why.is_some());
        (String::from_utf8(text.into()).unwrap(), is_told)
    }

    #[test]
    fn old_rules_open_nothing() {
        for (now, then, result, is_told) in [
            (
                "d root 0600\n",
                "e g 0640\n",
                "e g 0640\nd root 0600\n",
                true,
            ),
            ("d g 0640\n", "d h 0640\n", "d g 0640\n", true),
            ("d g 0640\n", "", "d g 0640\n", true),
            ("d g 0660\n", "d g 0640\n", "d root 0600\n", true),
            ("#\n", "d root 0644\n", "#\n", true),
            ("#\n", "e root 0644\n", "e root 0644\n", false),
            ("", "d root 0644\n", "d root 0644\n", false),
            ("d g 0644\n", "d g 0640\n", "d g 0640\n", false),
        ] {
            let found = restored(&[(RULES, now), ("d", "/")], &[(RULES, then)], &[RULES]);
            assert_eq!(found, (result.to_owned(), is_told), "{now} <- {then}");
        }
        let (text, _) = restored(&[(RULES, "d g 0644\n")], &[], &[RULES]);
        assert!(text.starts_with('#'), "{text}");
    }

    #[test]
    fn old_files_bring_their_rule() {
        for (now, then, result) in [
            ("#\n", "d g 0640\ne g 0640\n", "#\nd g 0640\n"),
            ("d h 0750\n", "d g 0750\n", "d root 0700\n"),
            ("d root 0600\n", "d g 0640\n", "d root 0600\n"),
            ("d g 0644\n", "#\n", "d g 0644\n"),
        ] {
            for place in [RULES, LAST_RULES] {
                let found = restored(&[(RULES, now)], &[(place, then), ("d/f", "x")], &["d/f"]);
                assert_eq!(found, (result.to_owned(), now != result), "{now} <- {then}");
            }
        }
    }

    #[test]
    fn directory_without_a_rule_has_the_group_of_the_host() {
        let (none, web) = ("#\n", "#\nd www-data 0640\n");
        for (group, now, then, path, result) in [
            ("www-data", none, web, RULES, web),
            ("root", none, web, RULES, none),
            ("adm", none, web, RULES, none),
            ("root", web, none, RULES, none),
            ("adm", web, none, RULES, web),
            ("www-data", web, none, "d/f", web),
            ("root", web, none, "d/f", none),
            ("adm", web, none, "d/f", "#\nd root 0600\n"),
            ("root", none, web, "d/f", none),
        ] {
            let trees = ([(RULES, now), ("d", "/")], [(RULES, then), ("d/f", "x")]);
            let (found, _) = restored_on(group, &trees.0, &trees.1, &[path]);
            assert_eq!(found, result, "{group}, {path}: {now} <- {then}");
        }
    }

    #[test]
    fn last_rules_of_a_backup_become_the_file() {
        let found = restored(&[], &[(LAST_RULES, "d g 0640\n")], &[LAST_RULES]);
        assert_eq!(found, ("d g 0640\n".to_owned(), false));
    }
}
