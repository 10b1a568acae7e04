//! A revision: the files of one deploy, with their modes, owners and links.
//!
//! | module | task |
//! |---|---|
//! | `read` | makes one from a directory |
//! | `archive`, `packed` | its stored form |
//! | `store` | the revisions in the tree |
//! | `owners` | the names and numbers of users and groups |
//!
//! Invariant: the parent of each member is a directory among the members, so no name leaves a copy or leads through a
//! link.

mod archive;
pub(crate) mod owners;
pub(crate) mod packed;
pub(crate) mod read;
pub(crate) mod store;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

use self::owners::Owners;
use crate::files::{
    Content, Entry, Listing, Visit,
    access::Access,
    rules::{RULES_FILE, Rules},
};

/// Makes the hash of a revision useless for guessing its files.
pub(crate) type Salt = u128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Directory,
    File,
    Link,
}

/// A file, directory or link of a revision. Users and groups have names here, since their numbers differ from node to node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RevisionEntry {
    pub(crate) kind: Kind,
    pub(crate) mode: u32,
    pub(crate) user: String,
    pub(crate) group: String,
    /// The bytes of a file, or the target of a link.
    pub(crate) data: Vec<u8>,
}

/// By relative path, as in a [`Listing`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Revision(pub(crate) BTreeMap<PathBuf, RevisionEntry>);

impl Revision {
    pub(crate) fn has_rules(&self) -> bool {
        self.0.contains_key(Path::new(RULES_FILE))
    }

    pub(crate) fn rules(&self) -> Result<Rules> {
        let file = self.0.get(Path::new(RULES_FILE));
        Rules::parse(file.map_or(&[], |file| &file.data))
    }

    /// An earlier release may have stored what is excluded by default.
    fn drop_excluded(&mut self) {
        if let Ok(rules) = self.rules() {
            self.0
                .retain(|path, member| !rules.excludes(path, member.is_directory()));
        }
    }

    /// Whether all users could read a member in a copy.
    pub(crate) fn is_public(&self, path: &Path) -> bool {
        let has = |path: &Path, bit| self.0.get(path).is_some_and(|it| it.mode & bit != 0);
        has(path, 0o004) && path.ancestors().skip(1).all(|above| has(above, 0o001))
    }

    /// Fails if this host lacks a user or a group.
    pub(crate) fn check_owners(&self) -> Result<()> {
        let mut owners = Owners::default();
        for (path, member) in &self.0 {
            member.access(&mut owners).with_context(|| uncopied(path))?;
        }
        Ok(())
    }

    /// Lists the members as a copy on this host will have them. Fails if the host lacks a user or a group.
    pub(crate) fn list(&self, visit: Visit<'_>) -> Result<Listing> {
        let (mut entries, mut owners) = (Vec::new(), Owners::default());
        for (path, member) in &self.0 {
            let content = member.content();
            let access = member.access(&mut owners).with_context(|| uncopied(path))?;
            let entry = Entry { content, access };
            visit(path, &entry, &member.data)?;
            entries.push((path.clone(), entry));
        }
        Ok(Listing(entries.into_iter().collect()))
    }
}

fn uncopied(path: &Path) -> String {
    format!("cannot copy '{}'", path.display())
}

/// A mode with its owner and group, as people and other nodes get it.
pub(crate) fn describe_access(mode: u32, user: &str, group: &str) -> String {
    format!("{mode:04o} {user}:{group}")
}

impl RevisionEntry {
    pub(crate) fn is_directory(&self) -> bool {
        self.kind == Kind::Directory
    }

    pub(crate) fn content(&self) -> Content {
        match self.kind {
            Kind::Directory => Content::Directory,
            Kind::File => Content::of_file(&self.data),
            Kind::Link => Content::of_link(&self.data),
        }
    }

    /// The mode, owner and group, or the target of a link.
    pub(crate) fn attributes(&self) -> String {
        match self.kind {
            Kind::Link => format!("link to {}", String::from_utf8_lossy(&self.data)),
            Kind::Directory | Kind::File => describe_access(self.mode, &self.user, &self.group),
        }
    }

    fn access(&self, owners: &mut Owners) -> Result<Access> {
        if self.kind == Kind::Link {
            return Ok(Access::OF_LINK);
        }
        let access = Access {
            user: owners.user(&self.user)?,
            group: owners.group(&self.group)?,
            mode: self.mode & 0o777,
        };
        Ok(access.sealed(self.kind == Kind::Directory))
    }
}
