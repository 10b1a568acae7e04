//! The tree and the history with which a cluster starts. Both are written directly, since saves would take too long.

use std::fmt;
use std::fs;
use std::path::Path;

use anyhow::Result;
use serde::Serialize;

use crate::database;
use crate::history::log::{self, Past};
use lab::{Host, Lab};

/// The size of each of the other files.
const FILE_KIB: u32 = 128;

/// How much a cluster has.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Size {
    /// Number of guests.
    pub guests: usize,
    /// Size of the files that are no guests.
    pub files_mib: u32,
    /// Size of the history's log.
    pub history_kib: u32,
}

impl Size {
    pub(super) const SMALL: Self = Self {
        guests: 8,
        files_mib: 0,
        history_kib: 128,
    };

    /// The daemon's option `history-size`, with which a large history is nearly full.
    pub(super) fn history_limit(self) -> u32 {
        const DEFAULT: u32 = 64;
        match self.history_kib >> 10 {
            0 => DEFAULT,
            size => log::limit_above(size),
        }
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (guests, files) = (self.guests, self.files_mib);
        let history = f64::from(self.history_kib) / 1024.0;
        write!(
            f,
            "{guests} guests, {files} MiB of other files and {history} MiB of history"
        )
    }
}

/// Gives the members the same database, and writes one with the same files but no cluster to `standalone`.
pub(super) fn tree(lab: &Lab, members: &[Host], size: Size, standalone: &Path) -> Result<()> {
    database::install(lab, size.guests)?;
    let (first, last_member) = (lab.host(1), members.len());
    let (files, half) = (size.files_mib * 1024 / FILE_KIB, FILE_KIB * 512);
    // The first node takes over the guests of the hosts that are no members.
    let changes = format!(
        "CREATE TEMP TABLE nodes AS SELECT node.inode AS node, dir.inode AS dir, substr(node.name, 2) + 0 AS id
             FROM tree node JOIN tree dir ON dir.parent = node.inode WHERE dir.name = 'qemu-server';
         UPDATE tree SET parent = (SELECT dir FROM nodes WHERE id = 1)
             WHERE parent IN (SELECT dir FROM nodes WHERE id > {last_member});
         DELETE FROM tree WHERE EXISTS (SELECT * FROM nodes WHERE id > {last_member} AND inode IN (node, dir));
         CREATE TEMP TABLE other AS SELECT max(inode) + 1 AS dir FROM tree;
         INSERT INTO tree SELECT dir, 0, dir, 1, 1, 4, 'other', NULL FROM other;
         INSERT INTO tree SELECT dir + value, dir, dir + value, 1, 1, 8, 'file-' || value,
             CAST(hex(randomblob({half})) AS BLOB) FROM other, generate_series(1, {files});
         {}",
        log::tree_changes()
    );
    let (script, database) = ("/run/changes.sql", "/var/lib/pve-cluster/config.db");
    fs::write(first.path(script), changes)?;
    first.sh_ok(&format!("sqlite3 -bail {database} <{script}"))?;
    for host in &members[1..] {
        fs::copy(first.database(), host.database())?;
    }
    fs::copy(first.database(), standalone)?;
    let no_cluster = "DELETE FROM tree WHERE name = 'corosync.conf'";
    first.sh_ok(&format!(
        "sqlite3 '{}' \"{no_cluster}\"",
        standalone.display()
    ))?;
    Ok(())
}

/// Puts a past before what the members have recorded. Their daemons must have run, and be stopped.
pub(super) fn history(members: &[Host], size: Size) -> Result<()> {
    let bytes = u64::from(size.history_kib) << 10;
    let past = Past::before(&members[0].path(log::DIRECTORY), bytes)?;
    let mut logs = members.iter().map(|host| host.path(log::DIRECTORY));
    logs.try_for_each(|dir| past.write(&dir))
}
