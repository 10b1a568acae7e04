//! Asks git about the directory of a deploy. A failure of git is never taken for a "no".

use std::{
    env,
    ffi::OsStr,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

use anyhow::{Context as _, Result};
use nix::unistd::{User, geteuid};

/// A directory that git tracks.
pub(crate) struct Checkout {
    directory: PathBuf,
    /// The commit that is checked out.
    pub(crate) commit: String,
}

/// A path in git's index.
pub(crate) struct Tracked {
    pub(crate) path: PathBuf,
    pub(crate) is_submodule: bool,
    /// Whether a sparse checkout may leave it out.
    pub(crate) is_skipped: bool,
}

impl Checkout {
    /// Returns nothing unless git is installed, and tracks the directory.
    pub(crate) fn find(directory: &Path) -> Option<Self> {
        line(directory, &["rev-parse", "--verify", "HEAD:./"])?;
        Some(Self {
            directory: directory.to_owned(),
            commit: line(directory, &["rev-parse", "--verify", "HEAD"])?,
        })
    }

    /// Whether a directory is in a repository that git cannot open.
    pub(crate) fn is_unreadable(directory: &Path) -> bool {
        directory
            .ancestors()
            .any(|above| above.join(".git").exists())
            && line(directory, &["rev-parse", "--git-dir"]).is_none()
    }

    /// Whether the directory differs from its commit, apart from the files that git ignores.
    pub(crate) fn is_modified(&self) -> bool {
        let status = [
            "status",
            "--porcelain",
            "--untracked-files=normal",
            "--",
            ".",
        ];
        line(&self.directory, &status).is_none_or(|changes| !changes.is_empty())
    }

    /// Whether this is the commit that is checked out, or one of its ancestors. Returns nothing if git cannot tell.
    pub(crate) fn includes(&self, commit: &str) -> Option<bool> {
        let code = |args: &[&str]| git(&self.directory, args)?.status.code();
        let is_ancestor = code(&["merge-base", "--is-ancestor", commit, "HEAD"])?;
        if is_ancestor == 0 {
            return Some(true);
        }
        let is_whole = line(&self.directory, &["rev-parse", "--is-shallow-repository"])? == "false";
        (is_whole && (is_ancestor == 1 || code(&["cat-file", "-e", commit])? == 1)).then_some(false)
    }

    pub(crate) fn tracked(&self) -> Result<Vec<Tracked>> {
        // A tag, the mode, the hash and the stage come before a tab.
        let parse = |entry: Vec<u8>| {
            let tab = entry.iter().position(|byte| *byte == b'\t')?;
            Some(Tracked {
                path: OsStr::from_bytes(&entry[tab + 1..]).into(),
                is_submodule: entry.get(2..8)? == b"160000",
                is_skipped: entry[0] == b'S',
            })
        };
        Ok(self
            .list(&["-t", "--stage"])?
            .into_iter()
            .filter_map(parse)
            .collect())
    }

    pub(crate) fn ignored(&self) -> Result<Vec<PathBuf>> {
        let paths = self.list(&["--others", "--ignored", "--exclude-standard"])?;
        Ok(paths
            .iter()
            .map(|path| OsStr::from_bytes(path).into())
            .collect())
    }

    fn list(&self, options: &[&str]) -> Result<Vec<Vec<u8>>> {
        let output = git(&self.directory, &[&["ls-files", "-z"], options].concat());
        let output = output
            .filter(|output| output.status.success())
            .with_context(|| {
                format!(
                    "git cannot list the files in '{}'; 'git status' there says why",
                    self.directory.display()
                )
            })?;
        let entries = output
            .stdout
            .split(|byte| *byte == 0)
            .filter(|entry| !entry.is_empty());
        Ok(entries.map(<[u8]>::to_vec).collect())
    }
}

/// Returns the output, unless the command fails.
fn line(directory: &Path, args: &[&str]) -> Option<String> {
    let output = git(directory, args).filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn git(directory: &Path, args: &[&str]) -> Option<Output> {
    let owner = directory.metadata().ok()?;
    let mut command = Command::new("git");
    command
        .arg("--no-optional-locks")
        .args(args)
        .current_dir(directory);
    // In one of git's hooks, the environment names another repository.
    command
        .env_clear()
        .envs(env::var_os("PATH").map(|path| ("PATH", path)));
    command.env("GIT_NO_LAZY_FETCH", "1");
    let user = match geteuid() {
        // The settings of a repository can name programs for git to run.
        own if own.is_root() => {
            command.uid(owner.uid()).gid(owner.gid());
            owner.uid().into()
        }
        own => own,
    };
    // That user's own settings also say which files git ignores.
    command.envs(
        User::from_uid(user)
            .ok()
            .flatten()
            .map(|user| ("HOME", user.dir)),
    );
    command.stdin(Stdio::null()).output().ok()
}
