//! Answers requests from the published tree and the status of the nodes.

use std::{collections::BTreeSet, hint::black_box, sync::Arc};

use bytes::Bytes;
use nix::errno::Errno;
use pmxcfs_core::{
    memdb::Tree,
    status::{LogRequest, SetError},
    tested::TESTED_PROXMOX_VE,
};

use super::{
    guests::guest_list,
    properties::{self, PropertyCache},
    request::{self, Request},
    statistics,
};
use crate::{cluster::StatusService, fs::Access};

/// API tokens, one per line.
const TOKENS: &[u8] = b"priv/token.cfg";

/// Most IDs of unknown requests that are logged.
const UNKNOWN_MAX: usize = 64;

/// A client, as far as answers depend on it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    /// Process ID.
    pub(crate) pid: u32,
    /// Whether it is in the group of the mount: it changes nothing, and reads only what that group can.
    pub(crate) is_read_only: bool,
}

/// Returns the tree to answer from.
pub(crate) type Source = Box<dyn Fn() -> Arc<Tree> + Send>;

/// Answers requests. Never waits for other nodes or the disk.
pub(crate) struct Answers {
    status: Arc<StatusService>,
    tree: Source,
    access: Arc<Access>,
    properties: PropertyCache,
    /// Whether the log says that clients cannot receive the guest list.
    has_too_many_guests: bool,
    /// The IDs of the unknown requests that the log names.
    unknown: BTreeSet<i32>,
}

impl Answers {
    pub(crate) fn new(status: Arc<StatusService>, tree: Source, access: Arc<Access>) -> Self {
        Self {
            status,
            tree,
            access,
            properties: PropertyCache::default(),
            has_too_many_guests: false,
            unknown: BTreeSet::new(),
        }
    }

    /// The data for a request; `message` includes the header. The guest list and the statistics are
    /// shortened if they have more than `limit` bytes.
    pub(crate) fn answer(
        &mut self,
        caller: Caller,
        id: i32,
        message: &[u8],
        limit: usize,
    ) -> Result<Bytes, Errno> {
        if caller.is_read_only && request::is_change(id) {
            return Err(Errno::EPERM);
        }
        let request = Request::decode(id, message);
        if request == Err(Errno::ECHRNG) {
            self.log_unknown(caller, id);
        }
        let tree = (self.tree)();
        let text = match request? {
            Request::Version => self.status.version_text(&tree),
            Request::Members => self.status.members_text(),
            Request::Guests => self.guests(&tree, limit)?,
            Request::SetStatus { key, value } => return self.set_status(key, value),
            Request::GetStatus { key, node } => {
                return self.status.value(node, key).ok_or(Errno::ENOENT);
            }
            Request::GetFile { path } => {
                if caller.is_read_only && !self.access.may_read(path, false, &[self.access.gid()]) {
                    return Err(Errno::EPERM);
                }
                return tree.file(path).ok_or(Errno::ENOENT);
            }
            Request::Log {
                priority,
                ident,
                tag,
                text,
            } => {
                let pid = caller.pid;
                self.status.log_request(&LogRequest {
                    pid,
                    priority,
                    ident,
                    tag,
                    text,
                });
                return Ok(Bytes::new());
            }
            Request::GetLog { max, user } => {
                let max = usize::try_from(max).unwrap_or(usize::MAX);
                let user = Some(user).filter(|user| !user.is_empty());
                self.status.clusterlog_text(max, user)
            }
            Request::RrdDump => return Ok(statistics::fit(self.status.shared_rrd_text(), limit)),
            Request::Properties { vmid, names } => self.properties(&tree, vmid, names)?,
            Request::VerifyToken { line } => {
                let tokens = tree.file(TOKENS).unwrap_or_default();
                let is_known = tokens
                    .split(|byte| *byte == b'\n')
                    .any(|known| is_same_secret(known, line));
                return is_known.then(Bytes::new).ok_or(Errno::ENOENT);
            }
        };
        Ok(text.into())
    }

    fn log_unknown(&mut self, caller: Caller, id: i32) {
        if self.unknown.len() < UNKNOWN_MAX && self.unknown.insert(id) {
            tracing::warn!(
                pid = caller.pid,
                "a local client sent the unknown request {id}; if Proxmox VE is newer than \
                 {TESTED_PROXMOX_VE}, upgrade pmxcfs"
            );
        }
    }

    fn guests(&mut self, tree: &Tree, limit: usize) -> Result<String, Errno> {
        let list = guest_list(tree.guests(), limit);
        if list.is_none() && !self.has_too_many_guests {
            tracing::error!(
                "the guest list is longer than Proxmox VE's services can receive: they see no \
                 guests; upgrade pve-cluster to 9.1.7 or later, and restart them"
            );
        }
        self.has_too_many_guests |= list.is_none();
        list.ok_or(Errno::EMSGSIZE)
    }

    fn set_status(&self, key: &[u8], value: &[u8]) -> Result<Bytes, Errno> {
        match self.status.set(key, Bytes::copy_from_slice(value)) {
            Ok(()) => Ok(Bytes::new()),
            Err(SetError::TooLarge { .. }) => Err(Errno::EFBIG),
            Err(SetError::BadAddress | SetError::BadRrdLine) => Err(Errno::ENOMEM),
        }
    }

    fn properties(
        &mut self,
        tree: &Tree,
        vmid: Option<u32>,
        names: Result<Vec<&[u8]>, Errno>,
    ) -> Result<String, Errno> {
        let Some(vmid) = vmid else {
            return Ok(self.properties.all(tree, &names?));
        };
        let guest = tree.guests().get(vmid).ok_or(Errno::ENOENT)?;
        properties::of_guest(tree, vmid, guest, &names?).ok_or(Errno::EIO)
    }
}

/// Compares in a time that does not reveal where the texts differ.
fn is_same_secret(known: &[u8], shown: &[u8]) -> bool {
    let pairs = known.iter().zip(shown);
    known.len() == shown.len() && pairs.fold(0, |bits, (a, b)| black_box(bits | (a ^ b))) == 0
}
