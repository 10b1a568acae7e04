//! The revisions of a share in the tree, in the files that [`pmxcfs_client::revisions`] names. Only the holder of the
//! share's lock changes them.
//!
//! Invariant: the *head* of a revision, which is its index or its first piece, is written last and removed first. A file
//! that belongs to no head is a leftover.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use anyhow::{Context as _, Result, ensure};
use pmxcfs_client::revisions::{CHUNKS, INDEX, Paths};
use pmxcfs_core::{
    layout::REVISIONS,
    memdb::{join, printable, split},
};

use super::{
    Revision, Salt,
    archive::unpack,
    packed::{Packed, hash_of},
};
use crate::{
    cluster::Cluster,
    records::pointer::{Pointer, short},
};

pub(crate) struct Stored {
    pub(crate) hash: String,
    /// The path and size of each file. Other revisions may have some of them too.
    pub(crate) files: BTreeMap<Vec<u8>, u64>,
}

/// The shares that have revisions.
pub(crate) fn shares_with_revisions(cluster: &dyn Cluster) -> Result<BTreeSet<String>> {
    let share = |path: Vec<u8>| {
        let name = printable(split(&path).1);
        let name = name.strip_suffix(CHUNKS).unwrap_or(&name);
        // The others are lists of deploys.
        (!name.contains('+')).then(|| name.to_owned())
    };
    let paths = cluster.list(REVISIONS.as_bytes())?;
    Ok(paths.into_iter().filter_map(share).collect())
}

pub(crate) struct Store<'a> {
    cluster: &'a dyn Cluster,
    paths: Paths<'a>,
}

impl<'a> Store<'a> {
    pub(crate) fn new(cluster: &'a dyn Cluster, name: &'a str) -> Self {
        let paths = Paths(name);
        Self { cluster, paths }
    }

    fn parts(&self, pointer: &Pointer) -> Result<Vec<Vec<u8>>> {
        let index = self.cluster.read(&self.paths.index(&pointer.revision))?;
        Ok(self.paths.parts(&pointer.revision, pointer.size, &index))
    }

    /// Fails if a piece or a chunk is missing. This reads none of them.
    pub(crate) fn check_present(&self, pointer: &Pointer) -> Result<()> {
        let (parts, present) = (self.parts(pointer)?, self.files()?);
        ensure!(
            parts.iter().all(|part| present.contains(part)),
            "revision {} is no longer stored, so the copy stays as it is; deploy its files again",
            short(&pointer.revision)
        );
        Ok(())
    }

    pub(crate) fn load(&self, pointer: &Pointer) -> Result<(Revision, Salt)> {
        let shown = short(&pointer.revision);
        self.load_if_whole(pointer)?
            .with_context(|| format!("revision {shown} is damaged; deploy its files again"))
    }

    /// Returns nothing if the revision is missing or damaged.
    pub(crate) fn load_if_whole(&self, pointer: &Pointer) -> Result<Option<(Revision, Salt)>> {
        let mut bytes = Vec::with_capacity(pointer.size);
        for part in self.parts(pointer)? {
            bytes.extend(self.cluster.read(&part)?);
        }
        let is_whole = hash_of(&bytes) == pointer.revision;
        let mut unpacked = is_whole.then(|| unpack(&bytes)).transpose();
        if let Ok(Some((revision, _))) = &mut unpacked {
            revision.drop_excluded();
        }
        unpacked.with_context(|| format!("cannot read revision {}", short(&pointer.revision)))
    }

    /// Whether a revision is stored in just this form.
    pub(crate) fn has(&self, packed: &Packed) -> Result<bool> {
        Ok(self.files()?.contains(&packed.head.0))
    }

    /// Stores a revision as the newest one. It writes only the parts that are missing or damaged.
    pub(crate) fn save(&self, packed: &Packed) -> Result<()> {
        let (cluster, (head, content)) = (self.cluster, &packed.head);
        let save = || {
            for (path, data) in &packed.rest {
                if cluster.read(path)? != *data {
                    cluster.write(path, data.clone())?;
                }
            }
            // The head is replaced as a whole, since a node may be reading it.
            let new = join(split(head).0, b"new.tmp.0");
            // A leftover would pass its age on to the revision.
            cluster.remove(&new)?;
            cluster.write(&new, content.clone())?;
            cluster.rename(&new, head)?;
            // An earlier index would be read instead of the pieces, and may be damaged.
            match self.paths.index(&packed.hash) {
                index if index != *head => cluster.remove(&index),
                _ => Ok(()),
            }
        };
        let saved = save();
        if saved.is_err() {
            // The tree may be full. If this fails too, the next deploy removes them.
            self.remove_leftovers().ok();
        }
        saved.with_context(|| format!("cannot store revision {}", short(&packed.hash)))
    }

    pub(crate) fn remove_leftovers(&self) -> Result<()> {
        self.remove_if(|_| false)
    }

    /// Removes all revisions of the share.
    pub(crate) fn clear(&self) -> Result<()> {
        self.remove_if(|_| true)?;
        let directories = self.paths.directories();
        directories
            .iter()
            .try_for_each(|it| self.cluster.remove(it))
    }

    /// The newest comes first.
    pub(crate) fn revisions(&self) -> Result<Vec<Stored>> {
        let present = self.files()?;
        let size = |path: &Vec<u8>| Ok((path.clone(), self.cluster.size(path)?));
        let sizes: BTreeMap<_, _> = present.iter().map(size).collect::<Result<_>>()?;
        let mut found = BTreeMap::<_, (u64, BTreeMap<_, _>)>::new();
        for (head, hash) in heads(&present) {
            let (stored_at, files) = found.entry(hash.clone()).or_default();
            *stored_at = self.cluster.version_after_creation(head)?.max(*stored_at);
            for path in self.files_of(head, &hash, &present)? {
                files.extend(sizes.get(&path).map(|size| (path, *size)));
            }
        }
        let mut found = Vec::from_iter(found);
        found.sort_by_key(|(_, (stored_at, _))| Reverse(*stored_at));
        let stored = |(hash, (_, files))| Stored { hash, files };
        Ok(found.into_iter().map(stored).collect())
    }

    /// Removes the revisions whose hashes `is_obsolete` selects, and all that no other one needs.
    pub(crate) fn remove_if(&self, is_obsolete: impl Fn(&str) -> bool) -> Result<()> {
        let (present, mut needed) = (self.files()?, BTreeSet::new());
        for (head, hash) in heads(&present) {
            match is_obsolete(&hash) {
                true => self.cluster.remove(head)?,
                false => needed.extend(self.files_of(head, &hash, &present)?),
            }
        }
        let mut leftovers = present.difference(&needed);
        leftovers.try_for_each(|path| self.cluster.remove(path))
    }

    /// The hashes of all revisions.
    pub(crate) fn hashes(&self) -> Result<BTreeSet<String>> {
        Ok(heads(&self.files()?).map(|(_, hash)| hash).collect())
    }

    fn files(&self) -> Result<BTreeSet<Vec<u8>>> {
        let mut files = BTreeSet::new();
        for directory in self.paths.directories() {
            files.extend(self.cluster.list(&directory)?);
        }
        Ok(files)
    }

    /// A head, and the files that belong to it.
    fn files_of(
        &self,
        head: &[u8],
        hash: &str,
        present: &BTreeSet<Vec<u8>>,
    ) -> Result<Vec<Vec<u8>>> {
        if head == self.paths.index(hash) {
            let mut files = self.paths.chunks(&self.cluster.read(head)?);
            files.push(head.to_vec());
            return Ok(files);
        }
        let pieces = (0..).map(|number| self.paths.piece(hash, number));
        Ok(pieces.take_while(|it| present.contains(it)).collect())
    }
}

/// The heads among these files, each with the hash of its revision.
fn heads(files: &BTreeSet<Vec<u8>>) -> impl Iterator<Item = (&[u8], String)> {
    files.iter().filter_map(|path| {
        let name = printable(split(path).1);
        let hash = name.strip_suffix(INDEX).or(name.strip_suffix(".00"))?;
        Some((&path[..], hash.to_owned()))
    })
}
