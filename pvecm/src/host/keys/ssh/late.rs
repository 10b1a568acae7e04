//! Edits of root's file that arrive after it was replaced.
//!
//! `cat key >>authorized_keys` opens the file first and writes later. If a rename replaces the file in between, the key
//! goes into a file without a name. Waiting for the writer would delay a revocation, so the old file is kept open instead.
//!
//! Invariant: while this process runs, what is written to the old file is applied to the new one.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use super::edits::combined;
use super::writers::has_writer;
use crate::error::{CommandError, CommandResult};
use crate::host::files::{self, CONTENT_MAX, SECRET, failed};
use crate::host::lock::NodeLock;
use crate::host::terminal::output::notice;
use crate::host::{Paths, wait};

/// How long a command waits for a writer, before it leaves that to a thread.
const PATIENCE: Duration = Duration::from_secs(1);

/// Root's file, as it was before a replacement.
pub(super) struct OldFile {
    file: File,
    /// The content that the new file is based on.
    base: Vec<u8>,
    path: PathBuf,
    lock: PathBuf,
}

impl OldFile {
    /// Opens the file, if there is one. It will be replaced only if its content is `base`.
    pub(super) fn open(paths: &Paths, base: Option<&[u8]>) -> Option<Self> {
        Self::at(paths.ssh("authorized_keys"), super::lock_path(paths), base)
    }

    fn at(path: PathBuf, lock: PathBuf, base: Option<&[u8]>) -> Option<Self> {
        Some(Self {
            file: File::open(&path).ok()?,
            base: base?.to_vec(),
            path,
            lock,
        })
    }

    /// If the file was replaced, applies its late edits to the new one, where they count as edits of this node.
    pub(super) fn follow(self) -> CommandResult {
        let inode = |meta: fs::Metadata| meta.ino();
        if self.file.metadata().map(inode).ok() == fs::metadata(&self.path).map(inode).ok() {
            return Ok(());
        }
        if wait::until(PATIENCE, || (!has_writer(&self.file)).then_some(())).is_some() {
            return self.apply();
        }
        notice(&format!(
            "warning: '{}' was replaced while a program was writing it; check the file when that \
             program has ended",
            self.path.display()
        ));
        let spawned = thread::Builder::new().spawn(move || {
            if let Err(failure) = self.await_writer() {
                notice(&format!(
                    "warning: an edit of root's keys is lost: {failure}"
                ));
            }
        });
        spawned.map(drop).map_err(CommandError::failed)
    }

    fn await_writer(self) -> CommandResult {
        while has_writer(&self.file) {
            wait::pause(super::KeyFiles::INTERVAL);
        }
        // Another command may hold it for longer than one attempt waits.
        while NodeLock::is_held(&self.lock) {
            wait::pause(super::KeyFiles::INTERVAL);
        }
        let _lock = NodeLock::take(&self.lock)?;
        self.apply()
    }

    fn apply(self) -> CommandResult {
        let late = files::read_limited(&self.file, CONTENT_MAX);
        let late = late.map_err(|error| failed("read", &self.path, &error))?;
        if late == self.base {
            return Ok(());
        }
        loop {
            let found = files::read(&self.path)?;
            let next = Self::at(self.path.clone(), self.lock.clone(), found.as_deref());
            let text = combined(&self.base, found.as_deref().unwrap_or_default(), &late);
            if files::replace_unless_changed(&self.path, found.as_deref(), &text, SECRET)? {
                return next.map_or(Ok(()), Self::follow);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::super::keys::tests::line;
    use super::*;

    #[test]
    fn edit_around_the_rename_is_applied_at_once() {
        skip::own_process!();
        let key = |number| line("ssh-rsa", number, "admin") + "\n";
        let dir = tempfile::tempdir().unwrap();
        let (path, base) = (dir.path().join("keys"), key(1) + &key(2));
        fs::write(&path, &base).unwrap();
        let old = OldFile::at(path.clone(), dir.path().join("lock"), Some(base.as_bytes()));

        // An editor removes one key and adds another, while the cluster adds a third.
        let mut editor = File::create(&path).unwrap();
        files::replace(&path, (key(3) + &base).as_bytes(), SECRET).unwrap();
        editor.write_all((key(1) + &key(4)).as_bytes()).unwrap();
        drop(editor);

        old.unwrap().follow().unwrap();
        let wanted = key(3) + &key(1) + &key(4);
        assert_eq!(fs::read_to_string(&path).unwrap(), wanted);
    }
}
