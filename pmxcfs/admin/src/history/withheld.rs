//! The versions that a secret has left under the names that it had before.
//!
//! A name is withheld up to the last time that its file went to a secret: by a rename, directly or through other
//! names, or by a removal while a secret has the same content, which is how a directory with files is moved. That
//! includes its earlier files, since an editor ends a file with each save, and the copies that editors make of it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use bytes::Bytes;
use pmxcfs_client::restore_rules::{Treatment, Way, treatment};
use pmxcfs_core::{
    layout::REVISIONS,
    memdb::{inside, split},
};
use pmxcfs_store::history::{
    Event, Kind, ListedVersion, PathHistory,
    forget::{is_covered, original},
};

use super::{past::Past, reader::Reader};

/// Whether the file at a path is a secret.
pub(super) type IsSecret<'a> = &'a dyn Fn(&[u8]) -> bool;

/// A file that leaves its name.
struct Departure {
    name: Bytes,
    at: ListedVersion,
    /// Its new name.
    to: Option<Bytes>,
    content: Option<Bytes>,
}

/// The last withheld change of each name.
pub(super) struct Withheld(BTreeMap<Vec<u8>, ListedVersion>);

impl Withheld {
    /// For the versions that `past` has of the file or directory `scope`.
    pub(super) fn find(
        reader: &Reader,
        past: &Past,
        scope: &[u8],
        is_secret: IsSecret<'_>,
    ) -> Result<Self> {
        let mut departures = trace(reader, past, scope, is_secret)?;
        let secrets = contents_of_secrets(reader, past, &departures, is_secret)?;
        // Newest first, so that a rename finds what has become of the new name since.
        departures.sort_by_key(|it| it.at.order());
        let mut ends = BTreeMap::new();
        for it in departures.into_iter().rev() {
            let has_gone = match (&it.to, &it.content) {
                (Some(to), _) => is_secret(to) || ends.contains_key(&to[..]),
                (None, Some(content)) => secrets.contains(content),
                (None, None) => false,
            };
            if has_gone {
                ends.entry(it.name.to_vec()).or_insert(it.at);
            }
        }
        Ok(Self(ends))
    }

    pub(super) fn has(&self, it: &ListedVersion) -> bool {
        let path = &it.entry.record.path;
        let names = original(path).into_iter().chain([path.to_vec()]);
        let mut ends = names.filter_map(|name| self.0.get(&name));
        !it.is_current && ends.any(|end| it.order() <= end.order())
    }
}

/// The departures from the public names in `scope`, and from all names that these lead to.
fn trace(
    reader: &Reader,
    past: &Past,
    scope: &[u8],
    is_secret: IsSecret<'_>,
) -> Result<Vec<Departure>> {
    let is_public_file = |name: &[u8]| !name.ends_with(b"/") && !is_secret(name);
    let (mut all, mut followed) = (Vec::new(), BTreeSet::new());
    // Returns the names that are still to be read.
    let mut add = |past: &Past, is_wanted: &dyn Fn(&[u8]) -> bool| {
        let lines = past.timeline.lines.iter();
        let mut next = Vec::new();
        for (name, line) in lines.filter(|(name, _)| is_wanted(name) && is_public_file(name)) {
            let found = departures(name, line);
            next.extend(found.iter().filter_map(|it| it.to.clone()));
            next.extend(original(name).map(Bytes::from));
            all.extend(found);
        }
        next.retain(|name| {
            is_public_file(name) && !is_covered(name, scope) && followed.insert(name.clone())
        });
        BTreeSet::from_iter(next)
    };
    let mut next = add(past, &|name| is_covered(name, scope));
    while !next.is_empty() {
        next = add(&reader.of_all(&next)?, &|name| next.contains(name));
    }
    Ok(all)
}

fn departures(name: &Bytes, line: &PathHistory) -> Vec<Departure> {
    let (mut found, mut content) = (Vec::new(), None);
    for it in &line.listed {
        match &it.entry.record.event {
            Event::Written { data, .. } => content = Some(data.clone()),
            // A gap can hide a removal.
            Event::Removed { to } => found.push(Departure {
                name: name.clone(),
                at: it.clone(),
                to: to.clone().filter(|_| it.entry.kind != Kind::Gap),
                content: content.take(),
            }),
        }
    }
    found
}

/// What the secrets have now, and what those have had that are named like a removed file.
fn contents_of_secrets(
    reader: &Reader,
    past: &Past,
    departures: &[Departure],
    is_secret: IsSecret<'_>,
) -> Result<BTreeSet<Bytes>> {
    let removed = departures.iter().filter(|it| it.to.is_none());
    let names = BTreeSet::from_iter(removed.map(|it| split(&it.name).1));
    if names.is_empty() {
        return Ok(BTreeSet::new());
    }
    // Conflicts are kept in `priv`, whichever file they are about. So are deploys, which have no history.
    let counts = |path: &[u8]| {
        is_secret(path)
            && treatment(path, Way::Undo) != Treatment::Skipped
            && inside(path, REVISIONS.as_bytes()).is_none()
    };
    let tree = reader.tree_with(counts)?;
    let files = tree.entries().values().filter(|it| !it.is_dir());
    let files = files.filter_map(|it| Some((Bytes::from(tree.path_of(it.inode)?), it.data())));
    let present = BTreeMap::from_iter(files.filter(|(path, _)| counts(path)));
    let recorded = past.timeline.lines.keys().filter(|path| counts(path));
    let secrets = BTreeSet::from_iter(recorded.chain(present.keys()));
    let namesakes = secrets.iter().filter(|path| names.contains(split(path).1));
    let namesakes = BTreeSet::from_iter(namesakes.copied().cloned());
    let earlier = (!namesakes.is_empty()).then(|| reader.of_all(&namesakes));
    let earlier = earlier.transpose()?;
    let pasts = earlier.iter().chain([past]);
    let lines = pasts.flat_map(|it| {
        secrets
            .iter()
            .filter_map(|path| it.timeline.lines.get(*path))
    });
    let versions = lines.flat_map(|line| &line.listed);
    let contents = versions.filter_map(|it| it.entry.record.event.content());
    Ok(contents
        .chain(present.values())
        .filter(|it| !it.trim_ascii().is_empty())
        .cloned()
        .collect())
}
