//! A revision: the files of one deploy, with their modes, owners and links.
//!
//! | module | task |
//! |---|---|
//! | `read` | makes one from a directory |
//! | `archive` | its stored form |
//! | `store` | the revisions in the tree |
//! | `owners` | the names and numbers of users and groups |
//!
//! Invariant: the parent of each member is a directory among the members, so no name leaves a copy or leads through a
//! link.

mod archive;
mod owners;
pub(crate) mod read;
pub(crate) mod store;

use std::{collections::BTreeMap, path::PathBuf};

use anyhow::{Context as _, Result};

use self::owners::Owners;
use crate::files::{Content, Entry, Listing, Visit, access::Access};

/// Makes the hash of a revision useless for guessing its files.
pub(crate) type Salt = u128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Directory,
    File,
    Link,
}

/// Users and groups have names here, since their numbers differ from node to node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) kind: Kind,
    pub(crate) mode: u32,
    pub(crate) user: String,
    pub(crate) group: String,
    /// The bytes of a file, or the target of a link.
    pub(crate) data: Vec<u8>,
}

/// By relative path, as in a [`Listing`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Revision(pub(crate) BTreeMap<PathBuf, Member>);

impl Revision {
    /// Lists the members as a copy on this host will have them. Fails if the host lacks a user or a group.
    pub(crate) fn list(&self, visit: Visit<'_>) -> Result<Listing> {
        let (mut listing, mut owners) = (Listing::default(), Owners::default());
        for (path, member) in &self.0 {
            let content = match member.kind {
                Kind::Directory => Content::Directory,
                Kind::File => Content::of_file(&member.data),
                Kind::Link => Content::of_link(&member.data),
            };
            let access = member.access(&mut owners);
            let access = access.with_context(|| format!("cannot copy '{}'", path.display()))?;
            let entry = Entry { content, access };
            visit(path, &entry, &member.data)?;
            listing.0.insert(path.clone(), entry);
        }
        Ok(listing)
    }
}

impl Member {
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
