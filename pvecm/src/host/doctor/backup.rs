//! Checks the age of the last backup.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::Finding;
use super::facts::{Backup, Facts};

/// The timer runs daily, and may miss one day.
const AGE_MAX: Duration = Duration::from_secs(50 * 3600);

/// Finds the newest backup next to a database.
pub(super) fn newest(database: &Path) -> Option<Backup> {
    let since_1970 = |time: SystemTime| time.duration_since(UNIX_EPOCH).ok();
    let backups = pmxcfs::store::backups(database).ok()?;
    // The directories have what a repair has replaced.
    let files = backups.iter().filter_map(|path| fs::metadata(path).ok());
    let times = files.filter(|it| it.is_file() && it.len() > 0);
    let newest = times.filter_map(|it| since_1970(it.modified().ok()?)).max();
    newest.map(Backup::Made).or_else(|| {
        let created = fs::metadata(database).ok()?.created().ok()?;
        since_1970(created).map(Backup::NoneSince)
    })
}

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    const CHECK: &str = "backup";
    const DIRECTORY: &str = "/var/lib/pve-cluster/backup";
    let Some(backup @ (Backup::Made(time) | Backup::NoneSince(time))) = facts.backup else {
        return Vec::new();
    };
    let age = facts.now.saturating_sub(time);
    let what = match (backup, age.as_secs() / 3600) {
        (Backup::NoneSince(_), _) => "there is none yet".to_owned(),
        (_, 0) => "the last one is less than an hour old".to_owned(),
        (_, 1) => "the last one is an hour old".to_owned(),
        (_, hours @ ..48) => format!("the last one is {hours} hours old"),
        (_, hours) => format!("the last one is {} days old", hours / 24),
    };
    let remedy = "'pmxcfs backup --full' makes one, and 'systemctl enable --now \
                  pve-cluster-backup.timer' one each day; 'journalctl -u pve-cluster-backup' shows failures";
    vec![match age > AGE_MAX {
        true => Finding::warn(CHECK, DIRECTORY, what, remedy),
        false => Finding::ok(CHECK, DIRECTORY, what),
    }]
}
