//! Requests that wait for a [held](crate::dcdb::held) change, while the other clients are served.

use std::{
    collections::BTreeMap,
    io,
    os::fd::{AsFd, BorrowedFd},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use corosync_client::qb::{ConnectionId, Request};
use corosync_os::locks::Unpoisoned as _;
use nix::sys::eventfd::{EfdFlags, EventFd};

use super::answer::is_affected;
use crate::{dcdb::held::Readers, metrics::METRICS};

/// Clients wait for each answer before they ask again. One that does not may have so many requests waiting.
const QUEUED_MAX: usize = 64;

/// Wakes the thread of the service.
#[derive(Debug)]
pub(super) struct Alarm {
    event: EventFd,
    is_stopping: AtomicBool,
    /// The connections whose first request may go on.
    ready: Mutex<Vec<ConnectionId>>,
}

impl Alarm {
    pub(super) fn stop(&self) -> nix::Result<()> {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.event.write(1).map(drop)
    }

    /// Turns the alarm off, and returns whether the service is to stop.
    pub(super) fn take(&self) -> bool {
        // This fails only if it is off already.
        self.event.read().unwrap_or_default();
        self.is_stopping.load(Ordering::SeqCst)
    }

    fn resume(&self, connection: ConnectionId) {
        self.ready.lock().unpoisoned().push(connection);
        if let Err(error) = self.event.write(1) {
            tracing::error!("cannot wake the service for local clients: {error}");
        }
    }
}

impl AsFd for Alarm {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }
}

/// What becomes of a request.
pub(super) enum Admission {
    Now(Request),
    Later,
    /// Its client has too many others waiting.
    Never,
}

pub(super) struct Waiting {
    readers: Option<Arc<dyn Readers>>,
    alarm: Arc<Alarm>,
    /// The first request of each connection waits for a change, and the others for the first.
    queues: BTreeMap<ConnectionId, Vec<Request>>,
}

impl Waiting {
    pub(super) fn new(readers: Option<Arc<dyn Readers>>) -> io::Result<Self> {
        let alarm = Alarm {
            event: EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?,
            is_stopping: AtomicBool::new(false),
            ready: Mutex::default(),
        };
        Ok(Self {
            readers,
            alarm: Arc::new(alarm),
            queues: BTreeMap::new(),
        })
    }

    pub(super) fn alarm(&self) -> Arc<Alarm> {
        Arc::clone(&self.alarm)
    }

    pub(super) fn admit(&mut self, connection: ConnectionId, request: Request) -> Admission {
        if let Some(queue) = self.queues.get_mut(&connection) {
            if queue.len() >= QUEUED_MAX {
                return Admission::Never;
            }
            queue.push(request);
            return Admission::Later;
        }
        let Some(held) = self.readers.as_deref().map(Readers::held) else {
            return Admission::Now(request);
        };
        let Some(awaited) =
            held.awaited(|change| is_affected(request.id, &request.message, change))
        else {
            return Admission::Now(request);
        };
        METRICS.held_requests.count();
        self.queues.insert(connection, vec![request]);
        let alarm = self.alarm();
        held.wait(awaited, Box::new(move || alarm.resume(connection)));
        Admission::Later
    }

    /// The queues whose first request may be answered. The others have yet to be admitted.
    pub(super) fn take_ready(&mut self) -> Vec<(ConnectionId, Vec<Request>)> {
        let ready = std::mem::take(&mut *self.alarm.ready.lock().unpoisoned());
        let take = |connection| self.queues.remove_entry(&connection);
        ready.into_iter().filter_map(take).collect()
    }

    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.queues.remove(&connection);
    }
}
