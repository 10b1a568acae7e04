//! Retired keys and join tokens, and revoked SSH keys, do not come back as a side effect.
//!
//! A key that another one has replaced needs no record: see `replaced`. But a file that was removed on
//! purpose, such as a token or the key of a removed node, looks like one that was lost. So the commands that revoke
//! these give the path a higher number in [`RETIRED`]. That file is part of each backup, so a tree with a lower number is
//! from before.
//!
//! Invariant: no restore takes anything away from the records of what is retired.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use bytes::Bytes;
use pmxcfs_core::{
    access_rules::decode,
    layout::{AUTHORIZED, EVER_AUTHORIZED, RETIRED, Role, TOKENS, role},
    memdb::split,
    merge::record::Version,
};

use super::{
    Amendment, Lookup, Restore, ledger,
    replaced::Keys,
    state::{Treatment, Way, treatment},
};
use crate::ssh_keys::{Entry, entries};

const HEADER: &str = "# Written by pvecm. These files are not restored from a tree in which they have a lower number.\n";
/// Beyond this number of lines, those of single tokens give way to one for all.
const LINES_MAX: usize = 1024;

/// Lines `NAME NUMBER`.
#[derive(Debug, Default)]
struct Ledger(BTreeMap<String, u64>);

impl Ledger {
    fn parse(text: &[u8]) -> Self {
        Self(ledger::numbers(text))
    }

    /// Its text, below the comments of an `earlier` one.
    fn text(&self, earlier: &[u8]) -> Vec<u8> {
        let earlier = decode(earlier);
        let comments = earlier.lines().filter(|line| line.starts_with('#'));
        let comments = comments.map(|line| format!("{line}\n"));
        let own = self.0.iter().map(|(name, at)| format!("{name} {at}\n"));
        String::from_iter(comments.chain(own)).into_bytes()
    }

    fn join(mut self, other: Self) -> Self {
        for (name, number) in other.0 {
            let highest = self.0.entry(name).or_default();
            *highest = number.max(*highest);
        }
        self
    }

    fn number(&self, name: &str) -> u64 {
        let number = self
            .0
            .get(name)
            .or_else(|| self.0.get(&for_all_nodes(name)?));
        number.copied().unwrap_or(0)
    }

    fn is_ahead(&self, other: &Self, name: &str) -> bool {
        self.number(name) > other.number(name)
    }
}

fn for_all_nodes(path: &str) -> Option<String> {
    let (_, file) = path.strip_prefix("nodes/")?.split_once('/')?;
    Some(format!("nodes/*/{file}"))
}

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'\n')
}

/// The next text of [`RETIRED`], in which all that these paths have held is retired. The nodes that are `spared`
/// keep their own files.
#[must_use]
pub fn retire(text: &[u8], paths: &[&str], spared: &[String]) -> Vec<u8> {
    let mut ledger = Ledger::parse(text);
    let next = ledger.0.values().max().map_or(1, |it| it.saturating_add(1));
    let own = paths.iter().filter(|it| it.contains('*'));
    let own = own.flat_map(|path| spared.iter().map(|node| path.replace('*', node)));
    let own = Vec::from_iter(own.map(|path| (ledger.number(&path), path)));
    for (path, number) in &mut ledger.0 {
        if for_all_nodes(path).is_some_and(|it| paths.contains(&&*it)) {
            *number = next;
        }
    }
    ledger
        .0
        .extend(paths.iter().map(|&it| (it.to_owned(), next)));
    ledger
        .0
        .extend(own.into_iter().map(|(at, path)| (path, at)));
    if ledger.0.len() > LINES_MAX || paths.contains(&TOKENS) {
        ledger.0.retain(|path, _| !path.starts_with(TOKENS));
        ledger.0.insert(TOKENS.to_owned(), next);
    }
    ledger.text(HEADER.as_bytes())
}

/// For a rollback of `pvecm`: the fingerprints of the keys in an `old` list that a restore would leave out. The other
/// two are the texts of the present list and of its ledger.
#[must_use]
pub fn revoked(old: &[u8], authorized: &[u8], ledger: &[u8]) -> BTreeSet<String> {
    let keys = RootKeys::new(
        authorized,
        [Ledger::parse(ledger), Ledger::default()],
        false,
    );
    let revoked = entries(old).filter(|it| keys.is_revoked(it));
    revoked.map(|it| it.key.fingerprint()).collect()
}

/// What tells a revoked SSH key from others.
struct RootKeys {
    authorized: BTreeSet<String>,
    /// A key that is not authorized is revoked if the first is ahead of the second.
    ledgers: [Ledger; 2],
}

impl RootKeys {
    fn new(authorized: &[u8], [current, source]: [Ledger; 2], is_merge: bool) -> Self {
        let authorized = BTreeSet::from_iter(entries(authorized).map(|it| it.key.fingerprint()));
        // A node that was away can authorize a key again, and the loss of the whole list revokes none.
        let needs_news = is_merge || authorized.is_empty();
        let ledgers = [
            current,
            if needs_news {
                source
            } else {
                Ledger::default()
            },
        ];
        Self {
            authorized,
            ledgers,
        }
    }

    fn is_revoked(&self, entry: &Entry<'_>) -> bool {
        let ([current, source], key) = (&self.ledgers, entry.key.fingerprint());
        !self.authorized.contains(&key) && current.is_ahead(source, &key)
    }
}

/// The records of both trees.
struct Records<'a> {
    restore: &'a Restore<'a>,
    keys: Keys<'a>,
    retired: [Ledger; 2],
    root_keys: RootKeys,
}

/// What a file gets in place of the wanted content, if anything, and why.
type Objection = (Option<Version>, String);

pub(super) fn check(restore: &Restore<'_>, changes: &[(Bytes, Version)]) -> Result<Vec<Amendment>> {
    let read =
        |tree: Lookup<'_>, path: &str| tree(path.as_bytes()).map(|it| Ledger::parse(it.data()));
    let both = |path| anyhow::Ok([read(restore.current, path)?, read(restore.source, path)?]);
    let authorized = (restore.current)(AUTHORIZED.as_bytes())?;
    let is_merge = restore.way == Way::Merge;
    let records = Records {
        restore,
        keys: Keys { restore, changes },
        retired: both(RETIRED)?,
        root_keys: RootKeys::new(authorized.data(), both(EVER_AUTHORIZED)?, is_merge),
    };
    let mut amendments = Vec::new();
    for (path, wanted) in changes.iter().filter(|(path, _)| !restore.is_named(path)) {
        let treatment = treatment(path, restore.way);
        let (instead, why) = if treatment == Treatment::Joined {
            (joined(path, &(restore.current)(path)?, wanted), None)
        } else if !is_merge && *wanted == Version::Absent && is_use(path) {
            // Without the file of a used token, the next restore would take the token for unused.
            (None, None)
        } else if !restore.with_retired_keys
            && let Some((instead, why)) = records.judge(path, treatment, wanted)?
        {
            (instead, Some(why))
        } else {
            continue;
        };
        let path = path.clone();
        amendments.push(Amendment { path, instead, why });
    }
    Ok(amendments)
}

/// Whether a file says that a join token was used.
pub(super) fn is_use(path: &[u8]) -> bool {
    split(path).0 == TOKENS.as_bytes() && path.ends_with(b".used")
}

/// What both versions of a record know, if that is more than the present one does.
fn joined(path: &[u8], current: &Version, source: &Version) -> Option<Version> {
    let (current, source) = (current.data(), source.data());
    let text = if current.is_empty() {
        source.to_vec()
    } else if [RETIRED, EVER_AUTHORIZED]
        .map(str::as_bytes)
        .contains(&path)
    {
        let both = Ledger::parse(current).join(Ledger::parse(source));
        both.text(current)
    } else {
        let more = lines(source).filter(|line| lines(current).all(|it| it != *line));
        lines(current).chain(more).flatten().copied().collect()
    };
    (text != current).then(|| Version::File(text.into()))
}

impl Records<'_> {
    fn judge(
        &self,
        path: &[u8],
        treatment: Treatment,
        wanted: &Version,
    ) -> Result<Option<Objection>> {
        if let Some(why) = self.keys.objection(path, wanted)? {
            return Ok(Some((None, why.to_owned())));
        }
        let (Version::File(text), Ok(name)) = (wanted, str::from_utf8(path)) else {
            return Ok(None);
        };
        let exists =
            |path: &str| anyhow::Ok((self.restore.current)(path.as_bytes())? != Version::Absent);
        let why = match treatment {
            Treatment::RootKeys => return self.judge_root_keys(name, text),
            // The key of a member's root is authorized for as long as it is in this file.
            Treatment::NodeRecord if role(path) == Role::NodeRootKeys => {
                return self.judge_root_keys(name, text);
            }
            Treatment::Token => {
                let token = name.split_once('.').map_or(name, |(token, _)| token);
                let used = format!("{token}.used");
                let is_used = name != used && exists(&used)?;
                (is_used || self.is_retired(token) || self.is_retired(TOKENS))
                    .then_some("the join token was used, or may have been revoked")
            }
            _ => self
                .is_retired(name)
                .then_some("this version may be from before its key was retired"),
        };
        Ok(why.map(|why| (None, why.to_owned())))
    }

    fn judge_root_keys(&self, path: &str, text: &[u8]) -> Result<Option<Objection>> {
        let revoked = entries(text).filter(|it| self.root_keys.is_revoked(it));
        let revoked = Vec::from_iter(revoked.map(|it| it.name()));
        if revoked.is_empty() {
            return Ok(None);
        }
        let is_kept =
            |line: &&[u8]| Entry::parse(line).is_none_or(|it| !self.root_keys.is_revoked(&it));
        let rest = Version::File(lines(text).filter(is_kept).flatten().copied().collect());
        // A merge must not overrule the cluster's edits of the file.
        let is_written = path == AUTHORIZED
            && self.restore.way != Way::Merge
            && rest != (self.restore.current)(path.as_bytes())?;
        let why = format!("it has revoked SSH keys: {}", revoked.join(", "));
        Ok(Some((is_written.then_some(rest), why)))
    }

    fn is_retired(&self, path: &str) -> bool {
        let [current, source] = &self.retired;
        current.is_ahead(source, path)
    }
}

#[cfg(test)]
mod tests {
    use pmxcfs_core::layout::NODE_KEYS;

    use super::*;
    use crate::restore_rules::tests::{Files, after_with};

    const KEY: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f\n";
    const OTHER: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAB\n";
    const LIST: &str = AUTHORIZED;
    const LEDGER: &str = EVER_AUTHORIZED;

    /// What `path` holds after it was set back from `now` to `then`. `way`: `merge`, `named`, `option` or nothing.
    fn after(now: Files<'_>, then: Files<'_>, path: &str, way: &str) -> String {
        const NAMED: [&[u8]; 2] = [b"priv/authkey.key", LIST.as_bytes()];
        after_with((now, then), path, |restore| Restore {
            way: if way == "merge" {
                Way::Merge
            } else {
                Way::Undo
            },
            named: if way == "named" { &NAMED } else { &[] },
            with_retired_keys: way == "option",
            ..restore
        })
    }

    #[test]
    fn key_returns_unless_it_was_retired_since() {
        let (key, other) = ("priv/authkey.key", "pve-www.key");
        let now = [(key, "new"), (RETIRED, "priv/authkey.key 2\n")];
        let old = [
            (key, "old"),
            (other, "old"),
            (RETIRED, "priv/authkey.key 1"),
        ];
        for (way, wanted) in [
            ("", "new"),
            ("merge", "new"),
            ("named", "old"),
            ("option", "old"),
        ] {
            assert_eq!(after(&now, &old, key, way), wanted, "{way}");
        }
        assert_eq!(after(&now, &old[..1], key, ""), "new");
        assert_eq!(after(&now, &old, other, ""), "old");
        assert_eq!(after(&now, &[(key, "lost"), now[1]], key, ""), "lost");
        assert_eq!(after(&[], &old, key, ""), "old");
    }

    #[test]
    fn keys_of_all_nodes_are_retired_unless_spared() {
        let text = retire(b"", &[NODE_KEYS], &["n1".to_owned(), "n2".to_owned()]);
        let text = String::from_utf8(retire(&text, &[NODE_KEYS], &["n1".to_owned()])).unwrap();
        for (node, wanted) in [("n1", "old"), ("n2", ""), ("gone", "")] {
            let key = &NODE_KEYS.replace('*', node);
            assert_eq!(after(&[(RETIRED, &text)], &[(key, "old")], key, ""), wanted);
        }
    }

    #[test]
    fn revoked_and_used_tokens_stay_out() {
        let token = "priv/join-tokens/a.json";
        for (now, wanted) in [
            ((RETIRED, "priv/join-tokens/b 1"), "old"),
            ((RETIRED, "priv/join-tokens/a 1"), ""),
            ((RETIRED, "priv/join-tokens 1"), ""),
            (("priv/join-tokens/a.used", "old"), ""),
        ] {
            assert_eq!(after(&[now], &[(token, "old")], token, ""), wanted);
        }
        let many = Vec::from_iter((0..=LINES_MAX).map(|id| format!("{TOKENS}/{id}")));
        let text = retire(
            b"pve-www.key 4\n",
            &Vec::from_iter(many.iter().map(|it| &**it)),
            &[],
        );
        assert!(text.ends_with(b".\npriv/join-tokens 5\npve-www.key 4\n"));
    }

    #[test]
    fn use_of_a_token_outlasts_a_restore() {
        let used = "priv/join-tokens/a.used";
        assert_eq!(after(&[(used, "n3")], &[], used, ""), "n3");
        assert_eq!(after(&[(used, "n3")], &[], used, "merge"), "");
    }

    #[test]
    fn only_revoked_ssh_keys_are_left_out() {
        let print = Entry::parse(KEY.as_bytes()).unwrap().key.fingerprint();
        let (first, second) = (format!("{print} 1"), format!("{print} 2"));
        let (both, rest) = (format!("#\n{KEY}{OTHER}"), format!("#\n{OTHER}"));
        let then = [(LIST, &*both), (LEDGER, &*first)];
        for (list, ledger, way, wanted) in [
            (OTHER, &first, "", &*rest),
            (OTHER, &first, "named", &both),
            (KEY, &second, "", &both),
            ("", &first, "", &both),
            ("", &second, "", &rest),
            (OTHER, &first, "merge", &both),
            (OTHER, &second, "merge", OTHER),
        ] {
            let now = [(LIST, list), (LEDGER, ledger)];
            assert_eq!(after(&now, &then, LIST, way), wanted, "{now:?} {way}");
        }
        let (own, now) = ("nodes/n1/ssh_root_keys", [(LIST, OTHER), then[1]]);
        assert_eq!(after(&now, &[(own, KEY)], own, ""), "");
    }

    #[test]
    fn records_only_grow() {
        let removed = "priv/authorized_keys.removed";
        let note = "priv/rotate-keys.unfinished";
        for (path, now, then, wanted) in [
            (RETIRED, "# x\na 2\n", "a 1\nb 1\n", "# x\na 2\nb 1\n"),
            (LEDGER, "a 2\n", "a 1\n", "a 2\n"),
            (removed, "k n3\n", "j n2\n", "k n3\nj n2\n"),
            (note, "", "running", ""),
        ] {
            let found = after(&[(path, now)], &[(path, then)], path, "option");
            assert_eq!(found, wanted);
            assert_eq!(after(&[(path, now)], &[], path, ""), now);
        }
    }
}
