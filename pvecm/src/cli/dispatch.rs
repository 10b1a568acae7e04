//! Calls the code of each command.

use super::args::{Link, LinkAction, Node, NodeAction, QdeviceAction};
use super::commands;
use super::tree::Command;
use crate::change;
use crate::error::CommandResult;
use crate::host::Host;

pub(super) fn run(command: Command) -> CommandResult {
    // Not called here: 'apiver' and 'keygen' also work on a host whose name is not valid for a node.
    let host = Host::this;
    match command {
        Command::Add(args) => change::add::run(&host()?, &args),
        Command::Status(args) => commands::status::run(&host()?, args),
        Command::Quorum(args) => commands::quorum::run(&host()?, &args),
        Command::Nodes(args) => commands::nodes::run(&host()?, args),
        Command::Expected(args) => commands::expected::run(&host()?, &args),
        Command::Doctor(args) => commands::doctor::run(&host()?, args),
        Command::Watch(args) => commands::watch::run(&host()?, &args),
        Command::Metrics(args) => commands::metrics::run(&host()?, args),
        Command::Renumber(args) => change::renumber::run(&host()?, &args),
        Command::CatchUp(args) if args.watch => commands::upkeep::keep_up(host()?),
        Command::CatchUp(args) => change::catch_up::run(&host()?, args),
        Command::Readd(args) => change::readd::run(&host()?, &args),
        Command::RotateKeys(args) => change::rotate_keys::run(&host()?, args),
        Command::Login(args) => commands::login::run(&host()?, args),
        Command::Plain(args) => change::plain::run(&host()?, args),
        Command::Certs(args) => change::certs::run(&host()?, &args),
        Command::Ca(action) => change::ca::run(&host()?, action),
        // A number is the same in both formats.
        Command::Apiver(_) => commands::apiver(),
        Command::Keygen(args) => change::keygen::run(&args),
        Command::Updatecerts(args) => change::updatecerts::run(&host()?, &args),
        Command::JoinInfo(args) => commands::join_info::run(&host()?, &args),
        Command::Serve(args) => commands::serve::run(&host()?, &args),
        Command::Token(args) => commands::token::run(&host()?, &args),
        Command::Mtunnel(args) => commands::mtunnel::run(&host()?, &args),
        Command::Nextid(args) => commands::nextid::run(&host()?, &args),
        Command::WaitQuorum(args) => commands::wait_quorum::run(&host()?, &args),
        Command::Create(args) => change::create::run(&host()?, &args),
        Command::Leave(args) => change::leave::run(&host()?, &args),
        Command::SshKeys(args) => change::ssh_keys::run(&host()?, args),
        Command::Undo(args) => change::undo::run(&host()?, args),
        Command::Qdevice(action) => match action {
            QdeviceAction::Setup(args) => change::qdevice::setup(&host()?, &args),
            QdeviceAction::Remove(args) => change::qdevice::remove(&host()?, args),
            QdeviceAction::Repair(args) => change::qdevice::repair(&host()?, args),
            QdeviceAction::Status(args) => commands::qdevice::run(&host()?, args),
            QdeviceAction::On(args) => args.run(&host()?),
        },
        Command::Link(Link { action, dry_run }) => match action {
            LinkAction::Change(change) => change::link::run(&host()?, &change, dry_run),
            LinkAction::List(args) => commands::links::run(&host()?, args.output_format),
        },
        Command::Node(Node { action, dry_run }) => match action {
            NodeAction::Change(change) => change::node::run(&host()?, &change, dry_run),
            NodeAction::Mark(args) => {
                change::mark::run(&host()?, &args.marked, &args.marks, dry_run)
            }
            NodeAction::Unmark(marked) => change::mark::run(&host()?, &marked, &[], dry_run),
        },
        Command::Addnode(args) => change::addnode::run(&host()?, &args),
        Command::Delnode(args) => change::delnode::run(&host()?, &args),
    }
}
