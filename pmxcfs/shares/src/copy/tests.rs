//! Takes one copy through its versions.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink},
};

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
        host.copy.versions.accept(7).unwrap();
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
            .versions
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
        let good = self.copy.versions.accepted("name", &files.digest("name"));
        good.unwrap().is_some_and(|good| {
            good.files == files && self.copy.first_edit(&good).unwrap().is_none()
        })
    }

    /// Where the only edits are.
    fn aside(&self) -> PathBuf {
        let mut times = fs::read_dir(self.copy.versions.edits().unwrap()).unwrap();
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
    host.copy.versions.accept(8).unwrap();
    assert!(host.has(SECOND) && host.copy.versions.edits().is_none());
    assert_eq!(host.copy.versions.good_before(), Some(8));
}

#[test]
fn files_that_are_put_back_get_new_times() {
    let host = Host::new();
    host.try_out(SECOND);
    let tried = host.metadata("changed").modified().unwrap();
    host.copy.put_back().unwrap();
    assert!(host.shows(FIRST) && host.copy.versions.is_on_trial());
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
            &|| copy.versions.rename("staged", "trial").unwrap(),
            &|| remove(&copy.directory.join("a")).unwrap(),
            &|| copy.install("trial").unwrap(),
            &|| copy.versions.rename("good", "old").unwrap(),
            &|| copy.versions.rename("trial", "good").unwrap(),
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

#[test]
fn staging_begins_with_the_links_of_earlier_versions_and_keeps_nothing_else() {
    const THIRD: &[(&str, &str)] = &[("same", "3"), ("changed", "2"), ("a/back", "3"), ("b", "3")];
    let host = Host::new();
    let (versions, spare) = (&host.copy.versions, host.copy.versions.at("spare"));
    let left = || Listing::read(&spare).unwrap();
    for files in [SECOND, SECOND, THIRD, FIRST, FIRST, &FIRST[..1]] {
        for is_accepted in [false, true] {
            let staged = host.stage(files);
            assert_eq!(
                Listing::read(&versions.staged()).unwrap(),
                host.listing(files)
            );
            if is_accepted {
                host.copy.begin_trial(staged, None).unwrap();
                versions.accept(8).unwrap();
            }
            versions.discard_staged().unwrap();
            // A secret that was rejected or removed must not stay there.
            let good = versions.good().unwrap();
            for (path, entry) in left().0 {
                assert_eq!(good.files.content(&path), Some(entry.content), "{path:?}");
            }
        }
        assert!(host.has(files));
    }
    assert!(left().content("same".as_ref()).is_some());

    // A file that only looks like the good one is not taken for it.
    fs::remove_file(spare.join("same")).unwrap();
    fs::write(spare.join("same"), "2").unwrap();
    host.stage(FIRST);
    assert_eq!(
        Listing::read(&versions.staged()).unwrap(),
        host.listing(FIRST)
    );
}
