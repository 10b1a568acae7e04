//! The event log of a history: the most recent events for failure reports, and a hash of all
//! events and of everything that the daemons have decided.

use std::{
    collections::VecDeque,
    fmt,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use super::net::Node;

/// Number of events kept.
const KEPT: usize = 200;

#[derive(Clone, Debug)]
struct Entry {
    at_ms: u64,
    node: Node,
    what: &'static str,
    data: [u64; 2],
    text: String,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b] = self.data;
        let (secs, ms) = (self.at_ms / 1000, self.at_ms % 1000);
        write!(f, "{secs:5}.{ms:03} n{} ", self.node + 1)?;
        match self.what {
            "change" => write!(f, "gets a change from n{b} at version {a}"),
            "mode" => write!(f, "mode {} at version {b}", mode_name(a)),
            "members" => write!(f, "members: {a}, new: {b}"),
            "quorum" => write!(f, "quorum: {}", if a == 1 { "yes" } else { "no" }),
            "" => f.write_str(&self.text),
            what => write!(f, "{what} {a} {b}"),
        }
    }
}

fn mode_name(mode: u64) -> &'static str {
    let names = [
        "start",
        "start-sync",
        "synced",
        "update",
        "leave",
        "version error",
        "error",
    ];
    let at = usize::try_from(mode).unwrap_or(usize::MAX);
    names.get(at).copied().unwrap_or("?")
}

/// The most recent events of a history, and the hash of all of them.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    hasher: DefaultHasher,
    last: VecDeque<Entry>,
    /// Whether each event is printed at once.
    pub(crate) is_loud: bool,
}

impl Trace {
    /// Adds an event.
    pub(crate) fn add(&mut self, at_ms: u64, node: Node, what: &'static str, data: [u64; 2]) {
        (at_ms, node, what, data).hash(&mut self.hasher);
        self.keep(Entry {
            at_ms,
            node,
            what,
            data,
            text: String::new(),
        });
    }

    /// Adds an event described by a text.
    pub(crate) fn log(&mut self, at_ms: u64, node: Node, text: String) {
        (at_ms, node, &text).hash(&mut self.hasher);
        self.keep(Entry {
            at_ms,
            node,
            what: "",
            data: [0; 2],
            text,
        });
    }

    /// Returns the hasher, for something that a node has done and that is not worth a line in the log.
    pub(crate) fn hasher(&mut self, at_ms: u64, node: Node) -> &mut DefaultHasher {
        (at_ms, node).hash(&mut self.hasher);
        &mut self.hasher
    }

    fn keep(&mut self, entry: Entry) {
        if self.is_loud {
            println!("{entry}");
        }
        if self.last.len() == KEPT {
            self.last.pop_front();
        }
        self.last.push_back(entry);
    }

    /// Returns the hash of all events so far.
    #[must_use]
    pub(crate) fn hash(&self) -> u64 {
        self.hasher.finish()
    }

    /// Returns the most recent events as text.
    #[must_use]
    pub(crate) fn lines(&self) -> Vec<String> {
        self.last.iter().map(ToString::to_string).collect()
    }
}
