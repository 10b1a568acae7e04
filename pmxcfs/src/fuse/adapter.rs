//! Serves the kernel's requests: translates them to calls of [`Fs`].

use std::{
    cell::Cell,
    ffi::OsStr,
    io,
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::Path,
    sync::Arc,
    time::SystemTime,
};

use fuser::{
    Errno, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    IoctlFlags, KernelConfig, LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyOpen,
    ReplyStatfs, ReplyWrite, Request, RequestId, SecurityContext, TimeOrNow, Version, WriteFlags,
};
use pmxcfs_client::clock;
use pmxcfs_core::{dcdb::Caller, memdb::MAX_FILE_SIZE};

use super::{
    blocking::Blocking,
    descriptors::{self, Copies},
    holders,
    reply::{self, Lifetimes},
    serve::Turns,
    table::Mount,
    writes::Write,
};
use crate::{
    fs::{
        Attr, FlushDone, Fs, FsError, Halt, OpenRequest, Opened, Placement, SetAttr, TimeChange,
        WriteRequest,
    },
    metrics::METRICS,
};

/// Oldest supported protocol version.
const OLDEST_VERSION: Version = Version(7, 23);

/// Capabilities that are used if the kernel supports them, besides those that `fuser` chooses.
const CAPABILITIES: InitFlags = InitFlags::FUSE_ATOMIC_O_TRUNC
    .union(InitFlags::FUSE_EXPORT_SUPPORT)
    .union(InitFlags::FUSE_PARALLEL_DIROPS)
    .union(InitFlags::FUSE_CACHE_SYMLINKS)
    .union(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP);

/// Maximum name length reported by `statfs`, unchanged for compatibility.
const NAME_MAX_SHOWN: u32 = 256;

/// Programs that copy files with their modes and owners. They also set those of files that they have closed or
/// skipped, with the same requests as `chmod` and `chgrp`, so only their names tell them apart.
const COPYING: [&str; 9] = [
    "cp", "mv", "rsync", "tar", "cpio", "unzip", "7z", "borg", "restic",
];

/// Those that remove permissions of a directory before they change its owner, and set the final ones right afterwards.
const PASSING: [&str; 2] = ["cp", "mv"];

/// Serves the requests of one mount.
#[derive(Debug)]
pub(super) struct Adapter {
    fs: Arc<Fs>,
    blocking: Blocking,
    turns: Turns,
    copies: Copies,
    /// Device number in the mount table, `major:minor`.
    number: String,
}

impl Adapter {
    pub(super) fn new(fs: Arc<Fs>, blocking: Blocking, device: OwnedFd, mount: &Mount) -> Self {
        Self {
            fs,
            blocking,
            turns: Turns::new(device),
            copies: Copies::new(mount),
            number: mount.device.clone(),
        }
    }

    /// Handles a request, which must not wait for other nodes, and then stores and answers the
    /// changes that are waiting for it.
    fn serve(&self, request: impl FnOnce()) {
        let request = || {
            self.fs.catch_up();
            request();
        };
        self.schedule(request, true);
    }

    /// Like [`Self::serve`], for requests that may change a file: `from` is named as the author.
    fn serve_author(&self, from: &Request, request: impl FnOnce()) {
        self.serve(|| Caller::serve(caller(from), request));
    }

    fn schedule(&self, request: impl FnOnce(), has_reply: bool) {
        let has_calls = || self.blocking.has_calls();
        let commit_submitted = || self.fs.commit_submitted();
        let request = || {
            let start = clock::monotonic();
            request();
            METRICS.requests.record(clock::monotonic() - start);
        };
        self.turns
            .serve(request, has_reply, has_calls, commit_submitted);
    }

    /// Runs a call that may block on a separate thread.
    fn waiting(
        &self,
        reply: ReplyEmpty,
        call: impl FnOnce(&Arc<Fs>) -> Result<(), FsError> + Send + 'static,
    ) {
        let fs = Arc::clone(&self.fs);
        self.blocking.run(move || reply::empty(reply, call(&fs)));
    }

    /// Answers a call; on a separate thread if it has to wait for the readers of an old version, or for an invalidation.
    fn ask<T>(
        &self,
        call: impl Fn(&Fs) -> Result<T, Halt> + Send + 'static,
        answer: impl FnOnce(&Fs, Result<T, FsError>) + Send + 'static,
    ) {
        let mut halt = match call(&self.fs) {
            Ok(found) => return answer(&self.fs, Ok(found)),
            Err(Halt::Failed(error)) => return answer(&self.fs, Err(error)),
            Err(halt) => halt,
        };
        let (fs, number) = (Arc::clone(&self.fs), self.number.clone());
        self.blocking.run(move || {
            loop {
                match halt {
                    Halt::Failed(error) => return answer(&fs, Err(error)),
                    Halt::Contested(ino) => fs.decide(ino, |file| holders::is_held(&number, file)),
                    Halt::GoneNames(dir) => fs.await_names(dir),
                    Halt::Group(name) => fs.await_group(&name),
                    Halt::Pages(ino) => fs.drop_pages(ino),
                    Halt::OldSize(left) => clock::pause(left),
                }
                fs.catch_up();
                match call(&fs) {
                    Ok(found) => return answer(&fs, Ok(found)),
                    Err(next) => halt = next,
                }
            }
        });
    }

    /// Returns a callback that replies when an entry has been created.
    fn made(&self, reply: ReplyEntry) -> Box<dyn FnOnce(Result<Attr, FsError>) + Send> {
        let (fs, under_way) = (Arc::clone(&self.fs), self.blocking.call());
        let start = clock::monotonic();
        Box::new(move |result| {
            match result {
                Ok(attr) => {
                    let lifetimes = Lifetimes::of(&fs);
                    reply::entry(reply, &attr, lifetimes.new_name, lifetimes);
                }
                Err(error) => reply.error(reply::errno(&error)),
            }
            METRICS.changes.record(clock::monotonic() - start);
            drop(under_way);
        })
    }

    /// Returns a callback that replies when a change is done.
    fn changed(&self, reply: ReplyEmpty) -> FlushDone {
        self.blocking
            .counted(move |result| reply::empty(reply, result))
    }

    fn set_attr(&self, ino: u64, handle: Option<u64>, set: SetAttr, reply: ReplyAttr) {
        let answer = move |fs: &Arc<Fs>| {
            fs.disturbing(ino, Some(set.pid), || {
                reply::attr(reply, fs.setattr(ino, handle, &set), Lifetimes::of(fs));
            });
        };
        if set.mtime.is_none() && (set.size.is_none() || handle.is_some()) {
            return answer(&self.fs);
        }
        let fs = Arc::clone(&self.fs);
        self.blocking.run(move || answer(&fs));
    }

    fn close(&self, handle: u64, pid: u32, reply: ReplyEmpty) {
        // No other node can see half of a temporary file, so any close will do for it.
        if self.fs.is_temporary(handle) {
            self.fs.note_flush(handle, pid);
        } else {
            match self.copies.is_last(&self.fs, handle, pid) {
                Ok(true) => self.fs.note_closed(handle),
                result => return reply::empty(reply, result.map(drop)),
            }
        }
        let done = self.changed(reply);
        self.blocking.run_any(self.fs.flush_then(handle, done));
    }

    fn last_close(&self, handle: u64, reply: ReplyEmpty) {
        if !self.fs.has_edits(handle) {
            self.fs.close(handle, Ok(()));
            return reply.ok();
        }
        let (fs, answer) = (Arc::clone(&self.fs), self.changed(reply));
        let close = move |published| {
            fs.close(handle, published);
            answer(Ok(()));
        };
        self.blocking
            .run_any(self.fs.flush_then(handle, Box::new(close)));
    }
}

/// Requests without a method here are answered with `ENOSYS`, which the kernel remembers.
impl Filesystem for Adapter {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let version = config.kernel_abi();
        if version < OLDEST_VERSION {
            return Err(io::Error::other(format!(
                "the kernel speaks FUSE {version}, this needs {OLDEST_VERSION} or later"
            )));
        }
        let missing = CAPABILITIES & !config.capabilities();
        if !missing.is_empty() {
            tracing::debug!("the kernel lacks the FUSE capabilities {missing:?}");
        }
        config
            .add_capabilities(CAPABILITIES & config.capabilities())
            .map_err(|refused| io::Error::other(format!("{refused:?} cannot be used")))?;
        if !missing.contains(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP) {
            self.fs.allow_direct_mappings();
        }
        // The parts of one direct write have to arrive in order.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        config
            .set_max_write(MAX_FILE_SIZE)
            .map_err(|nearest| io::Error::other(format!("at most {nearest} bytes per write")))?;
        // The kernel counts releases and its reads of pages alike. A release can wait for the cluster, and no
        // read must wait behind it.
        config
            .set_max_background(u16::MAX)
            .map_err(|nearest| io::Error::other(format!("at most {nearest} requests at once")))?;
        Ok(())
    }

    fn destroy(&self) {
        self.fs.commit_submitted();
    }

    /// A change that was sent cannot be called back.
    fn interrupt(&self, _: &Request, _: RequestId) -> Result<(), Errno> {
        Err(Errno::ENOSYS)
    }

    fn lookup(&self, from: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let (name, pid) = (name.as_bytes().to_vec(), from.pid());
        let lookup = move |fs: &Fs| fs.lookup_name(dir.0, &name, pid);
        self.serve(|| {
            self.ask(lookup, move |fs, found| {
                reply::found(reply, found, Lifetimes::of(fs))
            })
        });
    }

    fn forget(&self, _: &Request, ino: INodeNo, times: u64) {
        self.schedule(|| self.fs.forget(ino.0, times), false);
    }

    fn getattr(&self, from: &Request, ino: INodeNo, handle: Option<FileHandle>, reply: ReplyAttr) {
        let pid = from.pid();
        let group = Cell::new(self.fs.pending_group(ino.0));
        let stat = move |fs: &Fs| match (group.take(), handle) {
            (Some(name), _) => Err(Halt::Group(name)),
            (None, Some(handle)) => fs.attr_for_read(ino.0, handle.0),
            (None, None) => fs.stat(ino.0, pid, |readers| {
                let is_caller = |reader: &u32| descriptors::is_same_process(*reader, pid);
                readers.contains(&pid) || readers.iter().any(is_caller)
            }),
        };
        self.serve(|| {
            self.ask(stat, move |fs, attr| {
                reply::attr(reply, attr, Lifetimes::of(fs))
            })
        });
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        changes: fuser::SetAttr,
        handle: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        self.serve_author(request, || {
            let pid = request.pid();
            let (mode, gid) = (changes.mode.map(|mode| u32::from(mode.bits())), changes.gid);
            let program = mode.or(gid).map(|_| descriptors::program(pid));
            let is_among =
                |names: &[&str]| program.as_deref().is_some_and(|it| names.contains(&it));
            let set = SetAttr {
                mode,
                uid: changes.uid,
                gid,
                size: changes.size,
                atime: changes.atime.map(time_change),
                mtime: changes.mtime.map(time_change),
                pid,
                is_passing: mode == Some(0o700) && is_among(&PASSING),
                is_copying: is_among(&COPYING),
            };
            self.set_attr(ino.0, handle.map(|handle| handle.0), set, reply);
        });
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        self.serve(|| reply::data(reply, self.fs.readlink(ino.0)));
    }

    fn mknod(
        &self,
        from: &Request,
        dir: INodeNo,
        name: &OsStr,
        kind: FileType,
        _: Mode,
        _: Mode,
        _: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        self.serve_author(from, || {
            if kind != FileType::RegularFile {
                return reply.error(Errno::ENOSYS);
            }
            self.fs.mknod_then(dir.0, name.as_bytes(), self.made(reply));
        });
    }

    fn mkdir(
        &self,
        _: &Request,
        dir: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        self.serve(|| self.fs.mkdir_then(dir.0, name.as_bytes(), self.made(reply)));
    }

    fn unlink(&self, from: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.as_bytes();
        self.serve_author(from, || {
            self.fs.unlink_then(dir.0, name, self.changed(reply))
        });
    }

    fn rmdir(&self, from: &Request, dir: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.as_bytes();
        self.serve_author(from, || {
            self.fs.rmdir_then(dir.0, name, self.changed(reply))
        });
    }

    fn symlink(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        self.serve(|| reply.error(Errno::ENOSYS));
    }

    fn rename(
        &self,
        from: &Request,
        dir: INodeNo,
        name: &OsStr,
        new_dir: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        self.serve_author(from, || {
            if !flags.is_empty() {
                return reply.error(Errno::EINVAL);
            }
            let from = (dir.0, name.as_bytes());
            let to = (new_dir.0, new_name.as_bytes());
            let done = self.changed(reply);
            self.blocking.run_any(self.fs.rename_then(from, to, done));
        });
    }

    fn link(&self, _: &Request, old: INodeNo, dir: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = name.as_bytes();
        self.serve(|| self.fs.link_then(old.0, dir.0, name, self.made(reply)));
    }

    fn open(&self, from: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let request = OpenRequest {
            flags: flags.0,
            pid: from.pid(),
            mode: 0,
        };
        let answer = move |fs: &Fs, opened: Result<Opened, FsError>| match opened {
            Ok(opened) => {
                let flags = reply::open_flags(opened, fs.keeps_pages(ino.0));
                reply.opened(FileHandle(opened.handle), flags);
            }
            Err(error) => reply.error(reply::errno(&error)),
        };
        self.serve(|| self.ask(move |fs| fs.open_latest(ino.0, request), answer));
    }

    fn create(
        &self,
        from: &Request,
        dir: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        flags: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let pid = from.pid();
        let request = OpenRequest {
            flags: flags.0,
            pid,
            mode: mode.bits().into(),
        };
        let under_way = self.blocking.call();
        let (fs, lifetime) = (Arc::clone(&self.fs), Lifetimes::of(&self.fs).new_name);
        let answer = move |result: Result<(Attr, Opened), FsError>| {
            match result {
                Ok((attr, opened)) => {
                    let handle = FileHandle(opened.handle);
                    let generation = Generation(attr.generation);
                    // Of the name as well: there is only one time for both.
                    reply.created(
                        &lifetime,
                        &reply::attr_of(&attr),
                        generation,
                        handle,
                        reply::open_flags(opened, fs.keeps_pages(attr.ino)),
                    );
                }
                Err(error) => reply.error(reply::errno(&error)),
            }
            drop(under_way);
        };
        let name = name.as_bytes();
        self.serve_author(from, || {
            self.fs.create_then(dir.0, name, request, Box::new(answer))
        });
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.serve(|| reply::data(reply, self.fs.read(handle.0, offset, size)));
    }

    fn write(
        &self,
        from: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let placement = match flags.0 & libc::O_APPEND {
            _ if write_flags.contains(WriteFlags::FUSE_WRITE_CACHE) => Placement::Mapped,
            0 => Placement::Offset,
            _ => Placement::End,
        };
        let write = Write {
            fs: Arc::clone(&self.fs),
            blocking: self.blocking.clone(),
            ino: ino.0,
            request: WriteRequest {
                handle: handle.0,
                offset,
                placement,
                pid: from.pid(),
            },
            is_direct: placement != Placement::Mapped && self.fs.writes_directly(handle.0),
            is_synchronous: flags.0 & libc::O_DSYNC != 0,
            reply,
        };
        if placement == Placement::End || write.is_synchronous {
            return self.serve_author(from, || write.serve(data));
        }
        // It reads nothing from the tree, so a node without its lease need not ask the others for each block.
        self.schedule(|| write.serve(data), true);
    }

    fn flush(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: LockOwner,
        reply: ReplyEmpty,
    ) {
        self.serve_author(request, || self.close(handle.0, request.pid(), reply));
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.fs.note_closed(handle.0);
        self.serve(|| self.last_close(handle.0, reply));
    }

    fn fsync(&self, from: &Request, _: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        self.serve_author(from, || self.waiting(reply, move |fs| fs.fsync(handle.0)));
    }

    fn opendir(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        self.serve(|| match self.fs.opendir(ino.0) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::empty()),
            Err(error) => reply.error(reply::errno(&error)),
        });
    }

    fn readdir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        self.serve(|| {
            let read = self.fs.read_dir(handle.0, offset, |line| {
                let name = OsStr::from_bytes(line.name);
                !reply.add(
                    INodeNo(line.ino),
                    line.next,
                    reply::file_type(line.kind),
                    name,
                )
            });
            match read {
                Ok(()) => reply.ok(),
                Err(error) => reply.error(reply::errno(&error)),
            }
        });
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.serve(|| {
            self.fs.close(handle.0, Ok(()));
            reply.ok();
        });
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.serve(|| self.waiting(reply, |fs| fs.sync()));
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        self.serve(|| {
            let stats = self.fs.statfs();
            reply.statfs(
                stats.blocks,
                stats.free_blocks,
                stats.free_blocks,
                stats.files,
                stats.free_files,
                stats.block_size,
                NAME_MAX_SHOWN,
                stats.block_size,
            );
        });
    }

    fn ioctl(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: IoctlFlags,
        _: u32,
        _: &[u8],
        _: u32,
        reply: ReplyIoctl,
    ) {
        self.serve(|| reply.error(Errno::ENOSYS));
    }
}

fn caller(from: &Request) -> Option<Caller> {
    let pid = from.pid();
    from.uid().map(|uid| Caller { uid, pid })
}

/// Truncates a time to seconds modulo 2^32.
fn time_change(time: TimeOrNow) -> TimeChange {
    let TimeOrNow::SpecificTime(time) = time else {
        return TimeChange::Now;
    };
    let seconds = match time.duration_since(SystemTime::UNIX_EPOCH) {
        Ok(since) => since.as_secs(),
        // Rounded down.
        Err(before) => {
            let before = before.duration();
            let whole = before.as_secs() + u64::from(before.subsec_nanos() > 0);
            whole.wrapping_neg()
        }
    };
    TimeChange::At(u32::try_from(seconds & u64::from(u32::MAX)).unwrap_or(u32::MAX))
}
