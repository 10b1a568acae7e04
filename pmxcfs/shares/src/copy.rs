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
//! | `edited/TIME` | what somebody had changed in the copy itself |
//!
//! The files of a deploy have a *label* in `good` and `trial`: the digest of their revision, which a listing cannot tell.
//!
//! Invariant: while `trial` does not exist, this module has put nothing but `good` into the copy. So after a crash at
//! any step, [`LocalCopy::put_back`] is all that is needed.
//!
//! Only root can reach the state directory. The copy may have been open to other users, so it is changed only through
//! [`LocalCopy::open`].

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
    time::UNIX_EPOCH,
};

use anyhow::{Context as _, Result};
use corosync_os::clock::since_1970;
use nix::unistd::syncfs;
use pmxcfs_client::{clock, files, mount::is_absent};
use rustix::fs::FileType;

use super::{
    access::{Limit, seal},
    directory::{Directory, below, kind_of},
    files::{Content, Entry, Listing, Visit},
    place,
    walk::{if_present, is_ignored},
};

/// In the copy, this has new files until all of them are written. Listings ignore the name.
const INCOMING: &str = ".#pmxcfs";
/// In a version, this has its label. Listings ignore the name, so it enters no copy.
const LABEL: &str = ".#revision";
/// For more files than this, one sync of the whole file system is quicker, although it also waits for other programs' data.
const SYNCS_MAX: usize = 100;

#[derive(Clone, Debug)]
pub(super) struct LocalCopy {
    directory: PathBuf,
    state: PathBuf,
}

impl LocalCopy {
    pub(super) fn new(directory: &Path, state: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            state: state.to_owned(),
        }
    }

    fn at(&self, name: &str) -> PathBuf {
        self.state.join(name)
    }

    /// Returns the real path of the copy. Fails if another user can replace it; nothing here touches it then.
    pub(super) fn check_place(&self) -> Result<PathBuf> {
        place::resolve(&self.directory)
    }

    /// Creates the copy if it is missing, and shuts other writers out.
    fn open(&self) -> Result<Directory> {
        let copy = place::open(&self.directory)?;
        seal(&copy)?;
        Ok(copy)
    }

    /// The state directory, to lock it for one change.
    pub(super) fn state_file(&self) -> Result<File> {
        let opened = File::open(&self.state)
            .or_else(|_| private_dir(&self.state).and_then(|()| File::open(&self.state)));
        opened.with_context(|| format!("cannot open '{}'", self.state.display()))
    }

    /// The file to lock for a whole turn.
    pub(super) fn claim_file(&self) -> Result<File> {
        let (path, mut options) = (self.at("claim"), File::options());
        let opened =
            private_dir(&self.state).and_then(|()| options.append(true).create(true).open(&path));
        opened.with_context(|| format!("cannot open '{}'", path.display()))
    }

    pub(super) fn staged(&self) -> PathBuf {
        self.at("staged")
    }

    /// The directory with the edits that were kept aside, if there are any.
    pub(super) fn edits(&self) -> Option<PathBuf> {
        Some(self.at("edited")).filter(|path| path.exists())
    }

    /// Creates what is missing. Without earlier state, a turn goes back to whatever the copy has now.
    pub(super) fn prepare(&self) -> Result<()> {
        let prepared = || {
            private_dir(&self.state)?;
            self.open()?;
            self.finish_accepting()?;
            if !self.at("good").exists() {
                self.forget_proof()?;
                self.stage(|visit| Listing::read_with(&self.directory, visit))?;
                self.rename("staged", "good")?;
            }
            anyhow::Ok(())
        };
        prepared().with_context(|| format!("cannot prepare '{}'", self.directory.display()))
    }

    /// The files to which a turn would go back.
    pub(super) fn good(&self) -> Result<Listing> {
        Listing::read(&self.at("good"))
    }

    /// The files of the last turn that has succeeded, if there was one.
    pub(super) fn proven(&self) -> Result<Option<Listing>> {
        let is_proven = self.at("proven").exists();
        is_proven
            .then(|| Listing::read(&self.at("good")))
            .transpose()
    }

    /// The label of the good files, if they are those of a deploy.
    pub(super) fn label(&self) -> Option<String> {
        fs::read_to_string(self.at("good").join(LABEL)).ok()
    }

    /// Gives the staged files their label. That is done after the check, which would see it.
    pub(super) fn label_staged(&self, digest: &str) -> io::Result<()> {
        files::replace(&self.staged().join(LABEL), digest.as_bytes(), 0o600)
    }

    pub(super) fn good_before(&self) -> Option<u64> {
        fs::read_to_string(self.at("proven")).ok()?.parse().ok()
    }

    /// Makes the next turn a full one, even if the files are the same.
    pub(super) fn forget_proof(&self) -> io::Result<()> {
        remove(&self.at("proven"))
    }

    /// Whether a turn has accepted exactly these files, and nobody has edited the copy since.
    pub(super) fn has(&self, files: &Listing) -> Result<bool> {
        Ok(self.label().is_none()
            && self.proven()?.as_ref() == Some(files)
            && Listing::read(&self.check_place()?)? == *files)
    }

    /// Like [`Self::has`], for the revision with this digest.
    pub(super) fn has_revision(&self, digest: &str) -> Result<bool> {
        if self.label().as_deref() != Some(digest) {
            return Ok(false);
        }
        self.proven()?
            .map_or(Ok(false), |good| Ok(self.first_edit(&good)?.is_none()))
    }

    /// The first file of the copy that differs from the good ones.
    pub(super) fn first_edit(&self, good: &Listing) -> Result<Option<PathBuf>> {
        let present = Listing::read(&self.check_place()?)?;
        Ok(present
            .differences(good)
            .first()
            .map(|path| below(&self.directory, path)))
    }

    /// Copies the files that `read` visits to `staged`, and returns their listing.
    pub(super) fn stage(&self, read: impl FnOnce(Visit<'_>) -> Result<Listing>) -> Result<Listing> {
        let (good, staged) = (self.at("good"), self.staged());
        remove(&staged)?;
        let (known, mut written) = (Listing::read(&good)?, Vec::new());
        let listing = read(&mut |path, entry, data| {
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
                written.push(target.clone());
                entry.access.apply(&file)
            };
            write().with_context(|| format!("cannot write '{}'", target.display()))
        })?;
        sync(&written).with_context(|| format!("cannot write '{}'", staged.display()))?;
        Ok(listing)
    }

    pub(super) fn discard_staged(&self) -> io::Result<()> {
        remove(&self.staged())
    }

    /// Saves what somebody has changed in the copy, before the staged files replace it. Returns where it is.
    pub(super) fn keep_edits(&self) -> Result<Option<PathBuf>> {
        let expected = self.proven()?.unwrap_or_default();
        let staged = Listing::read(&self.staged())?;
        let aside = self.at("edited").join(clock::unix_seconds().to_string());
        let (copy, mut is_any) = (self.open()?, false);
        for (path, entry) in Listing::of(&copy)?.0 {
            let is_known = [&expected, &staged].map(|known| known.content(&path));
            let lost = match entry.content {
                // No listing has its ignored files, which would go with it.
                Content::Directory if staged.content(&path) != Some(Content::Directory) => {
                    let names = copy.names(&path)?.into_iter();
                    let ignored = names.filter(|name| is_ignored(name.as_bytes()));
                    ignored.map(|name| path.join(name)).collect()
                }
                content if is_known.contains(&Some(content)) => Vec::new(),
                _ => vec![path],
            };
            for path in lost {
                keep(&copy, &path, &aside.join(&path))
                    .with_context(|| format!("cannot save '{}'", copy.shown(&path).display()))?;
                is_any = true;
            }
        }
        Ok(is_any.then_some(aside))
    }

    /// Puts the staged files into the copy. Either [`Self::accept`] or [`Self::put_back`] must follow.
    pub(super) fn begin_trial(&self) -> Result<()> {
        self.rename("staged", "trial")?;
        self.install(&self.at("trial"))
    }

    pub(super) fn is_on_trial(&self) -> bool {
        self.at("trial").exists()
    }

    /// Notes that the trials of this copy and of those in the same turn have succeeded.
    pub(super) fn note_verdict(&self, version: u64) -> io::Result<()> {
        files::replace(&self.at("verdict"), version.to_string().as_bytes(), 0o600)
    }

    pub(super) fn verdict(&self) -> Option<u64> {
        fs::read_to_string(self.at("verdict")).ok()?.parse().ok()
    }

    pub(super) fn forget_verdict(&self) -> io::Result<()> {
        remove(&self.at("verdict"))?;
        sync([&self.state])
    }

    /// Makes the files on trial the good ones.
    pub(super) fn accept(&self, version: u64) -> Result<()> {
        if self.at("good").exists() {
            remove(&self.at("old"))?;
            self.rename("good", "old")?;
        }
        self.finish_accepting()?;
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
    pub(super) fn put_back(&self) -> Result<()> {
        self.finish_accepting()?;
        if !self.is_on_trial() {
            return Ok(());
        }
        // The disk may be full.
        for entry in fs::read_dir(self.at("trial"))? {
            remove(&entry?.path())?;
        }
        self.install(&self.at("good"))
    }

    pub(super) fn end_trial(&self) -> io::Result<()> {
        remove(&self.at("trial"))?;
        sync([&self.state])
    }

    /// Applies a stricter access rule to the copy, and to everything that may enter it later. The modes of a deploy are
    /// its own.
    pub(super) fn restrict(&self, limit: Limit) -> Result<()> {
        let installed = if self.is_on_trial() { "trial" } else { "good" };
        let versions = ["good", "staged", "trial"].map(|name| (self.at(name), name));
        for (path, version) in [(self.check_place()?, installed)].iter().chain(&versions) {
            if !self.at(version).join(LABEL).exists()
                && let Some(top) = if_present(Directory::open(path), path)?
            {
                limit.enforce(&top)?;
            }
        }
        Ok(())
    }

    /// Deletes the state, apart from edits that were kept aside. The copy stays.
    pub(super) fn forget(&self) -> io::Result<()> {
        for name in [
            "proven", "verdict", "trial", "staged", "old", "good", "claim",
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

    fn install(&self, source: &Path) -> Result<()> {
        let (copy, incoming) = (self.open()?, Path::new(INCOMING));
        copy.remove(incoming)?;
        let installed = mirror(source, &copy, incoming);
        copy.remove(incoming)?;
        installed.with_context(|| format!("cannot update '{}'", self.directory.display()))
    }
}

/// Makes `target` like `source`. Directories keep their inodes, and unchanged files their times. Nothing changes
/// until all new files are in `incoming`, so a full disk leaves `target` whole.
fn mirror(source: &Path, target: &Directory, incoming: &Path) -> Result<()> {
    let present = Listing::of(target)?;
    // One time for all, so that no generated file looks older than its source.
    let now = UNIX_EPOCH + since_1970();
    let (mut moves, mut written) = (Vec::new(), Vec::new());
    target.create_dir(incoming)?;
    let wanted = Listing::read_with(source, |path, entry, data| {
        if present
            .0
            .get(path)
            .is_some_and(|old| can_become(old, entry))
        {
            return Ok(());
        }
        let new = incoming.join(moves.len().to_string());
        moves.push((new.clone(), path.to_owned()));
        let file = match entry.content {
            Content::Link(_) => return Ok(target.create_link(&new, data)?),
            Content::Directory => target.create_dir(&new).and_then(|()| target.file(&new))?,
            Content::File(_) | Content::Foreign => {
                let mut file = target.create_file(&new)?;
                file.write_all(data)?;
                file.set_modified(now)?;
                file
            }
        };
        written.push(new);
        Ok(entry.access.apply(&file)?)
    })?;
    sync_with(written, |path| target.file(path))?;

    let (mut changed, mut adjusted) = (BTreeSet::new(), Vec::new());
    for (path, old) in present.0.iter().rev() {
        let is_directory = |content| content == Content::Directory;
        match wanted.0.get(path) {
            Some(new) if new == old => {}
            Some(new) if can_become(old, new) => {
                // A directory must not open while it has old files, nor stay open for new ones.
                old.access
                    .limited_by(new.access)
                    .apply(&target.file(path)?)?;
                adjusted.push((path, new.access));
                changed.insert(path.as_path());
            }
            // The rename replaces it.
            Some(new) if !is_directory(new.content) && !is_directory(old.content) => {}
            _ => {
                target.remove(path)?;
                changed.remove(path.as_path());
                changed.extend(path.parent());
            }
        }
    }
    for (new, path) in &moves {
        target.rename(new, path)?;
        changed.extend(path.parent());
    }
    for (path, access) in adjusted {
        access.apply(&target.file(path)?)?;
    }
    Ok(sync_with(changed, |path| target.file(path))?)
}

/// Whether an entry of a copy needs at most another group or mode. A file that changes its owner is replaced, since the
/// old one may have it open for writing.
fn can_become(old: &Entry, new: &Entry) -> bool {
    old.content == new.content
        && (old.content == Content::Directory || old.access.user == new.access.user)
}

/// Saves a file, a symbolic link or a whole directory of the copy. Sockets and the like have no content to keep.
fn keep(copy: &Directory, path: &Path, to: &Path) -> io::Result<()> {
    private_dir(files::directory_of(to))?;
    remove(to)?;
    match kind_of(&copy.stat(path)?) {
        FileType::Symlink => symlink(copy.read_link(path)?, to)?,
        FileType::Directory => {
            for name in copy.names(path)? {
                keep(copy, &path.join(&name), &to.join(&name))?;
            }
        }
        FileType::RegularFile => {
            io::copy(&mut copy.file(path)?, &mut private_file(to)?)?;
            sync([to])?;
        }
        _ => {}
    }
    sync([files::directory_of(to)])
}

fn private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn private_file(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create_new(true).mode(0o600).open(path)
}

/// Makes files and directories of one file system durable.
fn sync(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> io::Result<()> {
    sync_with(paths, |path| File::open(path))
}

fn sync_with(
    paths: impl IntoIterator<Item = impl AsRef<Path>>,
    open: impl Fn(&Path) -> io::Result<File>,
) -> io::Result<()> {
    let paths = Vec::from_iter(paths);
    if paths.len() > SYNCS_MAX {
        return Ok(syncfs(open(paths[0].as_ref())?)?);
    }
    paths
        .iter()
        .try_for_each(|path| open(path.as_ref())?.sync_all())
}

/// Deletes a file or a whole directory, if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if is_absent(&error) => Ok(()),
        Err(error) => Err(error),
    }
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
            copy.prepare().unwrap();
            let host = Self { root, copy };
            host.stage(FIRST);
            host.copy.begin_trial().unwrap();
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

        fn stage(&self, files: &[(&str, &str)]) {
            let shared = self.shared(files);
            self.copy
                .stage(|visit| Listing::read_shared(&shared, visit))
                .unwrap();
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
        host.stage(SECOND);
        assert!(host.shows(FIRST));
        host.copy.begin_trial().unwrap();
        assert!(host.shows(SECOND));
        let after = (
            identity(""),
            identity("same"),
            host.metadata("same").modified().unwrap(),
        );
        assert_eq!(before, after);
        assert_eq!(host.metadata("changed").mode() & 0o777, 0o444);
        host.copy.accept(8).unwrap();
        assert!(host.copy.has(&host.listing(SECOND)).unwrap());
        assert_eq!(host.copy.good_before(), Some(8));
    }

    #[test]
    fn files_that_are_put_back_get_new_times() {
        let host = Host::new();
        host.stage(SECOND);
        host.copy.begin_trial().unwrap();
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
                &|| copy.install(&copy.at("trial")).unwrap(),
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
        host.stage(SECOND);
        assert_eq!(host.copy.keep_edits().unwrap(), None);
        fs::write(host.copy.directory.join("a/mine"), "edit").unwrap();
        symlink("/nowhere", host.copy.directory.join("link")).unwrap();
        assert!(!host.copy.has(&host.listing(FIRST)).unwrap());
        let aside = host.copy.keep_edits().unwrap().unwrap();
        host.copy.begin_trial().unwrap();
        assert!(host.shows(SECOND));
        assert_eq!(fs::read_to_string(aside.join("a/mine")).unwrap(), "edit");
        assert!(aside.join("link").is_symlink() && !aside.join("same").exists());
    }

    #[test]
    fn ignored_files_are_kept_aside_before_their_directory_goes() {
        let host = Host::new();
        fs::create_dir(host.copy.directory.join("a/.git")).unwrap();
        for name in ["a/.git/HEAD", "a/gone~", "same~"] {
            fs::write(host.copy.directory.join(name), "mine").unwrap();
        }
        host.stage(SECOND);
        let aside = host.copy.keep_edits().unwrap().unwrap();
        host.copy.begin_trial().unwrap();
        assert!(aside.join("a/.git/HEAD").exists() && aside.join("a/gone~").exists());
        assert!(host.copy.directory.join("same~").exists() && !aside.join("same~").exists());
    }

    #[test]
    fn going_back_keeps_a_stricter_rule() {
        let host = Host::new();
        host.stage(SECOND);
        host.copy.begin_trial().unwrap();
        let shared = host.shared(&[("only", "1")]);
        fs::set_permissions(shared.join("only"), fs::Permissions::from_mode(0o600)).unwrap();
        host.copy.restrict(Limit::read(&shared).unwrap()).unwrap();
        assert_eq!(host.metadata("b/new").mode() & 0o777, 0o400);
        host.copy.put_back().unwrap();
        assert_eq!(host.metadata("a/gone").mode() & 0o777, 0o400);
    }
}
