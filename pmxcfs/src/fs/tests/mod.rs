//! Tests of the file system, and their shared helpers.

use std::{fmt::Debug, sync::Arc};

use bytes::Bytes;
use pmxcfs_core::{
    dcdb::ProposeError,
    memdb::{MAX_FILE_SIZE, MAX_TOTAL_BYTES, Name, OpError},
};

use super::{
    testing::{FixedStatus, MemBackend, wait},
    *,
};
use crate::{
    test_support as op,
    test_support::{apply_all, bytes, stamp},
};

mod attributes;
mod invalidations;
mod listing;
mod modes;
mod order;
mod random;
mod saves;
mod space;
mod writes;

const GID: u32 = 33;
const NOW: u32 = 2_000_000;

fn setup() -> (Arc<MemBackend>, Arc<Fs>) {
    let (backend, _, fs) = setup_with_status();
    (backend, fs)
}

/// A file system with one file, which this node has written.
fn with_file(name: &str, data: &[u8]) -> (Arc<MemBackend>, Arc<Fs>) {
    let (backend, fs) = setup();
    put(&fs, &backend, name, data);
    (backend, fs)
}

fn setup_with_status() -> (Arc<MemBackend>, Arc<FixedStatus>, Arc<Fs>) {
    let backend = MemBackend::new();
    let status = Arc::new(FixedStatus::default());
    let fs = Arc::new(Fs::new(FsConfig {
        backend: Arc::clone(&backend) as Arc<dyn Backend>,
        status: Arc::clone(&status) as Arc<dyn StatusSource>,
        node: "n1".to_owned(),
        gid: GID,
        clock: || NOW,
    }));
    backend.observe(&fs);
    (backend, status, fs)
}

fn request(flags: i32) -> OpenRequest {
    OpenRequest {
        flags,
        pid: 0,
        mode: 0o644,
    }
}

fn create_with(fs: &Arc<Fs>, name: &str, flags: i32) -> Result<Opened, FsError> {
    wait(|done| fs.create_then(ROOT_INO, name.as_bytes(), request(flags), done))
        .map(|(_, opened)| opened)
}

fn mkdir(fs: &Arc<Fs>, dir: u64, name: &str) -> Result<u64, FsError> {
    wait(|done| fs.mkdir_then(dir, name.as_bytes(), done)).map(|attr| attr.ino)
}

fn unlink(fs: &Arc<Fs>, name: &str) -> Result<(), FsError> {
    wait(|done| fs.unlink_then(ROOT_INO, name.as_bytes(), done))
}

fn rename(fs: &Arc<Fs>, from: &str, to: &str) -> Result<(), FsError> {
    let (from, to) = (from.as_bytes(), to.as_bytes());
    wait(|done| run(fs.rename_then((ROOT_INO, from), (ROOT_INO, to), done)))
}

fn run(job: Option<Job>) {
    if let Some(job) = job {
        job();
    }
}

fn create(fs: &Arc<Fs>, name: &str) -> Opened {
    let flags = libc::O_CREAT | libc::O_RDWR;
    create_with(fs, name, flags).unwrap()
}

fn open(fs: &Fs, name: &str, flags: i32) -> Opened {
    let ino = ino(fs, name);
    fs.open(ino, request(flags)).unwrap()
}

/// A caller in the daemon's PID namespace. Those outside it have the ID 0.
const THREAD: u32 = 7;

/// Looks up a name as the FUSE adapter does. No file is mounted, locked or watched.
fn lookup(fs: &Fs, dir: u64, name: &str) -> Option<Attr> {
    loop {
        match fs.lookup_name(dir, name.as_bytes(), THREAD) {
            Ok(found) => return found.map(|(attr, _)| attr),
            Err(Halt::Contested(ino)) => fs.decide(ino, |_| false),
            Err(Halt::Pages(ino)) => fs.drop_pages(ino),
            Err(halt) => panic!("{name}: {halt:?}"),
        }
    }
}

fn ino(fs: &Fs, name: &str) -> u64 {
    lookup(fs, ROOT_INO, name).unwrap().ino
}

fn write_as(
    fs: &Arc<Fs>,
    file: Opened,
    (placement, offset): (Placement, u64),
    data: &[u8],
) -> Result<u32, FsError> {
    let request = WriteRequest {
        handle: file.handle,
        offset,
        placement,
        pid: 0,
    };
    let (count, awaited) = fs.write(request, data)?;
    if let Some(awaited) = awaited {
        wait(|done| run(fs.await_write(awaited, done)))?;
    }
    Ok(count)
}

fn try_write(fs: &Arc<Fs>, file: Opened, offset: u64, data: &[u8]) -> Result<u32, FsError> {
    write_as(fs, file, (Placement::Offset, offset), data)
}

fn append(fs: &Arc<Fs>, file: Opened, data: &[u8]) -> Result<u32, FsError> {
    write_as(fs, file, (Placement::End, 0), data)
}

fn flush(fs: &Arc<Fs>, file: Opened) -> Result<(), FsError> {
    wait(|done| run(fs.flush_then(file.handle, done)))
}

fn write(fs: &Arc<Fs>, file: Opened, offset: u64, data: &[u8]) {
    let written = try_write(fs, file, offset, data).unwrap();
    assert_eq!(written as usize, data.len());
}

fn read(fs: &Fs, file: Opened) -> Bytes {
    fs.read(file.handle, 0, u32::MAX).unwrap()
}

fn release(fs: &Arc<Fs>, file: Opened) {
    fs.close(file.handle, flush(fs, file));
}

fn put(fs: &Arc<Fs>, backend: &MemBackend, name: &str, data: &[u8]) {
    let file = create(fs, name);
    write(fs, file, 0, data);
    release(fs, file);
    backend.take_log();
}

/// The error number of a call that must fail.
#[track_caller]
fn errno<T: Debug>(result: Result<T, FsError>) -> i32 {
    result.unwrap_err().errno()
}
