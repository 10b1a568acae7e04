//! Passes what a command is about to write through the [check](pmxcfs_client::restore_rules) for old content.

use anyhow::Result;
use bytes::Bytes;
use pmxcfs_client::{
    access::Rules,
    address::node_name,
    mount::Mount,
    restore_rules::{self, Amendment, Earlier, Lookup, Restore, Way},
};
use pmxcfs_core::{
    access_rules::{Grant, MountGroups},
    layout::RULES,
    memdb::printable,
    merge::record::Version,
};

use super::effects::Effects;

/// What the admin has asked for expressly.
#[derive(Clone, Copy, Default)]
pub(super) struct Asked<'a> {
    pub(super) named: &'a [&'a [u8]],
    pub(super) with_retired_keys: bool,
    /// The history of the mounted tree. A file that is named needs none.
    pub(super) history: Option<Earlier<'a>>,
}

impl Asked<'_> {
    /// For changes that come from the tree `source`, and go to the mount. See [`Restore`] for `knows_rules`.
    pub(super) fn check(
        self,
        mount: &Mount<'_>,
        source: Lookup<'_>,
        knows_rules: bool,
        changes: &[(Bytes, Version)],
    ) -> Result<Vec<Amendment>> {
        let restore = Restore {
            way: Way::Undo,
            current: &|path| mount.read(path),
            source,
            history: self.history.unwrap_or(&|_| Vec::new()),
            knows_rules,
            groups: &mount.groups()?,
            own_node: &node_name()?,
            named: self.named,
            with_retired_keys: self.with_retired_keys,
        };
        restore_rules::check(&restore, changes)
    }

    /// For one version of whose tree only the access `rules` are known.
    pub(super) fn check_file(
        self,
        mount: &Mount<'_>,
        path: &[u8],
        wanted: &Version,
        rules: &[u8],
    ) -> Result<Vec<Amendment>> {
        let change = [(Bytes::copy_from_slice(path), wanted.clone())];
        let source = |path: &[u8]| match path == RULES.as_bytes() {
            true => Ok(Version::File(Bytes::copy_from_slice(rules))),
            false => Ok(Version::Absent),
        };
        self.check(mount, &source, true, &change)
    }

    /// Writes such a version as far as the check allows. Returns the amendment of its path.
    pub(super) fn put(
        self,
        mount: &Mount<'_>,
        path: &[u8],
        wanted: &Version,
        rules: &[u8],
    ) -> Result<Option<Amendment>> {
        let amendments = self.check_file(mount, path, wanted, rules)?;
        for amendment in &amendments {
            if let Some(instead) = &amendment.instead {
                mount.put(&amendment.path, instead)?;
            }
            note(amendment).inspect(|line| eprintln!("{line}"));
        }
        let own = amendments.into_iter().find(|it| it.path == path);
        if own.is_none() {
            let effects = Effects::of_file(path, &mount.in_force(path)?, wanted.data());
            mount.put(path, wanted)?;
            effects.warnings().for_each(|line| eprintln!("{line}"));
        }
        Ok(own)
    }
}

/// The line that tells the admin of an amendment.
pub(super) fn note(amendment: &Amendment) -> Option<String> {
    if amendment.path == RULES {
        return amendment.why.clone();
    }
    let (path, why) = (printable(&amendment.path), amendment.why.as_ref()?);
    let what = match amendment.instead {
        Some(_) => "is taken only in part",
        None => "is skipped",
    };
    Some(format!("{path} {what}: {why}; to get it, name the file"))
}

/// A warning for each directory that `exists` and gets more readers when `new` replaces `old`.
pub(super) fn access_warnings(
    old: &Rules,
    new: &Rules,
    groups: &MountGroups,
    exists: impl Fn(&[u8]) -> bool,
) -> Vec<String> {
    let widened = new.0.widened(&old.0, groups).into_iter();
    let present = widened.filter(|(dir, _)| exists(dir.as_bytes()));
    let line = |(dir, grant): (&str, Grant<'_>)| {
        let readers = grant.readers();
        format!("warning: the access rules change, so '{dir}' becomes readable by {readers}")
    };
    present.map(line).collect()
}
