//! Service `cpg`: membership in one process group.
//!
//! Messages longer than the service accepts are sent in fragments and reassembled, as in Corosync's
//! own library. A message with a missing fragment is dropped on all members.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use bytes::Bytes;

use super::{Connection, Error, PAUSE, accepted, because};
use crate::qb::client::{Caller, ClientError, Listener};
use crate::service::Status;
use crate::service::cpg::{self, Address, Group, MESSAGE_MAX, NAME, Part, Request, Response};

/// Agreed delivery.
const AGREED: u32 = 2;
/// Asks for the current ring after the join. Later ones are always announced.
const WITH_RING: u32 = 1;
/// A new ring gets the highest sequence number that one of its nodes has had, plus this.
const RING_STEP: u64 = 4;
/// Attempts to send one fragment, over one second in total.
const ATTEMPTS: u32 = 100;

/// An event in the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message to the group, this process's own ones included.
    Deliver {
        /// Node of the sender.
        nodeid: u32,
        /// Process of the sender.
        pid: u32,
        /// The whole message.
        data: Bytes,
    },
    /// The membership changed.
    Confchg {
        /// Members from this event on.
        members: Vec<Address>,
        /// Former members.
        left: Vec<Address>,
        /// New members.
        joined: Vec<Address>,
    },
}

/// The sending half of a membership.
#[derive(Debug)]
pub struct Sender {
    group: Group,
    caller: Caller,
    timeout: Duration,
}

/// The receiving half of a membership.
#[derive(Debug)]
pub struct Receiver {
    listener: Listener,
    unfinished: Assembly,
    rings: Rings,
}

/// Joins a group. This process is a member from the [`Event::Confchg`] that lists it until both halves
/// are dropped.
///
/// # Errors
/// See [`Error`]. Busy while an earlier leave of this process is still being delivered.
pub fn join(group: &[u8], timeout: Duration) -> Result<(Sender, Receiver), Error> {
    let mut connection = Connection::open(NAME, timeout)?;
    let group = Group::new(group).map_err(because(NAME))?;
    let request = Request::Join {
        group: group.clone(),
        pid: std::process::id(),
        flags: WITH_RING,
    };
    match connection.call(&request.encode(), Response::decode)? {
        Response::Join(status) => connection.done(status)?,
        _ => return Err(connection.unexpected()),
    }
    let sender = Sender {
        group,
        caller: connection.caller,
        timeout,
    };
    let receiver = Receiver {
        listener: connection.listener,
        unfinished: Assembly::default(),
        rings: Rings::default(),
    };
    Ok((sender, receiver))
}

/// Id of this node, as members are listed with it.
///
/// # Errors
/// See [`Error`].
pub fn local_node(timeout: Duration) -> Result<u32, Error> {
    let mut connection = Connection::open(NAME, timeout)?;
    match connection.call(&Request::LocalNode.encode(), Response::decode)? {
        Response::LocalNode(id) => Ok(id),
        _ => Err(connection.unexpected()),
    }
}

impl Sender {
    /// Sends a message to all members, this process included.
    ///
    /// # Errors
    /// See [`Error`]. Busy while queues are full or the membership is changing; the members then receive
    /// nothing, or fragments that they drop.
    pub fn mcast(&mut self, message: &[u8]) -> Result<(), Error> {
        if message.len() > MESSAGE_MAX {
            return self.mcast_parts(message);
        }
        let head = cpg::mcast_head(AGREED, message.len());
        let sent = self.caller.send(&[&head, message]);
        sent.map_err(because(NAME))
    }

    /// Leaves the group.
    ///
    /// # Errors
    /// See [`Error`]. The others then see a process that died, as soon as both halves are dropped.
    pub fn leave(mut self) -> Result<(), Error> {
        // Corosync reads no request while it holds back messages, as for the 30 s in which it waits for a QDevice.
        if self.caller.is_held_back().map_err(because(NAME))? {
            return accepted(NAME, Status::TRY_AGAIN);
        }
        let request = Request::Leave {
            group: self.group.clone(),
            pid: std::process::id(),
        };
        match self.ask(&[&request.encode()])? {
            Response::Leave(status) => accepted(NAME, status),
            _ => Err(because(NAME)(super::Cause::Unexpected)),
        }
    }

    fn mcast_parts(&mut self, message: &[u8]) -> Result<(), Error> {
        let too_long = |_| because(NAME)(super::Cause::Refused(Status::TOO_BIG));
        let length = u32::try_from(message.len()).map_err(too_long)?;
        let last = (message.len() - 1) / MESSAGE_MAX;
        for (index, data) in message.chunks(MESSAGE_MAX).enumerate() {
            let part = match index {
                0 => Part::First,
                index if index == last => Part::Last,
                _ => Part::Middle,
            };
            let head = cpg::partial_head(AGREED, length, part, data.len());
            self.send_part(&[&head, data])?;
        }
        Ok(())
    }

    /// Sends one fragment, retrying while the queue is full.
    fn send_part(&mut self, request: &[&[u8]]) -> Result<(), Error> {
        for _ in 0..ATTEMPTS {
            if !self.caller.is_held_back().map_err(because(NAME))? {
                let Response::PartialMcast(status) = self.ask(request)? else {
                    return Err(because(NAME)(super::Cause::Unexpected));
                };
                if status != Status::TRY_AGAIN {
                    return accepted(NAME, status);
                }
            }
            // The daemon does not announce free space.
            if self.caller.is_over_after(PAUSE).map_err(because(NAME))? {
                return Err(because(NAME)(ClientError::Disconnected));
            }
        }
        Err(because(NAME)(ClientError::Busy))
    }

    fn ask(&mut self, request: &[&[u8]]) -> Result<Response, Error> {
        let answer = self.caller.call(request, self.timeout);
        let answer = answer.map_err(because(NAME))?;
        Response::decode(&answer).map_err(because(NAME))
    }
}

impl Receiver {
    /// Returns the next pending event.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn take(&mut self) -> Result<Option<Event>, Error> {
        while let Some(event) = self.listener.take().map_err(because(NAME))? {
            let event = cpg::Event::decode(&Bytes::from(event)).map_err(because(NAME))?;
            if let cpg::Event::TotemConfchg { ring, .. } = &event {
                self.rings.add(ring.seq);
            }
            if let Some(event) = self.unfinished.add(event) {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    /// Whether a ring was announced that does not directly follow the one before it, since the last call and before the
    /// event that [`Self::take`] has last returned.
    ///
    /// Some node has then been in another ring meanwhile. If that one broke before its services had synchronized,
    /// Corosync reports no [`Event::Confchg`], although the members may have received different messages.
    pub fn take_skipped_ring(&mut self) -> bool {
        std::mem::take(&mut self.rings.has_skipped)
    }

    /// The sequence number of the last ring that was announced. A change of members comes before the announcement of its ring.
    #[must_use]
    pub fn last_ring(&self) -> Option<u64> {
        self.rings.last
    }

    /// The node and process IDs of the senders whose messages have arrived in part, and the bytes so far.
    pub fn unfinished(&self) -> impl Iterator<Item = ((u32, u32), usize)> {
        let all = self.unfinished.0.iter();
        all.map(|(from, message)| (*from, message.data.len()))
    }
}

impl AsFd for Receiver {
    /// Readable when an event may be pending.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

/// The rings that were announced.
#[derive(Debug, Default)]
struct Rings {
    last: Option<u64>,
    has_skipped: bool,
}

impl Rings {
    fn add(&mut self, seq: u64) {
        let last = self.last.replace(seq);
        self.has_skipped |= last.is_some_and(|last| seq.saturating_sub(last) > RING_STEP);
    }
}

/// Incomplete messages by sender.
#[derive(Debug, Default)]
struct Assembly(BTreeMap<(u32, u32), Unfinished>);

#[derive(Debug)]
struct Unfinished {
    length: usize,
    data: Vec<u8>,
}

impl Assembly {
    /// Converts an event of the service; `None` while a message is incomplete.
    fn add(&mut self, event: cpg::Event) -> Option<Event> {
        match event {
            cpg::Event::Deliver {
                nodeid, pid, data, ..
            } => Some(Event::Deliver { nodeid, pid, data }),
            cpg::Event::PartialDeliver {
                nodeid,
                pid,
                length,
                part,
                data,
                ..
            } => {
                let data = self.add_part((nodeid, pid), length, part, &data)?;
                Some(Event::Deliver { nodeid, pid, data })
            }
            cpg::Event::Confchg {
                members,
                left,
                joined,
                ..
            } => {
                for process in &left {
                    self.0.remove(&(process.nodeid, process.pid));
                }
                Some(Event::Confchg {
                    members,
                    left,
                    joined,
                })
            }
            cpg::Event::TotemConfchg { .. } => None,
        }
    }

    fn add_part(
        &mut self,
        from: (u32, u32),
        length: u32,
        part: Part,
        data: &[u8],
    ) -> Option<Bytes> {
        if part == Part::First {
            let length = usize::try_from(length).ok()?;
            // The announced length is not trusted with an allocation.
            let data = Vec::new();
            self.0.insert(from, Unfinished { length, data });
        }
        let unfinished = self.0.get_mut(&from)?;
        unfinished.data.extend(data);
        let is_right = match part {
            Part::Last => unfinished.data.len() == unfinished.length,
            Part::First | Part::Middle => unfinished.data.len() < unfinished.length,
        };
        if part != Part::Last && is_right {
            return None;
        }
        let whole = self.0.remove(&from)?;
        is_right.then(|| Bytes::from(whole.data))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(nodeid: u32, length: u32, part: Part, data: &'static [u8]) -> cpg::Event {
        cpg::Event::PartialDeliver {
            group: Group::default(),
            nodeid,
            pid: 1,
            length,
            part,
            data: Bytes::from_static(data),
        }
    }

    fn whole(event: Option<Event>) -> Bytes {
        match event {
            Some(Event::Deliver { data, .. }) => data,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_a_gap_in_the_sequence_numbers_is_a_skipped_ring() {
        let has_skipped = |seqs: &[u64]| {
            let mut rings = Rings::default();
            seqs.iter().for_each(|seq| rings.add(*seq));
            rings.has_skipped
        };
        assert!(!has_skipped(&[101, 101, 105, 109]));
        assert!(has_skipped(&[101, 109, 113]));
    }

    #[test]
    fn fragments_are_joined_per_sender() {
        let mut assembly = Assembly::default();
        assert_eq!(assembly.add(part(1, 5, Part::First, b"ab")), None);
        assert_eq!(assembly.add(part(2, 3, Part::First, b"xy")), None);
        assert_eq!(assembly.add(part(1, 5, Part::Middle, b"cd")), None);
        assert_eq!(whole(assembly.add(part(2, 3, Part::Last, b"z"))), "xyz");
        assert_eq!(whole(assembly.add(part(1, 5, Part::Last, b"e"))), "abcde");
        assert!(assembly.0.is_empty());
    }

    #[test]
    fn message_with_missing_fragment_is_dropped() {
        let mut assembly = Assembly::default();
        assert_eq!(assembly.add(part(1, 4, Part::Last, b"late")), None);
        assembly.add(part(1, 4, Part::First, b"a"));
        assert_eq!(assembly.add(part(1, 4, Part::Last, b"b")), None);
        // Data beyond the announced length is dropped.
        assembly.add(part(1, 2, Part::First, b"a"));
        assert_eq!(assembly.add(part(1, 2, Part::Middle, b"bc")), None);
        assert!(assembly.0.is_empty());
        // A new first fragment discards the old ones, as does a sender that leaves.
        assembly.add(part(1, 9, Part::First, b"old"));
        assembly.add(part(1, 3, Part::First, b"ne"));
        assert_eq!(whole(assembly.add(part(1, 3, Part::Last, b"w"))), "new");
        assembly.add(part(1, 3, Part::First, b"ne"));
        let gone = Address {
            nodeid: 1,
            pid: 1,
            ..Address::default()
        };
        let confchg = assembly.add(cpg::Event::Confchg {
            group: Group::default(),
            members: Vec::new(),
            left: vec![gone],
            joined: Vec::new(),
        });
        assert!(matches!(confchg, Some(Event::Confchg { .. })));
        assert_eq!(assembly.add(part(1, 3, Part::Last, b"w")), None);
    }
}
