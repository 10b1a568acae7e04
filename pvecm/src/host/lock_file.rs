//! A lock file in `/var/lock`, where Proxmox VE and earlier releases expect it, and where every user can create one.
//!
//! `flock` needs no more than read access. So a new file is private, and one with which an unprivileged user is in the
//! way is replaced by a private one. Changing its mode would not help against a descriptor that is already open.
//!
//! Invariant: a file that a running, privileged process has locked is never replaced.
//!
//! | file | held during | shared with |
//! |---|---|---|
//! | `pvecm.lock` | a change | Proxmox VE |
//! | `pvecm-updatecerts.lock` | a change of keys or certificates | |
//! | `pvefw.lck` | a restart of `/etc/pve` | Proxmox VE |
//! | `pve-ports.lck` | the choice of a port | Proxmox VE |

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use corosync_os::file_locks::flock_holders;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::geteuid;

use super::files::{self, SECRET};

/// Locked while a file is replaced, so that two commands do not both do that. It is above the directory of the locks,
/// where only root can write.
const GUARD: &str = "../pvecm-locks.lock";

pub(super) struct LockFile<'a> {
    path: &'a Path,
}

enum Attempt {
    Taken(Flock<File>),
    /// A privileged process has it, or the file has just changed.
    Wait,
    /// Another user has locked the file, or has put something else in its place.
    Obstructed,
}

impl<'a> LockFile<'a> {
    pub(super) fn new(path: &'a Path) -> Self {
        Self { path }
    }

    /// Returns the locked file, or nothing if the caller has to wait.
    pub(super) fn try_lock(&self) -> io::Result<Option<Flock<File>>> {
        let mut attempt = self.attempt(true)?;
        if let Attempt::Obstructed = attempt {
            let guard = open(&self.path.with_file_name(GUARD), true)?;
            let Some(_guard) = try_lock(guard)? else {
                return Ok(None);
            };
            attempt = self.attempt(true)?;
            if let Attempt::Obstructed = attempt {
                return self.replace();
            }
        }
        Ok(match attempt {
            Attempt::Taken(file) => Some(file),
            Attempt::Wait | Attempt::Obstructed => None,
        })
    }

    pub(super) fn is_held(&self) -> bool {
        matches!(self.attempt(false), Ok(Attempt::Wait))
    }

    /// What its holder has written into it.
    pub(super) fn signature(&self) -> String {
        let file = open(self.path, false).ok();
        let file = file.filter(|it| it.metadata().is_ok_and(|meta| is_trusted(&meta)));
        let text = file.and_then(|file| files::read_limited(file, 4096).ok());
        String::from_utf8_lossy(&text.unwrap_or_default()).into_owned()
    }

    fn attempt(&self, creates: bool) -> io::Result<Attempt> {
        let opened = open(self.path, creates);
        let Ok(found) = self.path.symlink_metadata() else {
            return opened.map(|_| Attempt::Wait);
        };
        if is_trusted(&found) {
            let file = opened?;
            let meta = file.metadata()?;
            if (meta.dev(), meta.ino()) != (found.dev(), found.ino()) {
                return Ok(Attempt::Wait);
            }
            if let Some(file) = try_lock(file)? {
                let is_in_place = file.metadata()?.nlink() > 0;
                return Ok(if is_in_place {
                    Attempt::Taken(file)
                } else {
                    Attempt::Wait
                });
            }
            if found.mode() & 0o077 == 0 {
                return Ok(Attempt::Wait);
            }
        }
        Ok(match has_privileged_holder(&found) {
            true => Attempt::Wait,
            false => Attempt::Obstructed,
        })
    }

    /// Puts a locked, private file in its place.
    fn replace(&self) -> io::Result<Option<Flock<File>>> {
        let new = self.unused_name()?;
        let mut options = OpenOptions::new();
        let file = options
            .write(true)
            .create_new(true)
            .mode(SECRET)
            .open(&new)?;
        let file = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| errno)?;
        match fs::rename(&new, self.path) {
            Ok(()) => Ok(Some(file)),
            Err(error) if error.kind() == ErrorKind::IsADirectory => {
                fs::remove_file(&new)?;
                // Its content is not ours to delete. The next attempt creates the file.
                fs::rename(self.path, &new).map(|()| None)
            }
            Err(error) => fs::remove_file(&new).and(Err(error)),
        }
    }

    /// A name next to the file that no other user can guess.
    fn unused_name(&self) -> io::Result<PathBuf> {
        let mut random = [0; 8];
        openssl::rand::rand_bytes(&mut random)?;
        let suffix = format!("{:x}", u64::from_ne_bytes(random));
        Ok(self.path.with_extension(suffix))
    }
}

/// Follows no link, and waits neither for a FIFO nor for a lease.
fn open(path: &Path, creates: bool) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(creates)
        .create(creates)
        .truncate(false)
        .mode(SECRET)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)
}

/// The result unlocks when it is dropped. Closing the file would not do, since a program that another thread is
/// starting has a copy of it.
fn try_lock(file: File) -> io::Result<Option<Flock<File>>> {
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(locked) => Ok(Some(locked)),
        Err((_, Errno::EWOULDBLOCK)) => Ok(None),
        Err((_, errno)) => Err(errno.into()),
    }
}

fn is_privileged(user: u32) -> bool {
    user == 0 || user == geteuid().as_raw()
}

/// Whether it is a file that no other user can remove.
fn is_trusted(meta: &Metadata) -> bool {
    meta.is_file() && meta.nlink() == 1 && is_privileged(meta.uid())
}

/// Whether a running, privileged process has locked the file. Also true if `/proc/locks` cannot be read.
fn has_privileged_holder(meta: &Metadata) -> bool {
    let user = |pid: u32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let users = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
        users.split_whitespace().next()?.parse().ok()
    };
    let holders = flock_holders(meta).ok();
    holders.is_none_or(|pids| pids.into_iter().filter_map(user).any(is_privileged))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::host::test_node::TestNode;

    #[test]
    fn privileged_holder_of_public_file_is_waited_for() {
        let node = TestNode::new("n1", &["var/lock"]);
        let path = node.paths.at("var/lock/x.lock");
        let older = File::create(&path).unwrap();
        older.lock().unwrap();
        let lock = LockFile::new(&path);
        assert!(lock.is_held() && lock.try_lock().unwrap().is_none());
        older.unlock().unwrap();
        let _held = lock.try_lock().unwrap().unwrap();
        assert!(try_lock(older).unwrap().is_none());
    }

    #[test]
    fn lock_is_released_despite_copy_of_its_file() {
        let node = TestNode::new("n1", &["var/lock"]);
        let path = node.paths.at("var/lock/x.lock");
        let lock = LockFile::new(&path);
        let held = lock.try_lock().unwrap().unwrap();
        let _copy = held.try_clone().unwrap();
        drop(held);
        assert!(!lock.is_held());
    }

    #[test]
    fn anything_but_a_file_is_replaced() {
        let node = TestNode::new("n1", &["var/lock/directory/x"]);
        let at = |name| node.paths.at("var/lock").join(name);
        symlink(node.paths.at("target"), at("link")).unwrap();
        nix::unistd::mkfifo(&at("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        for path in ["directory", "link", "fifo"].map(at) {
            let lock = LockFile::new(&path);
            assert!(!lock.is_held());
            let _held = (0..2).find_map(|_| lock.try_lock().unwrap()).unwrap();
            assert_eq!(
                path.symlink_metadata().unwrap().mode(),
                libc::S_IFREG | SECRET
            );
            assert!(lock.is_held());
        }
        assert!(!node.paths.at("target").exists());
    }
}
