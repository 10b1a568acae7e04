//! The pointer of a deploy comes back only with its revision. Without that, it would block the share on all nodes.

use anyhow::{Result, bail};
use bytes::Bytes;
use corosync_os::text::ShellCommand;
use pmxcfs_core::{
    layout::REVISIONS,
    memdb::{MAX_FILE_SIZE, printable},
    merge::record::Version,
};
use serde::Deserialize;

use super::{Amendment, Restore};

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
        if let Some(missing) = missing_pieces(restore, changes, pieces)? {
            amendments.extend(missing);
            continue;
        }
        let name = printable(path);
        if restore.is_named(path) {
            bail!(
                "cannot restore '{name}': the files of that deploy are no longer stored; {} lists those that are",
                ShellCommand::new("pmxcfs deploys").arg(&name)
            );
        }
        amendments.push(Amendment {
            path: path.clone(),
            instead: None,
            why: Some("the files of that deploy are no longer stored".to_owned()),
        });
    }
    Ok(amendments)
}

/// Brings along the pieces that the tree would lack. Returns nothing if the source lacks one of them too.
fn missing_pieces(
    restore: &Restore<'_>,
    changes: &[(Bytes, Version)],
    pieces: Vec<Vec<u8>>,
) -> Result<Option<Vec<Amendment>>> {
    let mut missing = Vec::new();
    for piece in pieces {
        let is_written =
            |(path, wanted): &(Bytes, Version)| *path == piece && !wanted.data().is_empty();
        if changes.iter().any(is_written) || !(restore.current)(&piece)?.data().is_empty() {
            continue;
        }
        let saved = (restore.source)(&piece)?;
        if saved.data().is_empty() {
            return Ok(None);
        }
        missing.push(Amendment {
            path: piece.into(),
            instead: Some(saved),
            why: None,
        });
    }
    Ok(Some(missing))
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
}
