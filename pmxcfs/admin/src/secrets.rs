//! Keeps the secrets of an archive from the group of the mount, which can read the files outside of `priv`, and from
//! those whom an access rule lets in.

use pmxcfs_client::{access::Rules, address::node_name, files::has_private_key, settings};
use pmxcfs_core::{
    access_rules::{Grant, MountGroups},
    layout::{self, ClusterKey},
    memdb::{Tree, TreeEntry, components, printable, split},
};
use pmxcfs_store::backups::{Access, Source};

/// Files of `priv`, and of the host, that have passwords or keys, besides the keys of the cluster.
const NAMES: [&str; 8] = [
    "authkey",
    "ceph.client.admin.keyring",
    "ceph.mon.keyring",
    "gshadow",
    "shadow",
    "shadow.cfg",
    "tfa.cfg",
    "token.cfg",
];
/// Those of storages and realms, which have the names of these.
const ENDINGS: [&str; 3] = [".enc", ".pw", ".secret"];

/// Files that would get more readers than they had.
pub(super) struct Exposure {
    /// Whether one is known to be a secret, so that `--any-mode` does not apply.
    pub(super) is_certain: bool,
    pub(super) text: String,
}

/// Who would read the files of a tree that have no rule, on this host and on the other nodes.
pub(super) fn groups_for(tree: &Tree) -> MountGroups {
    let own = node_name().unwrap_or_default();
    let others = MountGroups::nodes(tree).filter(|(name, _)| *name != own.as_bytes());
    MountGroups::new(&settings::group(), others.map(|(_, is_plain)| is_plain))
}

/// Looks at the paths of `tree`, the content of `source`, for which `is_taken` holds. `staying`: the access rules
/// of the target, if those in `tree` do not replace them.
pub(super) fn exposure(
    source: &Source,
    tree: &Tree,
    staying: Option<&Rules>,
    groups: &MountGroups,
    is_taken: impl Fn(&[u8]) -> bool,
) -> Option<Exposure> {
    let (own, knows_rules) = (Rules::of(tree), source.knows_rules(tree));
    let rules = staying.unwrap_or(&own);
    let files = source.access.iter().filter(|(path, _)| is_taken(path));
    let files = files.filter_map(|(path, access)| {
        let entry = &**tree.find(path)?;
        let [had, grant] = [&own, rules].map(|it| it.grant(path, entry.is_dir()));
        // A stricter rule comes back with its files.
        let is_exposed = groups.expose(grant, had);
        let grant = groups.widest(if is_exposed && knows_rules {
            had
        } else {
            grant
        });
        (!grant.is_private()).then(|| ImportedEntry {
            is_from_root: is_exposed && !knows_rules && access.is_for_root(),
            ..ImportedEntry::new(path, access, entry, had, grant)
        })
    });
    let files: Vec<_> = files.collect();
    let mut secrets = files
        .iter()
        .filter(|it| !it.entry.is_dir() && !it.has_same_readers && has_name_of_secret(it.path));
    if let Some(first) = secrets.next() {
        let text = format!(
            "the secret '{}'{} would be outside of 'priv', where {} can read it; move it \
             into 'priv' or leave it out, and pack the files again",
            printable(first.path),
            and_more(secrets.count()),
            first.grant.readers()
        );
        let is_certain = true;
        return Some(Exposure { is_certain, text });
    }
    let mut suspects = files.iter().filter_map(|it| Some((it, suspicion(it)?)));
    let (first, why) = suspects.next()?;
    let text = format!(
        "'{}' ({why}){} would become readable by {}; put them into a 'priv' \
         directory, or add --any-mode",
        printable(first.path),
        and_more(suspects.count()),
        first.grant.readers()
    );
    let is_certain = false;
    Some(Exposure { is_certain, text })
}

/// A file or directory of an archive, and what it gets in the tree.
struct ImportedEntry<'a> {
    path: &'a [u8],
    access: &'a Access,
    entry: &'a TreeEntry,
    grant: Grant<'a>,
    /// Whether those who can read it in the tree could read it where it was packed.
    has_same_readers: bool,
    /// Whether only root could read it, as without a rule on a plain host, and its directory has been opened.
    is_from_root: bool,
}

impl<'a> ImportedEntry<'a> {
    /// `had` is what the archive's own rules give it.
    fn new(
        path: &'a [u8],
        access: &'a Access,
        entry: &'a TreeEntry,
        had: Grant<'_>,
        grant: Grant<'a>,
    ) -> Self {
        let keeps_rule = had.group.is_some() && !grant.widens(had) && access.mode & 0o040 != 0;
        Self {
            path,
            access,
            entry,
            grant,
            has_same_readers: keeps_rule
                || access.is_read_by(grant.group_name()) && !grant.is_public(),
            is_from_root: false,
        }
    }
}

fn and_more(count: usize) -> String {
    match count {
        0 => String::new(),
        _ => format!(" and {count} more"),
    }
}

/// The names in a path, also in one of Windows that was taken for a single name.
fn names(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.split(|byte| matches!(byte, b'/' | b'\\'))
}

fn has_name_of_secret(path: &[u8]) -> bool {
    let name = names(path)
        .next_back()
        .unwrap_or_default()
        .to_ascii_lowercase();
    // Copies have a suffix: 'shadow.cfg.bak', 'shadow-', 'authkey~'.
    let is_copy = |secret: &str| match name.strip_prefix(secret.as_bytes()) {
        Some([] | [b'-' | b'~']) => true,
        Some([b'.' | b'-' | b'_', ..]) => secret.contains('.'),
        _ => false,
    };
    let keys = layout::cluster_keys().filter(|(_, key)| is_known_by_name(*key));
    let keys = keys.filter_map(|(path, _)| path.rsplit('/').next());
    NAMES.into_iter().chain(keys).any(is_copy)
}

/// Whether the name of a key's file shows that it belongs into `priv`.
fn is_known_by_name(key: ClusterKey) -> bool {
    match key {
        ClusterKey::Ticket | ClusterKey::Ca | ClusterKey::NextCa => true,
        ClusterKey::TicketPublic
        | ClusterKey::OldTicketPublic
        | ClusterKey::Csrf
        | ClusterKey::CaCertificate => false,
    }
}

/// Why a file outside of `priv` may be a secret.
fn suspicion(member: &ImportedEntry<'_>) -> Option<String> {
    let ImportedEntry {
        path,
        access,
        entry,
        grant,
        ..
    } = *member;
    if u32::from(grant.mode) & !access.mode & 0o044 != 0 {
        return Some(format!("mode {:04o}", access.mode & 0o7777));
    }
    let why = if entry.is_dir() || member.has_same_readers {
        return None;
    } else if names(path).any(|name| name.eq_ignore_ascii_case(b"priv")) {
        "from another 'priv'"
    } else if ENDINGS.iter().any(|end| path.ends_with(end.as_bytes())) {
        "named like a password"
    } else if has_private_key(&entry.data()) && !is_key_of_web_server(path) {
        "a private key"
    } else if Source::is_archive(&entry.data()) {
        "an archive"
    } else if member.is_from_root {
        "only root could read it"
    } else {
        return None;
    };
    Some(why.to_owned())
}

/// Proxmox VE keeps these outside of `priv`: the key for its forms, and those of each node for TLS.
fn is_key_of_web_server(path: &[u8]) -> bool {
    let (dir, name) = split(path);
    let is_of_node = dir.starts_with(b"nodes/") && components(dir).count() == 2;
    path == layout::CSRF_KEY.as_bytes() || is_of_node && name.starts_with(b"pve")
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::{check_paths, words};

    use super::*;

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("secrets", |path| {
            let path = path.as_bytes();
            words(&[
                ("secret-name", has_name_of_secret(path)),
                ("of-web-server", is_key_of_web_server(path)),
            ])
        });
    }
}
