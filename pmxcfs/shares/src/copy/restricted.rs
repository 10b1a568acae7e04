//! Applies a stricter access rule to the copy at once, also while the watch waits for a lock or for its service.

use std::{
    fs::File,
    ops::Deref,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result};
use pmxcfs_client::{clock, watch};

use super::LocalCopy;
use crate::{files::access::Limit, say};

/// A group can appear on the host without any event in the mount.
const POLL: Duration = Duration::from_secs(30);
/// The pause before another look, after a change or an error.
const SOON: Duration = Duration::from_secs(2);

/// A copy that a second thread keeps within the access rule.
#[derive(Clone, Debug)]
pub(crate) struct RestrictedCopy {
    copy: LocalCopy,
    is_loosened: Arc<AtomicBool>,
    /// Set when another thread has found edits, which the watch may not have reported yet.
    pub(crate) has_new_edits: Arc<AtomicBool>,
}

impl RestrictedCopy {
    pub(crate) fn new(copy: LocalCopy) -> Self {
        Self {
            copy,
            is_loosened: Arc::default(),
            has_new_edits: Arc::default(),
        }
    }

    /// Keeps that thread, and the other watches of this host, from the copy.
    pub(crate) fn lock(&self) -> Result<Locked<'_>> {
        let file = self.copy.versions.state_file()?;
        file.lock()?;
        Ok(Locked {
            copy: &self.copy,
            _file: file,
        })
    }

    /// For questions that need no lock, since they look at one name.
    pub(crate) fn peek(&self) -> &LocalCopy {
        &self.copy
    }

    /// Whether the rule has begun to allow more since the last call. The copy gets that only in a turn.
    pub(crate) fn take_loosened(&self) -> bool {
        self.is_loosened.swap(false, Ordering::Relaxed)
    }

    /// Like [`Self::take_loosened`], but leaves the answer for that call.
    pub(crate) fn is_loosened(&self) -> bool {
        self.is_loosened.load(Ordering::Relaxed)
    }

    /// Applies the present rule of the directory `shared`, and starts the thread.
    pub(crate) fn start(&self, shared: PathBuf, runtime_dir: &Path) -> Result<()> {
        let rules = [pmxcfs_core::layout::RULES.as_bytes().to_vec()];
        let (mut changes, _) = watch::connect(runtime_dir, &rules)?;
        let (restricted, mut applied) = (self.clone(), None);
        restricted.follow(&shared, &mut applied)?;
        let run = move || {
            let mut wait = SOON;
            loop {
                let (events, _) = watch::burst(&mut changes, Some(wait));
                wait = if events.is_empty() && changes.is_connected() {
                    POLL
                } else {
                    SOON
                };
                if let Err(error) = restricted.follow(&shared, &mut applied) {
                    say(&format!("{error:#}"));
                    clock::pause(SOON);
                    wait = Duration::ZERO;
                }
            }
        };
        let thread = thread::Builder::new().name("access".to_owned());
        thread.spawn(run).map(drop).context("cannot start a thread")
    }

    fn follow(&self, shared: &Path, applied: &mut Option<Limit>) -> Result<()> {
        // Without the mount or the directory, the last rule stays.
        let Some(limit) = Limit::read(shared)
            .ok()
            .filter(|limit| Some(*limit) != *applied)
        else {
            return Ok(());
        };
        self.lock()?.restrict(limit)?;
        if applied
            .replace(limit)
            .is_some_and(|before| limit.allows_more_than(before))
        {
            self.is_loosened.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

pub(crate) struct Locked<'a> {
    copy: &'a LocalCopy,
    _file: File,
}

impl Deref for Locked<'_> {
    type Target = LocalCopy;

    fn deref(&self) -> &LocalCopy {
        self.copy
    }
}
