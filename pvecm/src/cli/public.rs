//! The command tree as other programs see it. They match on [`Command`], so it gets no new variants. It has no
//! parser or dispatch: it is converted from and to [`Request`].

use clap::error::ErrorKind;
use clap::{ArgMatches, Args, Error, FromArgMatches, Parser, Subcommand};
use corosync_os::cli::with_both_spellings;

use super::args::{
    Doctor, Expected, JoinInfo, Metrics, Mtunnel, Nextid, Qdevice, Quorum, Serve, Show, Status,
    Token, WaitQuorum, Watch,
};
use super::tree::{Changes, LinkRequest, NodeRequest, QdeviceRequest, Request, With};
use crate::change::add::Add;
use crate::change::addnode::Addnode;
use crate::change::catch_up::CatchUp;
use crate::change::certs::Certs;
use crate::change::create::Create;
use crate::change::delnode::Delnode;
use crate::change::keygen::Keygen;
use crate::change::leave::Leave;
use crate::change::link::LinkChange;
use crate::change::node::NodeChange;
use crate::change::readd::Readd;
use crate::change::renumber::Renumber;
use crate::change::ssh_keys::SshKeys;
use crate::change::undo::Undo;
use crate::change::updatecerts::Updatecerts;

/// The error for a request that [`Command`] cannot express.
pub(super) const PROGRAM_ONLY: &str = "only the program pvecm runs this command\n";

/// End of the manual page; commands with other exit codes list them in their help.
const AFTER_HELP: &str = "\
Exit codes:
  0   done
  1   failed; changes were rolled back, or the message names what is left
  2   rejected, nothing was changed
  3   no quorum, nothing was changed
  64  invalid command line";

/// Create, join, change and repair clusters.
#[derive(Debug, Parser)]
#[command(
    name = "pvecm",
    version,
    after_long_help = AFTER_HELP,
    infer_subcommands = true,
    infer_long_args = true,
    disable_help_subcommand = true,
    max_term_width = 100,
    mut_subcommands = with_both_spellings
)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// A part of the command tree that can express everything that `Released` can.
trait Extends<Released> {
    /// Gives later options their defaults.
    fn widen(released: Released) -> Self;

    /// Drops later options; returns nothing for a later command or action.
    fn narrow(self) -> Option<Released>;

    /// Whether `narrow` would drop an option that is set.
    fn has_later_options(&self) -> bool {
        false
    }
}

/// Defines [`Command`], and pairs each variant with that of the same name in [`Request`].
macro_rules! released_commands {
    ($($name:ident($args:ty),)*) => {
        /// The commands; `pvecm help` describes them.
        ///
        /// The program has some more actions and options. [`parse`](super::parse) rejects both; the traits of
        /// `clap` reject those actions, and ignore those options.
        #[derive(Debug)]
        pub enum Command {
            $(
                #[doc = concat!("Takes the options in [`", stringify!($args), "`].")]
                $name($args),
            )*
        }

        impl Command {
            pub(super) fn to_request(&self) -> Request {
                match self {
                    $(Self::$name(args) => Request::$name(Extends::widen(args.clone())),)*
                }
            }
        }

        #[allow(unreachable_patterns, reason = "for commands that only the tree has")]
        impl Request {
            pub(super) fn into_command(self) -> Option<Command> {
                match self {
                    $(Self::$name(args) => args.narrow().map(Command::$name),)*
                    _ => None,
                }
            }

            pub(super) fn has_later_options(&self) -> bool {
                match self {
                    $(Self::$name(args) => Extends::<$args>::has_later_options(args),)*
                    _ => false,
                }
            }
        }
    };
}

released_commands! {
    Create(Create),
    Add(Add),
    Readd(Readd),
    Addnode(Addnode),
    Delnode(Delnode),
    Leave(Leave),
    Expected(Expected),
    Quorum(Quorum),
    Nodes(Show),
    Status(Status),
    Updatecerts(Updatecerts),
    Certs(Certs),
    Keygen(Keygen),
    Apiver(Show),
    Mtunnel(Mtunnel),
    Token(Token),
    JoinInfo(JoinInfo),
    Serve(Serve),
    Link(LinkChange),
    Node(NodeChange),
    Qdevice(Qdevice),
    Doctor(Doctor),
    Undo(Undo),
    Nextid(Nextid),
    WaitQuorum(WaitQuorum),
    SshKeys(SshKeys),
    Watch(Watch),
    Metrics(Metrics),
    Renumber(Renumber),
    CatchUp(CatchUp),
}

impl Subcommand for Command {
    fn augment_subcommands(command: clap::Command) -> clap::Command {
        Request::augment_subcommands(command)
    }

    fn augment_subcommands_for_update(command: clap::Command) -> clap::Command {
        Request::augment_subcommands_for_update(command)
    }

    fn has_subcommand(name: &str) -> bool {
        Request::has_subcommand(name)
    }
}

impl FromArgMatches for Command {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        released(Request::from_arg_matches(matches)?)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        let mut request = self.to_request();
        request.update_from_arg_matches(matches)?;
        *self = released(request)?;
        Ok(())
    }
}

fn released(request: Request) -> Result<Command, Error> {
    let command = request.into_command();
    command.ok_or_else(|| Error::raw(ErrorKind::InvalidSubcommand, PROGRAM_ONLY))
}

impl<Released> Extends<Released> for Released {
    fn widen(released: Released) -> Self {
        released
    }

    fn narrow(self) -> Option<Released> {
        Some(self)
    }
}

impl<Released: Args, Added: Args + Default + PartialEq> Extends<Released>
    for With<Released, Added>
{
    fn widen(args: Released) -> Self {
        let added = Added::default();
        Self { args, added }
    }

    fn narrow(self) -> Option<Released> {
        Some(self.args)
    }

    fn has_later_options(&self) -> bool {
        self.added != Added::default()
    }
}

impl Extends<LinkChange> for Changes<LinkRequest> {
    fn widen(LinkChange { action, dry_run }: LinkChange) -> Self {
        let action = LinkRequest::Released(action);
        Self { action, dry_run }
    }

    fn narrow(self) -> Option<LinkChange> {
        let dry_run = self.dry_run;
        let LinkRequest::Released(action) = self.action else {
            return None;
        };
        Some(LinkChange { action, dry_run })
    }
}

impl Extends<NodeChange> for Changes<NodeRequest> {
    fn widen(NodeChange { action, dry_run }: NodeChange) -> Self {
        let action = NodeRequest::Released(action);
        Self { action, dry_run }
    }

    fn narrow(self) -> Option<NodeChange> {
        let dry_run = self.dry_run;
        let NodeRequest::Released(action) = self.action else {
            return None;
        };
        Some(NodeChange { action, dry_run })
    }
}

impl Extends<Qdevice> for QdeviceRequest {
    fn widen(released: Qdevice) -> Self {
        Self::Released(released.action)
    }

    fn narrow(self) -> Option<Qdevice> {
        let Self::Released(action) = self else {
            return None;
        };
        Some(Qdevice { action })
    }
}
