//! What the clients of a script do and see in a mount.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, ensure};
use nix::errno::Errno;

use super::script::{Call, Outcome, View};
use lab::{files, wait};

impl Call {
    /// Returns `ok` or the name of the errno; `None` if the call still waits after `limit`.
    pub(super) fn make(&self, root: PathBuf, limit: Duration) -> Option<String> {
        let (call, (sender, answer)) = (self.clone(), channel());
        // One that waits ends with its daemon.
        thread::spawn(move || sender.send(files::unshared(|| call.run(&root))));
        let name = |error: io::Error| Errno::from_raw(error.raw_os_error().unwrap_or_default());
        Some(match answer.recv_timeout(limit).ok()? {
            Ok(()) => "ok".to_owned(),
            Err(error) => format!("{:?}", name(error)),
        })
    }

    fn run(&self, root: &Path) -> io::Result<()> {
        match self {
            Self::Mkdir(path) => fs::create_dir(root.join(path)),
            Self::Create(path, text) => files::create_with(&root.join(path), text.as_bytes()),
            Self::Save(path, text) => save(root, path, text),
            Self::Append(path, text) => match fs::read_to_string(root.join(path)) {
                Err(error) if error.kind() == ErrorKind::NotFound => save(root, path, text),
                old => save(root, path, &(old? + text)),
            },
            Self::Rename(from, to) => fs::rename(root.join(from), root.join(to)),
            Self::Remove(path) if root.join(path).is_dir() => fs::remove_dir(root.join(path)),
            Self::Remove(path) => fs::remove_file(root.join(path)),
            Self::Fsync(path) => File::open(root.join(path))?.sync_all(),
            Self::Refresh(path) => {
                let now = UNIX_EPOCH + Duration::from_secs(wait::unix_seconds());
                File::open(root.join(path))?.set_modified(now)
            }
        }
    }
}

fn save(root: &Path, path: &str, text: &str) -> io::Result<()> {
    files::save(&root.join(path), text.as_bytes())
}

impl Outcome {
    /// Compares with the result of [`Call::make`].
    pub(super) fn check(&self, result: Option<&str>) -> Result<()> {
        let is_met = match self {
            Self::Exactly(name) => result == Some(name),
            Self::Refused => result.is_some_and(|name| name != "ok"),
            Self::Any => true,
        };
        ensure!(is_met, "{}", result.unwrap_or("no response"));
        Ok(())
    }
}

impl View {
    /// Fails with the parts that a mount shows differently.
    pub(super) fn check(&self, root: &Path) -> Result<()> {
        let mut found = Vec::new();
        match (is_writable(root)?, self.is_writable) {
            (true, false) => found.push("writable".to_owned()),
            (false, true) => found.push("read-only".to_owned()),
            _ => {}
        }
        for (path, expected) in &self.entries {
            let text = match fs::read_to_string(root.join(path)) {
                Err(error) if error.kind() == ErrorKind::NotFound => "-".to_owned(),
                Err(error) if error.kind() == ErrorKind::IsADirectory => "/".to_owned(),
                text => text?,
            };
            found.extend((text != *expected).then(|| format!("{path}={text}")));
        }
        ensure!(found.is_empty(), "{}", found.join(" "));
        Ok(())
    }
}

/// Whether a mount has write bits, where Proxmox VE looks for them.
pub(super) fn is_writable(root: &Path) -> io::Result<bool> {
    Ok(fs::symlink_metadata(root.join("local"))?.mode() & libc::S_IWUSR != 0)
}
