//! Old content gives no restricted file a new reader: old rules open nothing, and old files bring their rule along.
//!
//! A merge does the same in its own steps, because the cluster can change its rules while that goes on.

use std::collections::BTreeSet;

use anyhow::Result;
use bytes::Bytes;

use super::{Amendment, Lookup, Return};
use crate::access_rules::{
    Edits, LAST_RULES, RULES, RuleSet, directory_of, edited, in_force, is_blank,
};
use crate::merge::record::Version;

fn content(version: Version) -> Bytes {
    match version {
        Version::File(data) => data,
        Version::Absent | Version::Directory => Bytes::new(),
    }
}

fn text_in(tree: Lookup<'_>) -> Result<Bytes> {
    in_force(|path| tree(path.as_bytes()).map(content))
}

pub(super) fn check(back: &Return<'_>, changes: &[(Bytes, Version)]) -> Result<Vec<Amendment>> {
    if back.is_merge {
        return Ok(Vec::new());
    }
    let changed = |path: &str| changes.iter().find(|it| it.0 == path).map(|it| &it.1);
    let (now, then) = (text_in(back.now)?, text_in(back.then)?);
    let is_restored = changed(RULES).or(changed(LAST_RULES)).is_some();
    let wanted = changed(RULES).cloned().map(content);
    let wanted = wanted.filter(|text| !is_blank(text));
    let (base, mut edits) = match is_restored {
        true => {
            let base = wanted.clone().unwrap_or(then.clone());
            let edits = keeping(back.now, &base)?;
            (base, edits)
        }
        false => (now.clone(), Edits::new()),
    };
    let files = changes.iter().filter(|it| matches!(it.1, Version::File(_)));
    let dirs = BTreeSet::from_iter(files.filter_map(|it| directory_of(&it.0)));
    let rules = RuleSet::parse(edited(&base, &edits).as_bytes());
    edits.extend(rules.stricter(&RuleSet::parse(&then), dirs));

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
        let is_new = RuleSet::parse(text.as_bytes()) != RuleSet::parse(&now);
        amendments.push(Amendment {
            path: RULES.into(),
            instead: is_new.then(|| Version::File(text.into())),
            why: note(&edits),
        });
    }
    Ok(amendments)
}

/// The edits that the `wanted` text needs, so that it opens nothing in a tree.
pub(crate) fn keeping(tree: Lookup<'_>, wanted: &[u8]) -> Result<Edits> {
    let text = text_in(tree)?;
    let (now, wanted) = (RuleSet::parse(&text), RuleSet::parse(wanted));
    let mut edits = Edits::new();
    for (dir, grant) in wanted.widened(&now) {
        let stays = match now.get(dir) {
            Some(_) if now.has_rule(dir) => true,
            // A bad line closes all of its words.
            Some(_) => tree(dir.as_bytes())? == Version::Directory,
            // Its files are not restricted, but the admin has taken them from all other users.
            None => {
                grant.is_public() && !is_blank(&text) && tree(dir.as_bytes())? == Version::Directory
            }
        };
        edits.extend(stays.then(|| (dir.to_owned(), now.get(dir).cloned())));
    }
    Ok(edits)
}

/// Tells the admin of these edits.
pub(crate) fn note(edits: &Edits) -> Option<String> {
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

    type Files<'a> = &'a [(&'a str, &'a str)];

    fn version(files: Files<'_>, path: &[u8]) -> Version {
        match files.iter().find(|it| it.0.as_bytes() == path) {
            Some((_, "/")) => Version::Directory,
            Some((_, text)) => Version::File(Bytes::copy_from_slice(text.as_bytes())),
            None => Version::Absent,
        }
    }

    /// The rules after these paths are restored, and whether the admin is told of a difference.
    fn restored(now: Files<'_>, then: Files<'_>, paths: &[&'static str]) -> (String, bool) {
        let back = Return {
            now: &|path| Ok(version(now, path)),
            then: &|path| Ok(version(then, path)),
            is_merge: false,
            named: &[RULES.as_bytes()],
            with_retired_keys: true,
        };
        let changes = paths
            .iter()
            .map(|it| (Bytes::from(*it), version(then, it.as_bytes())));
        let amendments = check(&back, &Vec::from_iter(changes)).unwrap();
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
    fn last_rules_of_a_backup_become_the_file() {
        let found = restored(&[], &[(LAST_RULES, "d g 0640\n")], &[LAST_RULES]);
        assert_eq!(found, ("d g 0640\n".to_owned(), false));
    }
}
