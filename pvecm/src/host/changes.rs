//! Idempotent changes of files: made, shown, or only counted.
//!
//! The same steps run in all three modes. A step that finds everything in order does nothing in any
//! of them.
//!
//! Invariant: nothing is written in `/etc/pve` unless the cluster file system is mounted and
//! writable, so no file ends up in the directory under the mount point.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::time::Instant;

use openssl::pkey::{PKey, Private};

use super::files::{self, failed};
use super::wait::now;
use super::{Host, pve};
use crate::error::{CommandError, CommandResult};
#[cfg(not(test))]
use crate::host::terminal::output::notice;
use crate::host::terminal::output::{progress, show};
#[cfg(test)]
use crate::host::test_node::notice;

/// What to do with changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Only count them.
    Check,
    /// Show them to the user.
    DryRun,
    /// Make them.
    Apply,
}

/// Changes of a node.
#[derive(Debug)]
pub(crate) struct Changes<'a> {
    host: &'a Host,
    mode: Mode,
    silent: bool,
    end: Option<Instant>,
    /// Keys that were generated in advance.
    keys: Vec<PKey<Private>>,
    /// Sizes of the keys that the changes need, in bits.
    needed_keys: Vec<u32>,
    found: Vec<String>,
    warnings: Vec<String>,
}

impl<'a> Changes<'a> {
    /// Starts without any changes.
    #[must_use]
    pub(crate) fn new(host: &'a Host, mode: Mode, silent: bool) -> Self {
        Self {
            host,
            mode,
            silent,
            end: None,
            keys: Vec::new(),
            needed_keys: Vec::new(),
            found: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Writes no shared file after `end`: a lock that covers the changes expires some time after
    /// its owner has stopped, and this node itself may have been suspended.
    #[must_use]
    pub(crate) fn before(self, end: Instant) -> Self {
        Self {
            end: Some(end),
            ..self
        }
    }

    /// Brings keys for the changes. Generating them can take longer than a lock lasts.
    #[must_use]
    pub(crate) fn with_keys(self, keys: Vec<PKey<Private>>) -> Self {
        Self { keys, ..self }
    }

    /// Records that a change needs a new key.
    pub(crate) fn need_key(&mut self, bits: u32) {
        self.needed_keys.push(bits);
    }

    pub(crate) fn needed_keys(&self) -> &[u32] {
        &self.needed_keys
    }

    pub(crate) fn take_key(&mut self, bits: u32) -> Option<PKey<Private>> {
        let at = self.keys.iter().position(|key| key.bits() == bits)?;
        Some(self.keys.remove(at))
    }

    /// The node.
    #[must_use]
    pub(crate) fn host(&self) -> &'a Host {
        self.host
    }

    /// The changes that are needed, one line each.
    #[must_use]
    pub(crate) fn found(&self) -> &[String] {
        &self.found
    }

    /// Warnings for the user: what could not be done, but does not stop the rest.
    #[must_use]
    pub(crate) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Records a warning.
    pub(crate) fn warn(&mut self, text: impl Into<String>) {
        self.warnings.push(text.into());
    }

    /// Reports progress, but only while changes are made.
    pub(crate) fn progress(&self, text: &str) {
        if self.mode == Mode::Apply && !self.silent {
            progress(text);
        }
    }

    /// Reports what a change means for the user, even if progress is not reported.
    pub(crate) fn notice(&self, text: &str) {
        if self.mode != Mode::Check {
            notice(text);
        }
    }

    /// Records a necessary change. Returns whether the caller must make it now.
    ///
    /// # Errors
    /// If the change must be shown and the output is closed.
    pub(crate) fn due(&mut self, what: impl Into<String>) -> CommandResult<bool> {
        let what = what.into();
        // Nothing was changed, so a later step can find the same.
        if self.mode != Mode::Apply && self.found.contains(&what) {
            return Ok(false);
        }
        if self.mode == Mode::DryRun {
            show(&format!("{what}\n"))?;
        }
        self.found.push(what);
        Ok(self.mode == Mode::Apply)
    }

    /// Ensures that a file has this content and, on the node's own disk, no more permissions than
    /// `mode`.
    ///
    /// # Errors
    /// If the file cannot be read or written.
    pub(crate) fn file(&mut self, path: &Path, content: &[u8], mode: u32) -> CommandResult {
        if files::read(path)?.is_some_and(|found| found == content) {
            return self.protected(path, mode);
        }
        if self.due(format!("write '{}'", path.display()))? {
            self.put(path, content, mode)?;
        }
        Ok(())
    }

    /// Like [`file`](Self::file), for a file that others edit without a lock. Returns false, and changes
    /// nothing, unless `replace` still finds the content `old`.
    pub(crate) fn swap(
        &mut self,
        path: &Path,
        old: Option<&[u8]>,
        content: &[u8],
        mode: u32,
        replace: impl FnOnce() -> CommandResult<bool>,
    ) -> CommandResult<bool> {
        if old == Some(content) {
            return self.protected(path, mode).map(|()| true);
        }
        if !self.due(format!("write '{}'", path.display()))? {
            return Ok(true);
        }
        self.allowed(path)?;
        replace()
    }

    /// Writes a file immediately; only for callers that [`due`](Self::due) told to do so.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn put(&self, path: &Path, content: &[u8], mode: u32) -> CommandResult {
        self.allowed(path)?;
        files::replace(path, content, mode)
    }

    /// Ensures that a file, if it exists, has no more permissions than `mode`. The cluster file
    /// system does that automatically.
    ///
    /// # Errors
    /// If the permissions cannot be changed.
    pub(crate) fn protected(&mut self, path: &Path, mode: u32) -> CommandResult {
        let Ok(found) = fs::metadata(path) else {
            return Ok(());
        };
        let more = found.mode() & 0o777 & !mode;
        if more == 0 || self.is_shared(path) {
            return Ok(());
        }
        if self.due(format!("set mode {mode:04o} of '{}'", path.display()))? {
            let set = fs::set_permissions(path, Permissions::from_mode(mode));
            set.map_err(|error| failed("set the mode of", path, &error))?;
        }
        Ok(())
    }

    /// Ensures that a directory and its parents exist; new ones get this mode.
    ///
    /// # Errors
    /// If the directory cannot be created.
    pub(crate) fn directory(&mut self, path: &Path, mode: u32) -> CommandResult {
        if path.is_dir() {
            return Ok(());
        }
        if self.due(format!("make directory '{}'", path.display()))? {
            self.allowed(path)?;
            let made = fs::DirBuilder::new()
                .recursive(true)
                .mode(mode)
                .create(path);
            made.map_err(|error| failed("make directory", path, &error))?;
        }
        Ok(())
    }

    /// Ensures that a symbolic link points to `target`; replaces whatever is there.
    ///
    /// # Errors
    /// If the link cannot be created.
    pub(crate) fn link(&mut self, path: &Path, target: &Path) -> CommandResult {
        if fs::read_link(path).is_ok_and(|found| found == target) {
            return Ok(());
        }
        let (shown, to) = (path.display(), target.display());
        if self.due(format!("link '{shown}' to '{to}'"))? {
            let temporary = files::temporary(path);
            files::remove(&temporary)?;
            let made = symlink(target, &temporary).and_then(|()| fs::rename(&temporary, path));
            made.map_err(|error| failed("link", path, &error))?;
        }
        Ok(())
    }

    /// Ensures that a file does not exist.
    ///
    /// # Errors
    /// If the file cannot be removed.
    pub(crate) fn absent(&mut self, path: &Path) -> CommandResult {
        match path.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(failed("look at", path, &error)),
            Ok(_) => {}
        }
        if self.due(format!("remove '{}'", path.display()))? {
            self.allowed(path)?;
            files::remove(path)?;
        }
        Ok(())
    }

    /// Prevents writes to the directory under the mount point.
    fn allowed(&self, path: &Path) -> CommandResult {
        if self.is_shared(path) {
            pve::need_quorum(&self.host.paths)
                .map_err(|failure| failure.context(format!("cannot write '{}'", path.display())))?;
            if self.end.is_some_and(|end| now() >= end) {
                return Err(CommandError::failed(format!(
                    "cannot write '{}': this took longer than the cluster's lock lasts; run the \
                     command again",
                    path.display()
                )));
            }
        }
        Ok(())
    }

    fn is_shared(&self, path: &Path) -> bool {
        path.starts_with(self.host.paths.pve(""))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::host::files::PUBLIC;
    use crate::host::test_node::TestNode;

    #[test]
    fn shared_files_need_valid_lock_time() {
        let host = TestNode::mounted(&[]);
        let (shared, own) = (host.paths.pve("a"), host.paths.at("b"));
        let mut late = Changes::new(&host, Mode::Apply, true).before(now());
        assert!(late.file(&shared, b"x", PUBLIC).is_err());
        late.file(&own, b"x", PUBLIC).unwrap();
        let end = now() + Duration::from_secs(60);
        let mut early = Changes::new(&host, Mode::Apply, true).before(end);
        early.file(&shared, b"x", PUBLIC).unwrap();
        early.file(&shared, b"x", PUBLIC).unwrap();
        assert_eq!(early.found().len(), 1);
        assert!(shared.exists() && own.exists());
    }
}
