//! The files that the admin wants to deploy, and where they have come from.

use std::{
    env,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use corosync_os::text::one_line;
use jiff::Timestamp;
use nix::unistd::{User, geteuid};
use pmxcfs_client::clock;

use crate::{
    files::rules::Rules,
    host::Host,
    records::{
        history::Entry,
        pointer::{FORMAT, FORMAT_WITH_RULES, Pointer},
    },
    say,
    source::{
        checkout::Checkout,
        guards::{check_checkout, check_contents},
        revision::{
            Revision,
            packed::Packed,
            read::{read, read_rules},
        },
    },
};

pub(crate) struct Wanted {
    pub(crate) revision: Revision,
    pub(crate) rules: Rules,
    pub(crate) origin: Origin,
}

pub(crate) enum Origin {
    /// Its path has no symbolic links.
    Directory(PathBuf, Option<Checkout>),
    /// An undo.
    Earlier(Entry),
}

impl Wanted {
    /// Fails if the directory is not whole, or if its copies would have other readers.
    pub(crate) fn read(directory: &Path) -> Result<Self> {
        let rules = read_rules(directory)?;
        let revision = read(directory, &rules)?;
        check_contents(directory, &revision)?;
        let (real, checkout) = (directory.canonicalize()?, Checkout::find(directory));
        match &checkout {
            Some(checkout) => check_checkout(directory, &revision, &rules, checkout, "".as_ref())?,
            None if Checkout::is_unreadable(&real) => say(&format!(
                "warning: git cannot read the repository of '{}', so the files that it ignores are deployed too",
                directory.display()
            )),
            None => {}
        }
        Ok(Self {
            revision,
            rules,
            origin: Origin::Directory(real, checkout),
        })
    }

    /// The pointer for a deploy of these files now.
    pub(crate) fn pointer(&self, host: &Host, packed: &Packed) -> Result<Pointer> {
        let mut pointer = pointer_to(host, packed)?;
        if self.revision.has_rules() {
            pointer.format = FORMAT_WITH_RULES;
        }
        match &self.origin {
            Origin::Directory(directory, checkout) => {
                pointer.directory = Some(directory.to_string_lossy().into());
                pointer.commit = checkout.as_ref().map(|checkout| checkout.commit.clone());
                pointer.is_modified = checkout.as_ref().is_some_and(Checkout::is_modified);
            }
            Origin::Earlier(Entry { number, deploy, .. }) => {
                (pointer.commit, pointer.is_modified) = (deploy.commit.clone(), deploy.is_modified);
                pointer.restores = Some(*number);
            }
        }
        Ok(pointer)
    }
}

/// The pointer of a revision that this user stores now.
pub(super) fn pointer_to(host: &Host, packed: &Packed) -> Result<Pointer> {
    let own = || Some(User::from_uid(geteuid()).ok()??.name);
    let user = env::var("SUDO_USER").ok().or_else(own).unwrap_or_default();
    let time = Timestamp::from_second(clock::unix_seconds().try_into()?);
    Ok(Pointer {
        format: FORMAT,
        revision: packed.hash.clone(),
        size: packed.size,
        commit: None,
        is_modified: false,
        user: one_line(&user).into_owned(),
        node: host.node.clone(),
        time: time
            .context("the clock is wrong")?
            .strftime("%FT%TZ")
            .to_string(),
        directory: None,
        restores: None,
    })
}
