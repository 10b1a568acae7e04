//! Service `votequorum`: votes of the nodes.

use std::time::Duration;

use super::cmap::Map;
use super::{Cause, Connection, Error, because};
use crate::service::Status;
use crate::service::votequorum::{Info, NAME, Request, Response, flags};

/// The key with the votes of the quorum device.
const DEVICE_VOTES: &str = "quorum.device.votes";
/// The key that keeps them while they are suspended.
const SUSPENDED_VOTES: &str = "pmxcfs.suspended_device_votes";

/// A connection to the service.
#[derive(Debug)]
pub struct Votequorum(Connection);

impl Votequorum {
    /// Connects; `timeout` limits the wait for each response.
    ///
    /// # Errors
    /// If the daemon is not running or not ready.
    pub fn connect(timeout: Duration) -> Result<Self, Error> {
        Connection::open(NAME, timeout).map(Self)
    }

    /// Reads the state of a node; 0 is this node.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn info(&mut self, nodeid: u32) -> Result<Option<Info>, Error> {
        match self.ask(&Request::GetInfo { nodeid })? {
            Response::Info(Ok(info)) => Ok(Some(info)),
            Response::Info(Err(Status::NOT_EXIST)) => Ok(None),
            Response::Info(Err(status)) => Err(because(NAME)(Cause::Refused(status))),
            Response::Done(_) | Response::ExtraInfo(_) => Err(self.0.unexpected()),
        }
    }

    /// Sets the votes of a node in the running ring.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn set_votes(&mut self, nodeid: u32, votes: u32) -> Result<(), Error> {
        self.change(&Request::SetVotes { nodeid, votes })
    }

    /// Sets the expected votes in the running ring.
    ///
    /// # Errors
    /// See [`Error`].
    pub(crate) fn set_expected(&mut self, votes: u32) -> Result<(), Error> {
        self.change(&Request::SetExpected { votes })
    }

    /// Like `set_expected`, also with a quorum device that does not vote. The daemons always
    /// expect its votes; if only that keeps this partition from quorum, they are suspended until
    /// [`resume_device`] or a reload. Returns the expected votes that will be in force.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn force_expected(&mut self, votes: u32, timeout: Duration) -> Result<u32, Error> {
        let own = self.info(0)?.unwrap_or_default();
        let is_silent = own.flags & flags::DEVICE_CAST_VOTE == 0;
        let lacking = if is_silent { own.device_votes } else { 0 };
        let raised = votes.max(own.total_votes.saturating_add(lacking));
        let suffices = |expected: u32| own.total_votes > expected / 2;
        let suspends = votes >= own.total_votes && suffices(votes) && !suffices(raised);
        if suspends {
            let mut map = Map::configuration(timeout)?;
            map.set_number(SUSPENDED_VOTES, lacking)?;
            map.set_number(DEVICE_VOTES, 0)?;
        }
        self.set_expected(votes)?;
        Ok(if suspends { votes } else { raised })
    }

    fn change(&mut self, request: &Request) -> Result<(), Error> {
        match self.ask(request)? {
            Response::Done(status) => self.0.done(status),
            Response::Info(_) | Response::ExtraInfo(_) => Err(self.0.unexpected()),
        }
    }

    fn ask(&mut self, request: &Request) -> Result<Response, Error> {
        self.0.call(&request.encode(), Response::decode)
    }
}

/// Gives the quorum device the votes that [`Votequorum::force_expected`] has suspended, if `present`
/// of the nodes' `listed` votes are a majority even then. Returns whether it did.
///
/// # Errors
/// See [`Error`].
pub fn resume_device(present: u32, listed: u32, timeout: Duration) -> Result<bool, Error> {
    let mut map = Map::configuration(timeout)?;
    let suspended = map
        .number(SUSPENDED_VOTES)?
        .and_then(|it| it.try_into().ok());
    let votes: u32 = suspended.unwrap_or(0);
    let is_due = votes > 0
        && present > listed.saturating_add(votes) / 2
        && map.number(DEVICE_VOTES)? == Some(0);
    if is_due {
        map.set_number(DEVICE_VOTES, votes)?;
        map.set_number(SUSPENDED_VOTES, 0)?;
    }
    Ok(is_due)
}
