//! The command line: it is parsed here, and the results of subcommands are printed here.
//!
//! | module | task |
//! |---|---|
//! | `command` | all subcommands, with their help |
//! | `options`, `mount_args` | the options that several share; the arguments of access rules, locks and shared services |
//! | `run` | calls the operation of a subcommand |
//! | `history`, `conflicts` | the arguments and output of these two |
//! | `print` | the output of the others |
//! | `output`, `streams` | standard output, and `-` in place of a file |

mod command;
mod conflicts;
mod history;
mod mount_args;
mod options;
mod output;
mod print;
mod run;
mod streams;

use std::{
    io,
    net::SocketAddr,
    path::{self, PathBuf},
};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, error::ErrorKind};
use corosync_os::cli::{nearest, reject_empty, with_both_spellings};
use pmxcfs_client::{commands::ONLY_OF_PVECM, messages::EXIT_FAILURE, runtime};

use self::command::Command;

/// Exit code for invalid options.
pub(crate) const EXIT_USAGE: u8 = 1;

const ABOUT: &str = "Replicated configuration file system for clusters";

const LONG_ABOUT: &str = "\
Replicated configuration file system for clusters.

Mounts a small file system, by default at /etc/pve, whose files are the same on all nodes of a \
cluster. A call that changes a file returns once a majority of the nodes has stored the change, \
and all connected nodes show it. A node that is not connected to a majority of the nodes is read-only.

The tree is kept in memory and in a SQLite database on each node. Messages between the nodes go \
through Corosync, which must run on each of them. With --local, or as long as the tree has no \
corosync.conf, the node is standalone and needs nothing else.";

const AFTER_HELP: &str = "\
Exit codes:
  0    clean exit, or the background process is ready
  1    invalid option
  255  any other failure; the message says what to do

Signals:
  TERM, INT, HUP   unmount, store what is left, exit

Files:
  /etc/pmxcfs.conf                      lines 'NAME = VALUE' for the options group, metrics,
                                        threads, history-size and history-days; the command line
                                        takes precedence
  /etc/pmxcfs.plain                     if it exists, the default group is root
  /etc/pve                              the mounted tree
  /etc/pve/.debug                       write 1 for debug messages, 0 to stop them
  /etc/pve/priv/pmxcfs-access.conf      groups and modes of directories, for 'pmxcfs access'
  /etc/pve/priv/prefer-availability     if it exists, no node waits for changes that it may have
                                        missed; see 'pmxcfs stop-waiting --help'
  /var/lib/pve-cluster/config.db        the database
  /var/lib/pve-cluster/backup           daily backups, and copies of overwritten databases
  /var/lib/pve-cluster/history          earlier versions of files
  /etc/corosync/corosync.conf           kept equal to /etc/pve/corosync.conf
  /run/pve-cluster.pid                  process id of the daemon
  /run/pve-cluster/metrics.sock         metrics for Prometheus
  /run/pve-cluster/stop-waiting.sock    for 'pmxcfs stop-waiting'
  /run/pve-cluster/watch.sock           changes of files, for 'pmxcfs watch'

Recovery: when the cluster is gone, stop the service and start 'pmxcfs -l': the tree of this node \
can then be read and changed without the others. The changes are merged when the node returns; \
'pmxcfs conflicts' lists those that were not. When the daemon refuses the database, run 'pmxcfs \
check' and 'pmxcfs repair'.";

/// The options.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "pmxcfs",
    version,
    about = ABOUT,
    long_about = LONG_ABOUT,
    after_long_help = AFTER_HELP,
    disable_help_subcommand = true,
    args_conflicts_with_subcommands = true,
    mut_subcommands = with_both_spellings
)]
pub struct Cli {
    /// Log debug messages; the file .debug in the mounted tree switches them at run time
    #[arg(short, long)]
    pub debug: bool,

    /// Stay in the foreground and log to standard error
    #[arg(short, long)]
    pub foreground: bool,

    /// Local mode: standalone and writable, ignoring corosync.conf (for recovery)
    #[arg(short, long)]
    pub local: bool,

    /// Where to mount the file system
    #[arg(
        long,
        value_name = "DIR",
        default_value = "/etc/pve",
        help_heading = "Paths"
    )]
    pub mountpoint: PathBuf,

    /// Directory of the database
    #[arg(
        long,
        value_name = "DIR",
        default_value = "/var/lib/pve-cluster",
        help_heading = "Paths"
    )]
    pub database_dir: PathBuf,

    /// Directory for run-time files
    #[arg(
        long,
        value_name = "DIR",
        default_value = runtime::USUAL,
        help_heading = "Paths"
    )]
    pub runtime_dir: PathBuf,

    /// File for the process id [default: the run-time directory with .pid appended]
    #[arg(long, value_name = "FILE", help_heading = "Paths")]
    pub pid_file: Option<PathBuf>,

    /// The configuration that Corosync on this host reads
    #[arg(
        long,
        value_name = "FILE",
        default_value = "/etc/corosync/corosync.conf",
        help_heading = "Paths"
    )]
    pub corosync_conf: PathBuf,

    /// Group that owns the files and may read those that are not private; on a plain host, the default is root
    #[arg(long, value_name = "NAME", default_value = "www-data")]
    pub group: String,

    /// Serve metrics for Prometheus on a port of this host, too, for example 127.0.0.1:9105
    #[arg(long, value_name = "ADDRESS", value_parser = loopback)]
    pub metrics: Option<SocketAddr>,

    /// Threads that serve the file system
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(3..=64))]
    pub threads: u16,

    /// Keep earlier versions of files up to this size in MB; 0 keeps none
    #[arg(long, value_name = "MB", default_value_t = 64, value_parser = clap::value_parser!(u32).range(..=65536))]
    pub history_size: u32,

    /// Keep earlier versions of files for this many days
    #[arg(long, value_name = "DAYS", default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=36500))]
    pub history_days: u32,

    #[arg(hide = true)]
    extra: Vec<String>,

    #[command(subcommand)]
    command: Option<Command>,
}

/// Anyone who reaches the port can read the metrics, so it is not offered to other hosts.
fn loopback(text: &str) -> Result<SocketAddr, String> {
    let address: SocketAddr = text
        .parse()
        .map_err(|_| "not an address with a port; use for example 127.0.0.1:9105".to_owned())?;
    if !address.ip().is_loopback() {
        return Err("not a loopback address; use 127.0.0.1 or [::1]".to_owned());
    }
    Ok(address)
}

/// Exit code and text when the daemon is not to be started.
#[derive(Debug, PartialEq, Eq)]
pub struct Stop {
    /// Exit code.
    pub code: u8,
    /// Text for standard output if the code is 0, else for standard error.
    pub text: String,
}

/// Parses the command line.
///
/// # Errors
/// [`Stop`] for `--help`, `--version` and invalid arguments.
pub fn parse(args: impl IntoIterator<Item = std::ffi::OsString>) -> Result<Cli, Stop> {
    let mut args: Vec<_> = args.into_iter().collect();
    match args.get(1).and_then(|word| word.to_str()) {
        Some("help") => {
            args.remove(1);
            args.push("--help".into());
        }
        // Before its options are rejected.
        Some(word) if ONLY_OF_PVECM.contains(&word) => return Err(of_pvecm(word)),
        _ => {}
    }
    let is_lock = args.get(1).is_some_and(|word| word == "lock");
    let cli = read(args).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Stop {
            code: 0,
            text: error.to_string(),
        },
        ErrorKind::UnknownArgument => {
            let context = error.get(clap::error::ContextKind::InvalidArg);
            let option = context.map(ToString::to_string).unwrap_or_default();
            let text = match is_lock && !option.starts_with('-') {
                true => "option parsing failed: put '--' before the command\n".to_owned(),
                false => format!("option parsing failed: Unknown option {option}\n"),
            };
            Stop {
                code: EXIT_USAGE,
                text,
            }
        }
        _ => Stop {
            code: EXIT_USAGE,
            text: format!("option parsing failed: {error}"),
        },
    })?;
    if let Some(word) = cli.extra.first() {
        let all = Cli::command();
        let near = nearest(word, all.get_subcommands().map(clap::Command::get_name));
        let near = near.map(|name| format!("Did you mean 'pmxcfs {name}'?\n"));
        let text = format!("too many arguments\n{}", near.unwrap_or_default());
        return Err(Stop {
            code: EXIT_FAILURE,
            text,
        });
    }
    Ok(cli)
}

fn of_pvecm(word: &str) -> Stop {
    let other = match word {
        "undo" => "'pmxcfs history restore' undoes changes of files.\n",
        _ => "",
    };
    Stop {
        code: EXIT_FAILURE,
        text: format!(
            "too many arguments\nDid you mean 'pvecm {word}' (on Proxmox VE, 'pvecm-rs')?\n{other}"
        ),
    }
}

fn read(args: impl IntoIterator<Item = std::ffi::OsString>) -> Result<Cli, clap::Error> {
    let mut command = Cli::command();
    let matches = command.try_get_matches_from_mut(args)?;
    reject_empty(&command, &matches)?;
    Cli::from_arg_matches(&matches)
}

impl Cli {
    /// Runs the subcommand, and returns the exit code of the program; `None` if the daemon is to be started.
    #[must_use]
    pub fn run_command(&self) -> Option<u8> {
        self.command.as_ref().map(run::run)
    }

    /// The same options for a process that leaves the current directory.
    pub(crate) fn with_absolute_paths(&self) -> io::Result<Self> {
        Ok(Self {
            mountpoint: path::absolute(&self.mountpoint)?,
            database_dir: path::absolute(&self.database_dir)?,
            runtime_dir: path::absolute(&self.runtime_dir)?,
            pid_file: self.pid_file.as_ref().map(path::absolute).transpose()?,
            corosync_conf: path::absolute(&self.corosync_conf)?,
            ..self.clone()
        })
    }

    /// Path of the PID file.
    #[must_use]
    pub(crate) fn pid_path(&self) -> PathBuf {
        self.pid_file.clone().unwrap_or_else(|| {
            let mut path = self.runtime_dir.clone().into_os_string();
            path.push(".pid");
            path.into()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn args(list: &[&str]) -> Result<Cli, Stop> {
        parse(["pmxcfs"].iter().chain(list).map(|word| (*word).into()))
    }

    #[test]
    fn short_options_can_be_bundled() {
        let cli = args(&["-lfd", "--"]).unwrap();
        assert!(cli.local && cli.foreground && cli.debug);
        assert_eq!(cli.pid_path(), Path::new("/run/pve-cluster.pid"));
    }

    #[test]
    fn metrics_accept_only_local_addresses() {
        let port = |address| args(&["--metrics", address]).map(|cli| cli.metrics);
        assert!(port("[::1]:9105").unwrap().is_some());
        for bad in ["0.0.0.0:9105", "10.0.0.1:9105", "9105", "127.0.0.1"] {
            assert_eq!(port(bad).unwrap_err().code, 1, "{bad}");
        }
    }

    #[test]
    fn commands_keep_options_unchanged() {
        assert!(args(&["check"]).unwrap().command.is_some());
        assert!(args(&["ls", "-r", "nodes"]).unwrap().command.is_some());
        assert!(args(&["-l"]).unwrap().command.is_none());
        for odd in [&["-l", "check"][..], &["chekc"], &["x", "check"]] {
            assert_eq!(args(odd).unwrap_err().code, 255, "{odd:?}");
        }
    }

    #[test]
    fn json_has_two_spellings() {
        for line in [
            "access",
            "check",
            "ls",
            "cat a",
            "conflicts",
            "conflicts show",
            "history",
            "history a",
            "history diff a",
            "history show a 1",
            "locks",
            "watch a",
        ] {
            let with = |options: &str| {
                let line = format!("{line} {options}");
                args(&line.split_whitespace().collect::<Vec<_>>()).unwrap()
            };
            let (one, other) = (with("--json"), with("--output-format json"));
            let is_json = |cli: &Cli| format!("{cli:?}").contains("json: true");
            assert!(
                is_json(&one) && !is_json(&with("--output-format text")),
                "{line}"
            );
            assert_eq!(format!("{one:?}"), format!("{other:?}"));
        }
    }

    #[test]
    fn empty_argument_is_usage_error() {
        for line in [
            "history forget --yes ",
            "history restore  --before 1 --delete --yes",
            "history restore f  --before 1",
            "history ",
            "replace b  --yes",
            "restore b --from=",
            "conflicts take cluster a ",
            "conflicts merge ",
            "ls ",
            "watch ",
            "--group=",
        ] {
            let stop = args(&Vec::from_iter(line.split(' '))).unwrap_err();
            assert!(stop.code == 1 && stop.text.contains("is empty"), "{stop:?}");
        }
        assert!(args(&["watch", "a", "--", "echo", ""]).is_ok());
    }

    #[test]
    fn each_program_can_name_the_commands_of_the_other() {
        let all = Cli::command();
        let mut names = Vec::from_iter(all.get_subcommands().map(clap::Command::get_name));
        names.sort_unstable();
        assert_eq!(names, pmxcfs_client::commands::OF_PMXCFS);
        for name in ONLY_OF_PVECM {
            let text = args(&[name, "--json"]).unwrap_err().text;
            assert!(text.contains(&format!("'pvecm {name}'")), "{text}");
        }
    }

    #[test]
    fn typo_leads_to_nearest_command() {
        let text = args(&["histroy", "a"]).unwrap_err().text;
        assert!(text.ends_with("Did you mean 'pmxcfs history'?\n"), "{text}");
    }

    #[test]
    fn released_command_lines_are_still_accepted() {
        let lines = include_str!("../../../tests/vectors/released/commands.txt");
        let own = lines.lines().filter_map(|line| line.strip_prefix("pmxcfs"));
        let refused = own.filter_map(|line| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let stop = args(&words).err().filter(|stop| stop.code != 0)?;
            Some(format!("pmxcfs{line}: {}", stop.text))
        });
        assert_eq!(refused.collect::<Vec<_>>(), Vec::<String>::new());
    }

    #[test]
    fn usage_errors_have_upstream_exit_codes() {
        let stop = |line: &str| args(&Vec::from_iter(line.split(' '))).unwrap_err();
        for (word, code) in [("--x", 1), ("/mnt", 255), ("--help", 0)] {
            assert_eq!(stop(word).code, code, "{word}");
        }
        let unknown = "option parsing failed: Unknown option --x";
        assert!(stop("--x").text.starts_with(unknown));
        assert!(stop("lock --x job").text.starts_with(unknown));
        let bare = stop("lock job ls -l");
        assert!(bare.code == 1 && bare.text.contains("put '--' before the command"));
        assert_eq!(stop("/mnt").text, "too many arguments\n");
        assert_eq!(stop("help history"), stop("history --help"));
        assert_eq!(stop("help"), stop("--help"));
        assert!(stop("undo").text.contains("'pmxcfs history restore'"));
        assert!(stop("--version").text.starts_with("pmxcfs "));
    }
}
