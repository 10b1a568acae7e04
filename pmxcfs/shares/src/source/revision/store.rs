//! The revisions of a share in the tree: `priv/pmxcfs-revisions/NAME/HASH.00`, `HASH.01` and so on are the pieces of an
//! archive. Only the holder of the share's lock changes them.
//!
//! Invariant: the first piece of a revision is written last and removed first, so without it the others are leftovers.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use corosync_os::text::hex;
use pmxcfs_core::{
    layout::REVISIONS,
    memdb::{MAX_FILE_SIZE, join, printable, split},
};
use sha2::{Digest as _, Sha256};

use super::{
    Revision, Salt,
    archive::{pack, unpack},
};
use crate::{
    cluster::Cluster,
    records::pointer::{Pointer, short},
};

const PIECE: usize = MAX_FILE_SIZE as usize;

/// A revision that is ready to be stored.
pub(crate) struct Packed {
    pub(crate) hash: String,
    pub(crate) bytes: Vec<u8>,
}

impl Packed {
    /// With the salt of the last revision, the same files get the same hash.
    pub(crate) fn new(revision: &Revision, salt: Option<Salt>) -> Result<Self> {
        let bytes = pack(revision, salt.map_or_else(new_salt, Ok)?)?;
        let hash = hex(&Sha256::digest(&bytes));
        Ok(Self { hash, bytes })
    }
}

fn new_salt() -> Result<Salt> {
    let mut random = [0; size_of::<Salt>()];
    getrandom::fill(&mut random).map_err(|error| anyhow!("no random numbers: {error}"))?;
    Ok(Salt::from_le_bytes(random))
}

pub(crate) struct Stored {
    pub(crate) hash: String,
    /// In bytes.
    pub(crate) size: u64,
}

/// The shares that have revisions.
pub(crate) fn shares_with_revisions(cluster: &dyn Cluster) -> Result<Vec<String>> {
    let names = cluster
        .list(REVISIONS.as_bytes())?
        .into_iter()
        .map(|path| printable(split(&path).1));
    // The others are lists of deploys.
    Ok(names.filter(|name| !name.contains('+')).collect())
}

pub(crate) struct Store<'a> {
    cluster: &'a dyn Cluster,
    directory: Vec<u8>,
}

impl<'a> Store<'a> {
    pub(crate) fn new(cluster: &'a dyn Cluster, name: &str) -> Self {
        let directory = join(REVISIONS.as_bytes(), name.as_bytes());
        Self { cluster, directory }
    }

    fn piece(&self, hash: &str, number: usize) -> Vec<u8> {
        join(&self.directory, format!("{hash}.{number:02}").as_bytes())
    }

    fn pieces(&self, pointer: &Pointer) -> impl Iterator<Item = Vec<u8>> {
        (0..pointer.size.div_ceil(PIECE)).map(|number| self.piece(&pointer.revision, number))
    }

    /// Fails if a piece is missing. This reads none of them.
    pub(crate) fn check_present(&self, pointer: &Pointer) -> Result<()> {
        let present = self.cluster.list(&self.directory)?;
        ensure!(
            self.pieces(pointer).all(|piece| present.contains(&piece)),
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
        for piece in self.pieces(pointer) {
            bytes.extend(self.cluster.read(&piece)?);
        }
        let is_whole = hex(&Sha256::digest(&bytes)) == pointer.revision;
        let mut unpacked = is_whole.then(|| unpack(&bytes)).transpose();
        if let Ok(Some((revision, _))) = &mut unpacked {
            revision.drop_excluded();
        }
        unpacked.with_context(|| format!("cannot read revision {}", short(&pointer.revision)))
    }

    /// Stores a revision as the newest one. Its pieces are replaced as a whole, since a node may be reading them.
    pub(crate) fn save(&self, packed: &Packed) -> Result<()> {
        let new = join(&self.directory, b"new.tmp.0");
        // A leftover would pass its age on to the revision.
        self.cluster.remove(&new)?;
        let mut pieces = packed.bytes.chunks(PIECE).enumerate().rev();
        let saved = pieces.try_for_each(|(number, piece)| {
            self.cluster.write(&new, piece.to_vec())?;
            self.cluster.rename(&new, &self.piece(&packed.hash, number))
        });
        if saved.is_err() {
            // The tree may be full. If this fails too, the next deploy removes them.
            self.remove_leftovers().ok();
        }
        saved.with_context(|| format!("cannot store revision {}", short(&packed.hash)))
    }

    pub(crate) fn remove_leftovers(&self) -> Result<()> {
        let mut stored = self.stored()?;
        stored.retain(|hash, pieces| !pieces.contains(&self.piece(hash, 0)));
        stored.values().try_for_each(|pieces| self.remove(pieces))
    }

    /// Removes all revisions of the share.
    pub(crate) fn clear(&self) -> Result<()> {
        self.remove(&self.cluster.list(&self.directory)?)?;
        self.cluster.remove(&self.directory)
    }

    /// The revisions that have all their pieces, the newest first.
    pub(crate) fn revisions(&self) -> Result<Vec<Stored>> {
        let mut found = Vec::new();
        for (hash, pieces) in self.stored()? {
            if let Some(last) = pieces.last().filter(|_| pieces[0] == self.piece(&hash, 0)) {
                let size = ((pieces.len() - 1) * PIECE) as u64 + self.cluster.size(last)?;
                found.push((
                    self.cluster.version_after_creation(&pieces[0])?,
                    Stored { hash, size },
                ));
            }
        }
        found.sort_by_key(|(stored_at, _)| Reverse(*stored_at));
        Ok(found.into_iter().map(|(_, stored)| stored).collect())
    }

    /// Removes the revisions whose hashes `is_obsolete` selects.
    pub(crate) fn remove_if(&self, is_obsolete: impl Fn(&str) -> bool) -> Result<()> {
        let stored = self.stored()?;
        let mut obsolete = stored.iter().filter(|(hash, _)| is_obsolete(hash));
        obsolete.try_for_each(|(_, pieces)| self.remove(pieces))
    }

    /// The hashes of all revisions, whole or not.
    pub(crate) fn hashes(&self) -> Result<BTreeSet<String>> {
        Ok(self.stored()?.into_keys().collect())
    }

    /// The pieces of each revision in their order, by its hash.
    fn stored(&self) -> Result<BTreeMap<String, Vec<Vec<u8>>>> {
        let (mut paths, mut stored) = (
            self.cluster.list(&self.directory)?,
            BTreeMap::<_, Vec<_>>::new(),
        );
        paths.sort();
        for path in paths {
            let name = printable(split(&path).1);
            let hash = name.split('.').next().unwrap_or_default();
            stored.entry(hash.to_owned()).or_default().push(path);
        }
        Ok(stored)
    }

    fn remove(&self, pieces: &[Vec<u8>]) -> Result<()> {
        pieces
            .iter()
            .try_for_each(|piece| self.cluster.remove(piece))
    }
}
