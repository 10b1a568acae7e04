//! Where the tree has the revisions of a share's deploys. Does no I/O.
//!
//! A revision is an archive, which is named by its hash, and stored in one of two forms:
//!
//! | form | files | made of |
//! |---|---|---|
//! | pieces | `NAME/HASH.00`, `HASH.01` and so on | 1 MiB each |
//! | chunks | `NAME+chunks/HASH.index` | the chunks that it lists, which are next to it, and which revisions have in common |
//!
//! Release 0.1.7 knows only pieces, and deletes all else that it finds among them.

use pmxcfs_core::{layout::REVISIONS, memdb::MAX_FILE_SIZE};

/// The size of all pieces but the last, and of the largest chunk.
pub const PIECE: usize = MAX_FILE_SIZE as usize;
/// Follows the name of the share in that of the directory with its chunks.
pub const CHUNKS: &str = "+chunks";
/// Follows the hash of a revision in the name of its index.
pub const INDEX: &str = ".index";
/// No revision has more parts, whatever a damaged file claims.
const PARTS_MAX: usize = 400;

/// Whether a text is a SHA-256 hash, and so a harmless part of a path.
#[must_use]
pub fn is_hash(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The paths for the share with this name.
#[derive(Clone, Copy, Debug)]
pub struct Paths<'a>(pub &'a str);

impl Paths<'_> {
    /// The directory of the pieces, and that of the chunks.
    #[must_use]
    pub fn directories(self) -> [Vec<u8>; 2] {
        ["", CHUNKS].map(|ending| format!("{REVISIONS}/{}{ending}", self.0).into_bytes())
    }

    /// That of one piece of a revision.
    #[must_use]
    pub fn piece(self, revision: &str, number: usize) -> Vec<u8> {
        format!("{REVISIONS}/{}/{revision}.{number:02}", self.0).into_bytes()
    }

    /// That of the chunk with this hash.
    #[must_use]
    pub fn chunk(self, hash: &str) -> Vec<u8> {
        format!("{REVISIONS}/{}{CHUNKS}/{hash}", self.0).into_bytes()
    }

    /// That of the index of a revision.
    #[must_use]
    pub fn index(self, revision: &str) -> Vec<u8> {
        [self.chunk(revision), INDEX.into()].concat()
    }

    /// The chunks that an index lists, one in each line.
    #[must_use]
    pub fn chunks(self, index: &[u8]) -> Vec<Vec<u8>> {
        let text = String::from_utf8_lossy(index);
        let hashes = text.lines().filter(|line| is_hash(line)).take(PARTS_MAX);
        hashes.map(|hash| self.chunk(hash)).collect()
    }

    /// The files that make the archive of a revision, in their order. `index` is empty if it has none.
    #[must_use]
    pub fn parts(self, revision: &str, size: usize, index: &[u8]) -> Vec<Vec<u8>> {
        if !index.is_empty() {
            return self.chunks(index);
        }
        let numbers = 0..size.div_ceil(PIECE).min(PARTS_MAX);
        numbers.map(|number| self.piece(revision, number)).collect()
    }
}
