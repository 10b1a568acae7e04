//! The copy that a service reads.
//!
//! | module | task |
//! |---|---|
//! | `versions`, `staging` | the versions behind it |
//! | `place`, `restricted` | where it may be, and who may read it |
//! | `listed`, `edits`, `excluded` | what it has, what somebody has changed in it, and what belongs to the host |
//! | `mirror`, `disk` | how it is written |
//!
//! Invariant: while no version is on trial, this module has put nothing but the good one into the copy. So after a crash
//! at any step, [`LocalCopy::put_back`] is all that is needed.
//!
//! The copy may have been open to other users, so it is changed only after it was sealed.

mod disk;
pub(crate) mod edits;
mod excluded;
mod listed;
mod mirror;
pub(crate) mod place;
pub(crate) mod restricted;
mod staging;
#[cfg(test)]
mod tests;
mod versions;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use pmxcfs_client::clock;
use rustix::fs::FileType;

use self::{
    disk::{private_dir, sync_file_system},
    listed::{Contents, Listed, Memory},
    mirror::mirror,
    versions::Versions,
};
use crate::{
    files::{
        Content, Digest, Listing,
        access::{Limit, seal},
        directory::{Directory, below, kind_of},
        remove,
        rules::{Rules, is_excluded_by_default},
        walk::if_present,
    },
    records::survey::Inventory,
    say,
};

pub(crate) use self::staging::{Staged, Version};

#[derive(Clone, Debug)]
pub(crate) struct LocalCopy {
    directory: PathBuf,
    pub(crate) versions: Versions,
    contents: Memory<Contents>,
}

impl LocalCopy {
    pub(crate) fn new(directory: &Path, state: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            versions: Versions::new(state),
            contents: Memory::default(),
        }
    }

    /// Returns the real path of the copy. Fails if another user can replace it; nothing here touches it then.
    pub(crate) fn check_place(&self) -> Result<PathBuf> {
        place::resolve(&self.directory)
    }

    /// Creates the copy if it is missing, and shuts other writers out.
    fn open(&self, rules: &Rules) -> Result<Directory> {
        let copy = place::open(&self.directory)?;
        seal(&copy, rules)?;
        Ok(copy)
    }

    /// Like [`Self::open`], and lists the copy. Usually there is nothing to seal, and one walk is enough.
    fn open_and_list(&self, rules: &Rules) -> Result<Listed> {
        match self.list(place::open(&self.directory)?, rules) {
            Ok((present, true)) => Ok(present),
            _ => Ok(self.list(self.open(rules)?, rules)?.0),
        }
    }

    /// Also returns whether the copy is sealed.
    fn list(&self, top: Directory, rules: &Rules) -> Result<(Listed, bool)> {
        Listed::read_changed(top, rules, &mut self.contents.lock())
    }

    /// Opens the copy if it exists, and changes nothing.
    fn look(&self) -> Result<Option<Directory>> {
        if_present(Directory::open(&self.check_place()?), &self.directory)
    }

    /// Creates the directories, and shuts other writers out. Without earlier state, that waits for
    /// [`Self::create_missing`], since nothing says yet which files belong to the host.
    pub(crate) fn prepare(&self) -> Result<()> {
        let prepared = || {
            self.create_directories()?;
            if self.versions.at("good").exists() {
                self.open(&self.versions.rules_of(self.versions.installed())?)?;
            }
            anyhow::Ok(())
        };
        prepared().with_context(|| self.unprepared())
    }

    fn create_directories(&self) -> Result<()> {
        self.versions.prepare()?;
        place::open(&self.directory).map(drop)
    }

    /// Without earlier state, a turn goes back to whatever the copy has now. `rules` are those of the files to come.
    pub(crate) fn create_missing(&self, rules: &Rules) -> Result<()> {
        let created = || {
            self.create_directories()?;
            if !self.versions.at("good").exists() {
                let copy = self.open(rules)?;
                self.versions.forget_proof()?;
                let staged = self
                    .versions
                    .stage(rules, |visit| Ok(Listing::of_copy(&copy, rules, visit)?.0))?;
                self.versions.keep_staged_as("good", staged, None)?;
            }
            anyhow::Ok(())
        };
        created().with_context(|| self.unprepared())
    }

    fn unprepared(&self) -> String {
        format!("cannot prepare '{}'", self.directory.display())
    }

    /// Whether the copy is missing or empty, as one in memory is after a boot.
    pub(crate) fn is_lost(&self) -> bool {
        let entries = self.directory.read_dir();
        !entries.is_ok_and(|mut entries| entries.next().is_some())
    }

    /// The first file of the copy that differs from the good ones. This reads all files, since a write through a
    /// mapping need not change a stamp.
    pub(crate) fn first_edit(&self, good: &Version) -> Result<Option<PathBuf>> {
        let Some(top) = self.look()? else {
            return Ok(Some(self.directory.clone()));
        };
        self.contents.lock().clear();
        let (present, _) = self.list(top, &good.rules)?;
        let first = edits::edited_paths(&present, &good.files).next();
        Ok(first.map(|path| below(&self.directory, path)))
    }

    /// What a deploy with these rules would find in the copy.
    pub(crate) fn inventory(&self, rules: &Rules) -> Result<Inventory> {
        let (versions, Some(top)) = (&self.versions, self.look()?) else {
            return Ok(Inventory::default());
        };
        let (present, _) = self.list(top, rules)?;
        let good = versions.has_had_turn().then(|| versions.good());
        let good = good.transpose()?.unwrap_or_default();
        let mut found = edits::compare(&present, &good.files, rules);
        if versions.is_on_trial() {
            // What an interrupted turn has left is no edit.
            let others = edits::compare(&present, &versions.read("trial")?.files, rules).edits;
            let others = BTreeSet::from_iter(others.into_iter().map(|edit| edit.path));
            found.edits.retain(|edit| others.contains(&edit.path));
        }
        Ok(found)
    }

    /// Puts the host's own files among the staged ones, so that a check sees all that the service will.
    pub(crate) fn lend_excluded(&self, staged: &mut Staged) -> Result<()> {
        let Some(copy) = self.look()? else {
            return Ok(());
        };
        let (found, top) = (
            excluded::find(&copy, &staged.rules)?,
            Directory::open(&self.versions.staged())?,
        );
        excluded::check_room(&copy, &found, &staged.files)?;
        // A repository can be large, and no service needs it or a cache.
        for path in found.iter().filter(|path| !is_excluded_by_default(path)) {
            staged.lent.extend(excluded::duplicate(&copy, &top, path)?);
        }
        Ok(())
    }

    /// Saves paths of the copy before they are replaced.
    fn keep_aside(&self, copy: &Directory, paths: &[impl AsRef<Path>]) -> Result<()> {
        if paths.is_empty() {
            return Ok(());
        }
        let aside = self
            .versions
            .at("edited")
            .join(clock::unix_seconds().to_string());
        edits::keep_all(copy, paths, &aside)?;
        say(&format!(
            "the copy was edited; those files are kept in '{}'",
            aside.display()
        ));
        Ok(())
    }

    /// Saves the host's files that lose their exclusion. The good files may not work without them.
    fn save_released(&self, rules: &Rules) -> Result<()> {
        let (released, before) = (
            self.versions.at("released"),
            self.versions.rules_of("good")?,
        );
        remove(&released)?;
        let Some(copy) = self.look()?.filter(|_| before.text() != rules.text()) else {
            return Ok(());
        };
        private_dir(&released)?;
        let (top, mut is_any) = (Directory::open(&released)?, false);
        for path in excluded::find(&copy, &before)? {
            let is_directory = kind_of(&copy.stat(&path)?) == FileType::Directory;
            if !rules.excludes(&path, is_directory) {
                is_any |= excluded::duplicate(&copy, &top, &path)?.is_some();
            }
        }
        match is_any {
            true => Ok(sync_file_system(&top)?),
            false => Ok(remove(&released)?),
        }
    }

    /// Puts the staged files into the copy. Either [`Versions::accept`] or [`Self::put_back`] must follow.
    pub(crate) fn begin_trial(&self, mut staged: Staged, label: Option<&Digest>) -> Result<()> {
        self.save_released(&staged.rules)?;
        let present = self.open_and_list(&staged.rules)?;
        excluded::check_room(&present.top, &present.excluded, &staged.files)?;
        let good = match self.versions.has_had_turn() {
            true => &staged.good.files,
            false => &Listing::default(),
        };
        let written = edits::written(&present.files, good, self.versions.taken_over("good")?);
        let (mut lost, taken_over): (Vec<_>, _) = written
            .into_iter()
            .partition(|path| edits::is_endangered(&present.files, &staged.files, path));
        lost.extend(edits::endangered_repositories(&present, &staged.files));
        self.keep_aside(&present.top, &lost)?;
        staged.taken_over = taken_over;
        let trial = self.versions.keep_staged_as("trial", staged, label)?;
        let top = Directory::open(&self.versions.at("trial"))?;
        mirror((&top, &trial.files), &present)
    }

    /// Puts the good files back into the copy. The trial lasts until [`Versions::end_trial`], since the service may still
    /// run with its files.
    pub(crate) fn put_back(&self) -> Result<()> {
        self.versions.finish_accepting()?;
        if !self.versions.is_on_trial() {
            return Ok(());
        }
        self.versions.empty_trial()?;
        self.install("good")?;
        let released = self.versions.at("released");
        let Some(released) = if_present(Directory::open(&released), &released)? else {
            return Ok(());
        };
        let copy = place::open(&self.directory)?;
        excluded::duplicate(&released, &copy, "".as_ref())?;
        Ok(sync_file_system(&copy)?)
    }

    /// Applies a stricter access rule to the copy, and to everything that may enter it later. The modes of a deploy are
    /// its own.
    pub(crate) fn restrict(&self, limit: Limit) -> Result<()> {
        let versions = ["good", "staged", "trial"].map(|name| (self.versions.at(name), name));
        for (path, version) in [(self.check_place()?, self.versions.installed())]
            .iter()
            .chain(&versions)
        {
            if self.versions.label_of(version).is_none()
                && let Some(top) = if_present(Directory::open(path), path)?
            {
                limit.enforce(&top)?;
            }
        }
        Ok(())
    }

    /// Leaves alone what the trial has excluded, since that has not changed it.
    fn install(&self, version: &str) -> Result<()> {
        let (rules, own_rules) = (
            self.versions.rules_of("trial")?,
            self.versions.rules_of(version)?,
        );
        let mut source = Listed::read(Directory::open(&self.versions.at(version))?, &rules)?;
        let files = &mut source.files.0;
        files.retain(|path, entry| !own_rules.excludes(path, entry.content == Content::Directory));
        let mut copy = self.open_and_list(&rules)?;
        let mut lost = self.versions.taken_over("trial")?;
        lost.retain(|path| edits::is_endangered(&copy.files, &source.files, path));
        // The disk may be full. The service matters more, and the files that have failed have the same contents.
        if let Err(error) = self.keep_aside(&copy.top, &lost) {
            say(&format!("warning: {error:#}"));
        }
        // The service may have written them during the trial, and nothing may keep it from going back.
        let obstacles = excluded::in_the_way(&copy.excluded, &source.files);
        if !obstacles.is_empty() {
            self.keep_aside(&copy.top, &obstacles)?;
            obstacles
                .iter()
                .try_for_each(|path| copy.top.remove(path))?;
            copy = Listed::read(copy.top, &rules)?;
        }
        mirror((&source.top, &source.files), &copy)
    }
}
