//! The options that several subcommands have.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use clap::Args;
use pmxcfs_admin::Database;
use pmxcfs_store::backups::Need;

/// Option that selects a mount other than the usual one.
#[derive(Args, Clone, Debug)]
pub(super) struct Mountpoint {
    /// Where the tree is mounted
    #[arg(long, value_name = "DIR", default_value = "/etc/pve")]
    pub(super) mountpoint: PathBuf,
}

/// Option that selects a database other than the one of this node.
#[derive(Args, Clone, Debug)]
pub(super) struct Named {
    /// Database file or its directory. Commands that only read it also take a backup, or - for standard
    /// input [default: /var/lib/pve-cluster/config.db]
    #[arg(long, value_name = "FILE")]
    database: Option<PathBuf>,
}

impl Named {
    /// The selected database.
    pub(super) fn path(&self) -> Option<&Path> {
        self.database.as_deref()
    }
}

/// Like [`Named`], but the database can also be given as an argument.
#[derive(Args, Clone, Debug)]
pub(super) struct Target {
    /// Database file or its directory. 'check' also takes a backup, or - for standard input [default:
    /// /var/lib/pve-cluster/config.db]
    #[arg(conflicts_with = "database")]
    file: Option<PathBuf>,
    #[command(flatten)]
    named: Named,
}

impl Target {
    /// The selected database.
    pub(super) fn path(&self) -> Option<&Path> {
        self.file.as_deref().or(self.named.path())
    }
}

/// Option that chooses among the backups in an archive.
#[derive(Args, Clone, Debug)]
pub(super) struct Place {
    /// Take this database, directory or inner archive of an archive; '.' is its top directory
    #[arg(long, value_name = "PLACE")]
    pub(super) from: Option<OsString>,
}

impl Place {
    /// The backup at this place in `file`, of which a command needs that much.
    pub(super) fn of(&self, file: Option<&Path>, need: Need) -> Database {
        Database::backup(file, self.from.as_deref(), need)
    }
}

/// Option that lets a restore delete what an archive may merely have left out.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct AllowLoss {
    /// Accept an archive that has none of the current keys, VMs or containers
    #[arg(long)]
    pub(super) allow_loss: bool,
}

/// Option that lets old content bring retired keys back.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct RetiredKeys {
    /// Also bring back keys and join tokens that were replaced or revoked
    #[arg(long)]
    pub(super) with_retired_keys: bool,
}
