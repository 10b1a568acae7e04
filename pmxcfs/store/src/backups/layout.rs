//! The tree that a directory of an archive makes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use pmxcfs_core::memdb::{
    Content, Inode, MAX_FILE_SIZE, Name, Root, Tree, TreeEntry, VIRTUAL_NAMES, components, inside,
    printable, split, through_links,
};

use super::{
    members::{ArchiveMember, Body, Members, below},
    stream::{has_schema, invalid},
};
use crate::database::DB_FILE;

/// As in the mount.
const NAME_MAX: usize = 1024;
/// Besides `.git` and `NAME.git`.
const REPOSITORIES: [&[u8]; 8] = [
    b".bzr", b".hg", b".jj", b".pijul", b".svn", b"CVS", b"RCS", b"_darcs",
];

/// The members in `root`, by their paths in the tree: without virtual files, and with the links of
/// the mount resolved. These lead to `node`, unless the archive shows where they led.
pub(super) fn files(members: &Members, root: &[u8], node: Option<&str>) -> io::Result<Members> {
    let below = below(members, root);
    let below =
        below.filter_map(|(path, member)| Some((inside(path, root)?.to_vec(), member.clone())));
    let is_virtual = |path: &[u8]| {
        let first = components(path).next();
        first.is_none_or(|name| VIRTUAL_NAMES.contains(&name))
    };
    let (linked, mut files): (Members, Members) = below.partition(|(path, _)| is_virtual(path));
    let node = origin(&linked, &files).or(node.map(|node| node.as_bytes().to_vec()));
    for (path, member) in linked {
        let resolved = through_links(&path, node.as_deref().unwrap_or_default());
        let is_link = member.body == Body::Omitted && !path.contains(&b'/');
        if resolved == path || is_link || matches!(member.body, Body::Link(_)) {
            continue;
        }
        if node.is_none() {
            let path = printable(&path);
            return Err(invalid(format!("the node of '{path}' is unknown")));
        }
        files.entry(resolved).or_insert(member);
    }
    Ok(files)
}

/// Whether a member is a database, or a part of one, that was put next to the files. It has all secrets.
pub(super) fn is_stray_database(path: &[u8], member: &ArchiveMember) -> bool {
    let (dir, name) = split(path);
    let name = name.strip_prefix(b".").unwrap_or(name);
    let is_database = member.body.is_file() && name.starts_with(DB_FILE.as_bytes())
        || matches!(&member.body, Body::File(data) if has_schema(data));
    is_database && !member.access.is_shared() && !components(dir).any(|name| name == b"priv")
}

/// The directory of a version control system that a member is, or is in. That has the content of `priv` too.
pub(super) fn repository<'a>(path: &'a [u8], member: &ArchiveMember) -> Option<&'a [u8]> {
    let slashes = (0..path.len()).filter(|at| path[*at] == b'/');
    let own = (member.body == Body::Directory).then_some(path);
    let mut dirs = slashes.map(|at| &path[..at]).chain(own);
    dirs.find(|dir| dir.ends_with(b".git") || REPOSITORIES.contains(&split(dir).1))
}

/// The node on which an archive was made.
fn origin(linked: &Members, files: &Members) -> Option<Vec<u8>> {
    let by_link = linked.values().find_map(|member| match &member.body {
        Body::Link(target) => components(target.strip_prefix(b"nodes/")?).next(),
        _ => None,
    });
    let by_members = || {
        let Body::File(text) = &linked.get(&b".members"[..])?.body else {
            return None;
        };
        let members: pmxcfs_client::members::Members = serde_json::from_slice(text).ok()?;
        let name = members.nodename;
        pmxcfs_core::memdb::is_valid_node_name(name.as_bytes()).then(|| name.into())
    };
    let by_content = || {
        let names = files.keys().filter_map(|path| path.strip_prefix(b"nodes/"));
        let nodes: BTreeSet<_> = names.filter_map(|rest| components(rest).next()).collect();
        let twins = |node: &[u8]| {
            let is_twin = |(path, member): &(&Vec<u8>, &ArchiveMember)| {
                let twin = files.get(&through_links(path, node));
                member.body != Body::Directory && twin.is_some_and(|it| it.body == member.body)
            };
            linked.iter().filter(is_twin).count()
        };
        let best = nodes.into_iter().map(|node| (twins(node), node)).max();
        best.filter(|best| best.0 > 0).map(|best| best.1.to_vec())
    };
    by_link
        .map(Vec::from)
        .or_else(by_members)
        .or_else(by_content)
}

/// Builds a tree of files; directories that the archive leaves out are added.
///
/// Its version is the lowest possible, so that it does not win over the tree that it was copied from.
pub(super) fn tree(files: &Members) -> io::Result<Tree> {
    let mut dirs = BTreeMap::from([(&b""[..], Inode::ROOT)]);
    let mut entries = Vec::new();
    for (path, member) in files {
        let refuse = |what: &str| Err(invalid(format!("'{}' {what}", printable(path))));
        let content = match &member.body {
            Body::Directory => Content::Directory,
            Body::File(data) => Content::File(data.clone()),
            Body::Large(_) => return refuse(&format!("has more than {MAX_FILE_SIZE} bytes")),
            _ => return refuse("is neither a file nor a directory"),
        };
        if path.contains(&0) || components(path).any(|name| name.len() > NAME_MAX) {
            return refuse("has a name that no file in /etc/pve can have");
        }
        let mut parent = Inode::ROOT;
        let ends = (0..path.len()).filter(|at| path[*at] == b'/');
        for step in ends.map(|end| &path[..end]).chain([&path[..]]) {
            if let Some(known) = dirs.get(step) {
                parent = *known;
                continue;
            }
            let content = match step.len() == path.len() {
                true => content.clone(),
                false if files.contains_key(step) => return refuse("is below a file"),
                false => Content::Directory,
            };
            let inode = Inode(entries.len() as u64 + 2);
            if content == Content::Directory {
                dirs.insert(step, inode);
            }
            let name = Name::from(split(step).1);
            let entry = TreeEntry::new(inode, parent, inode.0, 0, member.mtime, name, content);
            entries.push(Arc::new(entry));
            parent = inode;
        }
    }
    let root = Root {
        version: entries.len() as u64 + 1,
        writer: 0,
        mtime: 0,
    };
    match Tree::load(root, entries) {
        Ok((tree, issues)) if issues.is_empty() => Ok(tree),
        Ok((_, issues)) | Err(issues) => {
            let issues: Vec<_> = issues.iter().take(3).map(ToString::to_string).collect();
            let issues = issues.join("; ");
            Err(invalid(format!("its files make no valid tree: {issues}")))
        }
    }
}
