//! What the commands for shared services are asked to do.

use std::{path::PathBuf, time::Duration};

/// The default of `rollout --stay-up`.
pub(crate) const STAY_UP: Duration = Duration::from_secs(3);

/// The watch of a shared service.
#[derive(Clone, Debug)]
pub struct RolloutOptions {
    /// The name of the service, and of its directory at the top of the tree.
    pub name: String,
    /// How long the service must stay up before the next node follows.
    pub stay_up: Duration,
    /// Where the tree is mounted.
    pub mountpoint: PathBuf,
    /// The run-time directory of the daemon.
    pub runtime_dir: PathBuf,
    /// Whether it only cleans up after a watch that has exited.
    pub after_exit: bool,
}

/// How this host is to share a service.
#[derive(Clone, Debug)]
pub struct ShareOptions {
    /// The name of the directory at the top of the tree.
    pub name: String,
    /// The directory of the copy.
    pub directory: PathBuf,
    /// Whether that directory may have files. If the share has none yet, they become its first deploy.
    pub adopt: bool,
    /// With `adopt`, the patterns of the paths that belong to each host.
    pub exclude: Vec<String>,
    /// Whether files in the directory that differ from the shared ones may be moved aside without a question.
    pub allows_edits: bool,
    /// Whether it only says what would happen to the directory.
    pub dry_run: bool,
    /// The services that read the copy; by default, the one of that name.
    pub unit: Vec<String>,
    /// Whether nothing is reloaded.
    pub no_unit: bool,
    /// A shell command that must accept the new files.
    pub check: Option<String>,
    /// A shell command that must succeed after the reload.
    pub probe: Option<String>,
    /// Whether the units are restarted instead of reloaded.
    pub restart: bool,
    /// The time limit for each reload or restart, in seconds.
    pub timeout: Option<u64>,
    /// Where the tree is mounted.
    pub mountpoint: PathBuf,
}

/// Why a deploy needs consent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// A node has a file that was added or changed there, and the new files do not have it so.
    Edits,
    /// A path gets more readers, or a directory fewer, and no rule names it.
    Readers,
    /// The new files lack the last deploy.
    Outdated,
    /// There are none, apart from dotfiles.
    Empty,
    /// The share has files in the mount, which a deploy deletes.
    Mount,
}

impl Reason {
    /// Each of them.
    pub const ALL: [Self; 5] = [
        Self::Edits,
        Self::Readers,
        Self::Outdated,
        Self::Empty,
        Self::Mount,
    ];

    /// Its word on the command line and in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Edits => "edits",
            Self::Readers => "readers",
            Self::Outdated => "outdated",
            Self::Empty => "empty",
            Self::Mount => "mount",
        }
    }
}

/// A directory to roll out as one change.
#[derive(Clone, Debug)]
pub struct DeployOptions {
    /// The name of the share.
    pub name: String,
    /// The directory with its new files. An undo has none.
    pub directory: PathBuf,
    /// Whether the changes are only named and checked.
    pub dry_run: bool,
    /// Whether the contents of the changes are printed.
    pub diff: bool,
    /// Whether the result is printed as JSON.
    pub json: bool,
    /// The reasons for which the admin has consented beforehand.
    pub allow: Vec<Reason>,
    /// Whether that is so for all reasons.
    pub force: bool,
    /// Whether the files of a firewall are meant, even if they close SSH.
    pub may_close_ssh: bool,
    /// When to stop waiting for the rollout.
    pub timeout: Duration,
    /// Where the tree is mounted.
    pub mountpoint: PathBuf,
}

/// What to do with the deploys of a share. Each number is that of a deploy, and has a default.
#[derive(Clone, Debug)]
pub enum DeploysAction {
    /// List them.
    List {
        /// Whether the list is printed as JSON.
        json: bool,
    },
    /// Name what one has changed.
    Diff {
        /// By default, the last one.
        number: Option<u64>,
        /// Whether the changed lines are printed too.
        contents: bool,
        /// Whether the changes are printed as JSON.
        json: bool,
    },
    /// Write the files of one into a new directory.
    Get {
        /// By default, the present one.
        number: Option<u64>,
        /// It must be missing or empty.
        directory: PathBuf,
    },
    /// Deploy the files of one again.
    Undo {
        /// By default, the last good one before the present one.
        number: Option<u64>,
        /// As for any deploy.
        options: DeployOptions,
    },
}

/// What to do with a rollout.
#[derive(Clone, Debug)]
pub enum SharesAction {
    /// Wait until the current files have reached the service on all nodes that are online.
    Wait {
        /// The name of the shared directory.
        name: String,
        /// When to give up.
        timeout: Duration,
        /// Whether the result is printed as JSON.
        json: bool,
        /// Where the tree is mounted.
        mountpoint: PathBuf,
    },
    /// Begin a stopped rollout again.
    Retry {
        /// The name of the shared directory.
        name: String,
        /// Whether the current files are meant, even if there are none, or if they close SSH.
        force: bool,
        /// Where the tree is mounted.
        mountpoint: PathBuf,
    },
    /// Undo the turns that a crash has interrupted.
    PutBack,
    /// Remove what an earlier installation of this node has reported.
    Withdraw,
}
