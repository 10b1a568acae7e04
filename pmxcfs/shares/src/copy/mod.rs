//! The copy that a service reads, and the versions behind it in the watch's state directory.
//!
//! | name | holds |
//! |---|---|
//! | `good` | the last files that worked |
//! | `proven` | exists once a turn has accepted `good`; it has the version of the tree that `good_before` names |
//! | `staged` | the files that are being checked |
//! | `trial` | the same files, from just before they enter the copy until the turn has succeeded or gone back |
//! | `verdict` | exists while the trials of several copies are being accepted; it has the version for `proven` |
//! | `claim` | nothing; the process that takes a turn with the copy locks it |
//! | `released` | during a trial, the host's files that the good rules exclude and the new ones do not |
//! | `edited/TIME` | what somebody had changed in the copy itself |
//!
//! The files of a deploy have a *label* in `good` and `trial`: the digest of their revision, which a listing cannot tell.
//! A version also has the rules that say which paths of the copy are no part of it.
//!
//! Invariant: while `trial` does not exist, this module has put nothing but `good` into the copy. So after a crash at
//! any step, [`LocalCopy::put_back`] is all that is needed.
//!
//! A turn reads the good files and the copy once each, and none of the staged ones but those that it installs.
//!
//! Only root can reach the state directory. The copy may have been open to other users, so it is changed only through
//! [`LocalCopy::open`].

pub(crate) mod edits;
mod excluded;
mod mirror;
pub(crate) mod place;
pub(crate) mod restricted;

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, DirBuilder, File},
    io::{self, Write as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, OpenOptionsExt as _, symlink},
    },
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use nix::unistd::syncfs;
use pmxcfs_client::{clock, files};
use rustix::fs::FileType;

use self::mirror::{Listed, mirror, sync_with};
use crate::{
    files::{
        Content, Digest, Listing, Visit,
        access::{Limit, seal},
        directory::{Directory, below, kind_of},
        remove,
        rules::{Rules, is_excluded_by_default},
        walk::{KEPT_RULES, LABEL, if_present},
    },
    records::survey::Inventory,
    say,
};

#[derive(Clone, Debug)]
pub(crate) struct LocalCopy {
    directory: PathBuf,
    state: PathBuf,
}

/// What staging has found out, for the later steps of a turn. No file of a version is ever rewritten, so the contents
/// stay true. The groups and modes may not, since a stricter rule applies at once.
pub(crate) struct Staged {
    pub(crate) files: Listing,
    /// The files to which the turn would go back.
    pub(crate) good: Listing,
    /// Files that are only checked need not reach the disk.
    unsynced: Vec<PathBuf>,
    pub(crate) rules: Rules,
    /// The host's files that are among the staged ones for the check.
    lent: Vec<PathBuf>,
}

impl LocalCopy {
    pub(crate) fn new(directory: &Path, state: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            state: state.to_owned(),
        }
    }

    fn at(&self, name: &str) -> PathBuf {
        self.state.join(name)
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

    /// Creates the directories, and shuts other writers out. Without earlier state, that waits for
    /// [`Self::create_missing`], since nothing says yet which files belong to the host.
    pub(crate) fn prepare(&self) -> Result<()> {
        let prepared = || {
            self.create_directories()?;
            if self.at("good").exists() {
                self.open(&self.rules_of(self.installed())?)?;
            }
            anyhow::Ok(())
        };
        prepared().with_context(|| self.unprepared())
    }

    fn create_directories(&self) -> Result<()> {
        private_dir(&self.state)?;
        place::open(&self.directory)?;
        Ok(self.finish_accepting()?)
    }

    /// The version that has entered the copy last.
    fn installed(&self) -> &'static str {
        if self.is_on_trial() { "trial" } else { "good" }
    }

    fn rules_of(&self, version: &str) -> Result<Rules> {
        let path = self.at(version).join(KEPT_RULES);
        match if_present(fs::read(&path), &path)? {
            Some(text) => Rules::parse(&text),
            None if self.at(version).join(LABEL).exists() => Rules::parse(b""),
            None => Ok(Rules::default()),
        }
    }

    /// Without earlier state, a turn goes back to whatever the copy has now. `rules` are those of the files to come.
    pub(crate) fn create_missing(&self, rules: &Rules) -> Result<()> {
        let created = || {
            self.create_directories()?;
            if !self.at("good").exists() {
                let copy = self.open(rules)?;
                self.forget_proof()?;
                let staged =
                    self.stage(rules, |visit| Ok(Listing::of_copy(&copy, rules, visit)?.0))?;
                self.keep_staged_as("good", &staged, None)?;
            }
            anyhow::Ok(())
        };
        created().with_context(|| self.unprepared())
    }

    fn unprepared(&self) -> String {
        format!("cannot prepare '{}'", self.directory.display())
    }

    /// The files to which a turn would go back.
    pub(crate) fn good(&self) -> Result<Listing> {
        self.listing("good")
    }

    fn listing(&self, version: &str) -> Result<Listing> {
        let path = self.at(version);
        match if_present(Directory::open(&path), &path)? {
            Some(top) => Ok(Listed::read(top, &self.rules_of(version)?)?.files),
            None => Ok(Listing::default()),
        }
    }

    /// The files of the last turn that has succeeded, if there was one.
    pub(crate) fn proven(&self) -> Result<Option<Listing>> {
        let is_proven = self.at("proven").exists();
        is_proven.then(|| self.good()).transpose()
    }

    /// The label of the good files, if they are those of a deploy.
    pub(crate) fn label(&self) -> Option<Digest> {
        fs::read_to_string(self.at("good").join(LABEL))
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
    pub(crate) fn accepted(&self, name: &str, digest: &Digest) -> Result<Option<Listing>> {
        let label = digest.is_revision().then_some(digest);
        if self.label().as_ref() != label {
            return Ok(None);
        }
        Ok(self
            .proven()?
            .filter(|good| label.is_some() || good.digest(name) == *digest))
    }

    /// Like [`Self::accepted`], if nobody has edited the copy since.
    pub(crate) fn intact(&self, name: &str, digest: &Digest) -> Result<Option<Listing>> {
        match self.accepted(name, digest)? {
            Some(good) if self.first_edit(&good)?.is_none() => Ok(Some(good)),
            _ => Ok(None),
        }
    }

    /// The first file of the copy that differs from the good ones.
    pub(crate) fn first_edit(&self, good: &Listing) -> Result<Option<PathBuf>> {
        let Some(top) = self.look()? else {
            return Ok(Some(self.directory.clone()));
        };
        let present = Listed::read(top, &self.rules_of("good")?)?;
        let first = edits::edited_paths(&present, good).next();
        Ok(first.map(|path| below(&self.directory, path)))
    }

    /// Opens the copy if it exists, and changes nothing.
    fn look(&self) -> Result<Option<Directory>> {
        if_present(Directory::open(&self.check_place()?), &self.directory)
    }

    /// Whether a turn has written the good files. Otherwise they are only what the directory had before the first one.
    pub(crate) fn has_had_turn(&self) -> bool {
        self.at("proven").exists() || self.label().is_some()
    }

    /// What a deploy with these rules would find in the copy.
    pub(crate) fn inventory(&self, rules: &Rules) -> Result<Inventory> {
        let (copy, good) = (
            self.check_place()?,
            self.has_had_turn().then(|| self.good()).transpose()?,
        );
        let mut found = edits::inventory(&copy, &good.unwrap_or_default(), rules)?;
        if self.is_on_trial() {
            // What an interrupted turn has left is no edit.
            let others = edits::inventory(&copy, &self.listing("trial")?, rules)?.edits;
            let others = BTreeSet::from_iter(others.into_iter().map(|edit| edit.path));
            found.edits.retain(|edit| others.contains(&edit.path));
        }
        Ok(found)
    }

    /// Copies the files that `read` visits to `staged`.
    pub(crate) fn stage(
        &self,
        rules: &Rules,
        read: impl FnOnce(Visit<'_>) -> Result<Listing>,
    ) -> Result<Staged> {
        let (good, staged) = (self.at("good"), self.staged());
        remove(&staged)?;
        let (known, mut unsynced) = (self.good()?, Vec::new());
        let files = read(&mut |path, entry, data| {
            let target = below(&staged, path);
            let mut write = || {
                let file = match entry.content {
                    Content::Foreign => return Ok(()),
                    Content::Link(_) => return symlink(OsStr::from_bytes(data), &target),
                    Content::Directory => {
                        private_dir(&target).and_then(|()| File::open(&target))?
                    }
                    // A link costs neither space nor a sync.
                    Content::File(_) if known.0.get(path) == Some(entry) => {
                        return fs::hard_link(good.join(path), &target);
                    }
                    Content::File(_) => private_file(&target)?,
                };
                (&file).write_all(data)?;
                unsynced.push(target.clone());
                entry.access.apply(&file)
            };
            write().with_context(|| format!("cannot write '{}'", target.display()))
        })?;
        Ok(Staged {
            files,
            good: known,
            unsynced,
            rules: rules.clone(),
            lent: Vec::new(),
        })
    }

    /// Puts the host's own files among the staged ones, so that a check sees all that the service will.
    pub(crate) fn lend_excluded(&self, staged: &mut Staged) -> Result<()> {
        let Some(copy) = self.look()? else {
            return Ok(());
        };
        let (found, top) = (
            excluded::find(&copy, &staged.rules)?,
            Directory::open(&self.staged())?,
        );
        excluded::check_room(&copy, &found, &staged.files)?;
        // A repository can be large, and no service needs it or a cache.
        for path in found.iter().filter(|path| !is_excluded_by_default(path)) {
            staged.lent.extend(excluded::duplicate(&copy, &top, path)?);
        }
        Ok(())
    }

    /// The staged files get their label and their rules only now, since the check would see those.
    fn keep_staged_as(&self, version: &str, staged: &Staged, label: Option<&Digest>) -> Result<()> {
        let kept = || {
            let (top, mut unsynced) = (Directory::open(&self.staged())?, staged.unsynced.clone());
            for path in &staged.lent {
                top.remove(path)?;
                unsynced.extend(path.parent().map(|parent| top.shown(parent)));
            }
            for (name, text) in [
                (LABEL, label.map(Digest::as_str)),
                (KEPT_RULES, staged.rules.text()),
            ] {
                if let Some(text) = text {
                    top.create_file(name.as_ref())?.write_all(text.as_bytes())?;
                    unsynced.push(self.staged().join(name));
                }
            }
            sync(unsynced)
        };
        kept().with_context(|| format!("cannot write '{}'", self.staged().display()))?;
        Ok(self.rename("staged", version)?)
    }

    pub(crate) fn discard_staged(&self) -> io::Result<()> {
        remove(&self.staged())
    }

    /// Saves paths of the copy before they are replaced.
    fn keep_aside(&self, copy: &Directory, paths: &[impl AsRef<Path>]) -> Result<()> {
        if paths.is_empty() {
            return Ok(());
        }
        let aside = self.at("edited").join(clock::unix_seconds().to_string());
        edits::keep_all(copy, paths, &aside)?;
        say(&format!(
            "the copy was edited; those files are kept in '{}'",
            aside.display()
        ));
        Ok(())
    }

    /// Saves the host's files that lose their exclusion. The good files may not work without them.
    fn save_released(&self, rules: &Rules) -> Result<()> {
        let (released, before) = (self.at("released"), self.rules_of("good")?);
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
            true => sync_file_system(&top),
            false => Ok(remove(&released)?),
        }
    }

    /// Puts the staged files into the copy. Either [`Self::accept`] or [`Self::put_back`] must follow.
    pub(crate) fn begin_trial(&self, staged: Staged, label: Option<&Digest>) -> Result<()> {
        self.save_released(&staged.rules)?;
        let present = Listed::read(self.open(&staged.rules)?, &staged.rules)?;
        excluded::check_room(&present.top, &present.excluded, &staged.files)?;
        let good = self.has_had_turn().then_some(&staged.good);
        self.keep_aside(
            &present.top,
            &edits::endangered(&present, good, &staged.files),
        )?;
        self.keep_staged_as("trial", &staged, label)?;
        let top = Directory::open(&self.at("trial"))?;
        let files = staged.files.with_access_in(&top)?;
        mirror(
            &Listed {
                top,
                files,
                excluded: BTreeSet::new(),
            },
            &present,
        )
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
    fn finish_accepting(&self) -> io::Result<()> {
        if self.is_on_trial() && !self.at("good").exists() {
            self.rename("trial", "good")?;
        }
        remove(&self.at("old"))
    }

    /// Puts the good files back into the copy. The trial lasts until [`Self::end_trial`], since the service may still
    /// run with its files.
    pub(crate) fn put_back(&self) -> Result<()> {
        self.finish_accepting()?;
        if !self.is_on_trial() {
            return Ok(());
        }
        // The disk may be full.
        for entry in fs::read_dir(self.at("trial"))? {
            let entry = entry?;
            if entry.file_name() != LABEL && entry.file_name() != KEPT_RULES {
                remove(&entry.path())?;
            }
        }
        self.install("good")?;
        let released = self.at("released");
        let Some(released) = if_present(Directory::open(&released), &released)? else {
            return Ok(());
        };
        let copy = place::open(&self.directory)?;
        excluded::duplicate(&released, &copy, "".as_ref())?;
        sync_file_system(&copy)
    }

    pub(crate) fn end_trial(&self) -> io::Result<()> {
        remove(&self.at("trial"))?;
        remove(&self.at("released"))?;
        sync([&self.state])
    }

    /// Applies a stricter access rule to the copy, and to everything that may enter it later. The modes of a deploy are
    /// its own.
    pub(crate) fn restrict(&self, limit: Limit) -> Result<()> {
        let versions = ["good", "staged", "trial"].map(|name| (self.at(name), name));
        for (path, version) in [(self.check_place()?, self.installed())]
            .iter()
            .chain(&versions)
        {
            if !self.at(version).join(LABEL).exists()
                && let Some(top) = if_present(Directory::open(path), path)?
            {
                limit.enforce(&top)?;
            }
        }
        Ok(())
    }

    /// Deletes the state, apart from edits that were kept aside. The copy stays.
    pub(crate) fn forget(&self) -> io::Result<()> {
        for name in [
            "proven", "verdict", "trial", "staged", "old", "good", "claim", "released",
        ] {
            remove(&self.at(name))?;
        }
        if self.edits().is_none() {
            remove(&self.state)?;
        }
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.at(from), self.at(to))?;
        sync([&self.state])
    }

    /// Leaves alone what the trial has excluded, since that has not changed it.
    fn install(&self, version: &str) -> Result<()> {
        let (rules, own_rules) = (self.rules_of("trial")?, self.rules_of(version)?);
        let mut source = Listed::read(Directory::open(&self.at(version))?, &rules)?;
        let files = &mut source.files.0;
        files.retain(|path, entry| !own_rules.excludes(path, entry.content == Content::Directory));
        let mut copy = Listed::read(self.open(&rules)?, &rules)?;
        // The service may have written them during the trial, and nothing may keep it from going back.
        let obstacles = excluded::in_the_way(&copy.excluded, &source.files);
        if !obstacles.is_empty() {
            self.keep_aside(&copy.top, &obstacles)?;
            obstacles
                .iter()
                .try_for_each(|path| copy.top.remove(path))?;
            copy = Listed::read(copy.top, &rules)?;
        }
        mirror(&source, &copy)
    }
}

fn private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn private_file(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create_new(true).mode(0o600).open(path)
}

fn sync(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> io::Result<()> {
    sync_with(paths, |path| File::open(path))
}

fn sync_file_system(directory: &Directory) -> Result<()> {
    Ok(syncfs(directory.file("".as_ref())?)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    use tempfile::TempDir;

    use super::*;

    const FIRST: &[(&str, &str)] = &[("same", "1"), ("changed", "1"), ("a/gone", "1"), ("b", "1")];
    /// A directory becomes a file, and a file a directory.
    const SECOND: &[(&str, &str)] = &[("same", "1"), ("changed", "2"), ("a", "2"), ("b/new", "2")];

    struct Host {
        root: TempDir,
        copy: LocalCopy,
    }

    impl Host {
        /// With a copy that has accepted `FIRST`.
        fn new() -> Self {
            let root = place::tests::private_tempdir();
            let copy = LocalCopy::new(&root.path().join("copy"), &root.path().join("state"));
            copy.create_missing(&Rules::default()).unwrap();
            let host = Self { root, copy };
            host.try_out(FIRST);
            host.copy.accept(7).unwrap();
            host
        }

        fn shared(&self, files: &[(&str, &str)]) -> PathBuf {
            let shared = self.root.path().join("shared");
            remove(&shared).unwrap();
            for (name, text) in files {
                let path = shared.join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(&path, text).unwrap();
                fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
            }
            shared
        }

        fn stage(&self, files: &[(&str, &str)]) -> Staged {
            let shared = self.shared(files);
            self.copy
                .stage(&Rules::default(), |visit| {
                    Listing::read_shared(&shared, visit)
                })
                .unwrap()
        }

        fn try_out(&self, files: &[(&str, &str)]) {
            self.copy.begin_trial(self.stage(files), None).unwrap();
        }

        fn has(&self, files: &[(&str, &str)]) -> bool {
            let files = self.listing(files);
            self.copy.intact("name", &files.digest("name")).unwrap() == Some(files)
        }

        /// Where the only edits are.
        fn aside(&self) -> PathBuf {
            let mut times = fs::read_dir(self.copy.edits().unwrap()).unwrap();
            times.next().unwrap().unwrap().path()
        }

        /// A rule that lets only root read.
        fn restrict(&self) {
            let shared = self.shared(&[("only", "1")]);
            fs::set_permissions(shared.join("only"), fs::Permissions::from_mode(0o600)).unwrap();
            self.copy.restrict(Limit::read(&shared).unwrap()).unwrap();
        }

        fn listing(&self, files: &[(&str, &str)]) -> Listing {
            Listing::read_shared(&self.shared(files), &mut |_, _, _| Ok(())).unwrap()
        }

        fn shows(&self, files: &[(&str, &str)]) -> bool {
            Listing::read(&self.copy.directory).unwrap() == self.listing(files)
        }

        fn metadata(&self, name: &str) -> fs::Metadata {
            self.copy.directory.join(name).metadata().unwrap()
        }
    }

    #[test]
    fn trial_changes_only_what_differs() {
        let host = Host::new();
        let identity = |name| (host.metadata(name).ino(), host.metadata(name).mode());
        let before = (
            identity(""),
            identity("same"),
            host.metadata("same").modified().unwrap(),
        );
        let staged = host.stage(SECOND);
        assert!(host.shows(FIRST));
        host.copy.begin_trial(staged, None).unwrap();
        assert!(host.shows(SECOND));
        let after = (
            identity(""),
            identity("same"),
            host.metadata("same").modified().unwrap(),
        );
        assert_eq!(before, after);
        assert_eq!(host.metadata("changed").mode() & 0o777, 0o444);
        host.copy.accept(8).unwrap();
        assert!(host.has(SECOND) && host.copy.edits().is_none());
        assert_eq!(host.copy.good_before(), Some(8));
    }

    #[test]
    fn files_that_are_put_back_get_new_times() {
        let host = Host::new();
        host.try_out(SECOND);
        let tried = host.metadata("changed").modified().unwrap();
        host.copy.put_back().unwrap();
        assert!(host.shows(FIRST) && host.copy.is_on_trial());
        assert!(host.metadata("changed").modified().unwrap() > tried);
    }

    #[test]
    fn crash_leaves_one_whole_version() {
        // Each crash comes one step later than the one before.
        for (steps, expected) in [(1, FIRST), (2, FIRST), (3, FIRST), (4, SECOND), (5, SECOND)] {
            let host = Host::new();
            let copy = &host.copy;
            host.stage(SECOND);
            let all: [&dyn Fn(); 5] = [
                &|| copy.rename("staged", "trial").unwrap(),
                &|| remove(&copy.directory.join("a")).unwrap(),
                &|| copy.install("trial").unwrap(),
                &|| copy.rename("good", "old").unwrap(),
                &|| copy.rename("trial", "good").unwrap(),
            ];
            all[..steps].iter().for_each(|step| step());
            copy.put_back().unwrap();
            assert!(host.shows(expected), "after {steps} steps");
        }
    }

    #[test]
    fn edit_of_the_copy_is_kept_aside() {
        let host = Host::new();
        let staged = host.stage(SECOND);
        fs::write(host.copy.directory.join("a/mine"), "edit").unwrap();
        symlink("/nowhere", host.copy.directory.join("link")).unwrap();
        assert!(!host.has(FIRST));
        host.copy.begin_trial(staged, None).unwrap();
        let aside = host.aside();
        assert!(host.shows(SECOND));
        assert_eq!(fs::read_to_string(aside.join("a/mine")).unwrap(), "edit");
        assert!(aside.join("link").is_symlink() && !aside.join("same").exists());
    }

    #[test]
    fn repository_and_backups_are_kept_aside() {
        let host = Host::new();
        fs::create_dir(host.copy.directory.join("a/.git")).unwrap();
        for name in ["a/.git/HEAD", "a/gone~", "same~"] {
            fs::write(host.copy.directory.join(name), "mine").unwrap();
        }
        host.try_out(SECOND);
        let aside = host.aside();
        assert!(aside.join("a/.git/HEAD").exists() && aside.join("a/gone~").exists());
        assert!(!host.copy.directory.join("same~").exists() && aside.join("same~").exists());
    }

    #[test]
    fn rule_that_comes_during_the_check_applies_to_the_trial() {
        let host = Host::new();
        let staged = host.stage(SECOND);
        host.restrict();
        host.copy.begin_trial(staged, None).unwrap();
        for name in ["same", "b/new"] {
            assert_eq!(host.metadata(name).mode() & 0o777, 0o400);
        }
    }

    #[test]
    fn going_back_keeps_a_stricter_rule() {
        let host = Host::new();
        host.try_out(SECOND);
        host.restrict();
        assert_eq!(host.metadata("b/new").mode() & 0o777, 0o400);
        host.copy.put_back().unwrap();
        assert_eq!(host.metadata("a/gone").mode() & 0o777, 0o400);
    }
}
