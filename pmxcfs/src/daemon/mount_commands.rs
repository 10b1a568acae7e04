//! Command-line arguments of `access`, the locks and the shared services.

use std::{ffi::OsString, path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use jiff::{Span, SpanRelativeTo};
use pmxcfs_admin::commands::Mountpoint;
use pmxcfs_shares::options;

const LOCK_CODES: &str = "\
Exit codes:
  that of COMMAND, or 128 plus the number of the signal that ended it
  0    also if COMMAND was skipped (--once-per)
  75   the lock is held by another process (--conflict-exit-code)
  126  COMMAND cannot be executed
  127  COMMAND was not found
  255  the lock could not be taken for another reason, or was lost";

const WAIT_CODES: &str = "\
Exit codes:
  0    no node that is online and shares the service has a turn left to take
  1    the rollout has stopped, or the service is down on a node
  75   the rollout has not ended in time
  255  any other error";

const STOP_WAITING_CODES: &str = "\
Exit codes:
  0    the node is writable, also if it was not waiting
  255  it has no quorum, runs no daemon, or is read-only for another reason";

/// A command on the mounted tree.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MountCommand {
    /// List and set who may read and execute the files of a directory
    ///
    /// A rule gives a directory at the top of /etc/pve, and everything in it, its own group and mode on all nodes.
    /// Only root can write. The rules are kept in /etc/pve/priv/pmxcfs-access.conf. While that file is missing or
    /// empty, the last rules apply. Nodes that run release 0.1.3 or older, or Proxmox VE's daemon, ignore them,
    /// so 'set' refuses a rule that www-data would get around there.
    #[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
    Access {
        /// Print the list as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        mount: Mountpoint,
        #[command(subcommand)]
        action: Option<AccessAction>,
    },
    /// Run a command while holding a lock of the whole cluster
    ///
    /// Waits for the lock /etc/pve/priv/lock/NAME, runs the command, waits for the work that it has left in the
    /// background, and releases the lock. Signals and the exit code are passed on. The lock is refreshed every 10
    /// seconds. If that has failed for 90 seconds, or the lock was removed, the command and all its child processes get
    /// SIGTERM, and 15 seconds later SIGKILL. Other nodes can take the lock 120 seconds after its last refresh. 'pmxcfs
    /// locks' lists the holders.
    #[command(after_long_help = LOCK_CODES)]
    Lock(LockOptions),
    /// List the locks of the cluster, with the nodes that hold them and wait for them
    Locks {
        /// Print the list as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        mount: Mountpoint,
        /// Database of that mount, or its directory [default: /var/lib/pve-cluster/config.db]
        #[arg(long, value_name = "FILE")]
        database: Option<PathBuf>,
    },
    /// Reload a service after changes of its directory, on one node at a time
    ///
    /// This is the program of the unit pmxcfs-watch@NAME. When names or bytes in /etc/pve/NAME have changed, and the
    /// saves have paused for 2 seconds, the nodes take turns. Each runs the unit pmxcfs-check@NAME, updates its copy if
    /// 'pmxcfs share' has given it one, reloads or restarts the service, and runs pmxcfs-probe@NAME. If a step fails, no
    /// other node follows, and 'pmxcfs shares' says why. A unit that has failed is started again, and one that was
    /// stopped is not.
    Rollout(RolloutOptions),
    /// Give a service on this node a checked copy of /etc/pve/NAME
    ///
    /// Point the service at DIRECTORY first, and run this on each node that has the service. After a change in
    /// /etc/pve/NAME, the nodes take turns: each checks the files, copies them, and reloads the service. If that fails,
    /// the node goes back to its previous files, and no other node follows. This command waits for the first turn, and
    /// changes nothing if that fails. Run it again to change the options.
    Share(ShareOptions),
    /// Show the shared services on all nodes, wait for a rollout, or retry one
    #[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
    Shares {
        /// Print the list as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        mount: Mountpoint,
        #[command(subcommand)]
        action: Option<SharesAction>,
    },
    /// Let this node continue without the changes that it may have missed
    ///
    /// A node that has quorum without most of the other daemons, as with a QDevice, stays read-only until it meets them,
    /// unless it knows that it has worked last. 'pvecm status' names the nodes that it waits for. Start those if you can.
    /// Otherwise, this command makes the node writable with the files that it has: a removed user may be back, a held lock
    /// is granted again, and HA starts guests from their old files. The changes of both sides are merged when the nodes
    /// meet. No votes are changed. While /etc/pve/priv/prefer-availability exists, no node of the cluster waits.
    #[command(after_long_help = STOP_WAITING_CODES)]
    StopWaiting {
        #[command(flatten)]
        mount: Mountpoint,
        /// Run-time directory of the daemon
        #[arg(long, value_name = "DIR", default_value = "/run/pve-cluster")]
        runtime_dir: PathBuf,
    },
    /// Stop sharing a service on this node; its copy and the service stay as they are
    Unshare {
        /// Name of the shared directory
        #[arg(value_parser = service_name)]
        name: String,
        #[command(flatten)]
        mount: Mountpoint,
    },
}

impl MountCommand {
    pub(super) fn all() -> Vec<clap::Command> {
        let parent = Self::augment_subcommands(clap::Command::new("pmxcfs"));
        let all = parent.get_subcommands().cloned();
        // After the commands that have a place of their own in the help.
        all.map(|command| command.display_order(100)).collect()
    }
}

/// Arguments of [`MountCommand::Rollout`].
#[derive(Args, Clone, Debug)]
pub(crate) struct RolloutOptions {
    /// Name of the service, and of its directory at the top of /etc/pve
    #[arg(value_parser = service_name)]
    pub(crate) name: String,
    /// How long the service must stay up before the next node follows
    #[arg(long, value_name = "SECONDS", default_value = "3", value_parser = seconds)]
    pub(crate) stay_up: Duration,
    #[command(flatten)]
    pub(crate) mount: Mountpoint,
    /// Run-time directory of the daemon
    #[arg(long, value_name = "DIR", default_value = "/run/pve-cluster")]
    pub(crate) runtime_dir: PathBuf,
    /// Only clean up after a watch that has exited
    #[arg(long, hide = true)]
    pub(crate) after_exit: bool,
}

/// Arguments of [`MountCommand::Share`].
#[derive(Args, Clone, Debug)]
pub(crate) struct ShareOptions {
    /// Name of the directory at the top of /etc/pve; it is created if it is missing
    #[arg(value_parser = service_name)]
    pub(crate) name: String,
    /// New or empty directory for the copy, such as /etc/nginx/cluster; only root may be able to write those above it
    pub(crate) directory: PathBuf,
    /// Service that reads the copy; can be repeated [default: NAME]
    #[arg(long, value_name = "UNIT", value_parser = unit_name)]
    pub(crate) unit: Vec<String>,
    /// Reload nothing, as for scripts
    #[arg(long, conflicts_with_all = ["unit", "restart"])]
    pub(crate) no_unit: bool,
    /// Shell command that must accept the new files, besides the units' own checks; it sees them in DIRECTORY
    #[arg(long, value_name = "COMMAND")]
    pub(crate) check: Option<String>,
    /// Shell command that must succeed after the reload, besides the units' own probes
    #[arg(long, value_name = "COMMAND")]
    pub(crate) probe: Option<String>,
    /// Restart the units instead of reloading them; always so for dnsmasq
    #[arg(long)]
    pub(crate) restart: bool,
    /// Time limit for each reload or restart [default: 90]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) timeout: Option<u64>,
    #[command(flatten)]
    pub(crate) mount: Mountpoint,
}

/// What to do with a rollout.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SharesAction {
    /// Wait until the present files have reached the service on all nodes that are online
    #[command(after_long_help = WAIT_CODES)]
    Wait {
        /// Name of the shared directory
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
    /// Begin a stopped rollout again, on the node where it has failed
    Retry {
        /// Name of the shared directory
        #[arg(value_parser = service_name)]
        name: String,
        #[command(flatten)]
        mount: Mountpoint,
    },
    /// Undo the turns that a crash has interrupted; pmxcfs-shares.service runs this at boot
    #[command(hide = true)]
    PutBack,
}

impl LockOptions {
    pub(crate) fn request(&self) -> pmxcfs_admin::jobs::LockOptions {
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
    pub(crate) fn request(&self) -> options::RolloutOptions {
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
    pub(crate) fn request(&self) -> options::ShareOptions {
        options::ShareOptions {
            name: self.name.clone(),
            directory: self.directory.clone(),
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

impl SharesAction {
    pub(crate) fn request(&self) -> options::SharesAction {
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
            Self::Retry { name, mount } => options::SharesAction::Retry {
                name,
                mountpoint: mount.mountpoint,
            },
            Self::PutBack => options::SharesAction::PutBack,
        }
    }
}

fn unit_name(text: &str) -> Result<String, &'static str> {
    service_name(text.strip_suffix(".service").unwrap_or(text))
}

fn service_name(text: &str) -> Result<String, &'static str> {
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
pub(crate) enum AccessAction {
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

/// Arguments of [`MountCommand::Lock`].
#[derive(Args, Clone, Debug)]
pub(crate) struct LockOptions {
    /// Name of the lock
    pub(crate) name: OsString,
    /// Give up at once if the lock is held
    #[arg(short, long, conflicts_with = "timeout")]
    pub(crate) nonblock: bool,
    /// Give up after this many seconds
    #[arg(short = 'w', long, value_name = "SECONDS", value_parser = seconds)]
    pub(crate) timeout: Option<Duration>,
    /// Exit code for giving up on a lock that is held
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = 75)]
    pub(crate) conflict_exit_code: u8,
    /// Skip the command if a successful run with this option began less than PERIOD ago, on any node; such as 30m or 12h
    ///
    /// A run during which pve-cluster has stopped or restarted does not count.
    #[arg(long, value_name = "PERIOD", value_parser = period)]
    pub(crate) once_per: Option<Duration>,
    /// Release the lock when the command exits; processes that it has left in the background continue without it
    #[arg(short = 'o', long)]
    pub(crate) leave_running: bool,
    #[command(flatten)]
    pub(crate) mount: Mountpoint,
    /// The program and its arguments
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub(crate) command: Vec<OsString>,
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
