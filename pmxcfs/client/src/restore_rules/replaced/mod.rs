//! A key of the cluster or of a node that was replaced is retired, whichever program replaced it.
//!
//! This needs no record of the replacement, only the *latest* key of each file: the one that it holds, or, if it has
//! lost that, the last one in its history.
//!
//! 1. Old content does not replace a key or certificate that is in use.
//! 2. A file that has lost its key gets only the latest one back.
//! 3. What belongs to a replaced key is retired with it: its other half, the key that was to follow it, and the
//!    certificates of a CA that is no longer trusted.
//!
//! A merge needs only the third rule. It applies a change only if the cluster has left that file alone, and then the key
//! of the returning node is the newer one.

use anyhow::Result;
use bytes::Bytes;
use pmxcfs_core::{
    layout::{
        CA_CERTIFICATE, CA_KEY, CA_ORGANIZATION, CSRF_KEY, ClusterKey, NEXT_CA_KEY, Role,
        TICKET_KEY, TICKET_PUBLIC_KEY, node, role,
    },
    memdb::{join, split},
    merge::record::Version,
};

use super::{
    Lookup, Restore,
    pem::{self, Item},
    state::Way,
};

const IN_USE: &str = "the one in use has replaced it (see --with-retired-keys)";
const OUTDATED: &str = "it was replaced later ('pvecm updatecerts' creates a new one)";
const OF_OTHER_KEY: &str = "it belongs to a key that was replaced";
const ANNOUNCED: &str = "its CA stays announced";

/// Judges the changes of keys and certificates.
pub(super) struct Keys<'a> {
    pub(super) restore: &'a Restore<'a>,
    pub(super) changes: &'a [(Bytes, Version)],
}

/// The files to whose keys the content of this one belongs; `None` unless it is a key or certificate.
fn companions(path: &[u8]) -> Option<Vec<Vec<u8>>> {
    let names: &[&str] = match role(path) {
        Role::ClusterKey(ClusterKey::Ca) => &[CA_CERTIFICATE],
        Role::ClusterKey(ClusterKey::CaCertificate) => &[CA_KEY],
        Role::ClusterKey(ClusterKey::NextCa) => &[CA_KEY, CA_CERTIFICATE],
        Role::ClusterKey(ClusterKey::Ticket) => &[TICKET_PUBLIC_KEY],
        Role::ClusterKey(ClusterKey::TicketPublic) => &[TICKET_KEY],
        Role::ClusterKey(ClusterKey::OldTicketPublic) => &[TICKET_KEY, TICKET_PUBLIC_KEY],
        Role::ClusterKey(ClusterKey::Csrf) => &[],
        Role::NodeKey => {
            let (dir, name) = split(path);
            let pair = [node::KEY, node::CERTIFICATE].map(str::as_bytes);
            let other = pair.into_iter().filter(|it| *it != name);
            return Some(other.map(|it| join(dir, it)).collect());
        }
        _ => return None,
    };
    Some(names.iter().map(|it| it.as_bytes().to_vec()).collect())
}

/// The keys in a version of a file. It has none if it was emptied or overwritten with something else.
fn held(path: &[u8], text: &[u8]) -> Vec<Item> {
    // Any text can serve as this secret.
    if path == CSRF_KEY.as_bytes() && !text.trim_ascii().is_empty() {
        return vec![Item::key(text)];
    }
    pem::items(text)
}

fn read(tree: Lookup<'_>, path: &[u8]) -> Result<Vec<Item>> {
    Ok(held(path, tree(path)?.data()))
}

impl Keys<'_> {
    /// Why a file must not get this content, if there is a reason.
    pub(super) fn objection(&self, path: &[u8], wanted: &Version) -> Result<Option<&'static str>> {
        let Some(companions) = companions(path) else {
            return Ok(None);
        };
        let Restore {
            current, source, ..
        } = *self.restore;
        let is_merge = self.restore.way == Way::Merge;
        if *wanted == Version::Absent {
            // The announced certificate is in a file that stays.
            let stays = !is_merge
                && path == NEXT_CA_KEY.as_bytes()
                && !read(source, CA_KEY.as_bytes())?.is_empty();
            return Ok(stays.then_some(ANNOUNCED));
        }
        if current(path)? == *wanted {
            return Ok(None);
        }
        if !is_merge && !read(current, path)?.is_empty() {
            return Ok(Some(IN_USE));
        }
        let items = held(path, wanted.data());
        let Some(first) = items.first() else {
            return Ok(None);
        };
        for companion in companions {
            if self.is_replaced(&companion)? {
                return Ok(Some(OF_OTHER_KEY));
            }
        }
        if role(path) == Role::NodeKey && self.is_retired_ca(&first.issuer)? {
            return Ok(Some(OF_OTHER_KEY));
        }
        if is_merge {
            return Ok(None);
        }
        let latest = self.latest(path)?;
        let is_latest = |item: &Item| latest.iter().any(|it| it.key == item.key);
        Ok((!latest.is_empty() && !items.iter().all(is_latest)).then_some(OUTDATED))
    }

    /// The keys that a file holds, or was the last to hold. None if that is unknown.
    fn latest(&self, path: &[u8]) -> Result<Vec<Item>> {
        let present = read(self.restore.current, path)?;
        if !present.is_empty() {
            return Ok(present);
        }
        let earlier = (self.restore.history)(path);
        let mut earlier = earlier.iter().rev().map(|text| held(path, text));
        Ok(earlier.find(|it| !it.is_empty()).unwrap_or_default())
    }

    /// What a returning node has itself written to a file.
    fn brought(&self, path: &[u8]) -> Option<&Version> {
        let change = self.changes.iter().find(|(changed, _)| changed == path);
        let change = change.filter(|_| self.restore.way == Way::Merge);
        change.map(|(_, wanted)| wanted)
    }

    /// Whether a file has got another key than it has in the source.
    fn is_replaced(&self, path: &[u8]) -> Result<bool> {
        if self.brought(path).is_some() {
            return Ok(false);
        }
        // Of several CAs, the first one signs.
        let first = |items: Vec<Item>| items.into_iter().next().map(|it| it.key);
        let latest = first(self.latest(path)?);
        Ok(latest.is_some() && latest != first(read(self.restore.source, path)?))
    }

    /// Whether this is the name of a CA that the cluster has had, and no longer trusts.
    fn is_retired_ca(&self, name: &[u8]) -> Result<bool> {
        let (path, mark) = (CA_CERTIFICATE.as_bytes(), CA_ORGANIZATION.as_bytes());
        let has_name = |all: &[Item]| all.iter().any(|it| it.subject == name);
        let is_of_a_cluster = name.windows(mark.len()).any(|it| it == mark);
        if !is_of_a_cluster && !has_name(&read(self.restore.source, path)?) {
            return Ok(false);
        }
        let is_replaced = self.is_replaced(CA_KEY.as_bytes())?;
        let mut trusted = self.latest(path)?;
        if let Some(brought) = self.brought(path).filter(|_| !is_replaced) {
            trusted.extend(pem::items(brought.data()).into_iter().take(1));
        }
        Ok(!has_name(&trusted) && (is_replaced || !trusted.is_empty()))
    }
}

#[cfg(test)]
mod tests;
