//! A real mount of the file system with an in-memory backend. Needs root and `/dev/fuse`.

#![allow(
    dead_code,
    clippy::unwrap_used,
    reason = "helpers of tests, of which each test program uses its own part"
)]

#[path = "../../src/test_support.rs"]
pub mod ops;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use pmxcfs::{
    clock,
    fs::{
        Fs, FsConfig,
        testing::{FixedStatus, MemBackend},
    },
    fuse::{MountConfig, Session, mount, mount_without_epoch},
    memdb::{self, Op},
};

/// Group of all entries in these tests.
pub const GID: u32 = 33;

/// How long a test waits for any condition before it fails.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A mounted file system; unmounted on drop, even if a test panics.
pub struct Mounted {
    pub backend: Arc<MemBackend>,
    pub status: Arc<FixedStatus>,
    pub losses: Arc<AtomicU32>,
    pub session: Option<Session>,
    pub dir: Option<tempfile::TempDir>,
}

impl Mounted {
    pub fn new() -> Self {
        Self::with_threads(4)
    }

    /// As on a kernel before Linux 6.16.
    pub fn without_epoch() -> Self {
        Self::start(4, |fs| fs, false)
    }

    pub fn standalone() -> Self {
        Self::start(4, Fs::standalone, true)
    }

    pub fn with_threads(threads: usize) -> Self {
        Self::start(threads, |fs| fs, true)
    }

    fn start(threads: usize, adapt: fn(Fs) -> Fs, uses_epoch: bool) -> Self {
        require_mounts();
        let backend = MemBackend::new();
        let status = Arc::new(FixedStatus::default());
        let fs = Arc::new(adapt(Fs::new(FsConfig {
            backend: backend.clone(),
            status: status.clone(),
            node: "n1".to_owned(),
            gid: GID,
            clock: clock::unix_seconds_u32,
        })));
        backend.observe(&fs);
        let dir = tempfile::tempdir().unwrap();
        let mut config = MountConfig::new(dir.path());
        config.threads = threads;
        let losses = Arc::new(AtomicU32::new(0));
        let lost = Arc::clone(&losses);
        let on_unmount = move || {
            lost.fetch_add(1, Ordering::SeqCst);
        };
        let mount = if uses_epoch {
            mount
        } else {
            mount_without_epoch
        };
        let session = mount(&config, fs, on_unmount).unwrap();
        Self {
            backend,
            status,
            losses,
            session: Some(session),
            dir: Some(dir),
        }
    }

    pub fn root(&self) -> &Path {
        self.dir.as_ref().unwrap().path()
    }

    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.root().join(name)
    }

    /// Runs a shell script in the root of the mount; panics if it fails.
    pub fn sh(&self, script: &str) -> String {
        let output = self.try_sh(script);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        assert!(
            output.status.success(),
            "{script}\n{}\n{}",
            text(&output.stdout),
            text(&output.stderr)
        );
        text(&output.stdout)
    }

    pub fn try_sh(&self, script: &str) -> Output {
        Command::new("bash")
            .args(["-c", script])
            .current_dir(self.root())
            .stdin(Stdio::null())
            .output()
            .unwrap()
    }

    /// Data written to a file by local operations since the log was last taken.
    pub fn writes_of(&self, name: &str) -> Vec<Bytes> {
        let log = self.backend.take_log();
        let writes = log.into_iter().filter_map(|op| match op {
            Op::Write { path, data, .. } if path.as_ref() == name.as_bytes() => Some(data),
            _ => None,
        });
        writes.collect()
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        self.backend.unblock();
        drop(self.session.take());
        let Some(dir) = self.dir.take() else {
            return;
        };
        let kept = dir.keep();
        if let Err(error) = fs::remove_dir(&kept) {
            eprintln!("{}: {error}", kept.display());
        }
    }
}

/// Panics with the reason if real mounts are not possible.
pub fn require_mounts() {
    assert!(
        nix::unistd::geteuid().is_root(),
        "this test mounts a file system: run it as root"
    );
    assert!(
        Path::new("/dev/fuse").exists(),
        "this test mounts a file system: /dev/fuse is missing (modprobe fuse)"
    );
}

/// Waits for a condition for which there is no event.
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let start = clock::monotonic();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "{what}: not within {TIMEOUT:?}");
        let nothing = &mut [];
        nix::poll::poll(nothing, 1u8).unwrap();
    }
}
