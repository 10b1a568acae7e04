//! The pointer of a deploy comes back only with its revision. Without that, it would block the share on all nodes. It
//! also opens no deployed file, since only a deploy can ask about that.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail};
use bytes::Bytes;
use corosync_os::text::{ShellCommand, one_line};
use pmxcfs_core::{memdb::printable, merge::record::Version};
use serde::Deserialize;
use tar::{Archive, Header};

use super::{Amendment, Restore};
use crate::{
    access::readers::{Permissions, Shift, shift},
    revisions::{Paths, is_hash},
};

/// What the pointers of all formats have.
#[derive(Deserialize)]
struct Pointer {
    #[serde(rename = "format")]
    _format: u32,
    revision: String,
    size: usize,
}

fn parse<'a>(path: &'a [u8], content: &[u8]) -> Option<(Paths<'a>, Pointer)> {
    let name = str::from_utf8(path)
        .ok()
        .filter(|path| !path.contains('/'))?;
    let pointer: Pointer = serde_json::from_slice(content).ok()?;
    is_hash(&pointer.revision).then_some((Paths(name), pointer))
}

/// Whether a file is the pointer of a deploy.
#[must_use]
pub fn is_pointer(path: &[u8], content: &[u8]) -> bool {
    parse(path, content).is_some()
}

pub(super) fn check(restore: &Restore<'_>, changes: &[(Bytes, Version)]) -> Result<Vec<Amendment>> {
    let mut amendments = Vec::new();
    for (path, wanted) in changes {
        let Some(pointer) = parse(path, wanted.data()) else {
            continue;
        };
        let name = printable(path);
        let list = ShellCommand::new("pmxcfs deploys").arg(&name);
        let (why, advice) = match gather(restore, changes, pointer)? {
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

/// The archive that a pointer names, and what brings along those of its files that the tree would lack. Returns nothing
/// if the source lacks one of them too.
fn gather(
    restore: &Restore<'_>,
    changes: &[(Bytes, Version)],
    (paths, Pointer { revision, size, .. }): (Paths<'_>, Pointer),
) -> Result<Option<(Vec<u8>, Vec<Amendment>)>> {
    // An archive can have one chunk several times.
    let mut missing = BTreeMap::new();
    let mut find = |path: Vec<u8>| {
        let is_written = |it: &&(Bytes, Version)| it.0 == path && !it.1.data().is_empty();
        let mut found = match changes.iter().find(is_written) {
            Some((_, written)) => written.clone(),
            None => (restore.current)(&path)?,
        };
        if found.data().is_empty() {
            found = (restore.source)(&path)?;
            if !found.data().is_empty() {
                missing.insert(path, found.clone());
            }
        }
        anyhow::Ok(found)
    };
    let (index, mut archive) = (find(paths.index(&revision))?, Vec::new());
    for part in paths.parts(&revision, size, index.data()) {
        match find(part)?.data() {
            [] => return Ok(None),
            data => archive.extend_from_slice(data),
        }
    }
    let missing = missing.into_iter().map(|(path, found)| Amendment {
        path: path.into(),
        instead: Some(found),
        why: None,
    });
    Ok(Some((archive, missing.collect())))
}

/// The archive of the deploy that the tree has at this path. It is empty if there is none.
fn present(restore: &Restore<'_>, path: &[u8]) -> Result<Vec<u8>> {
    let Some(pointer) = parse(path, (restore.current)(path)?.data()) else {
        return Ok(Vec::new());
    };
    Ok(gather(restore, &[], pointer)?.unwrap_or_default().0)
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

    use pmxcfs_core::{access_rules::MountGroups, layout::REVISIONS};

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

        let [one, other] = ["b", "c"].map(|digit| digit.repeat(64));
        let list = format!("{one}\n{other}\n{other}\n");
        let [index, one, other] = [format!("{hash}.index"), one, other]
            .map(|name| format!("{REVISIONS}/web+chunks/{name}"));
        let all = [(&*one, "0"), (&*index, &*list), (&*other, "1")];
        assert_eq!(amended(&all, &[], &[b"web"]).unwrap(), []);
        assert_eq!(
            amended(&all[..1], &all, &[b"web"]).unwrap(),
            [(index.clone(), true), (other.clone(), true)]
        );
        amended(&all[..1], &all[..2], &[b"web"]).unwrap_err();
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
