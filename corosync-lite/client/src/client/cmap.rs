//! Service `cmap`: the configuration of the running daemon, and its statistics.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use super::{Connection, Error};
use crate::service::Status;
use crate::service::cmap::{NAME, Raw, Request, Response, kind, track};

/// Buffer size of the first request for a value; longer values are requested again.
const ROOM: u64 = 256;
/// Maximum number of keys with one prefix, more than any cluster has.
const KEYS_MAX: usize = 100_000;

/// A connection to one of the two maps.
#[derive(Debug)]
pub struct Map(Connection);

impl Map {
    /// Connects to the configuration; `timeout` limits the wait for each response.
    ///
    /// # Errors
    /// If the daemon is not running or not ready.
    pub fn configuration(timeout: Duration) -> Result<Self, Error> {
        Connection::open(NAME, timeout).map(Self)
    }

    /// Connects to the statistics; `timeout` limits the wait for each response.
    ///
    /// # Errors
    /// If the daemon is not running or not ready, or keeps no statistics.
    pub fn statistics(timeout: Duration) -> Result<Self, Error> {
        let mut map = Self::configuration(timeout)?;
        match map.ask(&Request::SetCurrentMap { map: 1 })? {
            Response::SetCurrentMap(status) => map.0.done(status)?,
            _ => return Err(map.0.unexpected()),
        }
        Ok(map)
    }

    /// Reads a value.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn get(&mut self, key: &str) -> Result<Option<Raw>, Error> {
        let mut room = ROOM;
        loop {
            let key = key.to_owned();
            match self.ask(&Request::Get { key, room })? {
                // Without a buffer, the response describes the value.
                Response::Get { length, .. } if room == 0 => room = length.max(1),
                Response::Get { kind, value, .. } => return Ok(Some(Raw { kind, bytes: value })),
                Response::NotGot(Status::NOT_EXIST) => return Ok(None),
                // The buffer is too small. The value may grow again before it is read.
                Response::NotGot(Status::INVALID_PARAM) if room != 0 => room = 0,
                Response::NotGot(status) => self.0.done(status)?,
                _ => return Err(self.0.unexpected()),
            }
        }
    }

    /// Sets an unsigned integer of 32 bits.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn set_number(&mut self, key: &str, number: u32) -> Result<(), Error> {
        let value = Raw {
            kind: kind::U32,
            bytes: number.to_le_bytes().into(),
        };
        let key = key.to_owned();
        match self.ask(&Request::Set { key, value })? {
            Response::Set(status) => self.0.done(status),
            _ => Err(self.0.unexpected()),
        }
    }

    /// Reads an unsigned integer.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn number(&mut self, key: &str) -> Result<Option<u64>, Error> {
        Ok(self.get(key)?.and_then(|raw| raw.number()))
    }

    /// Reads a string.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn text(&mut self, key: &str) -> Result<Option<String>, Error> {
        let raw = self.get(key)?;
        Ok(raw.and_then(|raw| raw.as_text().map(str::to_owned)))
    }

    /// Reads all values whose keys start with `prefix` and are `wanted`.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn entries(
        &mut self,
        prefix: &str,
        wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, Raw)>, Error> {
        let prefix = prefix.to_owned();
        let handle = match self.ask(&Request::IterInit { prefix })? {
            Response::IterInit(Ok(handle)) => handle,
            Response::IterInit(Err(Status::NOT_EXIST | Status::NO_SECTIONS)) => {
                return Ok(Vec::new());
            }
            Response::IterInit(Err(status)) => return self.0.done(status).map(|()| Vec::new()),
            _ => return Err(self.0.unexpected()),
        };
        let mut entries = Vec::new();
        for _ in 0..KEYS_MAX {
            let key = match self.ask(&Request::IterNext { handle })? {
                Response::IterNext(Ok((key, _, _))) => key,
                Response::IterNext(Err(_)) => break,
                _ => return Err(self.0.unexpected()),
            };
            if wanted(&key)
                && let Some(raw) = self.get(&key)?
            {
                entries.push((key, raw));
            }
        }
        self.ask(&Request::IterFinalize { handle })?;
        Ok(entries)
    }

    /// Subscribes to changes of `key`, or with `below` of all keys that start with it.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn track(&mut self, key: &str, below: bool) -> Result<(), Error> {
        let prefix = if below { track::PREFIX } else { 0 };
        let request = Request::TrackAdd {
            key: key.to_owned(),
            kinds: track::ADD | track::DELETE | track::MODIFY | prefix,
            client_handle: 0,
        };
        match self.ask(&request)? {
            Response::TrackAdd(Ok(_)) => Ok(()),
            Response::TrackAdd(Err(status)) => self.0.done(status),
            _ => Err(self.0.unexpected()),
        }
    }

    /// False if no notification is pending. Unlike [`Self::take_changes`], it consumes none.
    #[must_use]
    pub fn may_have_change(&self) -> bool {
        self.0.listener.may_have_event()
    }

    /// Consumes all pending notifications, and returns whether there were any.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn take_changes(&mut self) -> Result<bool, Error> {
        let mut is_changed = false;
        while self.0.event()?.is_some() {
            is_changed = true;
        }
        Ok(is_changed)
    }

    fn ask(&mut self, request: &Request) -> Result<Response, Error> {
        self.0.call(&request.encode(), Response::decode)
    }
}

impl AsFd for Map {
    /// Readable when a notification may be pending.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.listener.as_fd()
    }
}
