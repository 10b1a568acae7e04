//! Writes a request into the tree, waits for the answers of the nodes, and clears both away.

use std::{collections::BTreeMap, os::unix::fs::MetadataExt as _, time::Duration};

use anyhow::Result;
use pmxcfs_client::{clock, mount::Mount};
use pmxcfs_core::{
    memdb::{join, printable, split},
    merge::{paths::CONF, record::Version},
};
use pmxcfs_store::history::forget::{Answer, DETAILED, DIR, Order, Outcome, Subject};

use crate::history::past::Past;

/// How long the nodes that are online have to answer. Each of them reads all its backups.
const TIMEOUT: Duration = Duration::from_secs(30);
/// They get another second for so many bytes of the tree, since each writes a new database, and its disk may be slow.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// The mount does not report changes of other nodes, so it is polled at this interval.
const INTERVAL: Duration = Duration::from_millis(50);
/// How long a request is kept after its last answer, in seconds. Until then, running the command again confirms that a
/// late node has carried it out, instead of finding nothing to forget.
const KEPT_FOR: i64 = 30 * 86_400;

/// Whether a request reaches a node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Online,
    Offline,
    /// This node is in local mode. The request is an offline change, and is merged like any other.
    Disconnected,
}

pub(super) struct Reply {
    pub(super) node: String,
    pub(super) presence: Presence,
    pub(super) answer: Option<Answer>,
}

impl Reply {
    pub(super) fn is_done(&self) -> bool {
        let outcome = self.answer.as_ref().map(|answer| &answer.outcome);
        outcome == Some(&Outcome::Done)
    }
}

/// A request that the nodes have had time to answer.
pub(super) struct Asked {
    path: Vec<u8>,
    pub(super) replies: Vec<Reply>,
    /// Whether an earlier run has left a request for the same subject.
    pub(super) is_repeated: bool,
}

impl Asked {
    /// `is_same`: whether the subject of another request is that of this one.
    pub(super) fn new(
        past: &Past,
        mount: &Mount<'_>,
        order: &Order,
        is_same: impl Fn(&Subject) -> bool,
    ) -> Result<Self> {
        let nodes = nodes(past, mount)?;
        let id = format!("{:016x}", getrandom::u64()?);
        let path = join(DIR, &[id.as_bytes(), DETAILED].concat());
        let (earlier, mut is_repeated) = (requests(mount)?, false);
        mount.put(&path, &Version::File(order.encode().into()))?;
        for request in earlier.iter().filter(|_| !order.is_dry) {
            let same = Order::parse(mount.read(request)?.data()).filter(|it| is_same(&it.subject));
            is_repeated |= same.as_ref().is_some_and(|it| !it.is_dry);
            if same.is_some() || is_finished(mount, request, &nodes) {
                remove(mount, request)?;
            }
        }
        let timeout = TIMEOUT + Duration::from_secs(past.tree.total_bytes() / BYTES_PER_SECOND);
        let replies = await_replies(mount, &path, nodes, timeout);
        Ok(Self {
            path,
            replies,
            is_repeated,
        })
    }

    pub(super) fn withdraw(&self, mount: &Mount<'_>) -> Result<()> {
        remove(mount, &self.path)
    }
}

/// All nodes by name. In local mode, only `corosync.conf` knows the others.
fn nodes(past: &Past, mount: &Mount<'_>) -> Result<BTreeMap<String, Presence>> {
    let members = mount.members()?;
    let mut nodes = BTreeMap::new();
    if members.is_clustered() {
        for name in members.nodelist.keys() {
            let presence = if members.is_online(name) {
                Presence::Online
            } else {
                Presence::Offline
            };
            nodes.insert(name.clone(), presence);
        }
    } else if mount.at(CONF).exists() {
        nodes.extend(
            past.names
                .members()
                .map(|name| (name.to_owned(), Presence::Disconnected)),
        );
    }
    nodes.insert(members.nodename, Presence::Online);
    Ok(nodes)
}

fn await_replies(
    mount: &Mount<'_>,
    request: &[u8],
    nodes: BTreeMap<String, Presence>,
    timeout: Duration,
) -> Vec<Reply> {
    let end = clock::monotonic() + timeout;
    let is_awaited = |(node, presence): (&String, &Presence)| {
        *presence == Presence::Online && answer(mount, request, node).is_none()
    };
    while nodes.iter().any(is_awaited) && clock::monotonic() < end {
        clock::pause(INTERVAL);
    }
    let reply = |(node, presence): (String, Presence)| Reply {
        answer: answer(mount, request, &node),
        node: printable(node.as_bytes()),
        presence,
    };
    nodes.into_iter().map(reply).collect()
}

fn requests(mount: &Mount<'_>) -> Result<Vec<Vec<u8>>> {
    let mut files = mount.list(DIR)?;
    files.retain(|path| !split(path).1.contains(&b'.'));
    Ok(files)
}

/// Whether a request that an earlier run of the command has left behind can be removed.
fn is_finished(mount: &Mount<'_>, request: &[u8], nodes: &BTreeMap<String, Presence>) -> bool {
    let limit = clock::unix_seconds().cast_signed() - KEPT_FOR;
    let is_final = |node: &String| {
        let file = mount.at(&answer_path(request, node)).metadata();
        let is_old = file.is_ok_and(|file| file.mtime() < limit);
        is_old && answer(mount, request, node).is_some()
    };
    nodes.keys().all(is_final)
}

fn answer_path(request: &[u8], node: &str) -> Vec<u8> {
    [request, b".", node.as_bytes()].concat()
}

fn answer(mount: &Mount<'_>, request: &[u8], node: &str) -> Option<Answer> {
    let file = mount.read(&answer_path(request, node)).ok()?;
    Answer::parse(&corosync_os::text::printable(&String::from_utf8_lossy(
        file.data(),
    )))
}

/// Removes a request, and then its answers. In the other order, the nodes would see it unanswered and
/// carry it out again.
fn remove(mount: &Mount<'_>, request: &[u8]) -> Result<()> {
    mount.put(request, &Version::Absent)?;
    for path in mount.list(DIR)? {
        if path.starts_with(request) {
            mount.put(&path, &Version::Absent)?;
        }
    }
    // This fails, as intended, if the directory has other requests.
    drop(std::fs::remove_dir(mount.at(DIR)));
    Ok(())
}
