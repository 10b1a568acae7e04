//! The status group as other threads use it: texts of virtual files, the cluster log, status keys.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;
use nix::sys::eventfd::EventFd;
use pmxcfs_client::clock;
use pmxcfs_core::{
    dfsm::{Mode, Replicated},
    memdb::Tree,
    status::{LogRequest, Outgoing, SetError, Status, VersionCounters},
    wire::{DecodeError, MemberId},
};

use super::unsent::Unsent;
use crate::rrd::Samples;

/// The status of this node and, in a cluster, of the others.
#[derive(Debug)]
pub(crate) struct StatusService {
    dfsm: Mutex<Replicated<Status>>,
    /// Wakes the cluster thread, which sends; set in cluster mode.
    wake: OnceLock<Arc<EventFd>>,
    quorate: AtomicBool,
    unsent: Mutex<Unsent>,
}

impl StatusService {
    /// Status of a process that started at `start`, in seconds since 1970. `address` is announced to
    /// other nodes.
    #[must_use]
    pub(crate) fn new(start: u32, own: MemberId, node_name: &str, address: Option<&str>) -> Self {
        let status = Status::new(start, own, node_name, address);
        Self {
            dfsm: Mutex::new(Replicated::new(status, own)),
            wake: OnceLock::new(),
            quorate: AtomicBool::new(false),
            unsent: Mutex::default(),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Replicated<Status>> {
        self.dfsm.lock().unpoisoned()
    }

    /// Takes the messages that are to be sent.
    pub(super) fn take_unsent(&self) -> VecDeque<Outgoing> {
        let mut unsent = self.unsent.lock().unpoisoned();
        unsent.take()
    }

    pub(super) fn connect(&self, wake: Arc<EventFd>) {
        drop(self.wake.set(wake));
    }

    pub(crate) fn set_quorate(&self, quorate: bool) {
        self.quorate.store(quorate, Ordering::Relaxed);
    }

    /// Writes to the cluster log of all nodes. Priorities are those of syslog.
    pub(crate) fn log(&self, priority: u8, tag: &str, text: &str) {
        self.log_request(&LogRequest {
            pid: std::process::id(),
            priority,
            ident: b"root",
            tag: tag.as_bytes(),
            text: text.as_bytes(),
        });
    }

    /// Writes an entry of a local process to the cluster log of all nodes.
    pub(crate) fn log_request(&self, request: &LogRequest<'_>) {
        let mut dfsm = self.lock();
        let message = dfsm.app_mut().log(clock::unix_seconds_u32(), request);
        if let Some(message) = message {
            self.send(&dfsm, message);
        }
    }

    /// Sets a status key of this node; an empty value removes it.
    ///
    /// # Errors
    /// If the value is not valid for the key.
    pub(crate) fn set(&self, key: &[u8], value: Bytes) -> Result<(), SetError> {
        let mut dfsm = self.lock();
        let message = dfsm.app_mut().set(age_clock(), key, value)?;
        self.send(&dfsm, message);
        Ok(())
    }

    /// Keeps this node, which has no Proxmox VE, from blocking the features that need every member's version.
    pub(super) fn update_stand_in(&self) {
        let mut dfsm = self.lock();
        if let Some(message) = dfsm.app_mut().update_stand_in(age_clock()) {
            self.send(&dfsm, message);
        }
    }

    /// The value of a status key. `node` is the name of a node, empty for this one.
    #[must_use]
    pub(crate) fn value(&self, node: &[u8], key: &[u8]) -> Option<Bytes> {
        let node = std::str::from_utf8(node).ok()?;
        self.lock().app().value(node, key)
    }

    /// The status keys of this node, for [`StatusService::restore_keys`].
    #[must_use]
    pub(crate) fn saved_keys(&self) -> Bytes {
        self.lock().app().saved_keys()
    }

    /// Sets the status keys that this node had before a restart.
    ///
    /// # Errors
    /// If they cannot be decoded.
    pub(crate) fn restore_keys(&self, saved: Bytes) -> Result<(), DecodeError> {
        self.lock().app_mut().restore_keys(age_clock(), saved)
    }

    /// Leaves a message to the cluster thread: no client waits here for Corosync.
    fn send(&self, dfsm: &Replicated<Status>, message: Outgoing) {
        // The next synchronization sends what is not sent now.
        let Some(wake) = self.wake.get().filter(|_| dfsm.mode() == Mode::Synced) else {
            return;
        };
        self.unsent.lock().unpoisoned().push(message);
        if let Err(error) = wake.write(1) {
            tracing::error!("cannot wake the cluster thread: {error}");
        }
    }

    /// Text of `.version`.
    #[must_use]
    pub(crate) fn version_text(&self, tree: &Tree) -> String {
        let files: Vec<(&str, u32)> = tree.observed().iter().collect();
        let counters = VersionCounters {
            vmlist: tree.guests().version(),
            files: &files,
        };
        self.lock().app().version_text(counters)
    }

    /// Text of `.members`.
    #[must_use]
    pub(crate) fn members_text(&self) -> String {
        self.lock()
            .app()
            .members_text(self.quorate.load(Ordering::Relaxed))
    }

    /// Passes on the RRD lines of all nodes from now on.
    pub(crate) fn archive_rrd(&self, archive: Samples) {
        self.lock().app_mut().archive_rrd(archive);
    }

    /// Text of `.rrd`.
    pub(crate) fn shared_rrd_text(&self) -> Bytes {
        self.lock().app_mut().shared_rrd_text(age_clock())
    }

    /// The newest log entries in the form of `.clusterlog`: `max` of them, 0 for the default number,
    /// and only those of `user`, if given.
    #[must_use]
    pub(crate) fn clusterlog_text(&self, max: usize, user: Option<&[u8]>) -> String {
        self.lock().app().log_text(max, user)
    }
}

/// The clock that determines the age of values.
fn age_clock() -> u32 {
    u32::try_from(clock::steady_seconds()).unwrap_or(u32::MAX)
}
