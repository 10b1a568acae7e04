//! The entries of the cluster log about nodes and quorum.
//!
//! Each node reports its own quorum. What several have seen is reported by the one with the lowest ID.

use pmxcfs_core::group::NodeList;

/// Priorities of syslog.
const WARNING: u8 = 4;
const NOTICE: u8 = 5;

#[derive(Debug)]
struct Event {
    priority: u8,
    text: String,
    /// The nodes that have seen it; empty if it is about this one.
    witnesses: Vec<u32>,
}

#[derive(Debug, Default)]
pub(super) struct Events {
    /// Empty without a connection to Corosync.
    ring: Vec<u32>,
    is_quorate: bool,
    has_lost_quorum: bool,
    waiting: Vec<Event>,
}

impl Events {
    pub(super) fn handle_quorum(&mut self, nodes: &NodeList, is_quorate: bool, ring: &[u32]) {
        let old = std::mem::replace(&mut self.ring, ring.to_vec());
        let was_quorate = std::mem::replace(&mut self.is_quorate, is_quorate);
        if was_quorate && is_quorate {
            let stayed = Vec::from_iter(old.iter().copied().filter(|id| ring.contains(id)));
            if let Some(names) = names(nodes, |id| old.contains(&id) && !ring.contains(&id)) {
                self.add(WARNING, format!("{names} went offline"), &stayed);
            }
            if let Some(names) = names(nodes, |id| !old.contains(&id) && ring.contains(&id)) {
                self.add(NOTICE, format!("{names} came online"), &stayed);
            }
        } else if was_quorate {
            self.has_lost_quorum = true;
            self.add(
                WARNING,
                format!("node lost quorum: {}", unconnected(nodes, ring)),
                &[],
            );
        } else if is_quorate && std::mem::take(&mut self.has_lost_quorum) {
            self.add(NOTICE, "node has quorum again".to_owned(), &[]);
        }
    }

    pub(super) fn handle_nodes(&mut self, old: &NodeList, new: &NodeList) {
        let has = |list: &NodeList, id| list.nodes.iter().any(|node| node.id == id);
        let stayed = Vec::from_iter(
            self.ring
                .iter()
                .copied()
                .filter(|id| has(old, *id) && has(new, *id)),
        );
        if stayed.is_empty() {
            return;
        }
        if let Some(names) = names(new, |id| !has(old, id)) {
            self.add(NOTICE, format!("added {names} to the cluster"), &stayed);
        }
        if let Some(names) = names(old, |id| !has(new, id)) {
            self.add(NOTICE, format!("removed {names} from the cluster"), &stayed);
        }
    }

    /// The others report this node as offline, and what happens until it is back.
    pub(super) fn handle_disconnected(&mut self) {
        (self.ring, self.is_quorate) = (Vec::new(), false);
    }

    fn add(&mut self, priority: u8, text: String, witnesses: &[u32]) {
        self.waiting.push(Event {
            priority,
            text,
            witnesses: witnesses.to_vec(),
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Takes the entries that are up to the node `own`. `reports` says whether another one writes such entries.
    pub(super) fn take(&mut self, own: u32, reports: impl Fn(u32) -> bool) -> Vec<(u8, String)> {
        let is_own = |event: &Event| {
            let able = event
                .witnesses
                .iter()
                .filter(|id| **id == own || reports(**id));
            able.min().is_none_or(|first| *first == own)
        };
        self.waiting
            .drain(..)
            .filter(is_own)
            .map(|it| (it.priority, it.text))
            .collect()
    }
}

/// Why a node in this ring has no quorum.
pub(super) fn unconnected(nodes: &NodeList, ring: &[u32]) -> String {
    let missing = names(nodes, |id| !ring.contains(&id));
    format!(
        "no connection to {}",
        missing.as_deref().unwrap_or("a majority")
    )
}

fn names(list: &NodeList, is_meant: impl Fn(u32) -> bool) -> Option<String> {
    let meant = list.nodes.iter().filter(|node| is_meant(node.id));
    let names = Vec::from_iter(meant.map(|node| node.name.as_str()));
    (!names.is_empty()).then(|| names.join(", "))
}
