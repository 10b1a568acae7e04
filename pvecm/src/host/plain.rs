//! Plain hosts: those that leave out what only a drop-in for Proxmox VE needs.
//!
//! One file is the switch, which `pmxcfs` and the units read too. A plain host skips these steps whole:
//!
//! | a drop-in | a plain host |
//! |---|---|
//! | keeps root's SSH files, sshd's setting and the link in `/etc/cron.d` | never touches them |
//! | logs in to other nodes over SSH | only calls their API |
//! | creates the directories of guests and of Proxmox VE's services | has none |
//! | always serves the API, and takes root's password | serves it only as a member, and takes no password |
//!
//! It still maintains the cluster's list of root's keys, which the other members may use.

use std::path::PathBuf;

use pmxcfs_core::layout;

use super::{Host, Paths};
use crate::error::CommandResult;

impl Paths {
    /// The file that makes this host plain.
    pub(crate) fn plain_switch(&self) -> PathBuf {
        self.at(pmxcfs_client::settings::PLAIN)
    }

    pub(crate) fn is_plain(&self) -> bool {
        self.plain_switch().exists()
    }
}

impl Host {
    pub(crate) fn is_plain(&self) -> bool {
        self.paths.is_plain()
    }

    /// Whether this host may change root's SSH files, and log in to other nodes.
    pub(crate) fn may_use_ssh(&self) -> bool {
        !self.is_plain()
    }

    /// Runs a step only if this host may use SSH.
    pub(crate) fn with_ssh<T: Default>(
        &self,
        step: impl FnOnce() -> CommandResult<T>,
    ) -> CommandResult<T> {
        if self.may_use_ssh() {
            step()
        } else {
            Ok(T::default())
        }
    }

    /// Whether this host may link the cluster's backup schedule into `/etc/cron.d`.
    pub(crate) fn may_use_cron(&self) -> bool {
        !self.is_plain()
    }

    /// Whether this host's API may take root's password.
    pub(crate) fn may_take_passwords(&self) -> bool {
        !self.is_plain()
    }

    /// Whether this host may serve the API, and so needs certificates.
    pub(crate) fn may_listen(&self) -> bool {
        !self.is_plain() || self.paths.has_cluster()
    }

    /// Whether a member is plain. One that was reinstalled with other programs keeps the mark, but stores SSH keys.
    pub(crate) fn is_plain_node(&self, name: &str) -> bool {
        if name == self.name.as_str() {
            return self.is_plain();
        }
        let has = |file| self.paths.node(name, file).exists();
        has(layout::node::PLAIN) && !has(layout::node::HOST_KEYS) && !has(layout::node::ROOT_KEYS)
    }
}
