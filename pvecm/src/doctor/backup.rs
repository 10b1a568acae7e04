//! Checks the age of the last backup.

use std::path::Path;
use std::time::Duration;

use corosync_os::file::directory_of;

use super::facts::{Backup, Facts};
use super::{Check, Finding};
use crate::host::database;

/// The timer runs daily, and may miss one day.
const AGE_MAX: Duration = Duration::from_secs(50 * 3600);

/// Finds the newest backup of a database.
pub(super) fn newest(database: &Path) -> Option<Backup> {
    let made = database::last_backup(database)
        .map(|(time, path)| Backup::Made(time, directory_of(&path).display().to_string()));
    made.or_else(|| database::created(database).map(Backup::NoneSince))
}

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let (time, directory) = match &facts.backup {
        Some(Backup::Made(time, directory)) => (time, directory.as_str()),
        Some(Backup::NoneSince(time)) => (time, "/var/lib/pve-cluster/backup"),
        None => return Vec::new(),
    };
    let (check, age) = (
        Check::new("backup", directory),
        facts.now.saturating_sub(*time),
    );
    let what = match (&facts.backup, age.as_secs() / 3600) {
        (Some(Backup::NoneSince(_)), _) => "there is no backup yet".to_owned(),
        (_, 0) => "the last backup is less than an hour old".to_owned(),
        (_, 1) => "the last backup is an hour old".to_owned(),
        (_, hours @ ..48) => format!("the last backup is {hours} hours old"),
        (_, hours) => format!("the last backup is {} days old", hours / 24),
    };
    let remedy = "run 'pmxcfs backup --full' for a backup now, and 'systemctl enable --now \
                  pve-cluster-backup.timer' for daily ones; 'journalctl -u pve-cluster-backup' \
                  shows why a backup has failed";
    vec![match age > AGE_MAX {
        true => check.warn(what, remedy),
        false => check.ok(what),
    }]
}
