//! Finds the tree, or a database, among the members of an archive.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use super::{
    members::{Body, Member, Members},
    stream::invalid,
};
use crate::{
    memdb::{
        Content, Inode, MAX_FILE_SIZE, Name, Root, Tree, TreeEntry, VIRTUAL_NAMES, components,
        inside, join, printable, split, through_links,
    },
    store::DB_FILE,
};

/// Names that only the root of a mount has.
const OF_MOUNT: [&[u8]; 3] = [b".members", b".version", b".vmlist"];
/// Names that the root of a tree usually has, and the directories of a host do not.
const OF_TREE: [&[u8]; 6] = [
    b"datacenter.cfg",
    b"nodes",
    b"priv",
    b"qemu-server",
    b"storage.cfg",
    b"user.cfg",
];
/// Those that the directory of a node has too.
const OF_NODE: [&[u8]; 2] = [b"priv", b"qemu-server"];
/// As in the mount.
const NAME_MAX: usize = 1024;

/// What to take from an archive, and the directory that has it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Tree(Vec<u8>),
    Database(Vec<u8>),
}

pub(super) fn layout(members: &Members) -> io::Result<Layout> {
    let members = &without_litter(members);
    let mounts = directories(members, |_, name| OF_MOUNT.contains(&name));
    let trees = directories(members, |_, name| OF_TREE.contains(&name));
    if mounts.contains(&b""[..]) || trees.contains(&b""[..]) {
        return Ok(Layout::Tree(Vec::new()));
    }
    let is_at_top = |path: &Vec<u8>| !path.is_empty() && !path.contains(&b'/') && path != b"pve";
    let is_export =
        members.values().all(|member| member.has_group_of_mount) && members.keys().any(is_at_top);
    let copies = copies(members);
    if is_export && mounts.is_empty() && copies.is_empty() {
        return Ok(Layout::Tree(Vec::new()));
    }
    let holds_all = |dir: &[u8]| {
        let is_on_way = |path: &Vec<u8>| inside(path, dir).or(inside(dir, path)).is_some();
        members.keys().all(is_on_way)
    };
    let mut roots = directories(members, |dir, _| is_usual(dir));
    roots.extend(mounts);
    let top = trees.iter().min_by_key(|dir| dir.len()).copied();
    roots.extend(trees.iter().filter(|dir| split(dir).1 == b"pve"));
    roots.extend(top.filter(|dir| holds_all(dir)));
    if roots.is_empty() {
        roots = copies;
    }
    let root = outermost(roots, "copies of /etc/pve")?;
    let databases = members.keys().map(|path| split(path));
    let databases = databases.filter(|(_, name)| *name == DB_FILE.as_bytes());
    let databases: BTreeSet<_> = databases.map(|(dir, _)| dir).collect();
    Ok(match root {
        // Next to a database, files that were named one by one are most likely a part of it.
        Some(root) if databases.is_empty() || members.contains_key(root) => {
            Layout::Tree(root.to_vec())
        }
        _ => match outermost(databases, "databases")? {
            Some(dir) => Layout::Database(dir.to_vec()),
            None => Layout::Tree(Vec::new()),
        },
    })
}

/// Whether the content of a directory shows that it is a copy of `/etc/pve`, and not of a part of it.
pub(super) fn is_whole_tree(members: &Members, root: &[u8]) -> bool {
    let members = &without_litter(members);
    let is_telling = |name: &[u8]| {
        OF_MOUNT.contains(&name) || OF_TREE.contains(&name) && !OF_NODE.contains(&name)
    };
    // An export has no member for the root, and no links.
    let is_export = members.values().all(|member| member.has_group_of_mount)
        && root.is_empty()
        && !members.contains_key(root)
        && directories(members, |_, name| name == b"qemu-server").is_empty();
    is_usual(root) || is_export || directories(members, |_, name| is_telling(name)).contains(root)
}

fn is_usual(dir: &[u8]) -> bool {
    dir == b"etc/pve" || dir.ends_with(b"/etc/pve")
}

/// The directories that have `nodes`, and another of the usual names.
fn copies(members: &Members) -> BTreeSet<&[u8]> {
    let others = directories(members, |_, name| {
        name != b"nodes" && OF_TREE.contains(&name)
    });
    &directories(members, |_, name| name == b"nodes") & &others
}

/// What macOS adds to an archive does not show where its root is.
fn without_litter(members: &Members) -> Members {
    let is_litter =
        |name: &[u8]| name.starts_with(b"._") || matches!(name, b"__MACOSX" | b".DS_Store");
    let mut members = members.clone();
    members.retain(|path, _| !components(path).any(is_litter));
    members
}

/// The directories for which, with the name of one of their entries, `is_wanted` holds.
fn directories(members: &Members, is_wanted: impl Fn(&[u8], &[u8]) -> bool) -> BTreeSet<&[u8]> {
    let mut found = BTreeSet::new();
    for path in members.keys() {
        let mut rest = &path[..];
        while !rest.is_empty() {
            let (dir, name) = split(rest);
            found.extend(is_wanted(dir, name).then_some(dir));
            rest = dir;
        }
    }
    found
}

/// The directory that all others are in.
fn outermost<'a>(dirs: BTreeSet<&'a [u8]>, what: &str) -> io::Result<Option<&'a [u8]>> {
    let Some(first) = dirs.first().copied() else {
        return Ok(None);
    };
    match dirs.into_iter().find(|dir| inside(dir, first).is_none()) {
        None => Ok(Some(first)),
        Some(other) => Err(invalid(format!(
            "it holds several {what}, in '{}' and '{}'; unpack it, and use one of them",
            printable(first),
            printable(other)
        ))),
    }
}

/// The members in `root`, by their paths in the tree: without virtual files, and with the links of
/// the mount resolved. These lead to `node`, unless the archive shows where they led.
pub(super) fn files(members: &Members, root: &[u8], node: Option<&str>) -> io::Result<Members> {
    let below = members.iter();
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
        if resolved == path || matches!(member.body, Body::Link(_)) {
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
        let members: serde_json::Value = serde_json::from_slice(text).ok()?;
        let name = members["nodename"].as_str()?;
        crate::memdb::is_valid_node_name(name.as_bytes()).then(|| name.into())
    };
    let by_content = || {
        let names = files.keys().filter_map(|path| path.strip_prefix(b"nodes/"));
        let nodes: BTreeSet<_> = names.filter_map(|rest| components(rest).next()).collect();
        let twins = |node: &[u8]| {
            let is_twin = |(path, member): &(&Vec<u8>, &Member)| {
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
            Body::Link(_) | Body::Special => return refuse("is neither a file nor a directory"),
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

/// The member `name` of a directory.
pub(super) fn member<'a>(members: &'a Members, dir: &[u8], name: &str) -> Option<&'a Member> {
    members.get(&join(dir, name.as_bytes()))
}
