//! Shared memory buffers from which `cpg` clients send messages without a copy in their ring
//! (`cpg_zcb_alloc`): one file in `/dev/shm` per buffer.
//!
//! The client creates the file and passes its name; the daemon opens it, unlinks it and writes its
//! own number for the buffer into it. To send, the client passes that number. The daemon reads the
//! file instead of mapping it, so truncating it does no harm.
//!
//! Invariants: only files that belong to the client and have such a name are opened; the number of
//! buffers per client is limited.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::service::{ClientId, Status};

const ALLOC: i32 = 9;
const FREE: i32 = 10;
const EXECUTE: i32 = 11;
/// Header in the file before the request: its length, and the number of the buffer.
const HEAD_LEN: u64 = 16;
const NUMBER_AT: u64 = 8;
/// Maximum length of a request, including its header.
const REQUEST_MAX: u64 = 1 << 20;
/// Maximum number of buffers per client.
const BUFFERS_MAX: usize = 2048;
/// Maximum number of buffers of all clients: each uses a descriptor, and other parts of the daemon
/// need some too.
const TOTAL_MAX: usize = 8192;
const PART_OF_DESCRIPTORS: usize = 4;
const PREFIX: &str = "corosync_zerocopy-";

/// The result of a buffer request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The request is not about buffers.
    NotMine,
    /// Respond with this status.
    Done(Status),
    /// Execute this request and respond to it.
    Send(Bytes),
}

/// The buffers of all clients.
#[derive(Debug)]
pub(super) struct Buffers {
    directory: PathBuf,
    files: BTreeMap<(ClientId, u64), (File, u64)>,
    last: u64,
    total_max: usize,
}

impl Buffers {
    /// Manages buffers with files in `directory`, in a process that may have `descriptors`
    /// descriptors.
    pub(super) fn new(directory: &Path, descriptors: usize) -> Self {
        Self {
            directory: directory.to_owned(),
            files: BTreeMap::new(),
            last: 0,
            total_max: TOTAL_MAX.min(descriptors / PART_OF_DESCRIPTORS),
        }
    }

    /// Handles a request to the `cpg` service, including its header.
    pub(super) fn handle(
        &mut self,
        client: ClientId,
        uid: u32,
        id: i32,
        request: &[u8],
    ) -> Outcome {
        let number = |at: usize| {
            let bytes = request.get(at..at + 8)?;
            Some(u64::from_le_bytes(bytes.try_into().ok()?))
        };
        let done = |result: Option<()>| {
            Outcome::Done(result.map_or(Status::INVALID_PARAM, |()| Status::OK))
        };
        match id {
            ALLOC => {
                let path = request.get(24..).unwrap_or_default();
                let path = path.split(|byte| *byte == 0).next().unwrap_or_default();
                done(number(16).and_then(|size| self.open(client, uid, path, size)))
            }
            FREE => {
                let freed = number(24).and_then(|it| self.files.remove(&(client, it)));
                done(freed.map(|_| ()))
            }
            EXECUTE => {
                let found = number(16).and_then(|it| self.files.get(&(client, it)));
                match found.and_then(|(file, size)| request_in(file, *size)) {
                    Some(request) => Outcome::Send(request),
                    None => done(None),
                }
            }
            _ => Outcome::NotMine,
        }
    }

    pub(super) fn client_gone(&mut self, client: ClientId) {
        self.files.retain(|(owner, _), _| *owner != client);
    }

    fn open(&mut self, client: ClientId, uid: u32, path: &[u8], size: u64) -> Option<()> {
        let path = Path::new(std::str::from_utf8(path).ok()?);
        let name = path.file_name()?.to_str()?;
        if path.parent()? != self.directory || !name.starts_with(PREFIX) {
            return None;
        }
        // Checked before opening, as opening a file on a file system mounted by the client could
        // block forever.
        let found = OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_PATH)
            .open(path)
            .ok()?;
        let facts = found.metadata().ok()?;
        let is_of_client = facts.is_file()
            && facts.uid() == uid
            && facts.nlink() == 1
            && facts.dev() == fs::metadata(&self.directory).ok()?.dev();
        if !is_of_client || facts.len() < size {
            return None;
        }
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(format!("/proc/self/fd/{}", found.as_raw_fd()))
            .ok()?;
        // The library leaves this to the daemon, even for rejected files.
        fs::remove_file(path).ok()?;
        let of_client = (client, 0)..=(client, u64::MAX);
        if self.files.len() >= self.total_max || self.files.range(of_client).count() >= BUFFERS_MAX
        {
            return None;
        }
        self.last += 1;
        file.write_all_at(&self.last.to_le_bytes(), NUMBER_AT)
            .ok()?;
        self.files.insert((client, self.last), (file, size));
        Some(())
    }
}

/// The request that a client has written to its buffer.
fn request_in(file: &File, size: u64) -> Option<Bytes> {
    let mut head = [0; 16];
    file.read_exact_at(&mut head, HEAD_LEN).ok()?;
    let length = i32::from_le_bytes(head.get(8..12)?.try_into().ok()?);
    let length = u64::try_from(length).ok()?;
    // The client counts its own header as 24 bytes, like that of a response.
    if length > size.saturating_sub(HEAD_LEN) || length > REQUEST_MAX {
        return None;
    }
    let mut request = vec![0; usize::try_from(length).ok()?];
    file.read_exact_at(&mut request, HEAD_LEN).ok()?;
    Some(request.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: ClientId = ClientId(1);

    const DONE: Outcome = Outcome::Done(Status::OK);
    const REFUSED: Outcome = Outcome::Done(Status::INVALID_PARAM);

    fn setup(descriptors: usize) -> (tempfile::TempDir, u32, Buffers) {
        let root = tempfile::tempdir().unwrap();
        let buffers = Buffers::new(root.path(), descriptors);
        (root, nix::unistd::getuid().as_raw(), buffers)
    }

    fn alloc(path: &Path, size: u64) -> Vec<u8> {
        let mut request = vec![0; 16];
        request.extend(size.to_le_bytes());
        request.extend(path.to_str().unwrap().as_bytes());
        request.resize(152, 0);
        request
    }

    fn file(directory: &Path, name: &str, len: usize) -> PathBuf {
        let path = directory.join(name);
        fs::write(&path, vec![0; len]).unwrap();
        path
    }

    #[test]
    fn buffer_is_readable_until_freed() {
        let (root, uid, mut buffers) = setup(usize::MAX);
        let path = file(root.path(), "corosync_zerocopy-abc", 100);
        let kept = OpenOptions::new()
            .read(true)
            .write(true)
            .open(&path)
            .unwrap();
        let mut allocate = |uid, size| buffers.handle(ME, uid, ALLOC, &alloc(&path, size));
        assert_eq!(allocate(uid + 1, 100), REFUSED);
        assert_eq!(allocate(uid, 101), REFUSED);
        assert_eq!(allocate(uid, 100), DONE);
        assert!(!path.exists());
        let mut number = [0; 8];
        kept.read_exact_at(&mut number, NUMBER_AT).unwrap();

        let mut request = vec![0; 60];
        request[8..12].copy_from_slice(&60_i32.to_le_bytes());
        request[50] = 7;
        kept.write_all_at(&request, HEAD_LEN).unwrap();
        let execute = [&[0; 16][..], &number].concat();
        let sent = Outcome::Send(request.clone().into());
        assert_eq!(buffers.handle(ME, uid, EXECUTE, &execute), sent);
        // The buffer belongs to another client, is too short, or has been truncated.
        assert_eq!(buffers.handle(ClientId(2), uid, EXECUTE, &execute), REFUSED);
        for length in [85_i32, -1, i32::MAX] {
            kept.write_all_at(&length.to_le_bytes(), HEAD_LEN + 8)
                .unwrap();
            assert_eq!(buffers.handle(ME, uid, EXECUTE, &execute), REFUSED);
        }
        kept.set_len(20).unwrap();
        assert_eq!(buffers.handle(ME, uid, EXECUTE, &execute), REFUSED);
        let free = [&[0; 24][..], &number].concat();
        assert_eq!(buffers.handle(ME, uid, FREE, &free), DONE);
        assert_eq!(buffers.handle(ME, uid, FREE, &free), REFUSED);
    }

    #[test]
    fn foreign_files_are_not_opened() {
        let (root, uid, mut buffers) = setup(usize::MAX);
        let other = file(root.path(), "other", 100);
        let link = root.path().join("corosync_zerocopy-link");
        std::os::unix::fs::symlink(&other, &link).unwrap();
        let deeper = root.path().join("corosync_zerocopy-x");
        fs::create_dir(&deeper).unwrap();
        let inner = file(&deeper, "corosync_zerocopy-y", 100);
        for path in [&other, &link, &deeper, &inner] {
            let outcome = buffers.handle(ME, uid, ALLOC, &alloc(path, 100));
            assert_eq!(outcome, REFUSED, "{path:?}");
            assert!(fs::symlink_metadata(path).is_ok());
        }
        assert_eq!(buffers.handle(ME, uid, ALLOC, &[0; 20]), REFUSED);
        assert_eq!(buffers.handle(ME, uid, 2, &[0; 20]), Outcome::NotMine);
    }

    #[test]
    fn buffers_per_client_are_limited_and_removed() {
        let (root, uid, mut buffers) = setup(usize::MAX);
        for number in 0..=BUFFERS_MAX {
            let path = file(root.path(), &format!("corosync_zerocopy-{number}"), 40);
            let outcome = buffers.handle(ME, uid, ALLOC, &alloc(&path, 40));
            let fits = number < BUFFERS_MAX;
            assert_eq!(outcome == DONE, fits, "{number}");
            assert!(!path.exists());
        }
        buffers.client_gone(ME);
        assert!(buffers.files.is_empty());
    }

    #[test]
    fn buffers_leave_descriptors_for_others() {
        let (root, uid, mut buffers) = setup(8);
        let fits = (1..=4_u64).filter(|client| {
            let path = file(root.path(), &format!("corosync_zerocopy-{client}"), 40);
            let outcome = buffers.handle(ClientId(*client), uid, ALLOC, &alloc(&path, 40));
            outcome == DONE
        });
        assert_eq!(fits.count(), 2);
    }
}
