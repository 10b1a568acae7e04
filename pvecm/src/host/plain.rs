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

use pmxcfs_client::settings;
use pmxcfs_core::{access_rules::USUAL_GROUP, layout};

use super::{Host, Paths};
use crate::cluster::{conf::NodeEntry, value::listed};
use crate::error::CommandResult;

impl Paths {
    /// The file that makes this host plain.
    pub(crate) fn plain_switch(&self) -> PathBuf {
        self.at(settings::PLAIN)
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
        shows_plain(|file| self.paths.node(name, file).exists())
    }

    /// What this host opens as a drop-in next to these `plain` members; nothing if there are none.
    pub(crate) fn opened_as_drop_in(&self, plain: &[&str]) -> Option<String> {
        let named = settings::named_group(&self.paths.at(settings::PATH));
        let readers = match named.as_deref().unwrap_or(USUAL_GROUP) {
            "root" => String::new(),
            group => format!(
                "\n  its group {group} can read the TLS keys of all nodes, and all files that are neither in priv \
                 nor under an access rule"
            ),
        };
        (!plain.is_empty()).then(|| {
            format!(
                "warning: as a drop-in host, this node opens what the plain members ({}) keep to root:{readers}\n  \
                 its root password logs in on TCP port 8006, where the cluster's files can be changed",
                listed(plain)
            )
        })
    }
}

/// What these members, which are not plain, reach of this plain host.
pub(crate) fn reached_by(drop_ins: &[NodeEntry]) -> String {
    format!(
        "these members are not plain, so their root passwords and their group www-data reach this host's \
         files and TLS key: {}",
        listed(drop_ins.iter().map(|node| &node.name))
    )
}

/// Whether the directory of a node, which `has` some files, is that of a plain host.
pub(crate) fn shows_plain(has: impl Fn(&str) -> bool) -> bool {
    has(layout::node::PLAIN) && !has(layout::node::HOST_KEYS) && !has(layout::node::ROOT_KEYS)
}
