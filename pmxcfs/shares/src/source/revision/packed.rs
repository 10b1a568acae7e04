//! Makes an archive of a revision, and cuts that into the files that the tree gets. Does no I/O.

use std::iter;

use anyhow::{Result, anyhow};
use corosync_os::text::hex;
use pmxcfs_client::revisions::{PIECE, Paths};
use sha2::{Digest as _, Sha256};

use super::{
    Revision, Salt,
    archive::{BLOCK, pack},
};

const CHUNK_MIN: usize = 64 << 10;
/// After that size, one in so many blocks ends a chunk. Each chunk costs a change of the tree and a read in each turn, and
/// each of its bytes is stored again if one of them changes.
const BLOCKS_PER_END: u32 = 512;

/// How a revision is stored; see [`pmxcfs_client::revisions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Pieces,
    /// Unless it fits into one piece.
    Chunks,
}

/// A revision that is ready to be stored.
pub(crate) struct Packed {
    pub(crate) hash: String,
    /// That of the archive, in bytes.
    pub(crate) size: usize,
    /// The path and content of the index or the first piece.
    pub(super) head: (Vec<u8>, Vec<u8>),
    /// Those of the chunks or the other pieces.
    pub(super) rest: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Packed {
    /// With the salt of the last revision of the share `name`, the same files get the same hash, in either form.
    pub(crate) fn new(
        name: &str,
        revision: &Revision,
        salt: Option<Salt>,
        form: Form,
    ) -> Result<Self> {
        let bytes = pack(revision, salt.map_or_else(new_salt, Ok)?)?;
        let (paths, hash) = (Paths(name), hash_of(&bytes));
        let mut rest = Vec::new();
        let head = if form == Form::Pieces || bytes.len() <= PIECE {
            let pieces = bytes.chunks(PIECE).enumerate();
            rest.extend(pieces.map(|(number, it)| (paths.piece(&hash, number), it.to_vec())));
            rest.remove(0)
        } else {
            let mut index = String::new();
            for chunk in chunks(&bytes) {
                let hash = hash_of(chunk);
                rest.push((paths.chunk(&hash), chunk.to_vec()));
                index.extend([&hash, "\n"]);
            }
            (paths.index(&hash), index.into())
        };
        Ok(Self {
            hash,
            size: bytes.len(),
            head,
            rest,
        })
    }

    /// The path and size of each file.
    pub(crate) fn files(&self) -> impl Iterator<Item = (Vec<u8>, u64)> {
        let files = iter::once(&self.head).chain(&self.rest);
        files.map(|(path, data)| (path.clone(), data.len() as u64))
    }
}

pub(crate) fn hash_of(bytes: &[u8]) -> String {
    hex(&Sha256::digest(bytes))
}

fn new_salt() -> Result<Salt> {
    let mut random = [0; size_of::<Salt>()];
    getrandom::fill(&mut random).map_err(|error| anyhow!("no random numbers: {error}"))?;
    Ok(Salt::from_le_bytes(random))
}

/// The content of a block says whether a chunk ends with it. A file that grows moves the later ones by whole blocks, so
/// their chunks stay the same.
fn chunks(mut archive: &[u8]) -> impl Iterator<Item = &[u8]> {
    iter::from_fn(move || {
        let limit = archive.len().min(PIECE);
        let end = (CHUNK_MIN..limit).step_by(BLOCK).find(|end| {
            crc32fast::hash(&archive[end - BLOCK..*end]).is_multiple_of(BLOCKS_PER_END)
        });
        let chunk = archive.split_off(..end.unwrap_or(limit))?;
        (!chunk.is_empty()).then_some(chunk)
    })
}
