//! A real mount of the file system with an in-memory backend. Needs root and `/dev/fuse`.

#![allow(
    dead_code,
    clippy::unwrap_used,
    reason = "helpers of tests, of which each test program uses its own part"
)]

#[path = "../../core/src/test_support.rs"]
pub(crate) mod ops;

use std::{
    fmt::Debug,
    fs::{self, File, OpenOptions},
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
    fs::{
        Fs, FsConfig,
        testing::{FixedStatus, MemBackend},
    },
    fuse::{MountConfig, Session, mount},
};
use pmxcfs_client::clock;
use pmxcfs_core::memdb::{self, Op};

/// Group of all entries in these tests.
pub(crate) const GID: u32 = 33;

/// How long a test waits for any condition before it fails.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A mounted file system; unmounted on drop, even if a test panics.
pub(crate) struct Mounted {
    pub backend: Arc<MemBackend>,
    pub fs: Arc<Fs>,
    pub status: Arc<FixedStatus>,
    pub losses: Arc<AtomicU32>,
    pub session: Option<Session>,
    pub dir: Option<tempfile::TempDir>,
}

impl Mounted {
    pub(crate) fn new() -> Self {
        Self::with_threads(4)
    }

    pub(crate) fn standalone() -> Self {
        Self::start(4, Fs::standalone)
    }

    pub(crate) fn with_threads(threads: usize) -> Self {
        Self::start(threads, |fs| fs)
    }

    fn start(threads: usize, adapt: fn(Fs) -> Fs) -> Self {
        let mounted = Self::over(MemBackend::new(), threads, adapt);
        mounted.backend.observe(&mounted.fs);
        mounted
    }

    /// A mount that the caller has to tell about the changes of its backend.
    pub(crate) fn over(backend: Arc<MemBackend>, threads: usize, adapt: fn(Fs) -> Fs) -> Self {
        require_mounts();
        let status = Arc::new(FixedStatus::default());
        let fs = Arc::new(adapt(Fs::new(FsConfig {
            backend: backend.clone(),
            status: status.clone(),
            node: "n1".to_owned(),
            gid: GID,
            clock: clock::unix_seconds_u32,
        })));
        let dir = tempfile::tempdir().unwrap();
        let mut config = MountConfig::new(dir.path());
        config.threads = threads;
        let losses = Arc::new(AtomicU32::new(0));
        let lost = Arc::clone(&losses);
        let on_unmount = move || {
            lost.fetch_add(1, Ordering::SeqCst);
        };
        let session = mount(&config, Arc::clone(&fs), on_unmount).unwrap();
        Self {
            backend,
            fs,
            status,
            losses,
            session: Some(session),
            dir: Some(dir),
        }
    }

    pub(crate) fn root(&self) -> &Path {
        self.dir.as_ref().unwrap().path()
    }

    pub(crate) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.root().join(name)
    }

    /// Opens a file for reading and writing.
    pub(crate) fn open(&self, name: &str) -> File {
        self.open_with(name, File::options().read(true).write(true))
    }

    pub(crate) fn open_with(&self, name: &str, options: &OpenOptions) -> File {
        options.open(self.path(name)).unwrap()
    }

    pub(crate) fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    /// Waits until a file has that content.
    pub(crate) fn await_content(&self, name: &str, content: impl AsRef<[u8]>) {
        let what = format!("the content of {name}");
        eventually(&what, || self.read(name) == content.as_ref());
    }

    /// Runs a shell script in the root of the mount; panics if it fails.
    pub(crate) fn sh(&self, script: &str) -> String {
        succeeded(script, self.try_sh(script))
    }

    pub(crate) fn try_sh(&self, script: &str) -> Output {
        Command::new("bash")
            .args(["-c", script])
            .current_dir(self.root())
            .stdin(Stdio::null())
            .output()
            .unwrap()
    }

    /// Data written to a file by local operations since the log was last taken.
    pub(crate) fn writes_of(&self, name: &str) -> Vec<Bytes> {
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

/// Standard output and standard error of a program.
pub(crate) fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// The standard output of a program that must have succeeded.
#[track_caller]
pub(crate) fn succeeded(what: impl Debug, output: Output) -> String {
    assert!(output.status.success(), "{what:?}: {}", text(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a program that must succeed; returns its standard output.
#[track_caller]
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output().unwrap();
    succeeded(command, output)
}

/// Reports that a test cannot run here; with `PMXCFS_TEST_ALL`, fails it.
pub(crate) fn skip(missing: &str) {
    skip::report(&format!("this needs {missing}"));
}

/// Whether a program is in the search path, or at that absolute path.
pub(crate) fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

/// Skips the test if real mounts are not possible.
pub(crate) fn require_mounts() {
    if !(skip::machine::is_privileged() && skip::machine::has_fuse()) {
        skip::exit("this needs root with permission to mount, and /dev/fuse");
    }
}

/// Waits for a condition for which there is no event.
pub(crate) fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let start = clock::monotonic();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "{what}: not within {TIMEOUT:?}");
        let nothing = &mut [];
        nix::poll::poll(nothing, 1u8).unwrap();
    }
}
