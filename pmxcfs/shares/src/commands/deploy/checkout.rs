//! Asks git about the directory of a deploy.

use std::{
    env,
    os::unix::{fs::MetadataExt as _, process::CommandExt as _},
    path::Path,
    process::{Command, Stdio},
};

use nix::unistd::geteuid;

/// The commit that is checked out, if git is installed and tracks the directory.
pub(super) fn commit(directory: &Path) -> Option<String> {
    git(directory, &["rev-parse", "--verify", "HEAD:./"])?;
    git(directory, &["rev-parse", "--verify", "HEAD"])
}

/// Whether the directory differs from that commit, apart from the files that git ignores.
pub(super) fn is_modified(directory: &Path) -> bool {
    git(directory, &["status", "--porcelain", "--", "."]).is_none_or(|changes| !changes.is_empty())
}

/// Whether this is the commit that is checked out, or one of its ancestors.
pub(super) fn includes(directory: &Path, commit: &str) -> bool {
    git(directory, &["merge-base", "--is-ancestor", commit, "HEAD"]).is_some()
}

/// Returns the output, unless the command fails.
fn git(directory: &Path, args: &[&str]) -> Option<String> {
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
    if geteuid().is_root() {
        // The settings of a repository can name programs for git to run.
        command.uid(owner.uid()).gid(owner.gid());
    }
    let output = command.stdin(Stdio::null()).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    output.status.success().then(|| text.trim().to_owned())
}
