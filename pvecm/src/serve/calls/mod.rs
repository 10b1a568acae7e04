//! Implementation of the API calls. They access files and may wait for locks, so each runs on a
//! separate thread.

mod cluster;
mod config;
mod conflicts;
mod deploys;
mod files;
mod history;
mod members;
mod nodes;
mod options;
mod own;
mod tasks;

use std::fmt::Display;

use serde_json::{Value, json};

use super::Server;
use super::answer::{Answer, ApiError, data};
use super::auth::Caller;
use super::params::Params;
use super::routes::Call;
use crate::cluster::version::{OWN, PROGRAM};

/// Most bytes of a request that writes a file: JSON takes six for a control character.
pub(super) const FILE_BODY_MAX: usize = 6 * (files::SIZE_MAX + files::PATH_MAX) + 1024;

/// Names this thread until it is dropped. The history of `/etc/pve` has that name as the command of a
/// change.
struct ThreadName(Option<std::ffi::CString>);

impl ThreadName {
    fn set(name: &str) -> Self {
        let old = nix::sys::prctl::get_name().ok();
        let name = std::ffi::CString::new(name).unwrap_or_default();
        // The call works without a name, too.
        nix::sys::prctl::set_name(&name).unwrap_or_default();
        Self(old)
    }
}

impl Drop for ThreadName {
    fn drop(&mut self) {
        if let Some(old) = &self.0 {
            nix::sys::prctl::set_name(old).unwrap_or_default();
        }
    }
}

/// Runs a call.
///
/// # Errors
/// The error response for the caller.
pub(crate) fn run(
    server: &Server,
    caller: &Caller,
    call: Call,
    params: Params,
) -> Result<Answer, ApiError> {
    let host = &server.host;
    let _name = ThreadName::set(&caller.name());
    let answer = match call {
        // Handled by `login`, as it may be slow.
        Call::Login | Call::LoginPage => nothing(params)?,
        Call::Version => version(params)?,
        Call::ConfigIndex => config::index(params)?,
        Call::Create => config::create(server, caller, params)?,
        Call::ApiVersion => config::api_version(params)?,
        Call::Nodes => config::nodes(host, params)?,
        Call::Addnode => nodes::add(server, caller, params)?,
        Call::Delnode => nodes::remove(server, caller, params)?,
        Call::JoinInfo => config::join_info(host, params)?,
        Call::Join => config::join(server, caller, params)?,
        Call::Totem => config::totem(host, params)?,
        Call::Qdevice => config::qdevice(host, params)?,
        Call::Status => cluster::status(host, params)?,
        Call::Nextid => cluster::nextid(host, caller, params)?,
        Call::Options => options::show(host, params)?,
        Call::SetOptions => options::change(host, params)?,
        Call::TaskIndex => tasks::index(params)?,
        Call::TaskStatus => tasks::status(host, params)?,
        Call::TaskLog => return tasks::log(server, params),
        Call::Report => own::report(server, params, &["status"])?,
        Call::Doctor => own::report(server, params, &["doctor"])?,
        Call::Shares => own::shares(host, params)?,
        Call::Deploys => deploys::list(host, params)?,
        Call::UndoDeploy => deploys::undo(host, caller, params)?,
        Call::Token => own::token(server, params)?,
        Call::JoinWithToken => own::add(server, caller, params)?,
        Call::RemoveNode => own::delnode(server, caller, params)?,
        Call::Addresses => own::addresses(params)?,
        Call::SshKeys => own::ssh_keys(host, params)?,
        Call::ShowFile => files::show(host, params)?,
        Call::ChangeFile => files::change(host, caller, params)?,
        Call::CreateFile => files::create(host, caller, params)?,
        Call::RemoveFile => files::remove(host, caller, params)?,
        Call::RenameFile => files::rename(host, caller, params)?,
        Call::History => history::list(host, params)?,
        Call::Diff => history::diff(host, params)?,
        Call::PreviewRestore => history::preview_restore(host, params)?,
        Call::Restore => history::restore(host, caller, params)?,
        Call::PreviewUndelete => history::preview_undelete(host, caller, params)?,
        Call::Undelete => history::undelete(host, caller, params)?,
        Call::Conflicts => conflicts::list(host, params)?,
        Call::Conflict => conflicts::show(host, params)?,
        Call::Resolve => conflicts::resolve(host, caller, params)?,
        Call::Log => cluster::log(host, params)?,
        Call::MemberConf => members::conf(host, caller, params)?,
        Call::MemberQdevice => members::qdevice(host, caller, params)?,
        Call::MemberRotateKeys => members::rotate_keys(host, caller, params)?,
    };
    Ok(data(answer))
}

/// The version in the format of Proxmox VE; an additional field tells the two apart.
fn version(params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    let release = OWN.rsplit_once('.').map_or(OWN, |(release, _)| release);
    Ok(json!({"version": OWN, "release": release, "repoid": "", "program": PROGRAM}))
}

fn failed<E: Display>(status: u16) -> impl Fn(E) -> ApiError {
    move |error| ApiError::new(status, format!("{error:#}"))
}

fn nothing(params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    Ok(Value::Null)
}

/// An index of names.
fn index(names: &[&str]) -> Value {
    names.iter().map(|name| json!({"name": name})).collect()
}
