//! Looks up users and groups, each of them once.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use corosync_os::text::ShellCommand;
use nix::unistd::{Group, User, getegid, geteuid};

pub(crate) const ROOT: &str = "root";

/// What has been looked up so far, by name.
pub(crate) struct Owners {
    users: BTreeMap<String, u32>,
    groups: BTreeMap<String, u32>,
}

impl Default for Owners {
    /// As for all of a copy, the user of this process counts as root.
    fn default() -> Self {
        let user = geteuid();
        let group = if user.is_root() {
            0
        } else {
            getegid().as_raw()
        };
        Self {
            users: [(ROOT.to_owned(), user.as_raw())].into(),
            groups: [(ROOT.to_owned(), group)].into(),
        }
    }
}

impl Owners {
    pub(crate) fn user(&mut self, name: &str) -> Result<u32> {
        number(&mut self.users, name, || {
            let add = ShellCommand::new("useradd --system").arg(name);
            let user = User::from_name(name)?.map(|user| user.uid.as_raw());
            user.with_context(|| format!("this node has no user '{name}'; create it with {add}"))
        })
    }

    pub(crate) fn group(&mut self, name: &str) -> Result<u32> {
        number(&mut self.groups, name, || {
            let add = ShellCommand::new("groupadd --system").arg(name);
            let group = Group::from_name(name)?.map(|group| group.gid.as_raw());
            group.with_context(|| format!("this node has no group '{name}'; create it with {add}"))
        })
    }

    pub(crate) fn user_name(&mut self, id: u32) -> Result<String> {
        name(&mut self.users, id, || {
            let user = User::from_uid(id.into())?.map(|user| user.name);
            user.with_context(|| format!("its owner {id} has no name; change it with chown"))
        })
    }

    pub(crate) fn group_name(&mut self, id: u32) -> Result<String> {
        name(&mut self.groups, id, || {
            let group = Group::from_gid(id.into())?.map(|group| group.name);
            group.with_context(|| format!("its group {id} has no name; change it with chgrp"))
        })
    }
}

fn number(
    known: &mut BTreeMap<String, u32>,
    name: &str,
    look_up: impl FnOnce() -> Result<u32>,
) -> Result<u32> {
    if let Some(id) = known.get(name) {
        return Ok(*id);
    }
    let id = look_up()?;
    known.insert(name.to_owned(), id);
    Ok(id)
}

fn name(
    known: &mut BTreeMap<String, u32>,
    id: u32,
    look_up: impl FnOnce() -> Result<String>,
) -> Result<String> {
    if let Some((name, _)) = known.iter().find(|(_, known)| **known == id) {
        return Ok(name.clone());
    }
    let name = look_up()?;
    known.insert(name.clone(), id);
    Ok(name)
}
