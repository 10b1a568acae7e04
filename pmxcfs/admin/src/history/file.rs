//! The versions of one file.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
    path::Path,
};

use anyhow::{Context as _, Error, Result, anyhow, bail};
use bytes::Bytes;
use pmxcfs_client::mount::{Mount, is_mounted};
use pmxcfs_core::{
    access_rules::is_blank,
    layout::RULES,
    memdb::{GuestPath, printable},
    merge::record::Version as Wanted,
};
use pmxcfs_store::history::{Event, Kind, ListedVersion, Origin, forget::is_covered};

use super::{
    file_plan::FilePlan,
    past::{Past, Row, Table},
};
use crate::diff;

/// A version and its number in the list. After a database was replaced by an older one, the tree reuses version
/// numbers, so repeated numbers get a suffix.
struct Version<'a> {
    number: String,
    listed: &'a ListedVersion,
}

impl<'a> Version<'a> {
    fn content(&self) -> Option<&'a Bytes> {
        self.listed.entry.record.event.content()
    }
}

/// For a directory in place of a file.
pub(super) fn directory_error(path: &[u8]) -> Error {
    let name = printable(path);
    anyhow!(
        "'/etc/pve/{name}' is a directory: it has no versions, but can be restored with --at or --before"
    )
}

/// All known versions of one file, oldest first; of a guest, those on all nodes.
pub(super) struct Versions<'a> {
    past: &'a Past,
    /// The path, for messages.
    name: String,
    path: &'a [u8],
    versions: Vec<Version<'a>>,
}

impl<'a> Versions<'a> {
    pub(super) fn new(past: &'a Past, path: &'a [u8]) -> Result<Self> {
        let name = printable(path);
        let is_same = |other: &[u8]| {
            other == path
                || GuestPath::parse(other).is_some()
                    && GuestPath::parse(path).is_some()
                    && is_covered(other, path)
        };
        let lines = past
            .timeline
            .lines
            .iter()
            .filter(|(other, _)| is_same(other));
        // The record at the new place describes the whole move.
        let is_moved = |it: &ListedVersion| matches!(&it.entry.record.event, Event::Removed { to: Some(to) } if is_same(to));
        let found = lines.flat_map(|(_, line)| &line.listed);
        let mut found: Vec<_> = found.filter(|it| !is_moved(it)).collect();
        found.sort_by_key(|it| it.order());
        if past.is_directory(path) && (found.is_empty() || past.tree.lookup(path).is_some()) {
            return Err(directory_error(path));
        }
        if found.is_empty() {
            bail!(
                "cannot show the history of '{name}': no such file, and no version of it is kept"
            );
        }
        let unnumbered = |listed| Version {
            number: String::new(),
            listed,
        };
        let mut versions: Vec<_> = found.into_iter().map(unnumbered).collect();
        // Number the cluster's versions first, so that they have the same numbers on all nodes.
        let mut in_turn: Vec<_> = versions.iter_mut().collect();
        in_turn.sort_by_key(|it| past.timeline.in_cluster && it.listed.origin != Origin::Own);
        let mut uses: BTreeMap<u64, u32> = BTreeMap::new();
        for it in in_turn {
            let version = it.listed.entry.record.version;
            let uses = uses.entry(version).or_default();
            *uses += u32::from(it.listed.entry.kind != Kind::Gap);
            it.number = match uses {
                0 | 1 => version.to_string(),
                uses => format!("{version}.{uses}"),
            };
        }
        Ok(Self {
            past,
            name,
            path,
            versions,
        })
    }

    /// The versions to list, with their numbers. If the cluster never had the file, this node's local versions
    /// are listed instead.
    pub(super) fn numbered(&self) -> Vec<(String, &'a ListedVersion)> {
        let is_listed = |it: &&Version<'_>| self.past.is_listed(it.listed);
        let has_any = self.versions.iter().any(|it| is_listed(&it));
        let listed = self.versions.iter().filter(|it| !has_any || is_listed(it));
        listed.map(|it| (it.number.clone(), it.listed)).collect()
    }

    /// Drops some versions, and returns their numbers. The others keep theirs.
    pub(super) fn withhold(&mut self, is_withheld: impl Fn(&ListedVersion) -> bool) -> Vec<String> {
        let dropped = self.versions.extract_if(.., |it| is_withheld(it.listed));
        dropped.map(|it| it.number).collect()
    }

    /// Whether the file was changed or removed after a version of the tree.
    pub(super) fn has_changed_since(&self, version: u64) -> bool {
        let mut all = self.versions.iter().map(|it| it.listed);
        all.any(|it| it.origin == Origin::Own && it.entry.record.version > version)
    }

    pub(super) fn list(&self) -> Table {
        let row = |(number, it): (String, &ListedVersion)| {
            let place = Some(&it.entry.record.path[..]).filter(|path| *path != self.path);
            self.past.row(number, it, place, it.is_current)
        };
        let rows: Vec<Row> = self.numbered().into_iter().map(row).collect();
        let timeline = &self.past.timeline;
        let paths = self
            .versions
            .iter()
            .map(|version| &version.listed.entry.record.path);
        let lines = BTreeSet::from_iter(paths)
            .into_iter()
            .filter_map(|path| timeline.lines.get(path));
        let hole = lines.filter_map(|line| timeline.lacks_versions(line)).max();
        Table { rows, hole }
    }

    fn find(&self, number: &str) -> Result<&Version<'a>> {
        let mut versions = self.versions.iter();
        let found = versions.find(|it| it.number == number && it.listed.entry.kind != Kind::Gap);
        found.with_context(|| {
            let (name, number) = (&self.name, printable(number.as_bytes()));
            format!("there is no version '{number}' of '{name}'; 'pmxcfs history' lists them")
        })
    }

    pub(super) fn content(&self, number: &str) -> Result<&'a Bytes> {
        self.find(number)?.content().with_context(|| {
            format!(
                "'{}' was removed in version {number}; choose the one before",
                self.name
            )
        })
    }

    pub(super) fn diff(&self, number: Option<&str>, out: &mut dyn Write) -> Result<()> {
        let at = self.versions.iter().position(|it| it.listed.is_current);
        let current = at.map(|at| &self.versions[at]);
        // Skip removals and versions with the current text: editors move a file away before they write the new one, and
        // a move changes no text.
        let differs = |it: &&Version<'_>| {
            let is_listed = self.past.is_listed(it.listed) || current.is_none();
            is_listed
                && it.content().is_some()
                && it.content() != current.and_then(Version::content)
        };
        let from = match number {
            Some(number) => Some(self.find(number)?),
            None => self.versions[..at.unwrap_or(self.versions.len())]
                .iter()
                .rfind(differs),
        };
        let side = |version: Option<&Version<'a>>| match version
            .and_then(|it| Some((it, it.content()?)))
        {
            Some((version, data)) => (
                &data[..],
                format!("{}\tversion {}", self.name, version.number),
            ),
            None => (&[][..], "/dev/null".to_owned()),
        };
        let ((old, old_name), (new, new_name)) = (side(from), side(current));
        if old.contains(&0) || new.contains(&0) {
            let differs = if old == new {
                "has not changed"
            } else {
                "has changed"
            };
            return Ok(writeln!(out, "'{}' {differs}; it is not text", self.name)?);
        }
        diff::print((&old_name, old), (&new_name, new), out)
    }

    /// Prepares to write a version back.
    pub(super) fn plan<'m>(&self, number: &str, mountpoint: &'m Path) -> Result<FilePlan<'m>> {
        let (name, data) = (&self.name, self.content(number)?);
        if !is_mounted(mountpoint) {
            bail!(
                "cannot restore '{name}': the daemon is not running, or has not mounted '{}'; \
                 'pmxcfs history show' prints the content",
                mountpoint.display()
            );
        }
        let mount = Mount::open(mountpoint)?;
        // A guest stays on its node, where it may be running.
        let path = mount
            .guest_elsewhere(self.path)?
            .unwrap_or(self.path.to_vec());
        let target = printable(&path);
        if !is_covered(&path, self.path) {
            bail!(
                "cannot restore '{name}': its VMID is in use by '{target}'; 'pmxcfs history show' prints the content"
            );
        }
        Ok(FilePlan {
            mount,
            mountpoint,
            name: name.clone(),
            path,
            number: number.to_owned(),
            wanted: Wanted::File(data.clone()),
            rules: self.last_rules_of(self.find(number)?.listed).to_vec(),
        })
    }

    /// The access rules at the moment when a version was replaced or deleted.
    fn last_rules_of(&self, version: &ListedVersion) -> &'a [u8] {
        let is_akin = |it: &&ListedVersion| [Origin::Own, version.origin].contains(&it.origin);
        let orders = self.versions.iter().map(|it| it.listed).filter(is_akin);
        let end = orders
            .map(ListedVersion::order)
            .find(|it| *it > version.order());
        let line = self.past.timeline.lines.get(RULES.as_bytes());
        let rules = line.into_iter().flat_map(|it| &it.listed).filter(is_akin);
        let earlier = rules.filter(|it| end.is_none_or(|end| it.order() < end));
        let mut texts = earlier.filter_map(|it| it.entry.record.event.content());
        texts.rfind(|text| !is_blank(text)).map_or(&[], |text| text)
    }
}
