//! What the administrator and the services do on a node, one call after another.

use std::{collections::VecDeque, fmt};

use bytes::Bytes;
use pmxcfs::{
    dcdb::commit::Request,
    memdb::{Op, Tree},
};

use crate::objects::{JOURNAL, LOCK, MANAGER_STATUS, Object, guest_path, guests_of, write};

/// What a program does with a file.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    Mkdir(String),
    Create(String, String),
    /// Writes a temporary file, and renames it.
    Save(String, String),
    /// Reads a file, adds to it, and saves it.
    Append(String, String),
    Rename(String, String),
    Remove(String),
    Fsync(String),
}

impl Call {
    fn requests(&self, tree: &Tree) -> VecDeque<Request> {
        let bytes = |text: &str| Bytes::from(text.to_owned());
        let create =
            |path: &str, data| vec![Op::Create { path: bytes(path) }, write(bytes(path), data)];
        let rename = |from: &str, to: &str| Op::Rename {
            from: bytes(from),
            to: bytes(to),
        };
        let save = |path: &str, data| {
            let temporary = format!("{path}.tmp.{}", tree.root().version);
            [create(&temporary, data), vec![rename(&temporary, path)]].concat()
        };
        let ops = match self {
            Self::Mkdir(path) => vec![Op::Mkdir { path: bytes(path) }],
            Self::Create(path, text) => create(path, bytes(text)),
            Self::Save(path, text) => save(path, bytes(text)),
            Self::Append(path, text) => {
                let old = tree.file(path.as_bytes()).unwrap_or_default();
                save(path, [&old, text.as_bytes()].concat().into())
            }
            Self::Rename(from, to) => vec![rename(from, to)],
            Self::Remove(path) => vec![Op::Delete { path: bytes(path) }],
            Self::Fsync(_) => return [Request::Sync].into(),
        };
        ops.into_iter().map(|op| Request::Change(op, 0)).collect()
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mkdir(path) => write!(f, "mkdir {path}"),
            Self::Create(path, text) => write!(f, "create {path} {text}"),
            Self::Save(path, text) => write!(f, "save {path} {text}"),
            Self::Append(path, text) => write!(f, "append {path} {text}"),
            Self::Rename(from, to) => write!(f, "rename {from} {to}"),
            Self::Remove(path) => write!(f, "remove {path}"),
            Self::Fsync(path) => write!(f, "fsync {path}"),
        }
    }
}

/// The work that follows the lock, given the tree that the node shows then.
fn work(node: usize, other: usize, text: &str, tree: &Tree) -> Vec<Call> {
    let mut calls = Vec::new();
    let [kept, destroyed] = guests_of(other);
    for id in [kept, destroyed] {
        let (from, to) = (Object::Guest(id).path(tree), guest_path(node, id));
        let from = from.filter(|from| *from != to);
        calls.extend(from.map(|from| Call::Rename(from, to)));
    }
    if tree.guests().get(destroyed).is_some() {
        calls.push(Call::Remove(guest_path(node, destroyed)));
    }
    let free = (200..).find(|id| tree.guests().get(*id).is_none());
    calls.extend([
        Call::Create(guest_path(node, free.unwrap_or(0)), text.into()),
        Call::Append(JOURNAL.into(), text.into()),
        Call::Save(MANAGER_STATUS.into(), text.into()),
        Call::Fsync(MANAGER_STATUS.into()),
    ]);
    calls
}

#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) node: usize,
    /// The first one is under way if `requests` has its rest.
    pub(crate) calls: VecDeque<Call>,
    requests: VecDeque<Request>,
    /// The node whose guests it takes over, and the text that it writes, until that work is planned.
    unplanned: Option<(usize, String)>,
}

impl Client {
    /// Takes the lock, or releases it if it `has_lock`. Then it takes over two guests of the `other` node, destroys
    /// one of them, creates another, adds to the journal, and saves `ha/manager_status` with `fsync`.
    pub(crate) fn working(node: usize, other: usize, text: String, has_lock: bool) -> Self {
        let first = if has_lock { Call::Remove } else { Call::Mkdir };
        Self {
            node,
            calls: [first(LOCK.into())].into(),
            requests: VecDeque::new(),
            unplanned: Some((other, text)),
        }
    }

    pub(crate) fn saving_status(node: usize, text: String) -> Self {
        Self {
            node,
            calls: [Call::Save(Object::LrmStatus(node).to_string(), text)].into(),
            requests: VecDeque::new(),
            unplanned: None,
        }
    }

    /// Whether the next call is the one for the lock, which is made without a look at the write bits.
    pub(crate) fn is_at_lock(&self) -> bool {
        self.unplanned.is_some() && !self.calls.is_empty()
    }

    pub(crate) fn is_done(&self) -> bool {
        self.unplanned.is_none() && self.calls.is_empty()
    }

    /// The next request, given the tree that the node shows.
    pub(crate) fn request(&mut self, tree: &Tree) -> Option<Request> {
        if let Some((other, text)) = self.unplanned.take_if(|_| self.calls.is_empty()) {
            self.calls = work(self.node, other, &text, tree).into();
        }
        if self.requests.is_empty() {
            self.requests = self.calls.front()?.requests(tree);
        }
        Some(match self.requests.front()?.clone() {
            Request::Change(op, _) => Request::Change(op, tree.generation()),
            request => request,
        })
    }

    /// The request has ended. Returns its call if that has ended too.
    pub(crate) fn answered(&mut self, has_succeeded: bool) -> Option<Call> {
        self.requests.pop_front();
        if !has_succeeded {
            self.requests.clear();
        }
        self.requests.is_empty().then(|| self.calls.pop_front())?
    }
}
