//! The note in the tree that says that `rotate-keys` has begun, and has not ended.

use std::path::PathBuf;

use pmxcfs_core::layout::ROTATION;

use crate::error::{CommandError, CommandResult};
use crate::host::files::{self, SECRET};
use crate::host::{Paths, pve};

pub(crate) const UNFINISHED: &str = "'pvecm rotate-keys' is running, or was interrupted";

pub(crate) fn path(paths: &Paths) -> PathBuf {
    paths.pve(ROTATION)
}

pub(crate) fn is_unfinished(paths: &Paths) -> bool {
    path(paths).exists()
}

pub(crate) fn begin(paths: &Paths) -> CommandResult {
    pve::need_quorum(paths)?;
    set_saved(paths, saved(paths)?.as_deref())
}

/// The line that a run has left for whichever run ends the rotation.
pub(crate) fn saved(paths: &Paths) -> CommandResult<Option<String>> {
    let text = files::read(&path(paths))?.unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    Ok(text.lines().nth(1).map(str::to_owned))
}

pub(crate) fn set_saved(paths: &Paths, line: Option<&str>) -> CommandResult {
    let lines = [UNFINISHED].into_iter().chain(line);
    let text = String::from_iter(lines.flat_map(|line| [line, "\n"]));
    files::replace(&path(paths), text.as_bytes(), SECRET)
}

pub(crate) fn end(paths: &Paths) -> CommandResult {
    files::remove(&path(paths))
}

/// Refuses to admit a node, which could get a key that is about to be replaced, or be one that must not get the new one.
pub(crate) fn need_none(paths: &Paths) -> CommandResult {
    match is_unfinished(paths) {
        true => Err(CommandError::refused(format!(
            "cannot add a node: {UNFINISHED}; wait for it, or run it again on a member"
        ))),
        false => Ok(()),
    }
}
