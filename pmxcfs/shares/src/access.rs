//! The owner, group and mode of copied files, and how an access rule limits them.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{PermissionsExt as _, fchown},
    },
    path::Path,
};

use anyhow::{Context as _, Result};
use nix::unistd::geteuid;
use rustix::{
    fs::{FileType, Stat, fgetxattr, fremovexattr, fstat, lstat, stat},
    io::Errno,
};

use super::{
    directory::{Directory, kind_of},
    walk::{is_ignored, walk},
};

/// The write bits of the group and of others. The group's is also set if an ACL lets anybody write.
pub(super) const SHARED_WRITE: u32 = 0o022;
/// A new file inherits these from its directory, and they let in users that no mode shows.
const ACLS: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];

/// Whether this is root, or the user of this process.
pub(super) fn is_own(user: u32) -> bool {
    user == 0 || user == geteuid().as_raw()
}

/// Who may read and execute a file. Write bits are left out, since they come and go with the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Access {
    group: u32,
    mode: u32,
}

impl Access {
    pub(super) fn of(found: &Stat) -> Self {
        Self {
            group: found.st_gid,
            mode: found.st_mode & 0o555,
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

    /// Afterwards, the file has no ACL, and a directory belongs to root. At no step can anybody read it who could
    /// neither before nor afterwards.
    pub(super) fn apply(self, file: &File) -> io::Result<()> {
        let found = fstat(file)?;
        let is_directory = kind_of(&found) == FileType::Directory;
        if is_directory && !is_own(found.st_uid) {
            fchown(file, Some(geteuid().as_raw()), None)?;
        }
        let writable = if is_directory { 0o200 } else { 0 };
        let set_mode = |mode| file.set_permissions(Permissions::from_mode(mode | writable));
        set_mode(Self::of(&found).limited_by(self).mode)?;
        for name in acls_of(file)? {
            fremovexattr(file, name)?;
        }
        if found.st_gid != self.group {
            fchown(file, None, Some(self.group))?;
        }
        set_mode(self.mode)
    }
}

/// The names of the ACLs that a file has.
fn acls_of(file: &File) -> io::Result<Vec<&'static str>> {
    let mut found = Vec::new();
    for name in ACLS {
        match fgetxattr(file, name, &mut [0_u8; 0]) {
            Ok(_) => found.push(name),
            Err(Errno::NODATA | Errno::NOTSUP) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(found)
}

/// Leaves only root able to write a copy, and only its modes to say who reads it.
pub(super) fn seal(top: &Directory) -> Result<()> {
    restrict(top, Access::of)
}

/// Seals a copy, and gives each file the access that `wanted` returns. A file of another user stays that user's until a
/// turn replaces it, since programs trust what belongs to root.
fn restrict(top: &Directory, wanted: impl Fn(&Stat) -> Access) -> Result<()> {
    walk(top, |path, found| {
        let has_other_owner = match kind_of(found) {
            FileType::Directory => !is_own(found.st_uid),
            FileType::RegularFile => false,
            _ => return Ok(()),
        };
        let is_open = has_other_owner || found.st_mode & SHARED_WRITE != 0;
        let apply = |file: File| {
            if is_open || wanted(found) != Access::of(found) || !acls_of(&file)?.is_empty() {
                wanted(found).apply(&file)?;
            }
            Ok(())
        };
        let applied = top.file(path).and_then(apply);
        applied.with_context(|| format!("cannot restrict '{}'", top.shown(path).display()))
    })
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
        let directories = Access::of(&stat(shared)?);
        let files = any_file(shared)?;
        Ok(Self { directories, files })
    }

    pub(super) fn allows_more_than(self, other: Self) -> bool {
        let exceeds = |(own, other): (Access, Access)| own.limited_by(other).mode != own.mode;
        exceeds((self.directories, other.directories))
            || self.files.zip(other.files).is_some_and(exceeds)
    }

    /// Takes away from a directory on the local disk what this limit does not allow.
    pub(super) fn enforce(self, top: &Directory) -> Result<()> {
        restrict(top, |found| {
            let limit = match kind_of(found) {
                FileType::Directory => self.directories,
                _ => self.files.unwrap_or(self.directories),
            };
            Access::of(found).limited_by(limit)
        })
    }
}

fn any_file(directory: &Path) -> io::Result<Option<Access>> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if is_ignored(entry.file_name().as_bytes()) {
            continue;
        }
        let found = lstat(entry.path())?;
        if kind_of(&found) != FileType::Directory {
            return Ok(Some(Access::of(&found)));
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
