//! The state of one path: `f` or `d` and a stamp of 16 hex digits, or `-`; the path; a NUL. A NUL alone
//! ends a batch.

use pmxcfs_core::memdb::TreeEntry;

/// Length of a stamp.
const DIGITS: usize = 16;

/// What is at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct State {
    pub(super) is_dir: bool,
    /// Differs after each change, and is the same after a restart.
    stamp: u64,
}

impl State {
    /// The state of an entry of the tree.
    pub fn new(entry: &TreeEntry) -> Self {
        let stamp = entry.digest().first_chunk().copied().unwrap_or_default();
        Self {
            is_dir: entry.is_dir(),
            stamp: u64::from_be_bytes(stamp),
        }
    }
}

/// Encodes a record with its NUL. Without a state, nothing is at the path.
pub fn encode(path: &[u8], state: Option<State>) -> Vec<u8> {
    let head = state.map_or_else(
        || "-".to_owned(),
        |State { is_dir, stamp }| format!("{}{stamp:0DIGITS$x}", if is_dir { 'd' } else { 'f' }),
    );
    [head.as_bytes(), path, b"\0"].concat()
}

/// Decodes a record without its NUL.
pub fn decode(record: &[u8]) -> Option<(&[u8], Option<State>)> {
    let (is_dir, rest) = match record.split_first()? {
        (b'-', path) => return Some((path, None)),
        (b'd', rest) => (true, rest),
        (b'f', rest) => (false, rest),
        _ => return None,
    };
    let (digits, path) = rest.split_at_checked(DIGITS)?;
    let stamp = u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
    Some((path, Some(State { is_dir, stamp })))
}
