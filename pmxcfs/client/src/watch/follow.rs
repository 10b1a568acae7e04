//! Follows the daemon's records across connections, and finds what has changed.

use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, BufReader, ErrorKind, Write as _},
    net::Shutdown,
    os::{
        fd::{AsFd as _, BorrowedFd},
        unix::net::UnixStream,
    },
    path::PathBuf,
    time::Duration,
};

use super::record::{self, State};
use crate::clock;

/// Pause between attempts to reach a daemon that has gone.
const RETRY: Duration = Duration::from_millis(100);

/// What happened at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It was there when the watch began.
    Present,
    /// Nothing was there before.
    Created,
    /// Something else was there before.
    Changed,
    /// Nothing is there any longer.
    Removed,
}

/// A change of one path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// What has happened.
    pub kind: Kind,
    /// The path in the tree.
    pub path: Vec<u8>,
    /// Whether it is a directory, or was one until its removal.
    pub is_dir: bool,
}

type Batch = BTreeMap<Vec<u8>, Option<State>>;

/// A watch on some paths of the tree.
#[derive(Debug)]
pub struct TreeWatch {
    socket: PathBuf,
    request: Vec<u8>,
    connection: Option<Connection>,
    connections: u64,
    known: BTreeMap<Vec<u8>, State>,
}

impl TreeWatch {
    /// Begins to watch; also returns what is present.
    ///
    /// # Errors
    /// If the daemon cannot be reached, or closes the connection.
    pub fn begin(socket: PathBuf, paths: &[Vec<u8>]) -> io::Result<(Self, Vec<Event>)> {
        let mut watch = Self {
            socket,
            request: paths
                .iter()
                .flat_map(|it| it.iter().chain(b"\0"))
                .copied()
                .collect(),
            connection: None,
            connections: 0,
            known: BTreeMap::new(),
        };
        let mut present = watch.connect()?;
        for event in &mut present {
            event.kind = Kind::Present;
        }
        Ok((watch, present))
    }

    /// Waits for changes. With a `timeout`, returns none if the daemon is silent for that long, or away.
    pub fn changes(&mut self, timeout: Option<Duration>) -> Vec<Event> {
        loop {
            let events = match &mut self.connection {
                Some(connection) => connection.batch(timeout).map(|batch| self.apply(batch)),
                None => self.connect(),
            };
            match events {
                Ok(events) if events.is_empty() => {}
                Ok(events) => return events,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Vec::new(),
                Err(_) if self.connection.take().is_some() => {}
                Err(_) if timeout.is_some() => return Vec::new(),
                Err(_) => clock::pause(RETRY),
            }
        }
    }

    /// Becomes readable with the next change, or when the daemon goes. `None` if either has happened already.
    pub(crate) fn news(&self) -> Option<BorrowedFd<'_>> {
        let reader = &self.connection.as_ref()?.reader;
        reader.buffer().is_empty().then(|| reader.get_ref().as_fd())
    }

    /// Whether the daemon is there.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// How often it has reached the daemon. The number grows when the daemon is back after a stop.
    pub fn connections(&self) -> u64 {
        self.connections
    }

    fn connect(&mut self) -> io::Result<Vec<Event>> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.write_all(&self.request)?;
        stream.shutdown(Shutdown::Write)?;
        let mut connection = Connection {
            reader: BufReader::new(stream),
            record: Vec::new(),
            batch: Batch::new(),
        };
        let mut all = connection.batch(None)?;
        self.connection = Some(connection);
        self.connections += 1;
        for path in self.known.keys() {
            all.entry(path.clone()).or_default();
        }
        Ok(self.apply(all))
    }

    fn apply(&mut self, batch: Batch) -> Vec<Event> {
        let event = |(path, new): (Vec<u8>, Option<State>)| {
            let old = match new {
                Some(new) => self.known.insert(path.clone(), new),
                None => self.known.remove(&path),
            };
            let kind = match (old, new) {
                _ if old == new => return None,
                (None, _) => Kind::Created,
                (_, None) => Kind::Removed,
                _ => Kind::Changed,
            };
            let is_dir = new.or(old)?.is_dir;
            Some(Event { kind, path, is_dir })
        };
        batch.into_iter().filter_map(event).collect()
    }
}

#[derive(Debug)]
struct Connection {
    reader: BufReader<UnixStream>,
    /// What has arrived of the next record, and of the next batch.
    record: Vec<u8>,
    batch: Batch,
}

impl Connection {
    fn batch(&mut self, timeout: Option<Duration>) -> io::Result<Batch> {
        self.reader.get_ref().set_read_timeout(timeout)?;
        loop {
            self.reader.read_until(0, &mut self.record)?;
            let whole = std::mem::take(&mut self.record);
            let record = whole.strip_suffix(b"\0").ok_or(ErrorKind::UnexpectedEof)?;
            if record.is_empty() {
                return Ok(std::mem::take(&mut self.batch));
            }
            let (path, state) = record::decode(record).ok_or(ErrorKind::InvalidData)?;
            self.batch.insert(path.to_vec(), state);
        }
    }
}
