//! Checks and rewrites operations before they are submitted.
//!
//! Every member applies what is delivered in the same way, faults included. So operations that
//! would damage the tree, crash another implementation or exceed a limit are rejected or rewritten
//! here, on the submitting node, before any other node sees them.

use bytes::Bytes;

use super::ProposeError;
use crate::confwatch::check_draft;
use crate::layout::CONF;
use crate::memdb::{
    Content, GuestPath, MAX_ENTRIES, MAX_FILE_SIZE, MAX_TOTAL_BYTES, Op, OpError, Stamp, Tree,
    TreeEntry,
};

/// The operation to submit instead of `op`, based on this node's tree.
///
/// # Errors
/// [`ProposeError`] for an operation that must not be submitted.
pub fn checked(tree: &Tree, op: Op) -> Result<Op, ProposeError> {
    match &op {
        Op::Mkdir { path } => {
            no_directory_as_guest(path)?;
            room_for_entry(tree, path)?;
        }
        Op::Create { path } => {
            no_file_as_folder(path)?;
            room_for_entry(tree, path)?;
        }
        Op::Rename { from, to } => rename(tree, from, to)?,
        Op::Save { path, data } => {
            no_file_as_folder(path)?;
            room_for_entry(tree, path)?;
            if data.len() > MAX_FILE_SIZE as usize {
                return Err(OpError::TooLarge.into());
            }
            room_for_bytes(tree, path, data.len() as u64)?;
        }
        Op::Write { .. } => return write(tree, op),
        Op::Delete { .. } | Op::Mtime { .. } | Op::Unlock { .. } => {}
    }
    Ok(op)
}

/// Begins the log line about a rejected configuration. The mount can only return an errno, so programs look the reason up.
pub const CONF_REJECTED: &str =
    "the new corosync.conf was rejected; the previous one stays active: ";

/// The name under which administrators and Proxmox VE prepare the next configuration.
const DRAFT: &[u8] = b"corosync.conf.new";

/// Rejects a cluster configuration that would break the cluster or isolate this node. `check` gets the
/// new text and the active one. While the tree has none, that is the one `on_host`: editors move the file away before they write.
///
/// # Errors
/// The refusal, with the reason that `check` gave.
pub fn check_conf<E: std::fmt::Display>(
    tree: &Tree,
    op: &Op,
    on_host: impl FnOnce() -> Option<Bytes>,
    check: impl Fn(&[u8], Option<&[u8]>) -> Result<(), E>,
) -> Result<(), ProposeError> {
    let is_draft = match op {
        Op::Write { path, .. } | Op::Save { path, .. } if path == CONF.as_bytes() => false,
        Op::Rename { from, to } if to == CONF.as_bytes() => from == DRAFT,
        _ => return Ok(()),
    };
    let mut after = tree.clone();
    let (writer, mtime) = (0, 0);
    after.apply(op, Stamp { writer, mtime }).result?;
    let content = |tree: &Tree| tree.file(CONF.as_bytes());
    let new = content(&after).unwrap_or_default();
    let active = content(tree).filter(|old| !old.is_empty()).or_else(on_host);
    let rejected =
        |reason: String| ProposeError::InvalidContent(CONF_REJECTED.to_owned() + &reason);
    if let Some(active) = active.as_ref().filter(|_| is_draft) {
        check_draft(&new, active).map_err(|error| rejected(error.to_string()))?;
    }
    check(&new, active.as_deref()).map_err(|error| rejected(error.to_string()))
}

fn no_directory_as_guest(path: &[u8]) -> Result<(), ProposeError> {
    match GuestPath::parse(path) {
        None => Ok(()),
        Some(guest) => Err(ProposeError::Forbidden(format!(
            "{}: a directory cannot be the configuration of guest {}",
            path.escape_ascii(),
            guest.id
        ))),
    }
}

fn no_file_as_folder(path: &[u8]) -> Result<(), ProposeError> {
    if GuestPath::is_folder(path) {
        return Err(ProposeError::Forbidden(format!(
            "{}: this name is reserved for a directory of guests; create it with mkdir",
            path.escape_ascii()
        )));
    }
    Ok(())
}

fn room_for_entry(tree: &Tree, path: &[u8]) -> Result<(), ProposeError> {
    if tree.entry_count() >= MAX_ENTRIES && !tree.has_reserved_entry(path) {
        let text = format!("the tree has {MAX_ENTRIES} entries, which is all that it may have");
        return Err(ProposeError::NoSpace(text));
    }
    Ok(())
}

fn room_for_bytes(tree: &Tree, path: &[u8], growth: u64) -> Result<(), ProposeError> {
    if growth > 0
        && tree.total_bytes() + growth > MAX_TOTAL_BYTES
        && !tree.has_reserved_bytes(path, growth)
    {
        let text = format!("all files together may have {MAX_TOTAL_BYTES} bytes");
        return Err(ProposeError::NoSpace(text));
    }
    Ok(())
}

fn rename(tree: &Tree, from: &[u8], to: &[u8]) -> Result<(), ProposeError> {
    if to.is_empty() {
        return Err(OpError::Access.into());
    }
    let Some(source) = tree.find(from) else {
        return Ok(());
    };
    if source.is_dir() {
        no_directory_as_guest(to)?;
        if tree.has_children(source.inode) {
            return Err(OpError::NotEmpty.into());
        }
    } else {
        no_file_as_folder(to)?;
    }
    // When an entry is moved onto or below itself, other implementations free it twice.
    let inside = to
        .strip_prefix(from)
        .is_some_and(|rest| rest.first() == Some(&b'/'));
    let onto_itself = tree
        .find(to)
        .is_some_and(|target| target.inode == source.inode);
    if inside || onto_itself {
        return Err(OpError::Invalid.into());
    }
    Ok(())
}

fn write(tree: &Tree, op: Op) -> Result<Op, ProposeError> {
    let Op::Write {
        path,
        offset,
        data,
        truncate,
    } = op
    else {
        return Ok(op);
    };
    let end = u64::from(offset) + data.len() as u64;
    if end > u64::from(MAX_FILE_SIZE) {
        return Err(OpError::TooLarge.into());
    }
    let is_resize = data.is_empty() && offset > 0;
    let Some(entry) = tree.find(&path).filter(|entry| !entry.is_dir()) else {
        if is_resize {
            // Another node may create the file before this operation arrives: see `resize`.
            let is_dir = tree.lookup(&path).is_some();
            return Err(if is_dir {
                OpError::NotDirectory
            } else {
                OpError::NotFound
            }
            .into());
        }
        return Ok(Op::Write {
            path,
            offset,
            data,
            truncate,
        });
    };
    room_for_bytes(tree, &path, end.saturating_sub(entry.size().into()))?;
    if is_resize {
        return Ok(resize(path, entry, offset));
    }
    Ok(Op::Write {
        path,
        offset,
        data,
        truncate,
    })
}

/// Rewrites a change of length so that it carries data, unless the length is 0.
///
/// If the file is empty when the message arrives, a length without data creates a file without
/// allocated bytes, and other implementations crash when they read it.
fn resize(path: Bytes, entry: &TreeEntry, len: u32) -> Op {
    let old = match &entry.content {
        Content::File(data) => data.clone(),
        Content::Directory | Content::Sparse(_) => Bytes::new(),
    };
    let old_len = u32::try_from(old.len()).unwrap_or(u32::MAX);
    if len <= old_len {
        let data = old.slice(..len as usize);
        return Op::Write {
            path,
            offset: 0,
            data,
            truncate: true,
        };
    }
    let data = Bytes::from(vec![0; (len - old_len) as usize]);
    Op::Write {
        path,
        offset: old_len,
        data,
        truncate: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{
        apply_all, built, create, mkdir, put, rename, save, stamp, truncate, write_at,
    };

    const STAMP: Stamp = stamp(0, 0);

    fn nodes() -> Tree {
        let dirs = [
            "nodes",
            "nodes/a",
            "nodes/a/qemu-server",
            "full",
            "full/x",
            "empty",
        ];
        built(STAMP, &dirs.map(mkdir))
    }

    fn is_forbidden(tree: &Tree, op: Op) -> bool {
        matches!(checked(tree, op), Err(ProposeError::Forbidden(_)))
    }

    #[test]
    fn directory_cannot_have_guest_name() {
        let path = "nodes/a/qemu-server/100.conf";
        assert!(is_forbidden(&nodes(), mkdir(path)));
        assert!(is_forbidden(&nodes(), rename("empty", path)));
    }

    #[test]
    fn file_cannot_replace_guest_directory() {
        let mut tree = nodes();
        assert!(is_forbidden(&tree, create("nodes/a/lxc")));
        assert!(is_forbidden(&tree, save("nodes/a/lxc", "")));
        apply_all(&mut tree, STAMP, &[create("f")]);
        assert!(is_forbidden(&tree, rename("f", "nodes/a/lxc")));
    }

    #[test]
    fn full_directory_cannot_be_renamed() {
        let not_empty = Err(ProposeError::Op(OpError::NotEmpty));
        assert_eq!(checked(&nodes(), rename("full", "empty")), not_empty);
        let invalid = Err(ProposeError::Op(OpError::Invalid));
        assert_eq!(checked(&nodes(), rename("empty", "empty/y")), invalid);
        assert_eq!(checked(&nodes(), rename("empty", "empty")), invalid);
        assert!(checked(&nodes(), rename("empty", "other")).is_ok());
    }

    #[test]
    fn only_draft_must_raise_version() {
        let text = |version: u32, note: &str| {
            format!(
                "# {note}\ntotem {{\nversion: 2\nconfig_version: {version}\n}}\nquorum {{\nprovider: \
                 corosync_votequorum\n}}\nnodelist {{\nnode {{\nname: n1\nnodeid: 1\nring0_addr: 10.0.0.1\n}}\n}}\n"
            )
        };
        let active = text(5, "active");
        for (from, new, reason) in [
            (
                "corosync.conf.new",
                text(5, "edit"),
                "copy corosync.conf again",
            ),
            (
                "corosync.conf.new",
                text(4, "edit"),
                "copy corosync.conf again",
            ),
            ("corosync.conf.new", text(6, "edit"), ""),
            ("corosync.conf.new", active.clone(), ""),
            ("sedAbc123", text(5, "edit"), ""),
            ("sedAbc123", text(4, "edit"), "below the active version 5"),
        ] {
            // The second time, an editor has moved the active file away.
            for name in [CONF, "corosync.conf~"] {
                let ops = [
                    create(name),
                    put(name, &active),
                    create(from),
                    put(from, &new),
                ];
                let checked = check_conf(
                    &built(STAMP, &ops),
                    &rename(from, CONF),
                    || (name != CONF).then(|| active.clone().into()),
                    |new, old| crate::confwatch::check(new, old, "n1"),
                );
                let said = checked.err().map(|it| it.to_string()).unwrap_or_default();
                let is_right = said.contains(reason) && said.is_empty() == reason.is_empty();
                assert!(is_right, "{from} over {name}: {said}");
            }
        }
    }

    #[test]
    fn saved_configuration_is_checked() {
        let check = |new: &[u8], _: Option<&[u8]>| (new == b"good").then_some(()).ok_or("bad");
        let passes = |text| check_conf(&Tree::new(), &save(CONF, text), || None, check).is_ok();
        assert!(passes("good") && !passes("other"));
    }

    #[test]
    fn truncate_is_sent_with_data() {
        let ops = [create("f"), create("e"), write_at("f", 0, "abcd", false)];
        let mut tree = built(STAMP, &ops);
        for (path, len) in [("f", 2), ("f", 9), ("e", 5), ("f", 0)] {
            let op = checked(&tree, truncate(path, len)).unwrap();
            if let Op::Write { data, offset, .. } = &op {
                assert!(!data.is_empty() || *offset == 0, "{op:?}");
            }
            apply_all(&mut tree, STAMP, &[op]);
            let entry = tree.find(path.as_bytes()).unwrap();
            assert_eq!(entry.size(), len);
            assert!(!matches!(entry.content, Content::Sparse(_)));
        }
    }

    #[test]
    fn truncate_of_missing_file_is_not_sent() {
        let resize = |path| truncate(path, 5);
        // Another node's create can be ordered first; the file would then have a length but no
        // data.
        let missing = Err(ProposeError::Op(OpError::NotFound));
        assert_eq!(checked(&nodes(), resize("nodes/new")), missing);
        let directory = Err(ProposeError::Op(OpError::NotDirectory));
        assert_eq!(checked(&nodes(), resize("nodes/a")), directory);
        assert_eq!(checked(&nodes(), resize("")), directory);
    }

    #[test]
    fn limits_are_checked_before_sending() {
        let op = write_at("f", MAX_FILE_SIZE, "x", false);
        let too_large = Err(ProposeError::Op(OpError::TooLarge));
        assert_eq!(checked(&Tree::new(), op), too_large);
        let chunk = vec![1; MAX_FILE_SIZE as usize];
        let mut full = Tree::new();
        for path in (0..128).map(|number| format!("f{number}")) {
            apply_all(&mut full, STAMP, &[create(&path)]);
            let op = checked(&full, put(&path, &chunk)).unwrap();
            apply_all(&mut full, STAMP, &[op]);
        }
        apply_all(&mut full, STAMP, &[create("f128")]);
        let again = checked(&full, put("f3", &chunk));
        assert!(again.is_ok(), "the same size again");
        for op in [put("f128", &chunk), save("f128", "x")] {
            let refused = checked(&full, op).unwrap_err();
            assert!(matches!(refused, ProposeError::NoSpace(_)), "{refused:?}");
        }
        assert!(checked(&full, save("f3", "")).is_ok());
        assert!(checked(&Tree::new(), save("f", &chunk)).is_ok());
        let larger = [&chunk[..], b"x"].concat();
        assert_eq!(checked(&Tree::new(), save("f", larger)), too_large);
    }
}
