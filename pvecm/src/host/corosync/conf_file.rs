//! Reads, locks and replaces a `corosync.conf` by its path, which is all that a rollback knows.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use corosync_client::config;
use corosync_client::host::any_node;
use corosync_os::file::{self, Durability};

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

/// Writes it as administrators are advised to: to a temporary file that is then renamed.
pub(crate) fn write(conf: &Path, text: &[u8]) -> CommandResult {
    check(conf, text)?;
    let fill = |file: &mut fs::File| file.write_all(text);
    file::replace(conf, &temporary(conf), 0o666, Durability::Cached, fill).map_err(|error| {
        let failure = files::failed("write", conf, &error);
        if error.kind() == std::io::ErrorKind::InvalidInput {
            return failure.context(refusal(conf, text));
        }
        failure
    })
}

/// Why the cluster file system has refused a configuration: it can only return an errno.
fn refusal(conf: &Path, text: &[u8]) -> String {
    let own = fs::read_link(conf.with_file_name("local")).unwrap_or_default();
    let own = own.file_name().unwrap_or_default().to_string_lossy();
    match pmxcfs_client::conf_check::check_here(text, fs::read(conf).ok().as_deref(), &own) {
        Err(reason) => reason.to_string(),
        Ok(()) => "the cluster file system refuses the new configuration; 'journalctl -u \
                   pve-cluster' says why"
            .to_owned(),
    }
}

/// Path of the temporary file.
pub(crate) fn temporary(conf: &Path) -> PathBuf {
    conf.with_extension("conf.new")
}
