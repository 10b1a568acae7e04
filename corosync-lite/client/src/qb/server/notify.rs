//! Sends events to clients: writes them to their rings, with a doorbell for each.
//!
//! A doorbell wakes the client, which costs more than the event itself. So doorbells are sent in
//! batches: when the server's owner is about to wait or has other work, or when many are due.

use std::time::Duration;

use nix::sys::epoll::{EpollEvent, EpollFlags};

use super::{INPUT, Server, parts_of};
use crate::qb::connection::CloseReason;
use crate::qb::event::{ConnectionId, SendError};

/// How often to check a slow client's ring if the kernel does not report that it has read
/// something.
const RETRY: Duration = Duration::from_millis(100);
const OUTPUT_EDGE: EpollFlags = EpollFlags::EPOLLOUT.union(EpollFlags::EPOLLET);

impl Server {
    /// Sends an event, or queues it until the client has room. [`Server::ring`] wakes the client.
    ///
    /// # Errors
    /// See [`SendError`]. When a client's unread events reach half of the limit, it can no longer
    /// send requests that may be rejected ([`super::FlowControl::Soft`]); at the limit it is
    /// disconnected.
    pub fn notify(
        &mut self,
        connection: ConnectionId,
        id: i32,
        error: i32,
        body: &[&[u8]],
    ) -> Result<(), SendError> {
        let (open, head) = self.prepare(connection, id, error, body)?;
        if open.left.is_some() {
            return Ok(());
        }
        let parts = parts_of(&head, body);
        let is_first = !open.has_pending_wakeups();
        if let Err(reason) = open.queue_event(&parts) {
            self.end(connection.0, reason);
            return Err(SendError::Closed);
        }
        if open.needs_wakeup() {
            self.flush(connection.0);
        } else if is_first {
            self.ringing.push(connection.0);
        }
        if self.connections.contains_key(&connection.0) {
            return Ok(());
        }
        Err(SendError::Closed)
    }

    /// Wakes the clients that have new events. One that cannot be notified has disconnected, which the
    /// next [`Server::poll_event`] returns.
    pub fn ring(&mut self) {
        while let Some(id) = self.ringing.pop() {
            self.flush(id);
        }
    }

    /// Sends queued events and doorbells. If some remain, asks the kernel to report when the client
    /// reads.
    pub(super) fn flush(&mut self, id: u64) {
        let Some(client) = self.connections.get_mut(&id) else {
            return;
        };
        let done = match client.flush_events() {
            Ok(done) => done,
            Err(reason) => return self.end(id, reason),
        };
        if client.watches_output == done {
            // Edge-triggered: each doorbell that the client reads causes an event, however full the
            // socket is.
            let interest = if done { INPUT } else { INPUT | OUTPUT_EDGE };
            client.watches_output = !done;
            let mut event = EpollEvent::new(interest, id);
            if let Err(error) = self.epoll.modify(&client.stream, &mut event) {
                return self.end(id, CloseReason::Socket(error));
            }
        }
        if !done && self.retry_at.is_none() {
            self.retry_at = self.now.map(|now| now + RETRY);
        }
    }
}
