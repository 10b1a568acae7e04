//! The actions of clients. Names come from a small pool, so that clients conflict with each other.

use bytes::Bytes;
use pmxcfs::{
    memdb::{Op, Tree},
    merge::{Amendment, record::Version},
};

use super::{net::Node, node::name_of};
use rng::Rng;

/// The next action of a client.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    /// A change that is checked before it is sent.
    Change(Op),
    /// A change by a daemon that does not check anything.
    Unchecked(Op),
    /// Creates a file that the checkers trace.
    Trace,
    /// Appends a line that the checkers trace.
    Append,
    /// `fsync`.
    Sync,
    /// A request to release a lock.
    Unlock(Bytes),
    /// Sets a status key, or removes it if the value is empty.
    Key(Bytes, Bytes),
    /// Writes an entry to the cluster log.
    Log(Bytes),
}

/// The directory of the traced files, and the file of the traced lines. Nothing else changes them.
pub(super) const TRACED: &str = "traced";
pub(super) const JOURNAL: &str = "journal";

const DIRS: [&str; 5] = ["", "d1", "d2", "d1/sub", "priv"];
const FILES: [&str; 6] = ["a.cfg", "b.cfg", "c.cfg", "storage.cfg", "user.cfg", "x"];
const LOCKS: [&str; 3] = ["priv/lock/l1", "priv/lock/l2", "priv/lock/l3"];
const KINDS: [&str; 2] = ["qemu-server", "lxc"];

/// Returns the changes that every cluster starts with.
#[must_use]
pub(crate) fn skeleton(nodes: usize) -> Vec<Op> {
    let mut dirs: Vec<String> = [TRACED, "priv", "priv/lock", "nodes", "d1", "d2"]
        .map(String::from)
        .into();
    for node in 0..nodes {
        let name = name_of(node);
        dirs.push(format!("nodes/{name}"));
        dirs.extend(KINDS.map(|kind| format!("nodes/{name}/{kind}")));
    }
    let files = ["corosync.conf", JOURNAL].map(|path| Op::Create { path: path.into() });
    let dirs = dirs.into_iter().map(|path| Op::Mkdir { path: path.into() });
    files.into_iter().chain(dirs).collect()
}

/// Every second one is saved, if the node's daemon `takes_saves` at this moment.
pub(super) fn traced_file(token: &[u8], takes_saves: bool) -> Op {
    let path = [TRACED.as_bytes(), b"/", token].concat().into();
    // Long enough to be sent in pieces, where those are tiny.
    let data = Bytes::from_static(&[b's'; 40]);
    match takes_saves && token.iter().fold(0, |all, byte| all ^ byte) % 2 == 0 {
        true => Op::Save { path, data },
        false => Op::Create { path },
    }
}

pub(super) fn traced_line(token: &[u8]) -> Op {
    Op::Write {
        path: JOURNAL.into(),
        offset: 0,
        data: [token, b"\n"].concat().into(),
        truncate: false,
    }
}

fn file(rng: &mut Rng) -> Bytes {
    let (dir, name) = (rng.pick(&DIRS), rng.pick(&FILES));
    match *dir {
        "" => (*name).into(),
        dir => format!("{dir}/{name}").into(),
    }
}

fn directory(rng: &mut Rng) -> Bytes {
    (*rng.pick(&["d1", "d2", "d1/sub", "d2/sub", "empty", "d1/sub/deep"])).into()
}

fn guest(rng: &mut Rng, nodes: usize) -> Bytes {
    let node = name_of(rng.index(nodes));
    let (kind, id) = (rng.pick(&KINDS), rng.between(100, 103));
    format!("nodes/{node}/{kind}/{id}.conf").into()
}

fn any_file(rng: &mut Rng, nodes: usize) -> Bytes {
    if rng.chance(250) {
        guest(rng, nodes)
    } else {
        file(rng)
    }
}

fn data(rng: &mut Rng, node: Node) -> Bytes {
    let text = format!("n{} {:x}\n", node + 1, rng.below(u64::MAX));
    text.repeat(1 + rng.index(4)).into()
}

/// Draws the next action of a client of a node.
pub(crate) fn operation(rng: &mut Rng, node: Node, nodes: usize, unchecked: bool) -> Operation {
    if unchecked && rng.chance(60) {
        return Operation::Unchecked(careless(rng));
    }
    match rng.below(100) {
        0..5 => Operation::Unlock((*rng.pick(&LOCKS)).into()),
        5..12 => Operation::Change(lock(rng)),
        12..17 => Operation::Log(format!("entry {:x}", rng.below(u64::MAX)).into()),
        17..24 => {
            let key = format!("key{}", rng.below(4)).into();
            let value = if rng.chance(200) {
                Bytes::new()
            } else {
                data(rng, node)
            };
            Operation::Key(key, value)
        }
        24..40 => Operation::Trace,
        40..50 => Operation::Append,
        50..55 => Operation::Sync,
        _ => Operation::Change(change(rng, node, nodes)),
    }
}

fn lock(rng: &mut Rng) -> Op {
    let path = Bytes::from(*rng.pick(&LOCKS));
    match rng.below(4) {
        0 => Op::Delete { path },
        1 => Op::Mtime {
            path,
            mtime: u32::try_from(1_700_000_000 + rng.below(200)).unwrap_or(0),
        },
        _ => Op::Mkdir { path },
    }
}

pub(super) fn change(rng: &mut Rng, node: Node, nodes: usize) -> Op {
    let path = any_file(rng, nodes);
    match rng.below(20) {
        0..5 => Op::Create { path },
        5 | 6 => Op::Save {
            path,
            data: data(rng, node),
        },
        7 | 8 => Op::Write {
            path,
            offset: 0,
            data: data(rng, node),
            truncate: true,
        },
        9..11 => Op::Write {
            path,
            offset: u32::try_from(rng.below(60)).unwrap_or(0),
            data: data(rng, node),
            truncate: false,
        },
        11 => Op::Write {
            path,
            offset: u32::try_from(rng.below(40)).unwrap_or(0),
            data: Bytes::new(),
            truncate: true,
        },
        12 => Op::Mkdir {
            path: directory(rng),
        },
        13 => Op::Delete {
            path: directory(rng),
        },
        14 => Op::Rename {
            from: directory(rng),
            to: directory(rng),
        },
        15..17 => Op::Delete { path },
        17 => Op::Mtime {
            path,
            mtime: u32::try_from(rng.below(1 << 31)).unwrap_or(0),
        },
        _ => Op::Rename {
            from: path,
            to: any_file(rng, nodes),
        },
    }
}

/// Draws a change that other implementations accept: a length without data, or a rename that fails
/// halfway.
fn careless(rng: &mut Rng) -> Op {
    if rng.chance(600) {
        return Op::Write {
            path: file(rng),
            offset: u32::try_from(rng.between(1, 50)).unwrap_or(1),
            data: Bytes::new(),
            truncate: true,
        };
    }
    Op::Rename {
        from: directory(rng),
        to: directory(rng),
    }
}

/// Stands in for the daemon's check of retired keys. It refuses one file, and amends another to its first line.
pub(super) fn review(_: &Tree, _: &Tree, changes: &[(Bytes, Version)]) -> Vec<Amendment> {
    let amend = |(path, wanted): &(Bytes, Version)| {
        let mut lines = wanted.data().split_inclusive(|byte| *byte == b'\n');
        let instead = match (&path[..], lines.next(), lines.next()) {
            (b"d2/c.cfg", ..) => None,
            (b"d2/b.cfg", Some(first), Some(_)) => Some(Version::File(first.to_vec().into())),
            _ => return None,
        };
        Some(Amendment {
            path: path.clone(),
            instead,
            why: Some("it has a retired key".to_owned()),
        })
    };
    changes.iter().filter_map(amend).collect()
}
