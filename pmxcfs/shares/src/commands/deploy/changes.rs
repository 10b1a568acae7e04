//! What differs between two revisions.

use std::{collections::BTreeSet, path::Path, time::Duration};

use serde::Serialize;
use similar::TextDiff;

use crate::source::revision::{Kind, Member, Revision};

/// After this time, a diff of large files may be longer than necessary.
const DIFF_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Serialize)]
pub(super) struct Change {
    /// `create`, `delete`, `write`, or `adjust` if only the mode, owner or group differs.
    pub(super) change: &'static str,
    /// That of a directory ends in a slash.
    pub(super) path: String,
    /// The mode, owner and group, or the target of a link.
    pub(super) before: Option<String>,
    pub(super) after: Option<String>,
    /// Only on request, since it can have secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) diff: Option<String>,
}

pub(super) fn between(old: &Revision, new: &Revision, with_diff: bool) -> Vec<Change> {
    let paths = BTreeSet::from_iter(old.0.keys().chain(new.0.keys()));
    let changes = paths.into_iter();
    let changes =
        changes.filter_map(|path| change(path, old.0.get(path), new.0.get(path), with_diff));
    changes.collect()
}

fn change(
    path: &Path,
    old: Option<&Member>,
    new: Option<&Member>,
    with_diff: bool,
) -> Option<Change> {
    let change = match (old, new) {
        _ if old == new => return None,
        (None, _) => "create",
        (_, None) => "delete",
        (Some(old), Some(new)) if old.kind == new.kind && old.data == new.data => "adjust",
        _ => "write",
    };
    let path = match (path.to_string_lossy(), new.or(old)?.kind) {
        (path, _) if path.is_empty() => "./".to_owned(),
        (path, Kind::Directory) => format!("{path}/"),
        (path, Kind::File | Kind::Link) => path.into_owned(),
    };
    Some(Change {
        change,
        before: old.map(attributes),
        after: new.map(attributes),
        diff: with_diff
            .then(|| diff(&path, bytes(old), bytes(new)))
            .flatten(),
        path,
    })
}

fn attributes(member: &Member) -> String {
    match member.kind {
        Kind::Link => format!("link to {}", String::from_utf8_lossy(&member.data)),
        Kind::Directory | Kind::File => {
            format!("{:04o} {}:{}", member.mode, member.user, member.group)
        }
    }
}

fn bytes(member: Option<&Member>) -> &[u8] {
    let file = member.filter(|member| member.kind == Kind::File);
    file.map_or(&[], |file| &file.data)
}

fn diff(path: &str, old: &[u8], new: &[u8]) -> Option<String> {
    if old == new {
        return None;
    }
    let text = |bytes| {
        str::from_utf8(bytes)
            .ok()
            .filter(|text| !text.contains('\0'))
    };
    let Some((old, new)) = text(old).zip(text(new)) else {
        return Some(format!("Binary files a/{path} and b/{path} differ\n"));
    };
    let diff = TextDiff::configure()
        .timeout(DIFF_TIME)
        .diff_lines(old, new);
    Some(
        diff.unified_diff()
            .header(&format!("a/{path}"), &format!("b/{path}"))
            .to_string(),
    )
}
