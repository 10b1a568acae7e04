//! An open directory, and the files below it.
//!
//! Invariant: no call follows a symbolic link below the directory, so none leaves it, whatever is renamed meanwhile.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, Read as _},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Path, PathBuf},
};

use pmxcfs_client::mount::is_absent;
use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, Stat, fstat, mkdirat, open, openat, readlinkat, renameat,
    statat, symlinkat, unlinkat,
};

/// A named pipe in place of a file must not block the call.
const READ: OFlags = OFlags::NONBLOCK.union(OFlags::CLOEXEC);

/// The paths that its methods take are relative, and have no `..`. The empty one is the directory itself.
#[derive(Debug)]
pub(crate) struct Directory {
    descriptor: OwnedFd,
    /// For messages only.
    path: PathBuf,
}

impl Directory {
    /// This follows links in `path`. It also opens a file, which then has no entries.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            descriptor: open(path, READ, Mode::empty())?,
            path: path.to_owned(),
        })
    }

    /// The full path of an entry, for a message.
    pub(crate) fn shown(&self, path: &Path) -> PathBuf {
        below(&self.path, path)
    }

    /// Opens a file or directory for reading.
    pub(crate) fn file(&self, path: &Path) -> io::Result<File> {
        if path.as_os_str().is_empty() {
            return Ok(self.descriptor.try_clone()?.into());
        }
        let (parent, name) = self.locate(path)?;
        Ok(openat(parent, name, READ | OFlags::NOFOLLOW, Mode::empty())?.into())
    }

    /// The bytes of a file that is expected to have that size.
    pub(crate) fn read(&self, path: &Path, size: usize) -> io::Result<Vec<u8>> {
        let mut data = Vec::with_capacity(size + 1);
        // A plain `File` would ask for its size and position once more.
        self.file(path)?.take(u64::MAX).read_to_end(&mut data)?;
        Ok(data)
    }

    pub(crate) fn stat(&self, path: &Path) -> io::Result<Stat> {
        if path.as_os_str().is_empty() {
            return Ok(fstat(&self.descriptor)?);
        }
        let (parent, name) = self.locate(path)?;
        Ok(statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// The names in a directory.
    pub(crate) fn names(&self, path: &Path) -> io::Result<Vec<OsString>> {
        let mut names = Vec::new();
        for entry in Dir::read_from(self.file(path)?)? {
            names.push(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned());
        }
        names.retain(|name| name != "." && name != "..");
        Ok(names)
    }

    pub(crate) fn read_link(&self, path: &Path) -> io::Result<PathBuf> {
        let (parent, name) = self.locate(path)?;
        let target = readlinkat(parent, name, Vec::new())?;
        Ok(OsStr::from_bytes(target.to_bytes()).into())
    }

    /// Creates a directory that only its owner can enter.
    pub(crate) fn create_dir(&self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.locate(path)?;
        Ok(mkdirat(parent, name, Mode::RWXU)?)
    }

    /// Creates a file that only its owner can open.
    pub(crate) fn create_file(&self, path: &Path) -> io::Result<File> {
        let (parent, name) = self.locate(path)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        Ok(openat(parent, name, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    pub(crate) fn create_link(&self, path: &Path, target: &[u8]) -> io::Result<()> {
        let (parent, name) = self.locate(path)?;
        Ok(symlinkat(target, parent, name)?)
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let ((old_parent, old), (new_parent, new)) = (self.locate(from)?, self.locate(to)?);
        Ok(renameat(old_parent, old, new_parent, new)?)
    }

    /// Deletes a file or a whole directory, if it exists.
    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        let flags = match self.stat(path).map(|found| kind_of(&found)) {
            Ok(FileType::Directory) => {
                for name in self.names(path)? {
                    self.remove(&path.join(name))?;
                }
                AtFlags::REMOVEDIR
            }
            Ok(_) => AtFlags::empty(),
            Err(error) if is_absent(&error) => return Ok(()),
            Err(error) => return Err(error),
        };
        let (parent, name) = self.locate(path)?;
        Ok(unlinkat(parent, name, flags)?)
    }

    /// The directory that has an entry, and the entry's name.
    fn locate<'a>(&self, path: &'a Path) -> io::Result<(Parent<'_>, &'a OsStr)> {
        let mut names = path.iter();
        let last = names.next_back().ok_or(io::ErrorKind::InvalidInput)?;
        let mut parent = Parent::Top(self.descriptor.as_fd());
        for name in names {
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            parent = Parent::Below(openat(&parent, name, flags, Mode::empty())?);
        }
        Ok((parent, last))
    }
}

enum Parent<'a> {
    Top(BorrowedFd<'a>),
    Below(OwnedFd),
}

impl AsFd for Parent<'_> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Top(descriptor) => *descriptor,
            Self::Below(descriptor) => descriptor.as_fd(),
        }
    }
}

pub(crate) fn kind_of(found: &Stat) -> FileType {
    FileType::from_raw_mode(found.st_mode)
}

/// Unlike `join`, this appends no slash for the empty path.
pub(crate) fn below(top: &Path, path: &Path) -> PathBuf {
    top.iter().chain(path).collect()
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn no_link_leads_out() {
        let root = tempfile::tempdir().unwrap();
        let [top, moved, other] = ["top", "moved", "other"].map(|name| root.path().join(name));
        fs::create_dir(&top).unwrap();
        fs::create_dir(&other).unwrap();
        fs::write(other.join("kept"), "").unwrap();
        symlink(&other, top.join("link")).unwrap();
        let directory = Directory::open(&top).unwrap();
        fs::rename(&top, &moved).unwrap();
        symlink(&other, &top).unwrap();

        directory.create_file("new".as_ref()).unwrap();
        directory.create_file("link/new".as_ref()).unwrap_err();
        directory.file("link".as_ref()).unwrap_err();
        let renamed = directory.rename("new".as_ref(), "link/kept".as_ref());
        renamed.unwrap_err();
        for path in ["link/kept", "link"] {
            directory.remove(path.as_ref()).unwrap();
        }
        let names = |path| Directory::open(path).unwrap().names("".as_ref()).unwrap();
        assert_eq!(names(&moved), ["new"]);
        assert_eq!(names(&other), ["kept"]);
    }
}
