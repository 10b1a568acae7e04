//! Counts the daemons that have died in a row, right after their start.
//!
//! Each one that joins the cluster makes all writers wait for two synchronizations, so in a restart loop
//! the next one waits before it joins. The count is in the runtime directory, and does not outlast a boot.

use std::{fs, io, path::PathBuf, time::Instant};

use pmxcfs_core::timing::{SETTLED, start_pause};

/// Name of the file in the runtime directory.
pub(super) const STARTS_FILE: &str = "starts";

/// A start that counts as failed until it is [forgotten](Self::forget).
#[derive(Debug)]
pub(super) struct Start {
    path: PathBuf,
    at: Instant,
    /// How many daemons have died before this one.
    failed: usize,
}

impl Start {
    pub(super) fn count(path: PathBuf, now: Instant) -> Self {
        let text = fs::read_to_string(&path).unwrap_or_default();
        let failed: usize = text.trim().parse().unwrap_or(0);
        if let Err(error) = fs::write(&path, format!("{}\n", failed.saturating_add(1))) {
            tracing::warn!("cannot write '{}': {error}", path.display());
        }
        let start = Self {
            path,
            at: now,
            failed,
        };
        if start.join_at() > now {
            tracing::warn!(
                "the last {failed} daemons died right after their start; this one waits {} s before \
                 it joins the cluster",
                (start.join_at() - now).as_secs()
            );
        }
        start
    }

    pub(super) fn join_at(&self) -> Instant {
        self.at + start_pause(self.failed)
    }

    pub(super) fn has_settled(&self, now: Instant) -> bool {
        now >= self.join_at() + SETTLED
    }

    /// This daemon has settled, or stops in good order.
    pub(super) fn forget(self) {
        if let Err(error) = fs::remove_file(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!("cannot remove '{}': {error}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_until_a_daemon_lasts() {
        let (dir, now) = (
            tempfile::tempdir().unwrap(),
            pmxcfs_client::clock::monotonic(),
        );
        let start = || Start::count(dir.path().join(STARTS_FILE), now);
        let pause = || (start().join_at() - now).as_secs();
        assert_eq!([(); 7].map(|()| pause()), [0, 0, 0, 1, 2, 4, 4]);
        let last = start();
        assert!(!last.has_settled(now + SETTLED) && last.has_settled(now + 2 * SETTLED));
        last.forget();
        assert_eq!(pause(), 0);
    }
}
