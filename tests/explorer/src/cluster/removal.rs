//! A save of `corosync.conf` that drops nodes, and what must hold for those.
//!
//! Once the nodes that stay have reloaded the file, they are a cluster of their own, which the others never reach again.
//! So they leave the model, as if they had lost power, and count as a writable side from then on. The dropped nodes keep
//! their old configuration, and with it the QDevice.

use pmxcfs::{
    confwatch::{Partition, check_split},
    dcdb::commit::Request,
    layout::CONF,
    memdb::{Op, Tree},
};

use super::Cluster;
use crate::{
    client::Client,
    daemon::{Daemon, is_change, node_id},
    event::{Action, Event, Shape},
    oracle::{Verdict, violation},
};

/// A rule for `corosync.conf` that can be switched off, to show that the checks notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfRule {
    /// A member that the file does not list accepts no changes.
    Listed,
    /// The refusal of a file counts the nodes that are not connected too.
    CountsAll,
}

/// How far a sequence has come with its one removal.
#[derive(Clone, Debug, Default)]
pub(crate) struct Removal {
    without: Option<ConfRule>,
    /// Whether the tree has got a file with a node list.
    is_possible: bool,
    save: Option<Save>,
}

#[derive(Clone, Debug)]
struct Save {
    text: String,
    dropped: Vec<usize>,
    was_forced: bool,
    is_reloaded: bool,
}

impl Save {
    fn is_in(&self, tree: &Tree) -> bool {
        tree.file(CONF.as_bytes()).is_some_and(|it| it == self.text)
    }
}

impl Cluster {
    /// Switches a rule off.
    #[must_use]
    pub fn without(mut self, rule: ConfRule) -> Self {
        self.removal.without = Some(rule);
        self
    }

    pub(super) fn may_remove_nodes(&self) -> bool {
        self.removal.is_possible
    }

    /// The node that saves the file of an event.
    fn saver(&self, Event { action, node, .. }: Event) -> Option<usize> {
        let may_save = |it: &usize| (*it == node) != (action == Action::Drop);
        let mut nodes = (0..self.hosts.len()).filter(may_save);
        nodes.find(|it| self.served(*it).is_some())
    }

    pub(super) fn allows_removal(&self, event: Event) -> bool {
        let Removal {
            is_possible, save, ..
        } = &self.removal;
        let is_due = match event.action {
            // The model's third node always votes, so it could not stay with the new file.
            Action::Conf if self.shape == Shape::Voter => false,
            Action::Conf => {
                !is_possible && !self.is_extended() && Shape::BASIC.contains(&self.shape)
            }
            // Of two nodes, `shrink` does the same.
            Action::Drop if self.hosts.len() == 2 => false,
            _ => *is_possible && save.is_none(),
        };
        is_due && self.caller.is_none() && self.saver(event).is_some()
    }

    fn conf_text(&self, version: u32, nodes: &[usize]) -> String {
        let entry = |node: &usize| {
            let (id, votes) = (node_id(*node), self.shape.votes([*node]));
            format!(
                "node {{\nname: n{id}\nnodeid: {id}\nquorum_votes: {votes}\nring0_addr: 10.0.0.{id}\n}}\n"
            )
        };
        format!(
            "totem {{\nversion: 2\ncluster_name: explorer\nconfig_version: {version}\n}}\n\
             quorum {{\nprovider: corosync_votequorum\n}}\nnodelist {{\n{}}}\n",
            String::from_iter(nodes.iter().map(entry))
        )
    }

    /// Whether an administrator has given quorum to the partition of a node.
    fn is_forced(&self, node: usize) -> bool {
        let quorum = self.hosts[node].quorum;
        self.shape != Shape::TwoNode && quorum.is_some_and(|it| it.is_forced(self.shape))
    }

    /// Begins the save, unless the daemon's shell refuses the file.
    pub(super) fn begin_removal(&mut self, event @ Event { action, node, .. }: Event) -> Verdict {
        let Some(saver) = self.saver(event) else {
            return Ok(());
        };
        let all = Vec::from_iter(0..self.hosts.len());
        let mut text = self.conf_text(1, &all);
        if action == Action::Conf {
            self.removal.is_possible = true;
        } else {
            let is_kept = |it: &usize| (*it == node) == (action == Action::Shrink);
            let (kept, dropped): (Vec<usize>, _) = all.iter().copied().partition(is_kept);
            let (without, was_forced) = (self.removal.without, self.is_forced(saver));
            let partition = || Partition {
                connected: self.ring(saver).into_iter().map(node_id).collect(),
                is_forced: was_forced || without == Some(ConfRule::CountsAll),
            };
            let new = self.conf_text(2, &kept);
            if check_split(new.as_bytes(), text.as_bytes(), partition).is_err() {
                self.say(|| format!("n{} refuses the file", saver + 1));
                return Ok(());
            }
            // A daemon without the rule acts as one that finds itself in the file.
            text = match without {
                Some(ConfRule::Listed) => self.conf_text(2, &all),
                _ => new,
            };
            self.removal.save = Some(Save {
                text: text.clone(),
                dropped,
                was_forced,
                is_reloaded: false,
            });
        }
        self.play_calls(Client::saving(saver, (CONF.into(), text)), Some(0))
    }

    /// Whether a node has gone on with the new file.
    pub(super) fn has_left_model(&self, node: usize) -> bool {
        let save = self.removal.save.as_ref();
        save.is_some_and(|it| it.is_reloaded && !it.dropped.contains(&node))
    }

    /// Whether a node is dropped, and has the file that says so.
    pub(super) fn knows_removal(&self, node: usize) -> bool {
        let both = self.removal.save.as_ref().zip(self.daemon(node));
        both.is_some_and(|(save, it)| save.dropped.contains(&node) && save.is_in(it.core.tree()))
    }

    /// What tells states apart, for the nodes in this order.
    pub(crate) fn removal_state(&self, order: &[usize]) -> impl std::hash::Hash + use<> {
        self.removal.save.as_ref().map(|save| {
            let of_node = |node: &usize| {
                let has_file = save.is_in(&self.hosts[*node].disk.stored.tree);
                (save.dropped.contains(node), has_file)
            };
            let nodes = Vec::from_iter(order.iter().map(of_node));
            (nodes, save.was_forced, save.is_reloaded)
        })
    }

    /// After each event: judges the dropped nodes, and lets the others reload the file once one of them shows it.
    pub(super) fn follow_removal(&mut self) -> Verdict {
        let Some(save) = self.removal.save.clone() else {
            return Ok(());
        };
        for &node in &save.dropped {
            self.judge_dropped(node, &save)?;
        }
        let kept = Vec::from_iter((0..self.hosts.len()).filter(|it| !save.dropped.contains(it)));
        let shows_file = |node: &usize| {
            self.daemon(*node)
                .is_some_and(|it| !it.is_stalled && save.is_in(&it.shown))
        };
        if save.is_reloaded || !kept.iter().any(shows_file) {
            return Ok(());
        }
        self.say(|| "== the nodes that stay reload the file".to_owned());
        (self.began_at, self.moved_at) = (self.elapsed, self.elapsed);
        self.removal.save = Some(Save {
            is_reloaded: true,
            ..save
        });
        for node in kept {
            if self.hosts[node].quorum.is_some() {
                self.switch_off(node, false);
            }
        }
        self.rest()?;
        self.follow_removal()
    }

    fn judge_dropped(&self, node: usize, save: &Save) -> Verdict {
        let Some(daemon) = self.daemon(node).filter(|it| !it.is_stalled) else {
            return Ok(());
        };
        if save.is_in(&daemon.shown) && (daemon.has_write_bits() || self.sends_change(node, daemon))
        {
            return violation("unlisted members accept no changes", node, "does");
        }
        // One node may always be dropped, even if it is away and then begins without the others.
        let begins_alone =
            self.shape == Shape::TwoNode || self.shape.is_majority([node]) || !self.is_patient;
        let is_excused = save.dropped.len() == 1 && begins_alone && !self.knows_removal(node)
            || save.was_forced
            || self.is_forced(node);
        if save.is_reloaded && daemon.has_write_bits() && !is_excused {
            let text = "is writable apart from the nodes that stay";
            return violation("no save leaves two writable sides", node, text);
        }
        Ok(())
    }

    /// Whether a daemon would pass on the change of a caller that does not look at the write bits.
    fn sends_change(&self, node: usize, daemon: &Daemon) -> bool {
        let (mut daemon, mut disk) = (daemon.clone(), self.hosts[node].disk.clone());
        let path = "priv/lock/unlisted".into();
        let request = Request::Change(Op::Mkdir { path }, daemon.shown.generation());
        daemon.core.handle_request(self.now(), request);
        let mut sent = daemon.turn(self.now(), &mut disk).messages.into_iter();
        sent.any(|it| is_change(&it) && it.windows(8).any(|word| word == b"unlisted"))
    }
}
