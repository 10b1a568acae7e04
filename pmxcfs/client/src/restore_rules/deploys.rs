//! The pointer of a deploy comes back only with its revision. Without that, it would block the share on all nodes. It
//! also opens no deployed file, since only a deploy can ask about that.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail};
use bytes::Bytes;
use corosync_os::text::{ShellCommand, one_line};
use pmxcfs_core::{
    layout::REVISIONS,
    memdb::{MAX_FILE_SIZE, printable},
    merge::record::Version,
};
use serde::Deserialize;
use tar::{Archive, Header};

use super::{Amendment, Restore};
use crate::access::readers::{Permissions, Shift, shift};

/// No revision has more pieces, so a file that claims more is no pointer.
const PIECES_MAX: u64 = 100;

/// What the pointers of all formats have.
#[derive(Deserialize)]
struct Pointer {
    #[serde(rename = "format")]
    _format: u32,
    revision: String,
    size: u64,
}

/// The paths of the pieces that a file names, if it is the pointer of a deploy.
#[must_use]
pub fn pieces_named_by(path: &[u8], content: &[u8]) -> Option<Vec<Vec<u8>>> {
    let name = str::from_utf8(path)
        .ok()
        .filter(|path| !path.contains('/'))?;
    let Pointer { revision, size, .. } = serde_json::from_slice(content).ok()?;
    let count = size.div_ceil(MAX_FILE_SIZE.into());
    let is_hash = revision.len() == 64 && revision.bytes().all(|byte| byte.is_ascii_hexdigit());
    let piece = |number| format!("{REVISIONS}/{name}/{revision}.{number:02}").into_bytes();
    (is_hash && count <= PIECES_MAX).then(|| (0..count).map(piece).collect())
}

pub(super) fn check(restore: &Restore<'_>, changes: &[(Bytes, Version)]) -> Result<Vec<Amendment>> {
    let mut amendments = Vec::new();
    for (path, wanted) in changes {
        let Some(pieces) = pieces_named_by(path, wanted.data()) else {
            continue;
        };
        let name = printable(path);
        let list = ShellCommand::new("pmxcfs deploys").arg(&name);
        let (why, advice) = match gather(restore, changes, pieces)? {
            None => (
                "the files of that deploy are no longer stored".to_owned(),
                format!("{list} lists those that are"),
            ),
            Some((archive, missing)) => match opened(&present(restore, path)?, &archive) {
                None => {
                    amendments.extend(missing);
                    continue;
                }
                Some(opened) => (
                    format!(
                        "with that deploy, more users could read '{}'",
                        one_line(&opened.to_string_lossy())
                    ),
                    format!(
                        "if that is meant, find its number with {list}, and run {}",
                        ShellCommand::new("pmxcfs deploys undo --allow readers")
                            .arg(&name)
                            .words("NUMBER")
                    ),
                ),
            },
        };
        if restore.is_named(path) {
            bail!("cannot restore '{name}': {why}; {advice}");
        }
        amendments.push(Amendment {
            path: path.clone(),
            instead: None,
            why: Some(why),
        });
    }
    Ok(amendments)
}

/// The archive that these pieces make, and what brings along those that the tree would lack. Returns nothing if the
/// source lacks one of them too.
fn gather(
    restore: &Restore<'_>,
    changes: &[(Bytes, Version)],
    pieces: Vec<Vec<u8>>,
) -> Result<Option<(Vec<u8>, Vec<Amendment>)>> {
    let (mut archive, mut missing) = (Vec::new(), Vec::new());
    for piece in pieces {
        let is_written =
            |(path, wanted): &&(Bytes, Version)| *path == piece && !wanted.data().is_empty();
        let mut found = match changes.iter().find(is_written) {
            Some((_, written)) => written.clone(),
            None => (restore.current)(&piece)?,
        };
        if found.data().is_empty() {
            found = (restore.source)(&piece)?;
            if found.data().is_empty() {
                return Ok(None);
            }
            missing.push(Amendment {
                path: piece.into(),
                instead: Some(found.clone()),
                why: None,
            });
        }
        archive.extend_from_slice(found.data());
    }
    Ok(Some((archive, missing)))
}

/// The archive of the deploy that the tree has at this path. It is empty if there is none.
fn present(restore: &Restore<'_>, path: &[u8]) -> Result<Vec<u8>> {
    let pieces = pieces_named_by(path, (restore.current)(path)?.data());
    let gathered = gather(restore, &[], pieces.unwrap_or_default())?;
    Ok(gathered.unwrap_or_default().0)
}

/// The first path that has more readers in the `new` archive than in the `old` one.
fn opened(old: &[u8], new: &[u8]) -> Option<PathBuf> {
    let (old, new) = (headers(old), headers(new));
    let is_opened = |(path, header): &(&PathBuf, &Header)| {
        let kind = header.entry_type();
        let above = path.ancestors().skip(1).filter_map(|above| new.get(above));
        let before = old.get(*path).filter(|before| before.entry_type() == kind);
        let shifted = before.and_then(|before| {
            let [before, after] = [before, *header].map(permissions);
            shift(above.map(permissions), before, after, kind.is_dir())
        });
        shifted == Some(Shift::More)
    };
    let (path, _) = new.iter().find(is_opened)?;
    Some(Path::new(".").join(path))
}

/// By the path below the top, as far as the archive can be read. No node takes one that is damaged.
fn headers(archive: &[u8]) -> BTreeMap<PathBuf, Header> {
    let mut archive = Archive::new(archive);
    let entries = archive.entries().into_iter().flatten();
    let header = |entry: tar::Entry<'_, &[u8]>| {
        let path = entry.path().ok()?;
        let path = path.strip_prefix(".").unwrap_or(&path);
        Some((path.to_owned(), entry.header().clone()))
    };
    entries.map_while(Result::ok).filter_map(header).collect()
}

fn permissions(header: &Header) -> Permissions<'_> {
    Permissions {
        mode: header.mode().unwrap_or_default(),
        user: header.username().ok().flatten().unwrap_or_default(),
        group: header.groupname().ok().flatten().unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use pmxcfs_core::access_rules::MountGroups;

    use super::*;
    use crate::restore_rules::{
        Way,
        tests::{Files, version},
    };

    #[test]
    fn pointer_comes_back_only_with_its_revision() {
        let hash = "a".repeat(64);
        let pointer = format!(r#"{{"format":1,"revision":"{hash}","size":1048577}}"#);
        let [first, second] = [0, 1].map(|number| format!("{REVISIONS}/web/{hash}.0{number}"));
        let both = [(&*first, "0"), (&*second, "1")];
        let amended = |current: Files<'_>, source: Files<'_>, named: &[&[u8]]| {
            let restore = Restore {
                way: Way::Undo,
                current: &|path| Ok(version(current, path)),
                guests: &|| Ok(BTreeMap::new()),
                source: &|path| Ok(version(source, path)),
                history: &|_| Vec::new(),
                knows_rules: true,
                groups: &MountGroups::new("www-data", []),
                own_node: "n1",
                named,
                with_retired_keys: false,
            };
            let changes = [("web".into(), Version::File(pointer.clone().into()))];
            let found = check(&restore, &changes)?.into_iter();
            anyhow::Ok(Vec::from_iter(
                found.map(|it| (printable(&it.path), it.instead.is_some())),
            ))
        };
        assert_eq!(amended(&both, &[], &[b"web"]).unwrap(), []);
        assert_eq!(
            amended(&both[..1], &both, &[b"web"]).unwrap(),
            [(second.clone(), true)]
        );
        assert_eq!(
            amended(&[], &both[..1], &[]).unwrap(),
            [("web".to_owned(), false)]
        );
        let refusal = amended(&[], &both[..1], &[b"web"]).unwrap_err().to_string();
        assert!(refusal.contains("no longer stored"), "{refusal}");
    }

    #[test]
    fn only_more_readers_of_a_present_path_count() {
        let archive = |members: &[(&str, u32, &str)]| {
            let mut archive = tar::Builder::new(Vec::new());
            for (path, mode, group) in [("./", 0o755, "root")].iter().chain(members) {
                let mut header = Header::new_gnu();
                if path.ends_with('/') {
                    header.set_entry_type(tar::EntryType::Directory);
                }
                header.set_mode(*mode);
                header.set_size(0);
                header.set_username("root").unwrap();
                header.set_groupname(group).unwrap();
                archive.append_data(&mut header, path, &[][..]).unwrap();
            }
            archive.into_inner().unwrap()
        };
        let now = archive(&[
            ("d/", 0o700, "root"),
            ("d/f", 0o600, "root"),
            ("f", 0o640, "a"),
        ]);
        for (then, expected) in [
            (&[("f", 0o644, "a")][..], Some("./f")),
            (&[("f", 0o640, "b")], Some("./f")),
            (&[("d/", 0o755, "root")], Some("./d")),
            (&[("f", 0o600, "b"), ("new", 0o644, "a")], None),
            (&[("d/", 0o700, "root"), ("d/f", 0o644, "a")], None),
        ] {
            assert_eq!(opened(&now, &archive(then)), expected.map(PathBuf::from));
            assert_eq!(opened(&[], &archive(then)), None);
        }
    }
}
