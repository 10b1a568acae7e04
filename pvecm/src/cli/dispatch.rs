//! Calls the code of each command.

use super::args::QdeviceAction;
use super::commands;
use super::tree::{Changes, LinkRequest, NodeRequest, QdeviceRequest, Request, With};
use crate::change;
use crate::change::link::LinkChange;
use crate::change::node::NodeChange;
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::terminal::output::Format;

pub(super) fn run(request: Request) -> CommandResult {
    // Not called here: 'apiver' and 'keygen' also work on a host whose name is not valid for a node.
    let host = Host::this;
    match request {
        Request::Add(args) => change::add::run(&host()?, &args),
        Request::Status(args) => commands::status::run(&host()?, args),
        Request::Quorum(args) => commands::quorum::run(&host()?, &args),
        Request::Nodes(args) => commands::nodes::run(&host()?, args),
        Request::Expected(args) => commands::expected::run(&host()?, &args),
        Request::Doctor(args) => commands::doctor::run(&host()?, args),
        Request::Watch(args) => commands::watch::run(&host()?, &args),
        Request::Metrics(With { args, added }) => match added.output_format {
            Format::Text => commands::metrics::run(&host()?, args),
            Format::Json => commands::metrics::as_json(&host()?),
        },
        Request::Renumber(args) => change::renumber::run(&host()?, &args),
        Request::CatchUp(args) if args.watch => commands::upkeep::keep_up(host()?),
        Request::CatchUp(args) => change::catch_up::run(&host()?, args),
        Request::Readd(args) => change::readd::run(&host()?, &args),
        Request::RotateKeys(args) => change::rotate_keys::run(&host()?, args),
        Request::Login(args) => commands::login::run(&host()?, args),
        Request::Plain(args) => change::plain::run(&host()?, args),
        Request::Certs(args) => change::certs::run(&host()?, &args),
        // A number is the same in both formats.
        Request::Apiver(_) => commands::apiver(),
        Request::Keygen(args) => change::keygen::run(&args),
        Request::Updatecerts(args) => change::updatecerts::run(&host()?, &args),
        Request::JoinInfo(args) => commands::join_info::run(&host()?, &args),
        Request::Serve(args) => commands::serve::run(&host()?, &args),
        Request::Token(args) => commands::token::run(&host()?, &args),
        Request::Mtunnel(args) => commands::mtunnel::run(&host()?, &args),
        Request::Nextid(args) => commands::nextid::run(&host()?, &args),
        Request::WaitQuorum(args) => commands::wait_quorum::run(&host()?, &args),
        Request::Create(args) => change::create::run(&host()?, &args),
        Request::Leave(args) => change::leave::run(&host()?, &args),
        Request::SshKeys(args) => change::ssh_keys::run(&host()?, args),
        Request::Undo(args) => change::undo::run(&host()?, args),
        Request::Qdevice(QdeviceRequest::On(args)) => args.run(&host()?),
        Request::Qdevice(QdeviceRequest::Released(action)) => match action {
            QdeviceAction::Setup(args) => change::qdevice::setup(&host()?, &args),
            QdeviceAction::Remove(args) => change::qdevice::remove(&host()?, args),
            QdeviceAction::Repair(args) => change::qdevice::repair(&host()?, args),
            QdeviceAction::Status(args) => commands::qdevice::run(&host()?, args),
        },
        Request::Link(Changes { action, dry_run }) => match action {
            LinkRequest::Released(action) => {
                change::link::run(&host()?, &LinkChange { action, dry_run })
            }
            LinkRequest::List(args) => commands::links::run(&host()?, args.output_format),
        },
        Request::Node(Changes { action, dry_run }) => match action {
            NodeRequest::Released(action) => {
                change::node::run(&host()?, &NodeChange { action, dry_run })
            }
            NodeRequest::Mark(args) => {
                change::mark::run(&host()?, &args.marked, &args.marks, dry_run)
            }
            NodeRequest::Unmark(marked) => change::mark::run(&host()?, &marked, &[], dry_run),
        },
        Request::Addnode(args) => change::addnode::run(&host()?, &args),
        Request::Delnode(args) => change::delnode::run(&host()?, &args),
    }
}
