//! The steps of an example: any event, and those that the oracle could not judge.

use pmxcfs::{
    dcdb::{Storage as _, after_repair},
    memdb::Tree,
};

use super::Cluster;
use crate::{
    client::{Call, Client},
    disk::Disk,
    event::Event,
};

/// The calls that copy all of a tree into one that has only `corosync.conf`.
fn unpacking(tree: &Tree) -> Vec<Call> {
    let entries = tree.entries().values();
    let leaves = entries.filter(|entry| !tree.has_children(entry.inode));
    let calls = leaves.filter_map(|entry| {
        let path = String::from_utf8(tree.path_of(entry.inode)?).ok()?;
        if entry.is_dir() {
            return Some(Call::Mkdir(path));
        }
        let text = String::from_utf8(entry.data().into()).ok()?;
        (path != "corosync.conf").then_some(Call::Create(path, text))
    });
    calls.collect()
}

impl Cluster {
    /// An extended cluster that the oracle does not judge: examples also show the limits of the guarantees.
    pub(crate) fn for_example(mut self) -> Self {
        self.is_judged = false;
        self.extended()
    }

    /// Plays one line of an example.
    pub(crate) fn play_step(&mut self, line: &str) -> Result<(), String> {
        let failed = |error: String| format!("'{line}': {error}");
        let (step, steps) = match line.split_once(" after ") {
            Some((step, count)) => (step, count.parse().ok()),
            None => (line, None),
        };
        let words = Vec::from_iter(step.split_whitespace());
        let node = |word: &str| {
            let node = (0..self.hosts.len()).find(|node| (node + 1).to_string() == word);
            node.ok_or_else(|| failed("no such node".into()))
        };
        let unfinished = self.unfinished_clients;
        let verdict = match words[..] {
            ["call", id, ref call @ ..] => {
                let call = Call::parse(call).ok_or_else(|| failed("unknown call".into()))?;
                self.play_calls(Client::making(node(id)?, [call]), steps)
            }
            ["unpack", id, "from", source] => {
                let calls = unpacking(&self.hosts[node(source)?].disk.load());
                self.play_calls(Client::making(node(id)?, calls), None)
            }
            ["switch"] => {
                self.go_back_to_c_daemons();
                self.rest()
            }
            ["repair", id] | ["repair", id, "without", "ledger"] => {
                let node = node(id)?;
                if self.daemon(node).is_some() {
                    return Err(failed("its daemon is running".into()));
                }
                repair(&mut self.hosts[node].disk, words.len() == 2);
                Ok(())
            }
            _ => self.play(line.parse::<Event>()?),
        };
        verdict.map_err(|violation| failed(violation.to_string()))?;
        if self.unfinished_clients > unfinished && steps.is_none() {
            return Err(failed("a call has failed or still waits".into()));
        }
        Ok(())
    }
}

/// Leaves what `pmxcfs repair` makes of a database that has lost no file.
fn repair(disk: &mut Disk, has_ledger: bool) {
    let tree = disk.load();
    let rows = if has_ledger {
        disk.ledger()
    } else {
        Vec::new()
    };
    let edits = after_repair(&tree, tree.root().version, &rows);
    *disk = Disk::new(tree.clone());
    disk.write(|mut ledger| {
        let written = ledger.commit_with(&[], &edits);
        written.expect("this disk does not fail");
        tree
    });
    disk.sync();
}
