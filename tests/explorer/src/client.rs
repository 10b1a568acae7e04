//! What the administrator and the services do on a node, one call after another.

use std::{collections::VecDeque, fmt};

use bytes::Bytes;
use pmxcfs::{
    dcdb::commit::Request,
    memdb::{Op, Tree},
};

use crate::objects::{
    FIRST_NEW, JOURNAL, LOCK, MANAGED, MANAGER_STATUS, Object, firewall_path, guest_path,
    guests_of, owner, write,
};

/// So many saves make more changes than the work on any of four nodes.
const IDLE_SAVES: usize = 7;

/// What a program does with a file.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    Mkdir(String),
    Create(String, String),
    /// Writes a temporary file, and renames it. That is one change if the daemon takes saves.
    Save(String, String),
    /// Reads a file, adds to it, and saves it.
    Append(String, String),
    Rename(String, String),
    Remove(String),
    Fsync(String),
}

impl Call {
    /// Reads a call as it is displayed.
    pub(crate) fn parse(words: &[&str]) -> Option<Self> {
        Some(match *words {
            ["mkdir", path] => Self::Mkdir(path.into()),
            ["create", path, text] => Self::Create(path.into(), text.into()),
            ["save", path, text] => Self::Save(path.into(), text.into()),
            ["append", path, text] => Self::Append(path.into(), text.into()),
            ["rename", from, to] => Self::Rename(from.into(), to.into()),
            ["remove", path] => Self::Remove(path.into()),
            ["fsync", path] => Self::Fsync(path.into()),
            _ => return None,
        })
    }

    /// The directories that the call needs, and that a tree which has started over lacks.
    fn missing_parents(&self, tree: &Tree) -> Vec<Op> {
        let (Self::Mkdir(path) | Self::Create(path, _) | Self::Save(path, _)) = self else {
            return Vec::new();
        };
        let parents = path
            .match_indices('/')
            .map(|(at, _)| &path.as_bytes()[..at]);
        let missing = parents.filter(|it| tree.find(it).is_none());
        let paths = missing.map(Bytes::copy_from_slice);
        paths.map(|path| Op::Mkdir { path }).collect()
    }

    fn requests(&self, tree: &Tree, takes_saves: bool) -> VecDeque<Request> {
        let bytes = |text: &str| Bytes::from(text.to_owned());
        let create =
            |path: &str, data| vec![Op::Create { path: bytes(path) }, write(bytes(path), data)];
        let rename = |from: &str, to: &str| Op::Rename {
            from: bytes(from),
            to: bytes(to),
        };
        let save = |path: &str, data| {
            if takes_saves {
                let path = bytes(path);
                return vec![Op::Save { path, data }];
            }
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
        let ops = self.missing_parents(tree).into_iter().chain(ops);
        ops.map(|op| Request::Change(op, 0)).collect()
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
fn work(node: usize, plan: &Plan, tree: &Tree) -> Vec<Call> {
    let Plan { others, text, .. } = plan;
    let mut calls = Vec::new();
    for [kept, destroyed] in others.iter().copied().map(guests_of) {
        for id in [kept, destroyed] {
            let (from, to) = (Object::Guest(id).path(tree), guest_path(node, id));
            let from = from.filter(|from| *from != to);
            calls.extend(from.map(|from| Call::Rename(from, to)));
        }
        if tree.guests().get(destroyed).is_some() {
            calls.push(Call::Remove(guest_path(node, destroyed)));
        }
    }
    let free = (FIRST_NEW..)
        .find(|id| tree.guests().get(*id).is_none())
        .unwrap_or(0);
    let is_taken = others.iter().any(|it| guests_of(*it).contains(&MANAGED));
    let place = owner(tree, MANAGED).map(|old| if is_taken { node } else { old });
    calls.extend([
        Call::Create(guest_path(node, free), text.into()),
        Call::Append(JOURNAL.into(), text.into()),
        Call::Save(
            MANAGER_STATUS.into(),
            format!("{text}@{}", place.map_or(0, |it| it + 1)),
        ),
    ]);
    calls.extend(
        plan.has_firewall
            .then(|| Call::Create(firewall_path(free), text.into())),
    );
    calls.push(Call::Fsync(MANAGER_STATUS.into()));
    calls
}

#[derive(Clone, Debug)]
struct Plan {
    /// The nodes whose guests it takes over.
    others: Vec<usize>,
    text: String,
    has_firewall: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) node: usize,
    /// The first one is under way if `requests` has its rest.
    pub(crate) calls: VecDeque<Call>,
    requests: VecDeque<Request>,
    /// The work that follows, until its calls are known.
    unplanned: Option<Plan>,
}

impl Client {
    /// Takes the lock, or releases it if it `has_lock`. Then it takes over two guests of each of the `others`,
    /// destroys one of them, creates another, adds to the journal, and saves `ha/manager_status` with `fsync`. That has the
    /// node of the guest that HA can manage. The new guest and its firewall have the same text.
    pub(crate) fn working(
        node: usize,
        others: Vec<usize>,
        text: String,
        has_lock: bool,
        has_firewall: bool,
    ) -> Self {
        Self {
            unplanned: Some(Plan {
                others,
                text,
                has_firewall,
            }),
            ..Self::locking(node, has_lock)
        }
    }

    pub(crate) fn locking(node: usize, has_lock: bool) -> Self {
        let call = if has_lock { Call::Remove } else { Call::Mkdir };
        Self::making(node, [call(LOCK.into())])
    }

    pub(crate) fn saving_status(node: usize, text: String) -> Self {
        Self::making(
            node,
            [Call::Save(Object::LrmStatus(node).to_string(), text)],
        )
    }

    pub(crate) fn saving(node: usize, (path, text): (String, String)) -> Self {
        Self::making(node, [Call::Save(path, text)])
    }

    pub(crate) fn idling(node: usize, text: &str) -> Self {
        let save = |at| Call::Save(Object::LrmStatus(node).to_string(), format!("{text}.{at}"));
        Self::making(node, (0..IDLE_SAVES).map(save))
    }

    pub(crate) fn making(node: usize, calls: impl IntoIterator<Item = Call>) -> Self {
        Self {
            node,
            calls: calls.into_iter().collect(),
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
    pub(crate) fn request(&mut self, tree: &Tree, takes_saves: bool) -> Option<Request> {
        if let Some(plan) = self.unplanned.take_if(|_| self.calls.is_empty()) {
            self.calls = work(self.node, &plan, tree).into();
        }
        if self.requests.is_empty() {
            self.requests = self.calls.front()?.requests(tree, takes_saves);
        }
        Some(match self.requests.front()?.clone() {
            Request::Change(op, _) => Request::Change(op, tree.generation()),
            request => request,
        })
    }

    /// Begins the call again.
    pub(crate) fn repeat(&mut self) {
        self.requests.clear();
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
