//! Makes Corosync reload its configuration without blocking the caller.
//!
//! A reload makes Corosync on every node read that node's file. The requesting node has already
//! applied the change, but others may still be writing their files, and nothing reports when they
//! are done. So a separate thread waits for a short time, merges further requests into the first,
//! and then requests one reload.
//!
//! A node that writes its file later still has the old configuration after that. So each of the
//! others looks some seconds after writing whether its Corosync has missed the reload, and requests
//! another one. It does not if no node runs the new version: either the reload is still to come, or
//! Corosync refuses the file. The nodes look at different times, so that one reload serves all.

use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use pmxcfs_client::corosync;
use pmxcfs_core::group::GroupError;

use crate::group::corosync::{missed_reload, reload_config};

/// Time for the other nodes to write their files.
pub(crate) const DELAY: Duration = Duration::from_secs(1);

/// Time for the reload that another node requests. A random part of [`SPREAD_MS`] is added.
const LOOK_AFTER: Duration = Duration::from_secs(3);

const SPREAD_MS: u64 = 3000;

/// How many further requests restart the delay before a reload happens anyway.
const POSTPONED_MAX: u32 = 5;

/// Attempts while Corosync is busy, one minute in total: it accepts no reload while nodes
/// synchronize, and they may wait half a minute for a quorum device.
const ATTEMPTS: u32 = 600;

/// How long dropping waits for a running reload.
const STOP_LIMIT: Duration = Duration::from_secs(2);

/// What reloads it by hand: a host may have the tools of one daemon only.
const COMMANDS: &str = "'corosync-cfgtool -R' or 'corosync-lite reload'";

/// A request. The greater of two covers both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reload {
    /// Only if Corosync on this node has missed the reload to this version.
    IfMissed(u64),
    /// In any case, shortly.
    Always,
}

/// Performs reloads on a separate thread. Dropping it performs a pending reload immediately, as the
/// change is already applied.
pub(crate) struct Reloader {
    /// `None` when stopping.
    requests: Option<Sender<Reload>>,
    stopped: Receiver<()>,
}

impl Reloader {
    /// A reloader for the local Corosync. Failures are logged.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub(crate) fn spawn() -> std::io::Result<Self> {
        let delay = |wanted| match wanted {
            Reload::Always => DELAY,
            Reload::IfMissed(_) => {
                let random = RandomState::new().hash_one(());
                LOOK_AFTER + Duration::from_millis(random % SPREAD_MS)
            }
        };
        Self::with(delay, perform)
    }

    fn with(
        delay: impl Fn(Reload) -> Duration + Send + 'static,
        reload: impl FnMut(Reload) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (requests, incoming) = mpsc::channel();
        let (alive, stopped) = mpsc::sync_channel(0);
        thread::Builder::new()
            .name("conf-reload".to_owned())
            .spawn(move || {
                run(&incoming, delay, reload);
                drop(alive);
            })?;
        Ok(Self {
            requests: Some(requests),
            stopped,
        })
    }

    /// Requests a reload; returns immediately.
    pub(crate) fn reload(&self, wanted: Reload) {
        if let Some(requests) = &self.requests {
            // Fails only if the thread has panicked.
            requests.send(wanted).unwrap_or_default();
        }
    }
}

impl Drop for Reloader {
    fn drop(&mut self) {
        self.requests = None;
        // If Corosync hangs, the daemon must still be able to stop.
        if self.stopped.recv_timeout(STOP_LIMIT) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("corosync has not answered a reload yet: run {COMMANDS}");
        }
    }
}

impl fmt::Debug for Reloader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloader").finish_non_exhaustive()
    }
}

fn perform(wanted: Reload) {
    let reload = || match wanted {
        Reload::IfMissed(version) if !missed_reload(version)? => Ok(false),
        _ => reload_config().map(|()| true),
    };
    match (retried(reload), wanted) {
        (Ok(true), _) => tracing::info!("corosync has reloaded its configuration"),
        // When it starts again, it reads the new file.
        (Ok(false), _) | (Err(GroupError::Unavailable { .. }), Reload::IfMissed(_)) => {}
        (Err(error), _) => {
            tracing::warn!(
                "cannot reload the configuration of corosync: {error}; see its log and 'pvecm status', and try \
                 again with {COMMANDS}"
            );
        }
    }
}

/// Retries while Corosync is busy or restarts: the others may need the reload.
fn retried<T>(mut reload: impl FnMut() -> Result<T, GroupError>) -> Result<T, GroupError> {
    for _ in 1..ATTEMPTS {
        match reload() {
            Err(GroupError::Busy { .. } | GroupError::Unavailable { .. }) => corosync::pause(),
            result => return result,
        }
    }
    reload()
}

fn run(
    incoming: &Receiver<Reload>,
    delay: impl Fn(Reload) -> Duration,
    mut reload: impl FnMut(Reload),
) {
    while let Ok(mut wanted) = incoming.recv() {
        let mut postponed = 0;
        while postponed < POSTPONED_MAX
            && let Ok(next) = incoming.recv_timeout(delay(wanted))
        {
            // The other nodes need the whole delay after the first change of this one.
            let is_first = next == Reload::Always && wanted != Reload::Always;
            postponed = if is_first { 0 } else { postponed + 1 };
            wanted = wanted.max(next);
        }
        reload(wanted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(3600);
    const SOON: Duration = Duration::from_secs(10);

    fn reloader(delay: Duration) -> (Reloader, Receiver<Reload>) {
        let (done, reloads) = mpsc::sync_channel(16);
        let reload = move |wanted| done.send(wanted).unwrap();
        (Reloader::with(move |_| delay, reload).unwrap(), reloads)
    }

    #[test]
    fn reload_runs_after_delay() {
        let (reloader, reloads) = reloader(Duration::from_millis(5));
        reloader.reload(Reload::Always);
        reloads.recv_timeout(SOON).unwrap();
        reloader.reload(Reload::Always);
        reloads.recv_timeout(SOON).unwrap();
        drop(reloader);
        assert!(reloads.recv().is_err(), "one reload a request");
    }

    #[test]
    fn requests_within_delay_are_merged() {
        let (reloader, reloads) = reloader(LONG);
        reloader.reload(Reload::IfMissed(8));
        reloader.reload(Reload::Always);
        reloader.reload(Reload::IfMissed(9));
        drop(reloader);
        assert_eq!(reloads.iter().collect::<Vec<_>>(), [Reload::Always]);
    }

    #[test]
    fn busy_daemon_is_asked_again() {
        let mut answers = [
            Ok(()),
            Err(GroupError::Busy { call: "reload" }),
            Err(GroupError::Busy { call: "reload" }),
        ]
        .into_iter()
        .rev();
        assert_eq!(retried(|| answers.next().unwrap()), Ok(()));
        assert_eq!(answers.next(), None);
        let refused = GroupError::NoQuorumProvider;
        assert_eq!(
            retried(|| Err::<(), _>(refused.clone())),
            Err(refused.clone())
        );
    }

    #[test]
    fn stop_skips_delay_and_reload() {
        let (reloader, reloads) = reloader(LONG);
        drop(reloader);
        assert_eq!(reloads.iter().count(), 0);
    }

    #[test]
    fn endless_requests_do_not_postpone_reload() {
        let (requests, incoming) = mpsc::channel();
        (0..=POSTPONED_MAX).for_each(|_| requests.send(Reload::Always).unwrap());
        let (done, reloads) = mpsc::sync_channel(16);
        let reload = move |wanted| done.send(wanted).unwrap();
        let thread = thread::spawn(move || run(&incoming, |_| LONG, reload));
        reloads.recv_timeout(SOON).unwrap();
        drop(requests);
        thread.join().unwrap();
    }
}
