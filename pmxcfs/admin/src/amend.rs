//! Passes what a command is about to write through the [check](pmxcfs_client::restore_rules) for old content.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _, time::Duration};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use pmxcfs_client::{
    access::Rules,
    address::node_name,
    lock::ClusterLock,
    mount::Mount,
    restore_rules::{self, Amendment, Earlier, Lookup, Restore, Treatment, Way, treatment},
};
use pmxcfs_core::{
    access_rules::{Grant, MountGroups},
    layout::{RULES, USED_IDS, USED_IDS_LOCK},
    memdb::{printable, split},
    merge::record::Version,
    used_ids,
};

use super::effects::Effects;

/// Proxmox VE waits as long for the lock of a file.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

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
            guests: &|| mount.guests(),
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
                write(mount, &amendment.path, instead)?;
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

/// Makes a change that has passed the check. Proxmox VE may have used further VMIDs since, so their list is joined again,
/// under its lock.
pub(super) fn write(mount: &Mount<'_>, path: &[u8], version: &Version) -> Result<()> {
    if path != USED_IDS.as_bytes() {
        return mount.put(path, version);
    }
    let name = OsStr::from_bytes(split(USED_IDS_LOCK.as_bytes()).1);
    let lock = ClusterLock::take(&mount.at(b""), name, Some(LOCK_TIMEOUT))?.with_context(|| {
        format!("cannot write '{USED_IDS}': another process holds its lock; run the command again")
    })?;
    let written = mount.read(path).and_then(|present| {
        let joined = used_ids::joined(present.data(), version.data());
        joined.map_or(Ok(()), |text| mount.put(path, &Version::File(text)))
    });
    // A lock that cannot be released expires.
    lock.release().ok();
    written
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
    Some(match treatment(&amendment.path, Way::Undo) {
        Treatment::Fixed => format!("{path} {what}: {why}"),
        _ => format!("{path} {what}: {why}; to get it, name the file"),
    })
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
