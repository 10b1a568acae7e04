//! Atomic file operations.
//!
//! Invariant: an existing file has either its old or its new content, even after a crash.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Permissions};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufRead, Read, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use corosync_os::file::{self, Durability};
use nix::unistd::{close, gettid, syncfs};
use pmxcfs_client::{files::sidecar, mount::is_in_tree};

use crate::error::{CommandError, CommandResult};

/// Mode of a file that everyone may read.
pub(crate) const PUBLIC: u32 = 0o644;
/// Mode of a file that only root may read.
pub(crate) const SECRET: u32 = 0o600;
/// Mode of a key that never changes.
pub(crate) const KEY: u32 = 0o400;
/// Limit for files and the output of other programs; the cluster's list of 100,000 guests takes
/// half of it.
pub(crate) const CONTENT_MAX: usize = 16 << 20;

/// Replaces a file: writes a temporary file and renames it. The result is on disk on return.
///
/// The cluster file system sets modes by path and rejects others; `mode` has no effect there.
///
/// # Errors
/// Names the file or its directory. The old content is kept, unless only the rename could not be synced.
pub(crate) fn replace(path: &Path, content: &[u8], mode: u32) -> CommandResult {
    replace_as(path, content, mode, None)
}

/// User and group of a file.
pub(crate) type Owner = (u32, u32);

/// Like [`replace`], but the file gets this `owner`, if given.
///
/// # Errors
/// As for [`replace`].
pub(crate) fn replace_as(
    path: &Path,
    content: &[u8],
    mode: u32,
    owner: Option<Owner>,
) -> CommandResult {
    put(path, content, mode, owner, || Ok(()))
}

/// Like [`replace`], but returns false and keeps the file unless it has the content `old` just before the rename.
pub(crate) fn replace_unless_changed(
    path: &Path,
    old: Option<&[u8]>,
    content: &[u8],
    mode: u32,
) -> CommandResult<bool> {
    let mut is_same = true;
    let written = put(path, content, mode, None, || {
        is_same = read(path).map_err(io::Error::other)?.as_deref() == old;
        is_same.then_some(()).ok_or(io::ErrorKind::Other.into())
    });
    if is_same {
        written.map(|()| true)
    } else {
        Ok(false)
    }
}

/// Copies a file of any size; replaces what is at `to` like [`replace`].
///
/// # Errors
/// As for [`replace`].
pub(crate) fn copy(from: &Path, to: &Path, mode: u32) -> CommandResult {
    let source = File::open(from).map_err(|error| failed("read", from, &error))?;
    put(to, source, mode, None, || Ok(()))
}

/// Copies a directory to a new one that only root may read. One sync covers all files, so a crash can leave a part.
///
/// # Errors
/// Names the file or directory.
pub(crate) fn copy_directory(from: &Path, to: &Path) -> CommandResult {
    copy_unsynced(from, to)?;
    let synced = File::open(to).and_then(|directory| Ok(syncfs(directory)?));
    synced.map_err(|error| failed("sync", to, &error))
}

fn copy_unsynced(from: &Path, to: &Path) -> CommandResult {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(to);
    made.map_err(|error| failed("make directory", to, &error))?;
    for name in names(from)? {
        let (from, to) = (from.join(&name), to.join(&name));
        if from.is_dir() {
            copy_unsynced(&from, &to)?;
            continue;
        }
        let content = fs::read(&from).map_err(|error| failed("read", &from, &error))?;
        let mut options = File::options();
        let options = options.write(true).create(true).truncate(true).mode(SECRET);
        let written = options
            .open(&to)
            .and_then(|mut file| file.write_all(&content));
        written.map_err(|error| failed("write", &to, &error))?;
    }
    Ok(())
}

fn put(
    path: &Path,
    mut content: impl Read,
    mode: u32,
    owner: Option<Owner>,
    last_check: impl FnOnce() -> io::Result<()>,
) -> CommandResult {
    let mut fill = |file: &mut File| {
        io::copy(&mut content, file)?;
        if let Some((user, group)) = owner {
            fchown(&*file, Some(user), Some(group))?;
        }
        match file.set_permissions(Permissions::from_mode(mode)) {
            Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
            _ => Ok(()),
        }
    };
    let Some((own, mut file)) = create_in_tree(path, mode) else {
        let fill = |file: &mut File| {
            fill(file)?;
            file.sync_all().and_then(|()| last_check())
        };
        // Not `Synced`: a file system that does not sync directories is no error here.
        file::replace(path, &temporary(path), mode, Durability::Cached, fill)
            .map_err(|error| failed("write", path, &error))?;
        return sync_directory(path);
    };
    let written = fill(&mut file)
        .and(close(file).map_err(io::Error::from))
        .and_then(|()| last_check());
    // In the tree, the sync of the directory covers all earlier changes. A sync of the file would be a change of its own.
    file::rename_into_place(written, path, &own, Durability::Synced)
        .map_err(|error| failed("write", path, &error))
}

/// Creates the temporary file with which a save in the cluster file system is one change. A thread on another node can
/// have the same ID, so a name that is taken is left alone.
fn create_in_tree(path: &Path, mode: u32) -> Option<(PathBuf, File)> {
    let own = is_in_tree(file::directory_of(path))
        .then(|| sidecar(path, &format!(".tmp.{}", gettid())))?;
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&own);
    Some((own, file.ok()?))
}

/// Reads a file; returns nothing if it does not exist.
///
/// # Errors
/// Names the file; also if it is larger than [`CONTENT_MAX`].
pub(crate) fn read(path: &Path) -> CommandResult<Option<Vec<u8>>> {
    read_unless(path, &[io::ErrorKind::NotFound])
}

/// Like [`read`], for a file from a listing. Since then, another node may have put a directory in its place, or a
/// file in the place of its directory.
pub(crate) fn read_listed(path: &Path) -> CommandResult<Option<Vec<u8>>> {
    use io::ErrorKind::{IsADirectory, NotADirectory, NotFound};
    read_unless(path, &[NotFound, IsADirectory, NotADirectory])
}

fn read_unless(path: &Path, gone: &[io::ErrorKind]) -> CommandResult<Option<Vec<u8>>> {
    match File::open(path).and_then(|file| read_limited(file, CONTENT_MAX)) {
        Ok(content) => Ok(Some(content)),
        Err(error) if gone.contains(&error.kind()) => Ok(None),
        Err(error) => Err(failed("read", path, &error)),
    }
}

/// Reads to the end.
///
/// # Errors
/// If there are more than `most` bytes.
pub(crate) fn read_limited(source: impl Read, most: usize) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    let limit = u64::try_from(most).unwrap_or(u64::MAX);
    source
        .take(limit.saturating_add(1))
        .read_to_end(&mut content)?;
    if content.len() > most {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("more than {most} bytes"),
        ));
    }
    Ok(content)
}

/// Reads a line without its line ending; it is empty at the end of the input.
///
/// # Errors
/// If the line has more than `most` bytes, or is not UTF-8.
pub(crate) fn line(source: impl BufRead, most: usize) -> io::Result<String> {
    let mut line = String::new();
    let limit = u64::try_from(most).unwrap_or(u64::MAX);
    source.take(limit.saturating_add(2)).read_line(&mut line)?;
    line.truncate(line.trim_end_matches(['\n', '\r']).len());
    if line.len() > most {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("a line of more than {most} bytes"),
        ));
    }
    Ok(line)
}

/// Removes a file if it exists.
///
/// # Errors
/// Names the file.
pub(crate) fn remove(path: &Path) -> CommandResult {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(failed("remove", path, &error))
        }
        _ => sync_directory(path),
    }
}

/// Creates a directory and its parents.
///
/// # Errors
/// Names the directory.
pub(crate) fn make_directory(path: &Path) -> CommandResult {
    fs::create_dir_all(path).map_err(|error| failed("make directory", path, &error))
}

/// The error of a failed file operation.
pub(crate) fn failed(what: &str, path: &Path, error: &io::Error) -> CommandError {
    CommandError::of_file(
        format!("cannot {what} '{}': {error}", path.display()),
        error,
    )
}

/// Path of the temporary file with which this thread replaces `path`.
///
/// It has Proxmox VE's form, `NAME.tmp.DIGITS`, by which the daemon knows such files. The number is random, because
/// threads share a PID, and so can processes on different nodes.
pub(crate) fn temporary(path: &Path) -> PathBuf {
    thread_local! {
        static RANDOM: RandomState = RandomState::new();
    }
    // A forked process inherits the state.
    let number = RANDOM.with(|random| random.hash_one(std::process::id())) >> 32;
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".tmp.{number}"));
    name.into()
}

/// Names of a directory's entries.
///
/// # Errors
/// Names the directory.
pub(crate) fn names(directory: &Path) -> CommandResult<Vec<OsString>> {
    let listed = fs::read_dir(directory).and_then(|listed| {
        let names = listed.map(|entry| entry.map(|entry| entry.file_name()));
        names.collect::<io::Result<Vec<OsString>>>()
    });
    listed.map_err(|error| failed("list", directory, &error))
}

/// Syncs the directory of `path`: a rename is only on disk when its directory is. File systems that
/// do not support that keep renames in order themselves.
fn sync_directory(path: &Path) -> CommandResult {
    let directory = file::directory_of(path);
    match File::open(directory).and_then(|directory| directory.sync_all()) {
        Err(error) if is_of_the_disk(&error) => Err(failed("sync", directory, &error)),
        _ => Ok(()),
    }
}

fn is_of_the_disk(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EIO | libc::ENOSPC | libc::EDQUOT | libc::EROFS)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::AssertResult as _;

    #[test]
    fn endless_sources_are_rejected() {
        read(Path::new("/dev/zero")).assert_fails("'/dev/zero': more than 16777216");
        let endless = || io::BufReader::new(io::repeat(b'x'));
        assert!(line(endless(), 4096).is_err());
        assert_eq!(read_limited(&b"abc"[..], 3).unwrap(), b"abc");
        assert!(read_limited(&b"abcd"[..], 3).is_err());
    }

    #[test]
    fn changed_file_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        assert_eq!(replace_unless_changed(&path, None, b"1", SECRET), Ok(true));
        assert_eq!(
            replace_unless_changed(&path, Some(b"0"), b"2", SECRET),
            Ok(false)
        );
        assert_eq!(read(&path).unwrap().unwrap(), b"1");
        assert_eq!(names(dir.path()).unwrap(), ["a"]);
    }

    /// Threads have the same PID, and so may processes on different nodes.
    #[test]
    fn writers_with_one_pid_do_not_disturb_each_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let overtake = || {
            let other = || replace(&path, b"quick", SECRET);
            let done = std::thread::scope(|scope| scope.spawn(other).join().unwrap());
            done.map_err(io::Error::other)
        };
        assert_eq!(put(&path, &b"slow"[..], SECRET, None, overtake), Ok(()));
        assert_eq!(read(&path).unwrap().unwrap(), b"slow");
        assert_eq!(names(dir.path()).unwrap(), ["a"]);
    }

    #[test]
    fn lines_have_any_ending() {
        for text in ["abc", "abc\n", "abc\r\n", "abc\nd"] {
            assert_eq!(line(text.as_bytes(), 3).unwrap(), "abc");
        }
        assert_eq!(line(&b""[..], 3).unwrap(), "");
        assert!(line(&b"abcd\n"[..], 3).is_err());
    }
}
