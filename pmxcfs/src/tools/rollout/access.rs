//! The group and mode of copied files, and how an access rule limits them.

use std::{
    fs::{self, Metadata, Permissions},
    io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{MetadataExt as _, PermissionsExt as _, lchown},
    },
    path::Path,
};

use anyhow::{Context as _, Result};

use super::walk::{below, is_ignored, walk};

/// Who may read and execute a file. Write bits are left out, since they come and go with the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Access {
    group: u32,
    mode: u32,
}

impl Access {
    pub(super) fn of(metadata: &Metadata) -> Self {
        Self {
            group: metadata.gid(),
            mode: metadata.mode() & 0o555,
        }
    }

    /// What both allow, with the group of `limit`.
    fn limited_by(self, limit: Self) -> Self {
        let mut mode = self.mode;
        if self.group != limit.group {
            // So far, the members of that group were other users.
            mode = mode & 0o707 | (mode & 0o007) << 3;
        }
        mode &= limit.mode;
        Self { mode, ..limit }
    }

    /// At no step can anybody read the file who could neither before nor afterwards.
    pub(super) fn apply(self, path: &Path) -> io::Result<()> {
        let metadata = path.metadata()?;
        let writable = if metadata.is_dir() { 0o200 } else { 0 };
        let set_mode = |mode| fs::set_permissions(path, Permissions::from_mode(mode | writable));
        if metadata.gid() != self.group {
            set_mode(Self::of(&metadata).limited_by(self).mode)?;
            lchown(path, None, Some(self.group))?;
        }
        set_mode(self.mode)
    }
}

/// What the access rule of a shared directory allows. It is the same for everything in that directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit {
    directories: Access,
    /// Unknown while the directory has no files.
    files: Option<Access>,
}

impl Limit {
    /// Reads it from the mount, which has looked up the group.
    pub(super) fn read(shared: &Path) -> io::Result<Self> {
        let directories = Access::of(&shared.metadata()?);
        let files = any_file(shared)?;
        Ok(Self { directories, files })
    }

    pub(super) fn allows_more_than(self, other: Self) -> bool {
        let exceeds = |(own, other): (Access, Access)| own.limited_by(other).mode != own.mode;
        exceeds((self.directories, other.directories))
            || self.files.zip(other.files).is_some_and(exceeds)
    }

    /// Takes away from a directory on the local disk what this limit does not allow.
    pub(super) fn enforce(self, top: &Path) -> Result<()> {
        walk(top, |path, metadata| {
            let (full, present) = (below(top, path), Access::of(metadata));
            let limit = if metadata.is_dir() {
                self.directories
            } else {
                self.files.unwrap_or(self.directories)
            };
            let limited = present.limited_by(limit);
            if limited == present || metadata.is_symlink() {
                return Ok(());
            }
            let applied = limited.apply(&full);
            applied.with_context(|| format!("cannot restrict '{}'", full.display()))
        })
    }
}

fn any_file(directory: &Path) -> io::Result<Option<Access>> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if is_ignored(entry.file_name().as_bytes()) {
            continue;
        }
        let metadata = entry.metadata()?;
        if !metadata.is_dir() {
            return Ok(Some(Access::of(&metadata)));
        }
        if let Some(found) = any_file(&entry.path())? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_never_opens_a_file() {
        let access = |(group, mode)| Access { group, mode };
        for (present, limit, expected) in [
            ((1, 0o444), (1, 0o440), (1, 0o440)),
            ((1, 0o400), (1, 0o555), (1, 0o400)),
            ((1, 0o440), (2, 0o440), (2, 0o400)),
            ((1, 0o444), (2, 0o444), (2, 0o444)),
            ((1, 0o444), (2, 0o440), (2, 0o440)),
            ((1, 0o555), (2, 0o444), (2, 0o444)),
        ] {
            let limited = access(present).limited_by(access(limit));
            assert_eq!(limited, access(expected), "{present:?} {limit:?}");
        }
    }
}
