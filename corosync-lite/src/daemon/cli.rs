//! The command line: Corosync's, with additions.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Parser, Subcommand};

/// Exit codes, numbered as in Corosync.
#[expect(missing_docs, reason = "the help explains them")]
pub mod code {
    pub const USAGE: u8 = 1;
    pub const NO_QUORUM: u8 = 2;
    pub(crate) const FORK: u8 = 4;
    pub(crate) const LOGGING: u8 = 7;
    pub(crate) const CONFIG: u8 = 8;
    pub(crate) const FATAL: u8 = 15;
    pub(crate) const STATE_DIR: u8 = 16;
    pub(crate) const LOCK: u8 = 17;
    pub(crate) const RUNNING: u8 = 18;
    pub(crate) const SERVICES: u8 = 20;
    pub(crate) const RING_ID: u8 = 21;
    pub(crate) const KILLED: u8 = 255;
}

const ABOUT: &str = "Group messaging, membership and quorum for clusters";

const LONG_ABOUT: &str = "\
Group messaging, membership and quorum for clusters.

The nodes of a cluster form a ring over one or more encrypted links. Messages to a group reach \
all its members in the same order, and every node knows which others it is connected to and \
whether they have quorum. The daemon speaks the protocols of Corosync 3 and is a drop-in \
replacement: configuration, network traffic and local services are the same, so libraries and \
tools (corosync-quorumtool, corosync-cfgtool, corosync-cmapctl) work unchanged, and both can be \
mixed in one cluster.

Without options it checks the configuration, moves to the background and serves.";

const AFTER_HELP: &str = "\
Signals:
  TERM, INT, QUIT  leave the ring cleanly and exit
  HUP              reopen log files after a rotation
  USR2             write the state of ring and links to the log

To apply a changed configuration, run 'corosync-lite reload': all nodes then read their files again.

Exit codes:
  0    clean exit; the configuration is valid (-t); the daemon is serving (without -f)
  1    invalid option; no response from the daemon (status, reload); rejected (reload)
  2    this node has no quorum (status)
  4    cannot start a background process
  7    invalid logging section
  8    the configuration is invalid or cannot be read
  15   cannot open sockets; cannot find this node without a name server
  16   the state directory cannot be used
  17   the lock file cannot be written
  18   a daemon is already running on this host
  20   cannot start a service, for example because of an invalid quorum section
  21   the ring ID cannot be stored
  255  killed by another node (corosync-cfgtool -k)

Files:
  /etc/corosync/corosync.conf  the configuration; see corosync.conf(5)
  /etc/corosync/uidgid.d       users and groups besides root that may use the local services
  /etc/corosync/authkey        cluster key, the same on all nodes
  /var/lib/corosync/ringid_N   number of the last ring of node N
  /var/lib/corosync/names      last known addresses of the node names, for starts without DNS
  /run/corosync.pid            process ID of the daemon, and its lock";

/// The options.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "corosync-lite",
    about = ABOUT,
    long_about = LONG_ABOUT,
    after_long_help = AFTER_HELP,
    disable_version_flag = true,
    disable_help_subcommand = true,
    args_conflicts_with_subcommands = true,
    mut_subcommands = corosync_os::cli::with_both_spellings
)]
pub struct Cli {
    /// Configuration file; the directory uidgid.d is expected next to it
    #[arg(
        short,
        long,
        value_name = "FILE",
        default_value = "/etc/corosync/corosync.conf"
    )]
    pub config: PathBuf,

    /// Stay in the foreground
    #[arg(short, long)]
    pub foreground: bool,

    /// Check the configuration and exit; unlike a start, this also rejects SCTP links, and encryption that the installed Corosync reads differently
    #[arg(short, long)]
    pub test: bool,

    /// Show the version and built-in features
    #[arg(short, long)]
    pub version: bool,

    /// PID file, also the lock that prevents a second daemon from starting
    #[arg(
        long,
        value_name = "FILE",
        default_value = "/run/corosync.pid",
        help_heading = "Paths"
    )]
    pub pid_file: PathBuf,

    /// Directory for the ring ID [default: system.state_dir of the configuration]
    #[arg(long, value_name = "DIR", help_heading = "Paths")]
    pub state_dir: Option<PathBuf>,

    /// Command to run instead of the daemon
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Commands to run instead of the daemon.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Show ring, members, links and quorum as the running daemon sees them
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Reload the configuration on all nodes
    Reload,
}

/// A result of parsing that ends the program.
#[derive(Debug, PartialEq, Eq)]
pub struct Stop {
    /// Exit code.
    pub code: u8,
    /// Text for standard output if the code is 0, otherwise for standard error.
    pub text: String,
}

/// Parses the command line.
///
/// # Errors
/// [`Stop`] for `--help`, `--version` and invalid arguments.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Cli, Stop> {
    let cli = Cli::try_parse_from(args).map_err(|error| Stop {
        code: match error.kind() {
            ErrorKind::DisplayHelp => 0,
            _ => code::USAGE,
        },
        text: error.to_string(),
    })?;
    if cli.version {
        return Err(Stop {
            code: 0,
            text: version(),
        });
    }
    Ok(cli)
}

fn version() -> String {
    format!(
        "corosync-lite {}, speaks the protocols of Corosync 3\n\
         Transports: knet udpu udp\n\
         Ciphers: aes128 aes192 aes256 aes-128-cbc aes-192-cbc aes-256-cbc\n\
         Hashes: md5 sha1 sha256 sha384 sha512\n",
        env!("CARGO_PKG_VERSION")
    )
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn args(list: &[&str]) -> Result<Cli, Stop> {
        let list = ["corosync-lite"].iter().chain(list);
        parse(list.map(Into::into))
    }

    #[test]
    fn options_of_corosync_are_accepted() {
        let cli = args(&["-f", "-c", "/x/corosync.conf"]).unwrap();
        assert!(cli.foreground && !cli.test && cli.command.is_none());
        assert_eq!(cli.config, Path::new("/x/corosync.conf"));
        let cli = args(&["-t"]).unwrap();
        assert!(cli.test);
        assert_eq!(cli.config, Path::new("/etc/corosync/corosync.conf"));
        assert_eq!(cli.pid_file, Path::new("/run/corosync.pid"));
        let stop = args(&["-v"]).unwrap_err();
        assert_eq!(stop.code, 0);
        assert!(stop.text.starts_with("corosync-lite "));
        let status = args(&["status", "--json"]).unwrap();
        assert!(matches!(
            status.command,
            Some(Command::Status { json: true })
        ));
    }

    #[test]
    fn json_has_two_spellings() {
        for (options, wanted) in [
            (&["--json"][..], true),
            (&["--output-format", "json"], true),
            (&["--output-format=text"], false),
            (&[], false),
        ] {
            let words = ["corosync-lite", "status"].iter().chain(options);
            let command = parse(words.map(OsString::from)).unwrap().command;
            assert!(matches!(command, Some(Command::Status { json }) if json == wanted));
        }
    }

    #[test]
    fn released_command_lines_are_still_accepted() {
        let lines = include_str!("../../../tests/vectors/released/commands.txt");
        let own = lines
            .lines()
            .filter_map(|line| line.strip_prefix("corosync-lite"));
        let refused = own.filter_map(|line| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let stop = args(&words).err().filter(|stop| stop.code != 0)?;
            Some(format!("corosync-lite{line}: {}", stop.text))
        });
        assert_eq!(refused.collect::<Vec<_>>(), Vec::<String>::new());
    }

    #[test]
    fn usage_errors_have_exit_code_one() {
        assert_eq!(args(&["-x"]).unwrap_err().code, 1);
        assert_eq!(args(&["what"]).unwrap_err().code, 1);
        assert_eq!(args(&["-t", "status"]).unwrap_err().code, 1);
        let help = args(&["--help"]).unwrap_err();
        assert_eq!(help.code, 0);
        assert!(help.text.contains("Exit codes:"));
    }
}
