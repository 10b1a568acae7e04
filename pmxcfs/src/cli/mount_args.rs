//! The arguments of `access`, the locks and the shared services.

use std::{ffi::OsString, path::PathBuf, time::Duration};

use clap::{
    Args, Subcommand,
    builder::{PossibleValuesParser, TypedValueParser},
};
use jiff::{Span, SpanRelativeTo};
use pmxcfs_client::runtime;
use pmxcfs_shares::options;

use super::options::Mountpoint;

const WAIT_CODES: &str = "\
Exit codes:
  0    no node that is online and shares the service has a turn left to take
  1    the rollout stopped, the service is down on a node, or a local copy was edited
  75   the rollout did not end in time
  255  any other error";

/// Arguments of [`super::Command::Rollout`].
#[derive(Args, Clone, Debug)]
pub(super) struct RolloutOptions {
    /// Name of the service, and of its directory at the top of /etc/pve
    #[arg(value_parser = service_name)]
    pub(super) name: String,
    /// How long the service must stay up before the next node follows
    #[arg(long, value_name = "SECONDS", default_value = "3", value_parser = seconds)]
    pub(super) stay_up: Duration,
    #[command(flatten)]
    pub(super) mount: Mountpoint,
    /// Run-time directory of the daemon
    #[arg(long, value_name = "DIR", default_value = runtime::USUAL)]
    pub(super) runtime_dir: PathBuf,
    /// Only clean up after a watch that has exited
    #[arg(long, hide = true)]
    pub(super) after_exit: bool,
}

/// Arguments of [`super::Command::Share`].
#[derive(Args, Clone, Debug)]
pub(super) struct ShareOptions {
    /// Name of the share, and of its entry at the top of /etc/pve
    #[arg(value_parser = service_name)]
    pub(super) name: String,
    /// Directory of the local copy, new or empty unless you add --adopt; only root may be able to write those above it
    pub(super) directory: PathBuf,
    /// Take over a DIRECTORY that has files, such as /etc/nginx
    ///
    /// If /etc/pve/NAME does not exist, they become its first deploy. Otherwise the command lists those that differ
    /// from the shared files, and asks before it moves them to /var/lib/pmxcfs-shares/NAME/edited.
    #[arg(long)]
    pub(super) adopt: bool,
    /// Leave the paths with this pattern to each host, by a line in .pmxcfs-deploy; can be repeated
    #[arg(long, value_name = "PATTERN", requires = "adopt")]
    pub(super) exclude: Vec<String>,
    /// Move the files that differ aside without asking
    #[arg(long, value_name = "REASON", value_parser = ["edits"])]
    pub(super) allow: Option<String>,
    /// List what would happen to DIRECTORY without changing anything
    #[arg(long, requires = "adopt")]
    pub(super) dry_run: bool,
    /// Service that reads the local copy; can be repeated [default: NAME]
    #[arg(long, value_name = "UNIT", value_parser = unit_name)]
    pub(super) unit: Vec<String>,
    /// Reload nothing, as for scripts
    #[arg(long, conflicts_with_all = ["unit", "restart"])]
    pub(super) no_unit: bool,
    /// Shell command that must accept the new files, besides the units' own checks; it sees them in DIRECTORY
    #[arg(long, value_name = "COMMAND")]
    pub(super) check: Option<String>,
    /// Shell command that must succeed after the reload, besides the units' own probes
    #[arg(long, value_name = "COMMAND")]
    pub(super) probe: Option<String>,
    /// Restart the units instead of reloading them; always so for dnsmasq and unbound
    #[arg(long)]
    pub(super) restart: bool,
    /// Time limit for each reload or restart [default: 90]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(super) timeout: Option<u64>,
    #[command(flatten)]
    pub(super) mount: Mountpoint,
}

/// Arguments of [`super::Command::Deploy`].
#[derive(Args, Clone, Debug)]
pub(super) struct DeployOptions {
    /// Name of the share
    #[arg(value_parser = service_name)]
    name: String,
    /// Directory with all its files; .git and editors' backups are left out
    directory: PathBuf,
    #[command(flatten)]
    how: HowToDeploy,
}

/// The options that a deploy and its undo have in common.
#[derive(Args, Clone, Debug)]
pub(super) struct HowToDeploy {
    /// List and check the changes without making them
    #[arg(long)]
    dry_run: bool,
    /// Also print the changed lines, even those of private files
    #[arg(long)]
    diff: bool,
    /// Print the changes and the result as JSON
    #[arg(long)]
    json: bool,
    /// Deploy without asking about this; can be repeated
    ///
    /// edits: a node has a file that was added or changed there, which is moved aside. readers: a path gets more readers,
    /// or a directory fewer. outdated: the files lack the last deploy. empty: there are only dotfiles. mount: /etc/pve/NAME
    /// has files, which are deleted.
    #[arg(long, value_name = "REASON", value_delimiter = ',', value_parser = reason())]
    allow: Vec<options::Reason>,
    /// Allow all of these
    #[arg(long)]
    force: bool,
    /// Roll a firewall out even if it closes SSH
    #[arg(long)]
    may_close_ssh: bool,
    /// Stop waiting for the rollout after this many seconds
    #[arg(short = 'w', long, value_name = "SECONDS", default_value = "600", value_parser = seconds)]
    timeout: Duration,
    #[command(flatten)]
    mount: Mountpoint,
}

/// Arguments of [`super::Command::Deploys`].
#[derive(Args, Clone, Debug)]
pub(super) struct DeploysOptions {
    /// Name of the share
    #[arg(value_parser = service_name, required = true)]
    name: Option<String>,
    /// Print the list as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    mount: Mountpoint,
    #[command(subcommand)]
    action: Option<DeploysAction>,
}

/// What to do with a deploy.
#[derive(Clone, Debug, Subcommand)]
enum DeploysAction {
    /// List the paths that a deploy changed
    Diff {
        /// Name of the share
        #[arg(value_parser = service_name)]
        name: String,
        /// Number of the deploy [default: the last one]
        number: Option<u64>,
        /// Also print the changed lines, even those of private files
        #[arg(long)]
        contents: bool,
        /// Print the changes as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        mount: Mountpoint,
    },
    /// Write the deployed files into a directory, ready to edit and deploy
    Get {
        /// Name of the share
        #[arg(value_parser = service_name)]
        name: String,
        /// New or empty directory
        directory: PathBuf,
        /// Number of the deploy [default: the current one]
        number: Option<u64>,
        #[command(flatten)]
        mount: Mountpoint,
    },
    /// Roll back to an earlier deploy; this asks, waits and exits as 'pmxcfs deploy' does
    Undo {
        /// Name of the share
        #[arg(value_parser = service_name)]
        name: String,
        /// Number of the deploy to roll back to [default: the last good one before the current one]
        number: Option<u64>,
        #[command(flatten)]
        how: HowToDeploy,
    },
}

/// What to do with a rollout.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum SharesAction {
    /// Wait until the latest files have reached the service on all nodes that are online
    #[command(after_long_help = WAIT_CODES)]
    Wait {
        /// Name of the share
        #[arg(value_parser = service_name)]
        name: String,
        /// Give up after this many seconds
        #[arg(short = 'w', long, value_name = "SECONDS", default_value = "600", value_parser = seconds)]
        timeout: Duration,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        mount: Mountpoint,
    },
    /// Begin a stopped rollout again, on the node where it failed
    Retry {
        /// Name of the share
        #[arg(value_parser = service_name)]
        name: String,
        /// Roll the latest files out even if there are none, or if they close SSH
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        mount: Mountpoint,
    },
    /// Undo the turns that a crash has interrupted; pmxcfs-shares.service runs this at boot
    #[command(hide = true)]
    PutBack,
    /// Remove this node's reports about services that it does not share; pmxcfs-reports.service runs this
    #[command(hide = true)]
    Withdraw,
}

impl LockOptions {
    pub(super) fn request(&self) -> pmxcfs_admin::jobs::LockOptions {
        pmxcfs_admin::jobs::LockOptions {
            mountpoint: self.mount.mountpoint.clone(),
            name: self.name.clone(),
            timeout: self.timeout.or(self.nonblock.then_some(Duration::ZERO)),
            conflict_exit_code: self.conflict_exit_code,
            once_per: self.once_per,
            leave_running: self.leave_running,
            command: self.command.clone(),
        }
    }
}

impl RolloutOptions {
    pub(super) fn request(&self) -> options::RolloutOptions {
        options::RolloutOptions {
            name: self.name.clone(),
            stay_up: self.stay_up,
            mountpoint: self.mount.mountpoint.clone(),
            runtime_dir: self.runtime_dir.clone(),
            after_exit: self.after_exit,
        }
    }
}

impl ShareOptions {
    pub(super) fn request(&self) -> options::ShareOptions {
        options::ShareOptions {
            name: self.name.clone(),
            directory: self.directory.clone(),
            adopt: self.adopt,
            exclude: self.exclude.clone(),
            allows_edits: self.allow.is_some(),
            dry_run: self.dry_run,
            unit: self.unit.clone(),
            no_unit: self.no_unit,
            check: self.check.clone(),
            probe: self.probe.clone(),
            restart: self.restart,
            timeout: self.timeout,
            mountpoint: self.mount.mountpoint.clone(),
        }
    }
}

impl DeployOptions {
    pub(super) fn request(&self) -> options::DeployOptions {
        self.how.request(&self.name, self.directory.clone())
    }
}

impl DeploysOptions {
    /// The mount point, the name of the share, and the action.
    pub(super) fn request(&self) -> (PathBuf, String, options::DeploysAction) {
        let (mount, name, action) = match self.action.clone() {
            None => {
                let name = self.name.clone().unwrap_or_default();
                (
                    self.mount.clone(),
                    name,
                    options::DeploysAction::List { json: self.json },
                )
            }
            Some(DeploysAction::Diff {
                name,
                number,
                contents,
                json,
                mount,
            }) => (
                mount,
                name,
                options::DeploysAction::Diff {
                    number,
                    contents,
                    json,
                },
            ),
            Some(DeploysAction::Get {
                name,
                directory,
                number,
                mount,
            }) => (
                mount,
                name,
                options::DeploysAction::Get { number, directory },
            ),
            Some(DeploysAction::Undo { name, number, how }) => {
                let options = how.request(&name, PathBuf::new());
                (
                    how.mount,
                    name,
                    options::DeploysAction::Undo { number, options },
                )
            }
        };
        (mount.mountpoint, name, action)
    }
}

impl HowToDeploy {
    fn request(&self, name: &str, directory: PathBuf) -> options::DeployOptions {
        options::DeployOptions {
            name: name.to_owned(),
            directory,
            dry_run: self.dry_run,
            diff: self.diff,
            json: self.json,
            allow: self.allow.clone(),
            force: self.force,
            may_close_ssh: self.may_close_ssh,
            timeout: self.timeout,
            mountpoint: self.mount.mountpoint.clone(),
        }
    }
}

impl SharesAction {
    pub(super) fn request(&self) -> options::SharesAction {
        match self.clone() {
            Self::Wait {
                name,
                timeout,
                json,
                mount,
            } => options::SharesAction::Wait {
                name,
                timeout,
                json,
                mountpoint: mount.mountpoint,
            },
            Self::Retry { name, force, mount } => options::SharesAction::Retry {
                name,
                force,
                mountpoint: mount.mountpoint,
            },
            Self::PutBack => options::SharesAction::PutBack,
            Self::Withdraw => options::SharesAction::Withdraw,
        }
    }
}

fn reason() -> impl TypedValueParser<Value = options::Reason> {
    let all = options::Reason::ALL;
    let find = move |name: String| {
        all.into_iter()
            .find(|it| it.name() == name)
            .ok_or("unknown reason")
    };
    PossibleValuesParser::new(all.map(options::Reason::name)).try_map(find)
}

fn unit_name(text: &str) -> Result<String, &'static str> {
    service_name(text.strip_suffix(".service").unwrap_or(text))
}

pub(super) fn service_name(text: &str) -> Result<String, &'static str> {
    let is_allowed = |ch: char| ch.is_ascii_alphanumeric() || ":-_.\\@".contains(ch);
    match text {
        "priv" => Err("the rollout itself writes to this directory; use another"),
        _ if !text.is_empty() && !text.starts_with('.') && text.chars().all(is_allowed) => {
            Ok(text.to_owned())
        }
        _ => Err("not the name of a service, such as nginx"),
    }
}

/// What to do with a rule.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum AccessAction {
    /// Give a directory its own group and mode, and create it if it is missing
    Set {
        /// Directory at the top of /etc/pve
        directory: String,
        /// Name or number of the group; each node looks up the name itself
        group: String,
        /// Mode of the files, such as 0600, 0640, 0644, 0750 or 0755; whoever can read them can list the directory
        mode: String,
        /// Set the rule even if www-data can still read the directory on a node that ignores it
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        mount: Mountpoint,
    },
    /// Remove the rule of a directory, so that the group of /etc/pve can read it
    Remove {
        /// Directory at the top of /etc/pve
        directory: String,
        #[command(flatten)]
        mount: Mountpoint,
    },
}

/// Arguments of [`super::Command::Lock`].
#[derive(Args, Clone, Debug)]
pub(super) struct LockOptions {
    /// Name of the lock
    pub(super) name: OsString,
    /// Give up at once if the lock is held
    #[arg(short, long, conflicts_with = "timeout")]
    pub(super) nonblock: bool,
    /// Give up after this many seconds
    #[arg(short = 'w', long, value_name = "SECONDS", value_parser = seconds)]
    pub(super) timeout: Option<Duration>,
    /// Exit code for giving up on a lock that is held
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = 75)]
    pub(super) conflict_exit_code: u8,
    /// Skip the command if a successful run with this option began less than PERIOD ago, on any node; such as 30m or 12h
    ///
    /// A run during which pve-cluster has stopped or restarted does not count.
    #[arg(long, value_name = "PERIOD", value_parser = period)]
    pub(super) once_per: Option<Duration>,
    /// Release the lock when the command exits; processes that it has left in the background continue without it
    #[arg(short = 'o', long)]
    pub(super) leave_running: bool,
    #[command(flatten)]
    pub(super) mount: Mountpoint,
    /// The program and its arguments
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub(super) command: Vec<OsString>,
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    let time = text.parse().ok().map(Duration::try_from_secs_f64);
    time.and_then(Result::ok)
        .ok_or("not a number of seconds, such as 30 or 0.5")
}

fn period(text: &str) -> Result<Duration, &'static str> {
    let with_unit = || {
        let span = text.parse::<Span>().ok()?;
        let time = span.to_duration(SpanRelativeTo::days_are_24_hours());
        time.ok()?.try_into().ok()
    };
    let time = seconds(text).ok().or_else(with_unit);
    time.filter(|time| *time >= Duration::from_secs(1))
        .ok_or("not a period of at least a second, such as 90s, 30m, 12h or 6d")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn period_takes_units_or_seconds() {
        for (text, seconds) in [("90", 90), ("30m", 1800), ("1h30m", 5400), ("6d", 518_400)] {
            assert_eq!(period(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for bad in ["0", "0s", "-1h", "1h ago", "1 month", "daily", "inf"] {
            period(bad).expect_err(bad);
        }
    }
}
