//! Notices guests that run on a node which does not have their configuration file.
//!
//! That node announces such a guest in its state. Any other node on which the guest runs then announces it too, so all
//! nodes learn whether it runs twice. While all is well, nothing is announced.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use pmxcfs_client::report::RunningGuest;
use pmxcfs_core::{
    memdb::{GuestKind, GuestPath, Tree},
    status::{Status, kvstore::STATE_KEY},
};
use serde_json::Value;

use super::Shared;
use crate::guests::{HostGuests, Running};

/// Time between two looks at the host.
const INTERVAL: Duration = Duration::from_secs(5);
/// How many looks in a row must find a guest misplaced. A migration that fails unlocks the file before it stops the
/// guest on the target, and host and tree are not read at the same moment.
const LOOKS: u32 = 3;
/// The state of a node must fit into a status value.
const ANNOUNCED_MAX: usize = 50;

/// A guest that runs on the node that announces it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sighting {
    id: u32,
    kind: GuestKind,
    /// Its configuration file, if it has one.
    file: Option<GuestPath>,
}

impl Sighting {
    fn is_misplaced_on(&self, node: &str) -> bool {
        self.file.as_ref().is_none_or(|file| *file.node != *node)
    }

    pub(super) fn reported(&self) -> RunningGuest {
        RunningGuest {
            id: self.id,
            kind: self.kind.label().to_owned(),
            file: self.file.as_ref().map(path_of),
        }
    }

    fn from_json(value: &Value) -> Option<Self> {
        let mut kinds = GuestKind::ALL.into_iter();
        Some(Self {
            id: value["id"].as_u64()?.try_into().ok()?,
            kind: kinds.find(|kind| value["type"] == kind.label())?,
            file: match &value["file"] {
                Value::Null => None,
                path => Some(GuestPath::parse(path.as_str()?.as_bytes())?),
            },
        })
    }

    /// The guests in the state that a node has announced.
    pub(super) fn all_in(state: &Value) -> Vec<Self> {
        let guests = state["guests"].as_array().into_iter().flatten();
        guests.filter_map(Self::from_json).collect()
    }

    fn message(&self, node: &str) -> String {
        let file = match &self.file {
            Some(file) => format!("its configuration file is on {}", file.node),
            None => "has no configuration file".to_owned(),
        };
        let id = self.id;
        format!(
            "guest {id} runs on {node}, but {file}; 'pvecm doctor' (on Proxmox VE, 'pvecm-rs doctor') says what to do"
        )
    }
}

fn path_of(file: &GuestPath) -> String {
    format!(
        "nodes/{}/{}/{}.conf",
        file.node,
        file.kind.folder(),
        file.id
    )
}

/// Whether a guest is locked for a migration, during which it runs on source and target.
fn is_migrating(tree: &Tree, file: &GuestPath) -> bool {
    let content = tree.file(path_of(file).as_bytes()).unwrap_or_default();
    let text = String::from_utf8_lossy(&content);
    // The sections are snapshots and pending changes.
    let mut lines = text.lines().take_while(|line| !line.starts_with('['));
    lines.any(|line| line.strip_prefix("lock:").map(str::trim) == Some("migrate"))
}

/// The guests that this node announces, or soon will.
#[derive(Debug, Default)]
struct Suspects(BTreeMap<u32, (Sighting, u32)>);

impl Suspects {
    /// Takes in a look at the node `own`. `disputed` has the guests that are misplaced on other nodes.
    fn update(&mut self, own: &str, running: &Running, tree: &Tree, disputed: &BTreeSet<u32>) {
        let suspect = |(&id, &kind): (&u32, &GuestKind)| {
            let file = tree.guests().get(id).map(|guest| GuestPath {
                id,
                node: Arc::clone(&guest.node),
                kind: guest.kind,
            });
            let sighting = Sighting { id, kind, file };
            let looks = match sighting.is_misplaced_on(own) {
                true => LOOKS.min(self.0.get(&id).map_or(0, |(_, looks)| *looks) + 1),
                false => disputed.contains(&id).then_some(LOOKS)?,
            };
            let is_excused = (sighting.file.as_ref()).is_some_and(|it| is_migrating(tree, it));
            (!is_excused).then_some((id, (sighting, looks)))
        };
        self.0 = running.iter().filter_map(suspect).collect();
    }

    fn announced(&self) -> impl Iterator<Item = &Sighting> {
        let certain = self.0.values().filter(|(_, looks)| *looks == LOOKS);
        certain.map(|(sighting, _)| sighting).take(ANNOUNCED_MAX)
    }
}

/// Compares the guests of the host with the tree, again and again.
#[derive(Debug)]
pub(super) struct GuestCheck {
    host: Arc<HostGuests>,
    look: Option<JoinHandle<Running>>,
    look_at: Instant,
    suspects: Suspects,
    /// Node and VMID of the misplaced guests that are in the log.
    logged: BTreeSet<(String, u32)>,
}

impl GuestCheck {
    pub(super) fn new(host: Arc<HostGuests>, now: Instant) -> Self {
        Self {
            host,
            look: None,
            look_at: now,
            suspects: Suspects::default(),
            logged: BTreeSet::new(),
        }
    }

    /// The guests for the state of this node.
    pub(super) fn announced(&self) -> Vec<RunningGuest> {
        self.suspects.announced().map(Sighting::reported).collect()
    }

    /// To be called by the cluster thread, about once a second.
    pub(super) fn tick(&mut self, now: Instant, shared: &Shared) {
        let Some(running) = self.poll_look(now) else {
            return;
        };
        let own = shared.options.node_name.as_str();
        let mut misplaced = misplaced_elsewhere(shared.status.lock().app());
        let core = shared.lock_core();
        let (summary, is_catching_up) = (core.committer.summary(), core.committer.is_catching_up());
        drop(core);
        // Only a tree that is up to date says where a guest belongs.
        if !summary.is_writable || shared.freshness.is_behind() {
            self.suspects = Suspects::default();
        } else if summary.is_synced && summary.unmerged == 0 && !is_catching_up {
            let disputed = misplaced.iter().map(|(_, guest)| guest.id).collect();
            let tree = shared.published.snapshot();
            self.suspects.update(own, &running, &tree, &disputed);
        }
        let here = (self.suspects.announced()).filter(|guest| guest.is_misplaced_on(own));
        misplaced.extend(here.map(|guest| (own.to_owned(), guest.clone())));
        let logged = std::mem::take(&mut self.logged);
        for (node, guest) in misplaced {
            if !logged.contains(&(node.clone(), guest.id)) {
                let text = guest.message(&node);
                tracing::error!("{text}");
                if node == own {
                    shared.status.log(3, "cluster", &text);
                }
            }
            self.logged.insert((node, guest.id));
        }
    }

    /// Returns the result of a look that has ended. It takes some system calls per guest, so it has its own thread.
    fn poll_look(&mut self, now: Instant) -> Option<Running> {
        if self.look.is_some() || now < self.look_at {
            return self.look.take_if(|it| it.is_finished())?.join().ok();
        }
        self.look_at = now + INTERVAL;
        if !self.host.are_possible() {
            return Some(Running::new());
        }
        let host = Arc::clone(&self.host);
        let look = move || {
            host.identify();
            host.running()
        };
        let thread = thread::Builder::new().name("guests".into());
        self.look = thread.spawn(look).ok();
        None
    }
}

/// The misplaced guests that the other connected nodes announce, each with its node.
fn misplaced_elsewhere(status: &Status) -> Vec<(String, Sighting)> {
    let nodes = status.cluster().into_iter().flat_map(|it| &it.nodes);
    let others = nodes.filter(|it| it.name != status.node_name() && status.is_online(it.id));
    let mut found = Vec::new();
    for node in others {
        let announced = status.value(&node.name, STATE_KEY).unwrap_or_default();
        let mut guests = Sighting::all_in(&serde_json::from_slice(&announced).unwrap_or_default());
        guests.retain(|guest| guest.is_misplaced_on(&node.name));
        found.extend(guests.into_iter().map(|guest| (node.name.clone(), guest)));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{built, mkdir, new_file, stamp};
    use pmxcfs_core::status::kvstore::VALUE_LEN_MAX;
    use serde_json::json;

    /// A tree in which guest 100 is on that node.
    fn tree(node: &str, content: &str) -> Tree {
        let folder = format!("nodes/{node}/qemu-server");
        let mut ops = vec![mkdir("nodes"), mkdir(&format!("nodes/{node}"))];
        ops.push(mkdir(&folder));
        ops.extend(new_file(&format!("{folder}/100.conf"), content));
        built(stamp(1, 1), &ops)
    }

    /// Whether n1, which runs guest 100, announces it after each look.
    fn announces(looks: &[(&Tree, &[u32])]) -> Vec<bool> {
        let (mut suspects, running) = (Suspects::default(), [(100, GuestKind::Qemu)].into());
        let look = |(tree, disputed): &(&Tree, &[u32])| {
            suspects.update("n1", &running, tree, &disputed.iter().copied().collect());
            suspects.announced().next().is_some()
        };
        looks.iter().map(look).collect()
    }

    #[test]
    fn misplaced_guest_is_announced_if_that_lasts() {
        let home = tree("n1", "name: a\n");
        let snapshot = "#lock: migrate\nlock: backup\n[old]\nlock: migrate\n";
        for away in [tree("n2", "name: a\n"), tree("n2", snapshot), Tree::new()] {
            let looks = [&away, &away, &home, &away, &away, &away, &away, &home];
            let expected = [false, false, false, false, false, true, true, false];
            assert_eq!(announces(&looks.map(|it| (it, &[][..]))), expected);
        }
    }

    #[test]
    fn migration_and_restore_are_not_announced() {
        let locked = [("n2", "migrate"), ("n1", "migrate"), ("n1", "create")];
        for (node, lock) in locked {
            let tree = tree(node, &format!("cores: 1\nlock: {lock}\n"));
            assert_eq!(announces(&[(&tree, &[][..]); 5]), [false; 5]);
        }
    }

    #[test]
    fn owner_announces_guest_that_also_runs_elsewhere() {
        let (home, away) = (tree("n1", "name: a\n"), tree("n2", "name: a\n"));
        let looks: [(_, &[u32]); 4] =
            [(&home, &[200]), (&home, &[100]), (&away, &[]), (&home, &[])];
        assert_eq!(announces(&looks), [false, true, true, false]);
    }

    #[test]
    fn announcement_fits_and_is_read_back() {
        let node = "n".repeat(255);
        let (mut suspects, tree) = (Suspects::default(), tree(&node, "name: a\n"));
        let running = (100..5000).map(|id| (id, GuestKind::Lxc)).collect();
        for _ in 0..LOOKS {
            suspects.update("n1", &running, &tree, &BTreeSet::new());
        }
        let announced = Vec::from_iter(suspects.announced().cloned());
        let mut guests = Vec::from_iter(announced.iter().map(|it| json!(it.reported())));
        assert!(guests.len() * guests[0].to_string().len() < VALUE_LEN_MAX / 2);
        guests.extend([json!(1), json!({"id": 1, "type": "qemu", "file": "../x"})]);
        assert_eq!(Sighting::all_in(&json!({"guests": guests})), announced);
    }
}
