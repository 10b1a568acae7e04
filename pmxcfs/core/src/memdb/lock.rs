//! Locks: directories in `priv/lock`, and their age as seen by this node.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{entry::Digest, op::LockEffect, tree::Tree};
use crate::layout::LOCKS;

/// A lock that was not refreshed for more than this many whole seconds may be released.
pub const LOCK_LIFETIME_SECS: u64 = 120;

/// Name of a lock, if the path is exactly `priv/lock/NAME`.
#[must_use]
pub(crate) fn lock_name(path: &[u8]) -> Option<&[u8]> {
    let (dir, name) = super::path::split(path);
    (dir == LOCKS.as_bytes() && !name.is_empty()).then_some(name)
}

/// Whether the path is anywhere below `priv/lock/`.
#[must_use]
pub fn is_lock_path(path: &[u8]) -> bool {
    let start = path
        .iter()
        .position(|&byte| byte != b'/')
        .unwrap_or(path.len());
    path[start..]
        .strip_prefix(LOCKS.as_bytes())
        .is_some_and(|rest| matches!(rest, [b'/', _, ..]))
}

#[derive(Clone, Debug)]
struct Timer {
    /// Seconds of the caller's clock.
    since: u64,
    checksum: Digest,
}

/// When this node first saw the current state of each lock. Not shared with other nodes.
#[derive(Clone, Debug, Default)]
pub struct LockTable(BTreeMap<Bytes, Timer>);

impl LockTable {
    /// Creates a table for all locks of a tree. `now` is in seconds.
    ///
    /// Timers of `self` continue for unchanged locks.
    #[must_use]
    pub fn rebuilt(&self, tree: &Tree, now: u64) -> Self {
        let Some(dir) = tree.find(LOCKS.as_bytes()) else {
            return Self::default();
        };
        let locks = tree.children(dir.inode).into_iter().flatten();
        let timers = locks.filter_map(|(name, inode)| {
            let entry = tree.get(*inode).filter(|entry| entry.is_dir())?;
            let path = Bytes::from(super::path::join(LOCKS.as_bytes(), name));
            let checksum = entry.lock_checksum();
            let known = self.0.get(&path).filter(|timer| timer.checksum == checksum);
            let timer = known.cloned().unwrap_or(Timer {
                since: now,
                checksum,
            });
            Some((path, timer))
        });
        Self(timers.collect())
    }

    /// Updates the timers after a change of the tree.
    pub fn follow(&mut self, effect: &LockEffect, now: u64) {
        match effect {
            LockEffect::Started(path, checksum) => {
                self.0.insert(
                    path.clone(),
                    Timer {
                        since: now,
                        checksum: *checksum,
                    },
                );
            }
            LockEffect::Ended(path) => {
                self.0.remove(path);
            }
        }
    }

    /// Whether the lock in that state is old enough to be released.
    ///
    /// A lock that has no timer or has changed starts a new timer and has not expired.
    pub fn expired(&mut self, path: &Bytes, checksum: &Digest, now: u64) -> bool {
        match self.0.get_mut(path) {
            Some(timer) if timer.checksum == *checksum => {
                now.saturating_sub(timer.since) > LOCK_LIFETIME_SECS
            }
            _ => {
                self.0.insert(
                    path.clone(),
                    Timer {
                        since: now,
                        checksum: *checksum,
                    },
                );
                false
            }
        }
    }
}
