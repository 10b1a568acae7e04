//! Checks whose lock a tree has. All grants look alike, but only the node that has written the directory can refresh it.

use pmxcfs::memdb::Tree;

use super::{Changes, Nodes, Oracle, Verdict, set_of, violation};
use crate::{
    daemon::node_id,
    objects::{LOCK, Object},
};

/// What a host has to do with the lock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Holder {
    /// Whether a program on it was granted the lock, and has not let go.
    pub(super) is_running: bool,
    /// While the program can insist on the lock: the nodes that have shown it.
    pub(super) shown_by: Option<Nodes>,
    /// A grant of local mode that no cluster has shown yet, and the changes that the node had at that time.
    pub(super) left: Option<(usize, Changes)>,
}

fn writer(tree: &Tree) -> Option<u32> {
    tree.find(LOCK.as_bytes()).map(|entry| entry.writer)
}

impl Oracle {
    /// A node has granted the lock, together with these `peers`.
    pub(crate) fn holds(&mut self, node: usize, at: usize, peers: &[usize]) {
        let had = self.pasts(self.known[node] | self.floors[node].changes);
        let holder = &mut self.holders[node];
        holder.is_running = true;
        match self.local >> at & 1 {
            1 => holder.left = Some((at, had)),
            _ => holder.shown_by = Some(set_of(peers)),
        }
    }

    /// A holder removes the directory from this tree, whichever node has written it.
    pub(super) fn lets_go(&mut self, node: usize, tree: &Tree) {
        self.holders[node] = Holder::default();
        for (host, holder) in self.holders.iter_mut().enumerate() {
            holder
                .shown_by
                .take_if(|_| writer(tree) == Some(node_id(host)));
        }
    }

    pub(super) fn forgets_locks(&mut self, node: usize) {
        (self.holders[node].shown_by, self.holders[node].left) = (None, None);
        let all = self.holders.iter_mut();
        all.filter_map(|it| it.shown_by.as_mut())
            .for_each(|it| *it &= !(1 << node));
    }

    /// A node serves this tree. If it has a lock from local mode, that is an ordinary one from now on.
    pub(super) fn adopts_lock(&mut self, node: usize, tree: &Tree) {
        let holder = &mut self.holders[node];
        if holder.left.take().is_some() && holder.is_running && writer(tree) == Some(node_id(node))
        {
            holder.shown_by = Some(set_of(&Vec::from_iter(0..self.known.len())));
        }
    }

    /// The grants that no release has ended.
    fn unreleased(&self, is_meant: impl Fn(Option<usize>) -> bool) -> Changes {
        let grants = self.all(|it| it.object == Object::Lock && is_meant(it.node));
        grants & !self.released(Object::Lock)
    }

    /// Checks that a lock of local mode does not appear where another node has granted and released it since.
    pub(super) fn drops_left_locks(
        &mut self,
        node: usize,
        tree: &Tree,
        group: &[usize],
    ) -> Verdict {
        for &host in group {
            let Some((grant, had)) = self.holders[host].left else {
                continue;
            };
            let since = self.pasts(self.known_to(group)) & self.acknowledged & !self.local & !had;
            let releases = self.with_value(Object::Lock, &None) & since;
            if self.pasts(releases) & since & !releases == 0 {
                continue;
            }
            self.void |= 1 << grant;
            let others = match writer(tree) {
                Some(0) => self.unreleased(|_| true) & self.local,
                Some(id) if id == node_id(host) => self.unreleased(|it| it == Some(host)),
                _ => continue,
            };
            // A C daemon merges nothing, so its lock comes with its tree.
            let is_excused = self.c_daemons >> host & 1 == 1
                || self.has_c_daemon() && self.floor_of(group) >> grant & 1 == 1;
            if others & self.acknowledged & !(1 << grant) == 0 && !is_excused {
                let text = format!("shows the one of n{}", host + 1);
                return violation("an outdated lock of local mode is dropped", node, text);
            }
        }
        Ok(())
    }

    /// Checks that a running holder keeps the lock. It may lose it to another running holder, or to a majority that is
    /// serving, but not to a member that has booted since it took the lock.
    pub(super) fn keeps_locks(&mut self, node: usize, tree: &Tree, group: &[usize]) -> Verdict {
        let writer = writer(tree);
        if self.holders[node].shown_by.is_some()
            && writer != Some(node_id(node))
            && self.may_insist(node, Object::Lock, group)
        {
            let is_rival = |(host, it): (usize, &Holder)| {
                host != node && it.is_running && it.left.is_none() && writer.is_some()
            };
            let has_rival = self.holders.iter().enumerate().any(is_rival);
            let has_booted = |host: &&usize| {
                let ended = self.unreleased(|it| it == Some(**host)) & self.void;
                writer == Some(node_id(**host)) && ended & self.acknowledged != 0
            };
            if let Some(host) = group.iter().find(has_booted).filter(|_| !has_rival) {
                let text = format!("has lost it to the one that n{} took before", host + 1);
                return violation("no lock outlives a boot to displace another", node, text);
            }
            if !has_rival && !self.is_overruled(node, group) {
                let text = format!("has lost it; its writer is {writer:?}");
                return violation("a running holder keeps its lock", node, text);
            }
        }
        for (host, holder) in self.holders.iter_mut().enumerate() {
            if writer == Some(node_id(host)) {
                holder.shown_by.iter_mut().for_each(|it| *it |= 1 << node);
            } else {
                // Nodes that meet without the holder cannot know whether it runs.
                let is_absent = !group.contains(&host);
                let has_lost = |it: &mut Nodes| host == node || is_absent && *it >> node & 1 == 1;
                holder.shown_by.take_if(has_lost);
            }
        }
        Ok(())
    }
}
