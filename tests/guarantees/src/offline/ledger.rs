//! Changes on both sides of a separation, and the rule that they must meet afterwards.
//!
//! A change reads its file first, and writes it back with one more number. So a file names all the
//! changes that it supersedes.

use std::fmt::{self, Write as _};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::Result;

use super::super::mount::DIRECTORY;
use lab::conflicts::Conflict;
use lab::files;
use lab::rng::Rng;

/// Number of files, and of guests, in a round.
const EACH: u32 = 4;

/// A file or a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Item {
    File(u32),
    Guest(u32),
}

impl Item {
    fn path(self, node: usize) -> String {
        match self {
            Self::File(number) => format!("{DIRECTORY}/{number}.cfg"),
            Self::Guest(vmid) => format!("nodes/n{node}/qemu-server/{vmid}.conf"),
        }
    }
}

/// An item that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Found {
    path: String,
    numbers: Vec<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    Write(u32),
    Delete,
    Move(String),
}

/// Where a change is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// With a quorum of copies. It must not become a conflict.
    Cluster,
    Offline,
}

#[derive(Clone, Debug)]
struct Change {
    side: Side,
    item: Item,
    saw: Option<Found>,
    action: Action,
    /// Otherwise its outcome is unknown.
    is_acknowledged: bool,
}

impl Change {
    /// Whether this change saw the guest exactly as a move on the other side has left it.
    fn saw_result_of(&self, other: &Self) -> bool {
        let (Action::Move(to), Some(moved), Some(saw)) = (&other.action, &other.saw, &self.saw)
        else {
            return false;
        };
        self.side != other.side && saw.path == *to && saw.numbers == moved.numbers
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {:?} of ", self.side, self.action)?;
        match &self.saw {
            Some(Found { path, numbers }) => write!(f, "{path} {numbers:?}")?,
            None => write!(f, "absent {:?}", self.item)?,
        }
        match self.is_acknowledged {
            true => Ok(()),
            false => write!(f, ", outcome unknown"),
        }
    }
}

/// The changes of a round.
#[derive(Debug)]
pub(super) struct Ledger {
    nodes: usize,
    items: Vec<Item>,
    changes: Vec<Change>,
    number: u32,
}

impl Ledger {
    pub(super) fn new(nodes: usize, round: u32) -> Self {
        let numbers = (0..EACH).map(|index| 100 + round * EACH + index);
        let items = numbers.flat_map(|it| [Item::File(it), Item::Guest(it)]);
        Self {
            nodes,
            items: items.collect(),
            changes: Vec::new(),
            number: 0,
        }
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.changes.iter().filter(|it| it.is_acknowledged).count()
    }

    /// Lets the offline changes so far be kept or lost.
    pub(super) fn give_up_offline(&mut self) {
        for change in &mut self.changes {
            change.is_acknowledged &= change.side == Side::Cluster;
        }
    }

    fn find(&self, root: &Path, item: Item) -> io::Result<Option<Found>> {
        for path in (1..=self.nodes).map(|node| item.path(node)) {
            match fs::read_to_string(root.join(&path)) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                text => {
                    let numbers = numbers(&text?);
                    return Ok(Some(Found { path, numbers }));
                }
            }
        }
        Ok(None)
    }

    /// Makes a random change in a tree.
    pub(super) fn change(&mut self, root: &Path, side: Side, random: &mut Rng) -> io::Result<()> {
        let item = *random.pick(&self.items);
        let saw = self.find(root, item)?;
        let other = item.path(1 + random.index(self.nodes));
        let path = root.join(saw.as_ref().map_or(&other, |it| &it.path));
        let (action, result) = match (&saw, random.below(6)) {
            (Some(_), 0) => (Action::Delete, fs::remove_file(path)),
            (Some(found), 1 | 2) if found.path != other => {
                let result = fs::rename(path, root.join(&other));
                (Action::Move(other), result)
            }
            (_, way) => {
                let text = self.next_text(saw.as_ref());
                let result = if saw.is_some() && way == 3 {
                    files::rewrite(&path, text.as_bytes())
                } else {
                    let temporary = path.with_extension(format!("tmp.{}", self.number));
                    files::replace(&temporary, text.as_bytes())?;
                    fs::rename(temporary, path)
                };
                (Action::Write(self.number), result)
            }
        };
        self.record((side, item), saw, action, result)
    }

    /// Deletes every item of the cluster's tree.
    pub(super) fn delete_all(&mut self, root: &Path) -> io::Result<()> {
        for item in self.items.clone() {
            if let Some(found) = self.find(root, item)? {
                let result = fs::remove_file(root.join(&found.path));
                self.record((Side::Cluster, item), Some(found), Action::Delete, result)?;
            }
        }
        Ok(())
    }

    /// Notes a change unless it is known to have failed, and passes its result on.
    fn record(
        &mut self,
        (side, item): (Side, Item),
        saw: Option<Found>,
        action: Action,
        result: io::Result<()>,
    ) -> io::Result<()> {
        let errno = result.as_ref().err().and_then(io::Error::raw_os_error);
        if matches!(errno, None | Some(libc::EBUSY)) {
            self.changes.push(Change {
                side,
                item,
                saw,
                action,
                is_acknowledged: result.is_ok(),
            });
        }
        result
    }

    /// Records an offline change of a random file of this tree, and returns its path and content.
    /// The caller makes it.
    pub(super) fn promise(&mut self, root: &Path, random: &mut Rng) -> Result<(String, String)> {
        let item = self.items[2 * random.index(EACH as usize)];
        let saw = self.find(root, item)?;
        let text = self.next_text(saw.as_ref());
        self.changes.push(Change {
            side: Side::Offline,
            item,
            saw,
            action: Action::Write(self.number),
            is_acknowledged: true,
        });
        Ok((item.path(1), text))
    }

    fn next_text(&mut self, saw: Option<&Found>) -> String {
        self.number += 1;
        let numbers = saw.into_iter().flat_map(|it| &it.numbers);
        let lines = numbers.chain([&self.number]).map(|it| format!("{it}\n"));
        lines.collect()
    }

    /// Describes the first acknowledged change that is not in the tree, was not superseded by a
    /// change that saw it, and is not a conflict. With `cluster_stands`, conflicts only excuse
    /// offline changes.
    pub(super) fn loss(
        &self,
        root: &Path,
        conflicts: &[Conflict],
        cluster_stands: bool,
    ) -> Result<Option<String>> {
        for item in &self.items {
            let end = self.find(root, *item)?;
            let is_item = |it: &&Conflict| (1..=self.nodes).any(|node| item.path(node) == it.path);
            let conflicts: Vec<_> = conflicts.iter().filter(is_item).collect();
            let changes: Vec<_> = self.changes.iter().filter(|it| it.item == *item).collect();
            let is_lost = |at: &usize| {
                let change = changes[*at];
                // A merge can put a change of the other side after this one, if it saw the same.
                let merged = changes[..*at].iter().filter(|it| it.saw_result_of(change));
                let later: Vec<_> = merged.chain(&changes[at + 1..]).copied().collect();
                let may_conflict = change.side == Side::Offline || !cluster_stands;
                let conflicts = if may_conflict { &conflicts[..] } else { &[] };
                change.is_acknowledged && !is_kept(change, &later, end.as_ref(), conflicts)
            };
            if let Some(lost) = (0..changes.len()).find(is_lost) {
                let mut text = String::new();
                for (at, change) in changes.iter().enumerate() {
                    let mark = if at == lost { "   <- lost" } else { "" };
                    writeln!(text, "  {change}{mark}")?;
                }
                writeln!(text, "  in the end: {end:?}\n  conflicts: {conflicts:?}")?;
                return Ok(Some(text));
            }
        }
        Ok(None)
    }
}

fn numbers(text: &str) -> Vec<u32> {
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

fn is_kept(
    change: &Change,
    later: &[&Change],
    end: Option<&Found>,
    conflicts: &[&Conflict],
) -> bool {
    let has = |found: Option<&Found>, number| found.is_some_and(|it| it.numbers.contains(number));
    match &change.action {
        Action::Write(number) => {
            let mut kept = conflicts.iter().filter_map(|it| it.content.as_deref());
            let deleted =
                |it: &&Change| it.action == Action::Delete && has(it.saw.as_ref(), number);
            has(end, number)
                || later.iter().any(deleted)
                || kept.any(|text| numbers(text).contains(number))
        }
        Action::Delete => {
            let mut deleted = change.saw.iter().flat_map(|it| &it.numbers);
            !conflicts.is_empty() || !deleted.any(|number| has(end, number))
        }
        Action::Move(to) => {
            let is_there = |found: Option<&Found>| found.is_some_and(|it| it.path == *to);
            let leaves =
                |it: &&Change| !matches!(it.action, Action::Write(_)) && is_there(it.saw.as_ref());
            is_there(end) || later.iter().any(leaves) || !conflicts.is_empty()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_tree_is_loss_unless_listed() {
        let [cluster, offline] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (cluster, offline) = (cluster.path(), offline.path());
        for dir in [DIRECTORY, "nodes/n1/qemu-server", "nodes/n2/qemu-server"] {
            fs::create_dir_all(cluster.join(dir)).unwrap();
        }
        let (mut ledger, mut random) = (Ledger::new(2, 0), Rng::new(1));
        for _ in 0..100 {
            ledger.change(cluster, Side::Cluster, &mut random).unwrap();
            assert_eq!(ledger.loss(cluster, &[], true).unwrap(), None);
        }
        assert!(ledger.loss(offline, &[], true).unwrap().is_some());

        let (path, text) = ledger.promise(offline, &mut random).unwrap();
        let listed = |text: &str| {
            let (path, content) = (path.clone(), Some(text.to_owned()));
            ledger.loss(cluster, &[Conflict { path, content }], true)
        };
        assert!(listed("0\n").unwrap().unwrap().contains("<- lost"));
        assert_eq!(listed(&text).unwrap(), None);
    }

    #[test]
    fn move_there_and_back_yields_only_to_move_that_saw_the_same() {
        let (root, item) = (tempfile::tempdir().unwrap(), Item::Guest(100));
        fs::create_dir_all(root.path().join("nodes/n3/qemu-server")).unwrap();
        fs::write(root.path().join(item.path(3)), "1\n").unwrap();
        let moved = |side, from, to, number| Change {
            side,
            item,
            saw: Some(Found {
                path: item.path(from),
                numbers: vec![number],
            }),
            action: Action::Move(item.path(to)),
            is_acknowledged: true,
        };
        for (number, is_lost) in [(1, false), (2, true)] {
            let mut ledger = Ledger::new(3, 0);
            ledger.changes = vec![
                moved(Side::Cluster, 1, 2, 1),
                moved(Side::Offline, 1, 3, 1),
                moved(Side::Cluster, 2, 1, number),
            ];
            assert_eq!(
                ledger.loss(root.path(), &[], true).unwrap().is_some(),
                is_lost
            );
        }
    }
}
