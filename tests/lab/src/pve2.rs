//! A client of `pve2`, the service through which Proxmox VE's programs read.

use std::io;
use std::time::Duration;

use corosync_client::qb::client::{Client, ClientError};
use corosync_client::qb::wire::RequestHeader;

use crate::Host;

/// Numbers of the requests.
const GET_MEMBERS: i32 = 2;
const GET_GUESTS: i32 = 3;
const SET_STATUS: i32 = 4;
const GET_STATUS: i32 = 5;
const GET_FILE: i32 = 6;
const GET_SAMPLES: i32 = 10;
/// Size of the field for a status key.
const KEY_LEN: usize = 256;
/// Longer than any round of faults. A late response would pass for that to the next request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(900);

/// A connection to the daemon of a host. Without a response, calls fail with `ENOTCONN`.
#[derive(Debug)]
pub struct Service(Client);

impl Service {
    /// Connects from outside of the host.
    ///
    /// # Errors
    /// If no daemon runs there.
    pub fn on(host: &Host) -> anyhow::Result<Self> {
        host.inside(|| Ok(Self::connect()?))
    }

    /// Connects from a process on the host.
    pub fn connect() -> io::Result<Self> {
        Client::connect("pve2", ANSWER_TIMEOUT)
            .map(Self)
            .map_err(lost)
    }

    /// Whether the daemon is still the same.
    pub fn is_connected(&self) -> bool {
        matches!(self.0.caller.is_over_after(Duration::ZERO), Ok(false))
    }

    /// The guest list, as JSON.
    ///
    /// # Errors
    /// The errno of the daemon.
    pub fn guests(&mut self) -> io::Result<String> {
        self.text(GET_GUESTS)
    }

    /// The nodes and their quorum, as JSON.
    ///
    /// # Errors
    /// The errno of the daemon.
    pub fn members(&mut self) -> io::Result<String> {
        self.text(GET_MEMBERS)
    }

    fn text(&mut self, id: i32) -> io::Result<String> {
        let data = self.ask(id, "")?;
        Ok(String::from_utf8_lossy(&data)
            .trim_end_matches('\0')
            .to_owned())
    }

    /// The content of a file.
    pub fn file(&mut self, path: &str) -> io::Result<Vec<u8>> {
        self.ask(GET_FILE, &format!("{path}\0"))
    }

    /// The newest statistics of all nodes, guests and storages.
    pub fn samples(&mut self) -> io::Result<Vec<u8>> {
        self.ask(GET_SAMPLES, "")
    }

    /// Sets a status key of this node.
    pub fn set_status(&mut self, key: &str, value: &str) -> io::Result<()> {
        self.ask(SET_STATUS, &format!("{key:\0<KEY_LEN$}{value}\0"))
            .map(drop)
    }

    /// The value of a node's status key.
    ///
    /// # Errors
    /// `ENOENT` if the node has not set it.
    pub fn status(&mut self, node: &str, key: &str) -> io::Result<Vec<u8>> {
        self.ask(GET_STATUS, &format!("{key:\0<KEY_LEN$}{node:\0<KEY_LEN$}"))
    }

    fn ask(&mut self, id: i32, body: &str) -> io::Result<Vec<u8>> {
        let size = i32::try_from(16 + body.len()).unwrap_or_default();
        let header = RequestHeader { id, size }.encode();
        let response = self
            .0
            .caller
            .call(&[&header, body.as_bytes()], ANSWER_TIMEOUT);
        match response.map_err(lost)?.split_first_chunk::<24>() {
            Some(([.., 0, 0, 0, 0, _, _, _, _], data)) => Ok(data.to_vec()),
            Some((&[.., a, b, c, d, _, _, _, _], _)) => {
                let error = i32::from_ne_bytes([a, b, c, d]);
                Err(io::Error::from_raw_os_error(-error))
            }
            None => Err(io::Error::from_raw_os_error(libc::EPROTO)),
        }
    }
}

fn lost(_: ClientError) -> io::Error {
    io::Error::from_raw_os_error(libc::ENOTCONN)
}
