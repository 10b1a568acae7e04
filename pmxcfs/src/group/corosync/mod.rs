//! [`Group`] over the services of this host's messaging daemon, corosync-lite or Corosync.
//!
//! Being connected means a connection to the quorum service, two to the configuration map for the
//! node list and the tally, and one for each joined group. A connection that left its group cannot join again, so
//! each join makes a new one.
//!
//! Threads: [`CorosyncGroup`] belongs to the cluster thread. Senders run anywhere, see `slots.rs`.

use std::fmt;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use corosync_client::client::cpg;
use corosync_os::readiness::{Ready, wait_ready};
use pmxcfs_client::corosync::RESPONSE_TIMEOUT;
use pmxcfs_core::group::{Group, GroupError, GroupEvent, GroupName, MemberId, Sender};

use self::link::{Link, Lost};
pub(crate) use self::requests::{PeerAddresses, link_addresses};
pub use self::requests::{missed_reload, reload_config};
use self::slots::{Slot, Slots};

mod forced;
mod link;
mod pauses;
mod requests;
mod slots;
mod tally;

/// Group messaging through the local Corosync.
pub struct CorosyncGroup {
    slots: Arc<Slots>,
    link: Option<Link>,
    /// Events to return from the next wait, before any others.
    pending: Vec<GroupEvent>,
}

impl CorosyncGroup {
    /// Creates an unconnected instance.
    #[must_use]
    pub fn new() -> Self {
        Self {
            slots: Arc::new(Slots::new()),
            link: None,
            pending: Vec::new(),
        }
    }
}

impl Default for CorosyncGroup {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for CorosyncGroup {
    /// Senders may outlive this value: their handles are closed here.
    fn drop(&mut self) {
        self.disconnect();
    }
}

impl fmt::Debug for CorosyncGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CorosyncGroup")
            .field("local_node_id", &self.local_node_id())
            .finish_non_exhaustive()
    }
}

impl Group for CorosyncGroup {
    fn connect(&mut self) -> Result<(), GroupError> {
        if self.link.is_some() {
            return Ok(());
        }
        let (link, tally) = Link::open()?;
        self.pending = vec![GroupEvent::NodeList(link.nodes.clone())];
        self.pending.extend(tally.map(GroupEvent::Tally));
        self.link = Some(link);
        for group in GroupName::ALL {
            self.slots.set(group, Slot::NotMember);
        }
        Ok(())
    }

    fn is_connected(&self) -> bool {
        self.link.is_some()
    }

    fn local_node_id(&self) -> Option<u32> {
        self.link.as_ref().map(|link| link.local)
    }

    fn is_quorum_forced(&self) -> bool {
        self.link.as_ref().is_none_or(|link| link.votes.is_forced)
    }

    fn is_drained(&self) -> bool {
        self.link.as_ref().is_none_or(|link| !link.has_backlog)
    }

    fn unfinished(&self) -> Vec<(MemberId, usize)> {
        let receiver = self.link.iter().flat_map(|link| &link.config);
        let all = receiver.flat_map(cpg::Receiver::unfinished);
        all.map(|((node, pid), len)| (MemberId { node, pid }, len))
            .collect()
    }

    fn is_stalled(&mut self) -> bool {
        // A lost connection is reported by the next wait.
        let is_stalled =
            |link: &mut Link| link.quorum.ping().is_ok_and(|has_answered| !has_answered);
        self.link.as_mut().is_some_and(is_stalled)
    }

    fn token_timeout(&self) -> Duration {
        (self.link.as_ref()).map_or(Duration::ZERO, |link| link.token_timeout)
    }

    fn sender(&self) -> Sender {
        Sender::new(Arc::clone(&self.slots) as _)
    }

    fn join(&mut self, group: GroupName) -> Result<(), GroupError> {
        let Some(link) = &mut self.link else {
            let reason = "not connected".to_owned();
            return Err(GroupError::Unavailable {
                call: "cpg_join",
                reason,
            });
        };
        let member = link.member(group);
        if member.is_some() {
            return Err(GroupError::AlreadyJoined(group));
        }
        let (sender, receiver) = cpg::join(group.wire_name().as_bytes(), RESPONSE_TIMEOUT)?;
        *member = Some(receiver);
        self.slots.set(group, Slot::Joined(sender));
        Ok(())
    }

    fn leave(&mut self, group: GroupName) {
        let Some(link) = &mut self.link else { return };
        let receiver = link.member(group).take();
        if let Slot::Joined(sender) = self.slots.set(group, Slot::NotMember)
            && let Err(error) = sender.leave()
        {
            // Closing the connection is enough: the others then see a process that died.
            tracing::debug!(%group, %error, "left without a leave message");
        }
        drop(receiver);
    }

    fn disconnect(&mut self) {
        for group in GroupName::ALL {
            self.leave(group);
        }
        self.close();
    }

    fn wait(
        &mut self,
        timeout: Option<Duration>,
        wake: BorrowedFd<'_>,
        events: &mut Vec<GroupEvent>,
    ) -> bool {
        let timeout = if self.pending.is_empty() {
            timeout
        } else {
            Some(Duration::ZERO)
        };
        events.append(&mut self.pending);
        let Some(link) = &mut self.link else {
            return wait_ready(&[wake], timeout).first() != Some(&Ready::No);
        };
        let ready = link.poll(timeout, wake);
        if let Err(Lost(reason)) = link.dispatch(&ready, events) {
            self.close();
            events.push(GroupEvent::Disconnected { reason });
        }
        ready.wake
    }
}

impl CorosyncGroup {
    fn close(&mut self) {
        self.pending.clear();
        for group in GroupName::ALL {
            self.slots.set(group, Slot::Disconnected);
        }
        self.link = None;
    }
}
