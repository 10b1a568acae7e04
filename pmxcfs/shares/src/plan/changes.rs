//! What differs between two revisions.

use std::{path::Path, time::Duration};

use corosync_os::text::one_line;
use serde::Serialize;
use similar::TextDiff;

use crate::{
    files::{differences, rules::Rules},
    source::revision::{Kind, Revision, RevisionEntry},
};

/// After this time, a diff of large files may be longer than necessary.
const DIFF_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Serialize)]
pub(crate) struct Change {
    /// `create`, `delete`, `write`, `adjust` if only the mode, owner or group differs, or `exclude` if it stays with each host.
    pub(crate) change: &'static str,
    /// That of a directory ends in a slash.
    pub(crate) path: String,
    /// The mode, owner and group, or the target of a link.
    pub(crate) before: Option<String>,
    pub(crate) after: Option<String>,
    /// Only on request, since it can have secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) diff: Option<String>,
}

/// `rules` are those of the new revision.
pub(crate) fn between(
    old: &Revision,
    new: &Revision,
    rules: &Rules,
    with_diff: bool,
) -> Vec<Change> {
    let paths = differences(&old.0, &new.0).into_iter();
    let changes = paths.filter_map(|path| match (old.0.get(path), new.0.get(path)) {
        (Some(old), None) if rules.excludes(path, old.is_directory()) => Some(Change {
            change: "exclude",
            ..change(path, Some(old), None, false)?
        }),
        (old, new) => change(path, old, new, with_diff),
    });
    changes.collect()
}

/// That of a directory ends in a slash.
pub(super) fn shown(path: &Path, is_directory: bool) -> String {
    match path.to_string_lossy() {
        path if path.is_empty() => "./".to_owned(),
        path if is_directory => format!("{path}/"),
        path => path.into_owned(),
    }
}

impl Change {
    /// For people: one line, and then the diff, if there is one.
    pub(crate) fn text(&self) -> String {
        let attributes = match (&self.before, &self.after) {
            (Some(before), Some(after)) if before != after => format!(" ({after}; was {before})"),
            (None, Some(after)) => format!(" ({after})"),
            _ => String::new(),
        };
        let line = format!("{:7} {}{attributes}", self.change, self.path);
        format!(
            "{}\n{}",
            one_line(&line),
            self.diff.as_deref().unwrap_or_default()
        )
    }
}

fn change(
    path: &Path,
    old: Option<&RevisionEntry>,
    new: Option<&RevisionEntry>,
    with_diff: bool,
) -> Option<Change> {
    let change = match (old, new) {
        _ if old == new => return None,
        (None, _) => "create",
        (_, None) => "delete",
        (Some(old), Some(new)) if old.kind == new.kind && old.data == new.data => "adjust",
        _ => "write",
    };
    let path = shown(path, new.or(old)?.is_directory());
    Some(Change {
        change,
        before: old.map(RevisionEntry::attributes),
        after: new.map(RevisionEntry::attributes),
        diff: with_diff
            .then(|| diff(&one_line(&path), bytes(old), bytes(new)))
            .flatten(),
        path,
    })
}

fn bytes(member: Option<&RevisionEntry>) -> &[u8] {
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
