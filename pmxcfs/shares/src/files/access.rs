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

use anyhow::{Context as _, Result, ensure};
use nix::unistd::geteuid;
use rustix::{
    fs::{
        FileType, Stat, XattrFlags, fgetxattr, fgetxattr_query, fremovexattr, fsetxattr, fstat,
        lstat, stat,
    },
    io::Errno,
};

use super::{
    directory::{Directory, kind_of},
    rules::Rules,
    walk::{Scope, is_ignored, walk},
};

/// The write bits of the group and of others. The group's is also set if an ACL lets anybody write.
pub(crate) const SHARED_WRITE: u32 = 0o022;
/// A new file inherits these from its directory, and they let in users that no mode shows.
const ACLS: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];

/// Whether this is root, or the user of this process.
pub(crate) fn is_own(user: u32) -> bool {
    user == 0 || user == geteuid().as_raw()
}

/// The owner, group and permissions of a file. Set-ID and sticky bits do not count, and are never set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Access {
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) mode: u32,
}

impl Access {
    /// That of all symbolic links, since theirs has no effect.
    pub(crate) const OF_LINK: Self = Self {
        user: 0,
        group: 0,
        mode: 0o777,
    };

    pub(crate) fn of(found: &Stat) -> Self {
        if kind_of(found) == FileType::Symlink {
            return Self::OF_LINK;
        }
        Self {
            user: found.st_uid,
            group: found.st_gid,
            mode: found.st_mode & 0o777,
        }
    }

    /// What a file of the mount gets in a copy. Its own write bits come and go with the quorum.
    pub(crate) fn of_shared(found: &Stat) -> Self {
        let is_directory = kind_of(found) == FileType::Directory;
        Self {
            mode: found.st_mode & 0o555 | if is_directory { 0o200 } else { 0 },
            ..Self::of(found)
        }
    }

    /// What both allow, with the group of `limit`.
    pub(crate) fn limited_by(self, limit: Self) -> Self {
        let mut mode = self.mode;
        if self.group != limit.group {
            // So far, the members of that group were other users.
            mode = mode & 0o707 | (mode & 0o007) << 3;
        }
        Self {
            user: self.user,
            group: limit.group,
            mode: mode & limit.mode,
        }
    }

    /// Only the owner can write, and that of a directory is root.
    pub(crate) fn sealed(mut self, is_directory: bool) -> Self {
        self.mode &= !SHARED_WRITE;
        if is_directory && !is_own(self.user) {
            self.user = geteuid().as_raw();
        }
        self
    }

    /// Afterwards, the file has no ACL. At no step can anybody read it who could neither before nor afterwards.
    pub(crate) fn apply(self, file: &File) -> io::Result<()> {
        let found = Self::of(&fstat(file)?);
        let set_mode = |mode| file.set_permissions(Permissions::from_mode(mode));
        if found.user != self.user {
            // Its owner could change the mode between the steps.
            fchown(file, Some(geteuid().as_raw()), None)?;
        }
        let meanwhile = found.limited_by(self).mode;
        if meanwhile != found.mode || found.user != self.user {
            set_mode(meanwhile)?;
        }
        for name in acls_of(file)? {
            fremovexattr(file, name)?;
        }
        if (found.user, found.group) != (self.user, self.group) {
            fchown(file, Some(self.user), Some(self.group))?;
        }
        set_mode(self.mode)
    }
}

/// The names of the ACLs that a file has.
fn acls_of(file: &File) -> io::Result<Vec<&'static str>> {
    let mut found = Vec::new();
    for name in ACLS {
        match fgetxattr_query(file, name) {
            Ok(_) => found.push(name),
            Err(Errno::NODATA | Errno::NOTSUP) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(found)
}

/// The ACL that says who can use a file, if it has one.
pub(crate) fn acl_of(file: &File) -> io::Result<Option<Vec<u8>>> {
    let mut acl = match fgetxattr_query(file, ACLS[0]) {
        Ok(size) => vec![0; size],
        Err(Errno::NODATA | Errno::NOTSUP) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let size = fgetxattr(file, ACLS[0], &mut acl[..])?;
    acl.truncate(size);
    Ok(Some(acl))
}

/// Lets just the same users at `to` as at `from`.
pub(crate) fn copy_access(from: &File, to: &File) -> io::Result<()> {
    Access::of(&fstat(from)?).apply(to)?;
    if let Some(acl) = acl_of(from)? {
        fsetxattr(to, ACLS[0], &acl, XattrFlags::empty())?;
    }
    Ok(())
}

/// Leaves only root able to add to a copy, only its owner to write a file, and only the modes to say who reads it.
pub(crate) fn seal(top: &Directory, rules: &Rules) -> Result<()> {
    restrict(top, rules, Access::of)
}

/// Whether [`seal`] would leave an entry as it is.
pub(crate) fn is_sealed(top: &Directory, path: &Path, found: &Stat) -> io::Result<bool> {
    let (kind, access) = (kind_of(found), Access::of(found));
    Ok(!matches!(kind, FileType::Directory | FileType::RegularFile)
        || access == access.sealed(kind == FileType::Directory)
            && acls_of(&top.file(path)?)?.is_empty())
}

/// Fails if [`seal`] would change anything in a directory, since a turn that fails could not undo that.
pub(crate) fn check_sealed(directory: &Path, rules: &Rules) -> Result<()> {
    let top = Directory::open(directory)?;
    walk(&top, Scope::Copy(rules), |path, found| {
        ensure!(
            is_sealed(&top, path, found)?,
            "a copy cannot keep the permissions of '{}': directories belong to root, only the owner writes, and there \
             are no ACLs; change that, exclude it, or move it elsewhere",
            top.shown(path).display()
        );
        Ok(())
    })
    .map(drop)
}

/// Seals a copy, and gives each file the access that `wanted` returns. A file of another user stays that user's until a
/// turn replaces it, since programs trust what belongs to root.
fn restrict(top: &Directory, rules: &Rules, wanted: impl Fn(&Stat) -> Access) -> Result<()> {
    walk(top, Scope::Copy(rules), |path, found| {
        let wanted = match kind_of(found) {
            FileType::Directory => wanted(found).sealed(true),
            FileType::RegularFile => wanted(found).sealed(false),
            _ => return Ok(()),
        };
        let apply = |file: File| {
            if wanted != Access::of(found) || !acls_of(&file)?.is_empty() {
                wanted.apply(&file)?;
            }
            Ok(())
        };
        let applied = top.file(path).and_then(apply);
        applied.with_context(|| format!("cannot restrict '{}'", top.shown(path).display()))
    })
    .map(drop)
}

/// What the access rule of a shared directory allows. It is the same for everything in that directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit {
    directories: Access,
    /// Unknown while the directory has no files.
    files: Option<Access>,
}

impl Limit {
    /// Reads it from the mount, which has looked up the group.
    pub(crate) fn read(shared: &Path) -> io::Result<Self> {
        let directories = Access::of_shared(&stat(shared)?);
        let files = any_file(shared)?;
        Ok(Self { directories, files })
    }

    pub(crate) fn allows_more_than(self, other: Self) -> bool {
        let exceeds = |(own, other): (Access, Access)| own.limited_by(other).mode != own.mode;
        exceeds((self.directories, other.directories))
            || self.files.zip(other.files).is_some_and(exceeds)
    }

    /// Takes away from a directory on the local disk what this limit does not allow.
    pub(crate) fn enforce(self, top: &Directory) -> Result<()> {
        restrict(top, &Rules::default(), |found| {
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
            return Ok(Some(Access::of_shared(&found)));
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
    fn directory_with_other_writers_is_named_and_left_alone() {
        let root = crate::copy::place::tests::private_tempdir();
        let open = root.path().join("open");
        fs::create_dir(&open).unwrap();
        fs::set_permissions(&open, Permissions::from_mode(0o775)).unwrap();
        let error = check_sealed(root.path(), &Rules::default())
            .unwrap_err()
            .to_string();
        assert!(error.contains("/open'"), "{error}");
        assert_eq!(open.metadata().unwrap().permissions().mode() & 0o777, 0o775);
        seal(&Directory::open(root.path()).unwrap(), &Rules::default()).unwrap();
        check_sealed(root.path(), &Rules::default()).unwrap();
    }

    #[test]
    fn limit_never_opens_a_file() {
        let access = |(group, mode)| Access {
            user: 0,
            group,
            mode,
        };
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
