//! Catches up with a reload that was refused because it would have isolated a member.
//!
//! A node gets a new address by restarting with it. Its old daemon then leaves the ring, and each of the others reads its
//! file again, so that it can reach the new one.

use std::collections::BTreeSet;

use super::Node;
use super::log::Level;
use crate::config::{Config, CutOff, check_connected};
use crate::wire::NodeId;

/// A configuration that waits for members to leave.
#[derive(Debug)]
pub(super) struct PostponedReload {
    config: Config,
    /// The last ring in which it would have isolated a member.
    ring: BTreeSet<NodeId>,
}

impl PostponedReload {
    pub(super) fn new(config: &Config, ring: &BTreeSet<NodeId>) -> Self {
        let (config, ring) = (config.clone(), ring.clone());
        Self { config, ring }
    }

    /// Whether the others have left this node, and not the reverse. A node that is cut off for a moment must keep the
    /// addresses that the ring still uses, or it could not return.
    fn is_due(&self, running: &Config, members: &BTreeSet<NodeId>) -> bool {
        let moves = |id: &NodeId| {
            let [old, new] = [running, &self.config].map(|config| {
                let node = config.nodes.iter().find(|node| node.id == id.0);
                node.map(|node| &node.addresses)
            });
            old != new
        };
        2 * self.ring.intersection(members).count() > self.ring.len()
            || self.ring.difference(members).all(moves)
    }
}

impl Node {
    /// Whether all members would still reach each other with this configuration.
    pub(super) fn check_members(&self, config: &Config) -> Result<(), CutOff> {
        let is_member = |id| self.members.contains(&NodeId(id));
        check_connected(&self.config, config, is_member)
    }

    /// A new ring has formed.
    pub(super) fn resume_postponed_reload(&mut self) {
        let Some(mut postponed) = self.postponed_reload.take() else {
            return;
        };
        if self.check_members(&postponed.config).is_err() {
            postponed.ring.clone_from(&self.members);
        } else if postponed.is_due(&self.config, &self.members) {
            let text =
                "reload: the node that would have been isolated has left; reading the file again";
            self.log_line((Level::Info, text.to_owned()));
            return self.cfg.reload(None);
        }
        self.postponed_reload = Some(postponed);
    }
}
