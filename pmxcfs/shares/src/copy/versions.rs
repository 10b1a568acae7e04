//! The versions behind a copy, in the watch's state directory. Only root can reach that, and nothing here touches the copy.
//!
//! | name | holds |
//! |---|---|
//! | `good` | the last files that worked |
//! | `proven` | exists once a turn has accepted `good`; it has the version of the tree that `good_before` names |
//! | `staged` | the files that are being checked |
//! | `spare` | links to good files, with which the next `staged` begins |
//! | `trial` | the staged files, from just before they enter the copy until the turn has succeeded or gone back |
//! | `verdict` | exists while the trials of several copies are being accepted; it has the version for `proven` |
//! | `claim` | nothing; the process that takes a turn with the copy locks it |
//! | `released` | during a trial, the host's files that the good rules exclude and the new ones do not |
//! | `edited/TIME` | what somebody had changed in the copy itself |
//!
//! The files of a deploy have a *label* in `good` and `trial`: the digest of their revision, which a listing cannot tell.
//! A version also has the rules that say which paths of the copy are no part of it, and a list of the edits that it has
//! taken over.
//!
//! Invariant: no file of a version is ever rewritten, and those of a deploy also keep their modes.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, Result};
use pmxcfs_client::files;

use super::{
    disk::{private_dir, sync},
    listed::{Listed, Memory, Stamp},
    staging::{self, Staged, Version},
};
use crate::files::{
    Digest, Listing, Visit,
    directory::Directory,
    remove,
    rules::Rules,
    walk::{KEPT_RULES, LABEL, TAKEN_OVER, if_present},
};

#[derive(Clone, Debug)]
pub(crate) struct Versions {
    state: PathBuf,
    /// The deploy that this process has read or written last, with the stamp of its label.
    known: Memory<Option<(Digest, Stamp, Arc<Version>)>>,
}

impl Versions {
    pub(super) fn new(state: &Path) -> Self {
        Self {
            state: state.to_owned(),
            known: Memory::default(),
        }
    }

    pub(super) fn at(&self, name: &str) -> PathBuf {
        self.state.join(name)
    }

    /// Creates the state directory, and completes an acceptance that was interrupted.
    pub(super) fn prepare(&self) -> io::Result<()> {
        private_dir(&self.state)?;
        self.finish_accepting()
    }

    /// The state directory, to lock it for one change.
    pub(crate) fn state_file(&self) -> Result<File> {
        let opened = File::open(&self.state)
            .or_else(|_| private_dir(&self.state).and_then(|()| File::open(&self.state)));
        opened.with_context(|| format!("cannot open '{}'", self.state.display()))
    }

    /// The file to lock for a whole turn.
    pub(crate) fn claim_file(&self) -> Result<File> {
        let (path, mut options) = (self.at("claim"), File::options());
        let opened =
            private_dir(&self.state).and_then(|()| options.append(true).create(true).open(&path));
        opened.with_context(|| format!("cannot open '{}'", path.display()))
    }

    pub(crate) fn staged(&self) -> PathBuf {
        self.at("staged")
    }

    /// The directory with the edits that were kept aside, if there are any.
    pub(crate) fn edits(&self) -> Option<PathBuf> {
        Some(self.at("edited")).filter(|path| path.exists())
    }

    /// The version that has entered the copy last.
    pub(super) fn installed(&self) -> &'static str {
        if self.is_on_trial() { "trial" } else { "good" }
    }

    pub(super) fn rules_of(&self, version: &str) -> Result<Rules> {
        let path = self.at(version).join(KEPT_RULES);
        match if_present(fs::read(&path), &path)? {
            Some(text) => Rules::parse(&text),
            None if self.label_of(version).is_some() => Rules::parse(b""),
            None => Ok(Rules::default()),
        }
    }

    /// The edits that a version has taken over.
    pub(super) fn taken_over(&self, version: &str) -> Result<Vec<PathBuf>> {
        let path = self.at(version).join(TAKEN_OVER);
        let list = if_present(fs::read(&path), &path)?.unwrap_or_default();
        let paths = list.split(|byte| *byte == 0).filter(|it| !it.is_empty());
        Ok(paths.map(|path| OsStr::from_bytes(path).into()).collect())
    }

    /// Stops counting what the good files have taken over as edits, if `has_worked` says so of their label. Files
    /// without one are from the mount, which has a history.
    pub(crate) fn settle_edits(
        &self,
        has_worked: impl FnOnce(&Digest) -> Result<bool>,
    ) -> Result<()> {
        let list = self.at("good").join(TAKEN_OVER);
        if list.exists() && self.label().map_or(Ok(true), |it| has_worked(&it))? {
            remove(&list)?;
        }
        Ok(())
    }

    /// The files to which a turn would go back.
    pub(crate) fn good(&self) -> Result<Arc<Version>> {
        self.read("good")
    }

    pub(super) fn read(&self, name: &str) -> Result<Arc<Version>> {
        if let Some((label, stamp, known)) = &*self.known.lock()
            && self.stamped_label(name) == Some((label.clone(), *stamp))
        {
            return Ok(Arc::clone(known));
        }
        let path = self.at(name);
        let Some(top) = if_present(Directory::open(&path), &path)? else {
            return Ok(Arc::default());
        };
        let rules = self.rules_of(name)?;
        let files = Listed::read(top, &rules)?.files;
        Ok(self.remember(name, Version { files, rules }))
    }

    fn remember(&self, name: &str, version: Version) -> Arc<Version> {
        let version = Arc::new(version);
        let label = self.stamped_label(name);
        *self.known.lock() = label.map(|(label, stamp)| (label, stamp, Arc::clone(&version)));
        version
    }

    fn stamped_label(&self, version: &str) -> Option<(Digest, Stamp)> {
        let found = rustix::fs::stat(self.at(version).join(LABEL)).ok()?;
        Some((self.label_of(version)?, Stamp::of(&found)))
    }

    /// The files of the last turn that has succeeded, if there was one.
    pub(crate) fn proven(&self) -> Result<Option<Arc<Version>>> {
        let is_proven = self.at("proven").exists();
        is_proven.then(|| self.good()).transpose()
    }

    /// The label of the good files, if they are those of a deploy.
    pub(crate) fn label(&self) -> Option<Digest> {
        self.label_of("good")
    }

    pub(super) fn label_of(&self, version: &str) -> Option<Digest> {
        fs::read_to_string(self.at(version).join(LABEL))
            .ok()
            .map(Digest::new)
    }

    pub(crate) fn good_before(&self) -> Option<u64> {
        fs::read_to_string(self.at("proven")).ok()?.parse().ok()
    }

    /// Makes the next turn a full one, even if the files are the same.
    pub(crate) fn forget_proof(&self) -> io::Result<()> {
        remove(&self.at("proven"))
    }

    /// The good files, if a turn has accepted them, and they have this digest. `name` is that of the share.
    pub(crate) fn accepted(&self, name: &str, digest: &Digest) -> Result<Option<Arc<Version>>> {
        let label = digest.is_revision().then_some(digest);
        if self.label().as_ref() != label {
            return Ok(None);
        }
        Ok(self
            .proven()?
            .filter(|good| label.is_some() || good.files.digest(name) == *digest))
    }

    /// Whether a turn has written the good files. Otherwise they are only what the directory had before the first one.
    pub(crate) fn has_had_turn(&self) -> bool {
        self.at("proven").exists() || self.label().is_some()
    }

    /// Copies the files that `read` visits to `staged`.
    pub(crate) fn stage(
        &self,
        rules: &Rules,
        read: impl FnOnce(Visit<'_>) -> Result<Listing>,
    ) -> Result<Staged> {
        let staged = self.staged();
        if !staged.exists() && self.at("spare").exists() {
            fs::rename(self.at("spare"), &staged)?;
        }
        staging::stage(&staged, (&self.at("good"), self.good()?), rules, read)
    }

    /// The staged files get their label, rules and list of edits only now, since the check would see those.
    pub(super) fn keep_staged_as(
        &self,
        name: &str,
        staged: Staged,
        label: Option<&Digest>,
    ) -> Result<Arc<Version>> {
        let Staged {
            mut files,
            mut unsynced,
            rules,
            lent,
            taken_over,
            ..
        } = staged;
        let top = Directory::open(&self.staged())?;
        let edits = taken_over.iter().map(|path| path.as_os_str().as_bytes());
        let edits = Vec::from_iter(edits).join(&0);
        let keep = || {
            for path in &lent {
                top.remove(path)?;
                unsynced.extend(path.parent().map(|parent| top.shown(parent)));
            }
            for (name, text) in [
                (LABEL, label.map(|label| label.as_str().as_bytes())),
                (KEPT_RULES, rules.text().map(str::as_bytes)),
                (TAKEN_OVER, Some(&edits[..]).filter(|it| !it.is_empty())),
            ] {
                if let Some(text) = text {
                    top.create_file(name.as_ref())?.write_all(text)?;
                    unsynced.push(self.staged().join(name));
                }
            }
            sync(unsynced)
        };
        keep().with_context(|| format!("cannot write '{}'", self.staged().display()))?;
        if label.is_none() {
            // A stricter access rule may have come since.
            files = files.with_access_in(&top)?;
        }
        self.rename("staged", name)?;
        Ok(self.remember(name, Version { files, rules }))
    }

    pub(crate) fn discard_staged(&self) -> io::Result<()> {
        self.retire("staged")
    }

    /// Ends a version, if it exists. Only its links to good files stay, since it takes long to delete many, and to make
    /// them again.
    fn retire(&self, name: &str) -> io::Result<()> {
        if !self.at(name).exists() {
            return Ok(());
        }
        staging::keep_links(&self.at(name), &self.at("good"))?;
        remove(&self.at("spare"))?;
        fs::rename(self.at(name), self.at("spare"))
    }

    pub(crate) fn is_on_trial(&self) -> bool {
        self.at("trial").exists()
    }

    /// Notes that the trials of this copy and of those in the same turn have succeeded.
    pub(crate) fn note_verdict(&self, version: u64) -> io::Result<()> {
        files::replace(&self.at("verdict"), version.to_string().as_bytes(), 0o600)
    }

    pub(crate) fn verdict(&self) -> Option<u64> {
        fs::read_to_string(self.at("verdict")).ok()?.parse().ok()
    }

    pub(crate) fn forget_verdict(&self) -> io::Result<()> {
        remove(&self.at("verdict"))?;
        sync([&self.state])
    }

    /// Makes the files on trial the good ones.
    pub(crate) fn accept(&self, version: u64) -> Result<()> {
        if self.at("good").exists() {
            remove(&self.at("old"))?;
            self.rename("good", "old")?;
        }
        self.finish_accepting()?;
        remove(&self.at("released"))?;
        Ok(files::replace(
            &self.at("proven"),
            version.to_string().as_bytes(),
            0o600,
        )?)
    }

    /// Not all file systems can exchange two directories, so a crash may come between the two renames.
    pub(super) fn finish_accepting(&self) -> io::Result<()> {
        if self.is_on_trial() && !self.at("good").exists() {
            self.rename("trial", "good")?;
        }
        self.retire("old")
    }

    /// Deletes the files on trial, since the disk may be full. The trial lasts, with its label, rules and list of edits.
    pub(super) fn empty_trial(&self) -> io::Result<()> {
        for entry in fs::read_dir(self.at("trial"))? {
            let entry = entry?;
            if [LABEL, KEPT_RULES, TAKEN_OVER]
                .iter()
                .all(|kept| entry.file_name() != *kept)
            {
                remove(&entry.path())?;
            }
        }
        Ok(())
    }

    pub(crate) fn end_trial(&self) -> io::Result<()> {
        remove(&self.at("trial"))?;
        remove(&self.at("released"))?;
        sync([&self.state])
    }

    /// Deletes the state, apart from edits that were kept aside.
    pub(crate) fn forget(&self) -> io::Result<()> {
        for name in [
            "proven", "verdict", "trial", "staged", "spare", "old", "good", "claim", "released",
        ] {
            remove(&self.at(name))?;
        }
        if self.edits().is_none() {
            remove(&self.state)?;
        }
        Ok(())
    }

    pub(super) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.at(from), self.at(to))?;
        sync([&self.state])
    }
}
