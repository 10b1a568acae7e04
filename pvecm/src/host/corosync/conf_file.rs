//! Reads, locks and replaces a `corosync.conf` by its path, which is all that a rollback knows.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use corosync_client::config;
use corosync_client::host::any_node;
use corosync_os::file::{self, Durability};
use pmxcfs_client::conf_check::with_reason;
use pmxcfs_core::memdb::LOCK_LIFETIME_SECS;

use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult};
use crate::host::files;
use crate::host::lock::LockGuard;

/// Name of its cluster-wide lock.
const LOCK: &str = "file-corosync_conf";

/// Reads a configuration; returns nothing if the file does not exist.
pub(crate) fn read(path: &Path) -> CommandResult<Option<ClusterConf>> {
    let conf = files::read(path)?.map(|text| ClusterConf::parse(&text));
    let invalid =
        |error| CommandError::refused(format!("cannot use '{}': {error}", path.display()));
    conf.transpose().map_err(invalid)
}

/// The lock `number` of a killed command of this node, if it still exists.
pub(crate) fn inherited(conf: &Path, number: u64) -> CommandResult<Option<LockGuard>> {
    LockGuard::inherit(&locks(conf), LOCK, number)
}

/// Takes the lock for the configuration at `conf`.
pub(crate) fn take(conf: &Path) -> CommandResult<LockGuard> {
    LockGuard::take(&locks(conf), LOCK)
}

/// Whether a command on some node has that lock. One that a killed command has left counts until it could be taken.
pub(crate) fn is_locked(conf: &Path) -> bool {
    let renewed = fs::metadata(locks(conf).join(LOCK)).and_then(|it| it.modified());
    renewed.is_ok_and(|time| {
        let age = time.elapsed().unwrap_or_else(|ahead| ahead.duration());
        age.as_secs() <= LOCK_LIFETIME_SECS
    })
}

fn locks(conf: &Path) -> PathBuf {
    conf.with_file_name("priv").join("lock")
}

/// Checks whether Corosync would apply `text` in place of the configuration at `conf`.
pub(crate) fn check(conf: &Path, text: &[u8]) -> CommandResult {
    let old = files::read(conf)?;
    config::check_change(text, old.as_deref(), any_node).map_err(|error| {
        let advice = error.advice().map(|advice| format!("; {advice}"));
        CommandError::refused(format!(
            "cannot write '{}': {error}{}",
            conf.display(),
            advice.unwrap_or_default()
        ))
    })
}

/// Writes it to a temporary file that is then renamed.
pub(crate) fn write(conf: &Path, text: &[u8]) -> CommandResult {
    check(conf, text)?;
    let fill = |file: &mut fs::File| file.write_all(text);
    let save = || file::replace(conf, &temporary(conf), 0o666, Durability::Cached, fill);
    with_reason(file::directory_of(conf), save)
        .map_err(|error| files::failed("write", conf, &error))
}

/// Path of the temporary file. It is not `corosync.conf.new`, which an administrator may be editing.
pub(crate) fn temporary(conf: &Path) -> PathBuf {
    conf.with_extension("conf.tmp.0")
}
