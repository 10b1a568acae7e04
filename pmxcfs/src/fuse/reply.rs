//! Replies to the kernel, and how long it may cache them.
//!
//! In a cluster, the names of directories are cached for 1 s, except those of empty ones that are
//! locks or less than ten minutes old. Other names and missing ones are not cached. Attributes last
//! 1 s for a directory, and two ticks of the kernel for a file. So if the daemon is paused, the
//! kernel stops answering from its cache after one second.
//!
//! On a standalone node, all names are cached for an hour. Attributes last an hour after a stat,
//! and 1 s if they come with a name.
//!
//! Content is cached while the kernel has the inode. Each open asks the daemon, and drops the
//! content if the file has changed. Virtual files are not cached.

use std::time::{Duration, SystemTime};

use fuser::{
    Errno, FileAttr, FileType, FopenFlags, Generation, INodeNo, ReplyAttr, ReplyData, ReplyEmpty,
    ReplyEntry, ReplyWrite,
};
use pmxcfs_core::timing::KERNEL_CACHE;

use crate::fs::{Attr, Fs, FsError, Kind, NAME_LIFETIME, Opened};

/// How long the kernel caches what may be cached.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lifetimes {
    attributes: Duration,
    file_attributes: Duration,
    name: Duration,
    missing_name: Duration,
    /// Of a name that this node has just made.
    pub(super) new_name: Duration,
}

impl Lifetimes {
    /// For an answer that is given now.
    pub(super) fn of(fs: &Fs) -> Self {
        if fs.is_standalone() {
            Self::STANDALONE
        } else if fs.may_cache() {
            Self::CLUSTER
        } else {
            Self::NONE
        }
    }

    fn for_attributes(self, attr: &Attr) -> Duration {
        match attr.kind {
            _ if !attr.lasting => Duration::ZERO,
            Kind::File => self.file_attributes,
            Kind::Directory | Kind::Link => self.attributes,
        }
    }

    /// On a node without a read lease.
    const NONE: Self = Self {
        attributes: Duration::ZERO,
        file_attributes: Duration::ZERO,
        name: Duration::ZERO,
        missing_name: Duration::ZERO,
        new_name: Duration::ZERO,
    };

    /// In a cluster. When a read lease has run out, the kernel must not answer without the daemon.
    const CLUSTER: Self = Self {
        attributes: KERNEL_CACHE,
        file_attributes: ONE_TICK,
        name: NAME_LIFETIME,
        missing_name: Duration::ZERO,
        new_name: Duration::ZERO,
    };

    /// Without other nodes, where nearly all changes pass through the kernel.
    const STANDALONE: Self = Self {
        attributes: LONG,
        file_attributes: LONG,
        name: LONG,
        missing_name: LONG,
        new_name: SHORT,
    };
}

/// The kernel rounds it up. That is enough for the calls that follow a lookup, and each path to a file needs a lookup.
/// An `open` that crosses a change has to wait it out.
const ONE_TICK: Duration = Duration::from_nanos(1);
const LONG: Duration = Duration::from_secs(3600);
const SHORT: Duration = Duration::from_secs(1);

pub(super) fn errno(error: &FsError) -> Errno {
    Errno::from_i32(error.errno())
}

pub(super) fn empty(reply: ReplyEmpty, result: Result<(), FsError>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(errno(&error)),
    }
}

pub(super) fn data(reply: ReplyData, result: Result<bytes::Bytes, FsError>) {
    match result {
        Ok(data) => reply.data(&data),
        Err(error) => reply.error(errno(&error)),
    }
}

pub(super) fn written(reply: ReplyWrite, result: Result<u32, FsError>) {
    match result {
        Ok(count) => reply.written(count),
        Err(error) => reply.error(errno(&error)),
    }
}

pub(super) fn attr(reply: ReplyAttr, result: Result<Attr, FsError>, lifetimes: Lifetimes) {
    match result {
        Ok(attr) => reply.attr(&lifetimes.for_attributes(&attr), &attr_of(&attr)),
        Err(error) => reply.error(errno(&error)),
    }
}

/// Attributes returned with a name expire soon: the kernel would keep them even if an invalidation
/// arrived before it knew the inode.
pub(super) fn entry(reply: ReplyEntry, attr: &Attr, name: Duration, lifetimes: Lifetimes) {
    let ttl = lifetimes.for_attributes(attr).min(SHORT);
    reply.entry_with_ttls(&ttl, &name, &attr_of(attr), Generation(attr.generation));
}

/// Replies to a lookup, which has found attributes and whether the name may be cached.
pub(super) fn found(
    reply: ReplyEntry,
    result: Result<Option<(Attr, bool)>, FsError>,
    lifetimes: Lifetimes,
) {
    match result {
        Ok(Some((attr, true))) => entry(reply, &attr, lifetimes.name, lifetimes),
        Ok(Some((attr, false))) => entry(reply, &attr, Duration::ZERO, lifetimes),
        Ok(None) => absent(reply, lifetimes.missing_name),
        Err(error) => reply.error(errno(&error)),
    }
}

/// Replies that a name does not exist, which the kernel may cache: inode number 0.
fn absent(reply: ReplyEntry, name: Duration) {
    let none = attr_of(&Attr {
        ino: 0,
        generation: 0,
        kind: Kind::File,
        size: 0,
        mode: 0,
        nlink: 0,
        gid: 0,
        mtime: 0,
        lasting: false,
    });
    reply.entry_with_ttls(&Duration::ZERO, &name, &none, Generation(0));
}

pub(super) fn open_flags(opened: Opened, keeps_pages: bool) -> FopenFlags {
    let mut flags = FopenFlags::empty();
    flags.set(FopenFlags::FOPEN_KEEP_CACHE, keeps_pages);
    flags.set(FopenFlags::FOPEN_DIRECT_IO, opened.uncached);
    flags.set(FopenFlags::FOPEN_NOFLUSH, !opened.can_change);
    flags
}

pub(super) fn file_type(kind: Kind) -> FileType {
    match kind {
        Kind::Directory => FileType::Directory,
        Kind::File => FileType::RegularFile,
        Kind::Link => FileType::Symlink,
    }
}

pub(super) fn attr_of(attr: &Attr) -> FileAttr {
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(attr.mtime.into());
    FileAttr {
        ino: INodeNo(attr.ino),
        size: attr.size,
        blocks: if attr.kind == Kind::File {
            attr.size.div_ceil(512)
        } else {
            0
        },
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind: file_type(attr.kind),
        perm: attr.mode,
        nlink: attr.nlink,
        uid: 0,
        gid: attr.gid,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}
