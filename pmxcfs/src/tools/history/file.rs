//! The versions of one file.

use std::{collections::BTreeMap, io::Write, path::Path};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;

use super::past::{Past, Row};
use crate::{
    history::{Entry, Event, Kind, forget::is_covered},
    memdb::{GuestPath, printable},
    merge::record::Version as Wanted,
    tools::{
        diff,
        mount::{Mount, is_mounted},
    },
};

/// A version and its number in the list. If a database was replaced by an older one, the tree uses
/// numbers a second time: they get a suffix.
struct Version<'a> {
    number: String,
    entry: &'a Entry,
    is_current: bool,
}

impl<'a> Version<'a> {
    fn content(&self) -> Option<&'a Bytes> {
        self.entry.record.event.content()
    }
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
        let lines: Vec<_> = lines.map(|(_, line)| line).collect();
        let mut found = Vec::new();
        for line in &lines {
            // The record at the new place describes the whole move.
            let is_moved = |entry: &Entry| matches!(&entry.record.event, Event::Removed { to: Some(to) } if is_same(to));
            let entries = line.entries.iter().enumerate().filter(|it| !is_moved(it.1));
            found.extend(entries.map(|(at, entry)| (entry, line.current == Some(at))));
        }
        if lines.len() > 1 {
            found.sort_by_key(|(entry, _)| (entry.record.time, entry.record.version));
        }
        if past.is_directory(path) && (found.is_empty() || past.tree.lookup(path).is_some()) {
            bail!(
                "'/etc/pve/{name}' is a directory: it has no versions, but can be restored with --at or --before"
            );
        }
        if found.is_empty() {
            bail!(
                "cannot show the history of '{name}': no such file, and no version of it is kept"
            );
        }
        let mut uses: BTreeMap<u64, u32> = BTreeMap::new();
        let numbered = |(entry, is_current): (&'a Entry, bool)| {
            let version = entry.record.version;
            let uses = uses.entry(version).or_default();
            *uses += u32::from(entry.kind != Kind::Gap);
            let number = match uses {
                0 | 1 => version.to_string(),
                uses => format!("{version}.{uses}"),
            };
            Version {
                number,
                entry,
                is_current,
            }
        };
        let versions = found.into_iter().map(numbered).collect();
        Ok(Self {
            past,
            name,
            path,
            versions,
        })
    }

    pub(super) fn numbered(self) -> Vec<(String, &'a Entry)> {
        self.versions
            .into_iter()
            .map(|it| (it.number, it.entry))
            .collect()
    }

    fn rows(&self) -> Vec<Row> {
        let row = |it: &Version<'_>| {
            let place = Some(&it.entry.record.path[..]).filter(|path| *path != self.path);
            self.past
                .row(it.number.clone(), it.entry, place, it.is_current)
        };
        self.versions.iter().map(row).collect()
    }

    pub(super) fn list(&self, out: &mut dyn Write) -> Result<()> {
        self.past.print(&self.rows(), out)
    }

    fn find(&self, number: &str) -> Result<&Version<'a>> {
        let mut versions = self.versions.iter();
        let found = versions.find(|it| it.number == number && it.entry.kind != Kind::Gap);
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
        let at = self.versions.iter().position(|version| version.is_current);
        let current = at.map(|at| &self.versions[at]);
        // Editors move a file away before they write the new one, and a move changes no text.
        let differs = |it: &&Version<'_>| {
            it.content().is_some() && it.content() != current.and_then(Version::content)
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

    pub(super) fn restore(
        &self,
        number: &str,
        mountpoint: &Path,
        is_dry: bool,
        out: &mut dyn Write,
    ) -> Result<()> {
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
        if is_dry {
            return Ok(writeln!(
                out,
                "write   {target}\nchanges: 1; none was made"
            )?);
        }
        if mount.check_writable().is_err() {
            bail!(
                "cannot restore '{name}': this node has no quorum, so '{}' is read-only; restore \
                 it on a node with quorum, or when a majority of the nodes is connected again",
                mountpoint.display()
            );
        }
        mount.put(&path, &Wanted::File(data.clone()))?;
        Ok(writeln!(out, "restored '{target}' to version {number}")?)
    }
}
