//! The things in the tree that clients change, and how a reader finds them.

use std::fmt;

use bytes::Bytes;
use pmxcfs::memdb::{GuestPath, Op, Stamp, Tree};

use crate::event::Shape;

pub(crate) const LOCK: &str = "priv/lock/job";
pub(crate) const MANAGER_STATUS: &str = "ha/manager_status";
pub(crate) const JOURNAL: &str = "journal";

pub(crate) const RESOURCES: &str = "ha/resources.cfg";

/// The guest that HA can manage.
pub(crate) const MANAGED: u32 = 100;
/// The lowest VMID of the guests that clients create.
pub(crate) const FIRST_NEW: u32 = 200;

/// The content of the guests with which a cluster begins.
pub(crate) const FIRST_TEXT: &str = "t0";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Object {
    /// By its VMID, on whichever node it is.
    Guest(u32),
    Lock,
    Journal,
    ManagerStatus,
    LrmStatus(usize),
}

/// Path and content of an object; `None` if it is absent.
pub(crate) type Value = Option<String>;

/// The two guests that a node has at first.
pub(crate) fn guests_of(node: usize) -> [u32; 2] {
    let first = 100 + 10 * u32::try_from(node).unwrap_or(0);
    [first, first + 1]
}

pub(crate) fn guest_path(node: usize, id: u32) -> String {
    format!("nodes/n{}/qemu-server/{id}.conf", node + 1)
}

pub(crate) fn firewall_path(id: u32) -> String {
    format!("firewall/{id}.fw")
}

/// The node that has the file of a guest.
pub(crate) fn owner(tree: &Tree, id: u32) -> Option<usize> {
    let number = tree.guests().get(id)?.node.strip_prefix('n')?;
    number.parse::<usize>().ok()?.checked_sub(1)
}

pub(crate) fn write(path: Bytes, data: Bytes) -> Op {
    Op::Write {
        path,
        offset: 0,
        data,
        truncate: true,
    }
}

/// The directories and files of the tree with which a cluster begins.
pub(crate) fn first_changes(shape: Shape) -> Vec<Op> {
    let mut dirs = ["priv", "priv/lock", "ha", "firewall", "nodes"]
        .map(String::from)
        .to_vec();
    let mut files = Vec::new();
    for node in 0..shape.nodes() {
        dirs.extend(["", "/qemu-server"].map(|it| format!("nodes/n{}{it}", node + 1)));
        files.extend(guests_of(node).map(|id| guest_path(node, id)));
    }
    let dirs = dirs.into_iter().map(|it| Op::Mkdir { path: it.into() });
    let files = files.into_iter().map(|it| Op::Create { path: it.into() });
    dirs.chain(files).collect()
}

pub(crate) fn first_tree(shape: Shape) -> Tree {
    tree_with(first_changes(shape), 1)
}

/// The tree of a node that starts without a database.
pub(crate) fn blank_tree() -> Tree {
    tree_with(Vec::new(), 0)
}

/// Whether a tree has grown from a blank one. No client destroys the first guest.
pub(crate) fn has_started_over(tree: &Tree) -> bool {
    tree.guests().get(guests_of(0)[0]).is_none()
}

fn tree_with(changes: Vec<Op>, writer: u32) -> Tree {
    let mut tree = Tree::new();
    let (path, mtime) = ("corosync.conf".into(), 0);
    for op in [Op::Create { path }].into_iter().chain(changes) {
        tree.apply(&op, Stamp { writer, mtime });
        if let Op::Create { path } = op {
            tree.apply(&write(path, FIRST_TEXT.into()), Stamp { writer, mtime });
        }
    }
    tree
}

impl Object {
    pub(crate) fn at(path: &[u8]) -> Option<Self> {
        let guest = GuestPath::parse(path).map(|guest| Self::Guest(guest.id));
        let others = [Self::Lock, Self::Journal, Self::ManagerStatus];
        let mut others = others.into_iter().chain((0..4).map(Self::LrmStatus));
        guest.or_else(|| others.find(|it| it.to_string().as_bytes() == path))
    }

    /// The guest whose firewall has this path.
    pub(crate) fn behind_firewall(path: &str) -> Option<Self> {
        let id = path.strip_prefix("firewall/")?.strip_suffix(".fw")?;
        id.parse().ok().map(Self::Guest)
    }

    pub(crate) fn path(self, tree: &Tree) -> Option<String> {
        let Self::Guest(id) = self else {
            return Some(self.to_string());
        };
        let node = &tree.guests().get(id)?.node;
        Some(format!("nodes/{node}/qemu-server/{id}.conf"))
    }

    pub(crate) fn read(self, tree: &Tree) -> Value {
        let path = self.path(tree)?;
        let entry = tree.find(path.as_bytes())?;
        Some(match entry.is_dir() {
            true => path + "=/",
            false => format!("{path}={}", String::from_utf8_lossy(&entry.data())),
        })
    }

    /// A node that has changed only other objects has done no work.
    pub(crate) fn is_work(self) -> bool {
        !matches!(self, Self::LrmStatus(_))
    }

    /// Whether one side's state simply stands if both have changed it.
    pub(crate) fn is_volatile(self) -> bool {
        !matches!(self, Self::Guest(_) | Self::Journal)
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Guest(id) => write!(f, "guest {id}"),
            Self::Lock => f.write_str(LOCK),
            Self::Journal => f.write_str(JOURNAL),
            Self::ManagerStatus => f.write_str(MANAGER_STATUS),
            Self::LrmStatus(node) => write!(f, "nodes/n{}/lrm_status", node + 1),
        }
    }
}

/// The paths of the conflicts that a tree lists, as an administrator reads them.
pub(crate) fn conflicts(tree: &Tree) -> Vec<String> {
    let listed = conflicts_with_reasons(tree).into_iter();
    listed.map(|(path, _)| path).collect()
}

/// The path and the reason of each conflict that a tree lists.
pub(crate) fn conflicts_with_reasons(tree: &Tree) -> Vec<(String, String)> {
    let dir = tree.find(b"priv/conflicts");
    let files = dir.and_then(|dir| tree.children(dir.inode));
    let read = |(_, inode): (_, &_)| {
        let text = String::from_utf8(tree.get(*inode)?.data().into()).ok()?;
        let field = |name| text.lines().find_map(|line| line.strip_prefix(name));
        let reason = field("reason: ").unwrap_or_default();
        Some((field("path: ")?.to_owned(), reason.to_owned()))
    };
    files.into_iter().flatten().filter_map(read).collect()
}
