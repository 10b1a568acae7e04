//! Edits of root's file that arrive after it was replaced.
//!
//! `cat key >>authorized_keys` opens the file first and writes later. If a rename replaces the file in between, the key
//! goes into a file without a name. Waiting for the writer would delay a revocation, so the old file is kept open instead.
//!
//! Invariant: while this process runs, what is written to the old file is applied to the new one.

use std::fs::File;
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

/// Root's file.
#[derive(Clone)]
pub(super) struct RootFile {
    path: PathBuf,
    lock: PathBuf,
}

impl RootFile {
    pub(super) fn new(paths: &Paths) -> Self {
        Self {
            path: paths.ssh("authorized_keys"),
            lock: super::lock_path(paths),
        }
    }

    /// Returns false, and changes nothing, unless the file still has the content `base`.
    pub(super) fn replace(&self, base: Option<&[u8]>, content: &[u8]) -> CommandResult<bool> {
        let old = base.and_then(|base| self.open(base));
        if !files::replace_unless_changed(&self.path, base, content, SECRET)? {
            return Ok(false);
        }
        old.map_or(Ok(()), OldFile::follow).map(|()| true)
    }

    fn open(&self, base: &[u8]) -> Option<OldFile> {
        Some(OldFile {
            file: File::open(&self.path).ok()?,
            base: base.to_vec(),
            new: self.clone(),
        })
    }
}

/// Root's file, as it was before a replacement.
struct OldFile {
    file: File,
    /// The content that the new file is based on.
    base: Vec<u8>,
    new: RootFile,
}

impl OldFile {
    /// Applies its late edits to the new file, where they count as edits of this node.
    fn follow(self) -> CommandResult {
        if wait::until(PATIENCE, || (!has_writer(&self.file)).then_some(())).is_some() {
            return self.apply();
        }
        notice(&format!(
            "warning: '{}' was replaced while a program was writing it; check the file when that \
             program has exited",
            self.new.path.display()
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
        // Another command may hold the lock for longer than one attempt waits.
        while has_writer(&self.file) || NodeLock::is_held(&self.new.lock) {
            wait::pause(super::KeyFiles::INTERVAL);
        }
        let _lock = NodeLock::take(&self.new.lock)?;
        self.apply()
    }

    fn apply(self) -> CommandResult {
        let late = files::read_limited(&self.file, CONTENT_MAX);
        let late = late.map_err(|error| failed("read", &self.new.path, &error))?;
        if late == self.base {
            return Ok(());
        }
        // Without a limit: the edit exists nowhere else, so giving up would lose it.
        loop {
            let found = files::read(&self.new.path)?;
            let text = combined(&self.base, found.as_deref().unwrap_or_default(), &late);
            if self.new.replace(found.as_deref(), &text)? {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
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
        let root = RootFile {
            path: path.clone(),
            lock: dir.path().join("lock"),
        };
        let old = root.open(base.as_bytes());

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
