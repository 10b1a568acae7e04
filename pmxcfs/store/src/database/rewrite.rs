//! Replaces the files of a database after a failed sync.
//!
//! The old files are not read, since the kernel may have dropped pages that it could not write. Nor are they
//! overwritten: ext4 does not record that such a page has reached the disk after all. A checkpoint would do
//! both, so they stay as they are, with all that was synced before, until the new ones are on the disk.
//!
//! A sync of the log, of the database or of their directory can fail, also within a commit or a checkpoint. The daemon
//! then takes these steps:
//!
//! 1. It creates `.config.db-unsynced`, so that the next daemon knows too. Syncs fail, and no checkpoint runs.
//! 2. It writes its tree and ledger from memory to a new file, syncs that, and puts it in place as `config.db-next`.
//!    This needs space for a second copy of the database. Tables and indexes that other programs have added are not
//!    copied.
//! 3. It removes `.config.db-unsynced`, and continues with a new log.
//!
//! The daemon tries step 2 every 4 s, when it starts or stops, and before each transaction. Transactions fail until it
//! has succeeded. A power cut before then leaves the old files, with all that was synced before the failure. A daemon
//! that starts before the rewrite has only the kernel's cache to read from, so it lacks those unsynced changes that the
//! kernel has dropped.

use std::{sync::Arc, time::Duration};

use rusqlite::{Connection, config::DbConfig};

use super::{
    Options, Store, StoreError, configure, connect, data_version,
    files::remove,
    install,
    log::{Log, mark_of},
    record::Recorder,
    warn_on_error,
};

impl Store {
    /// If a sync has failed, writes all that was committed to a new database, and continues with that.
    ///
    /// # Errors
    /// If the disk still fails. The store must then write nothing else.
    pub(super) fn recover(&mut self) -> Result<(), StoreError> {
        if !self.syncer.log().has_failed() {
            return Ok(());
        }
        self.continue_on(|store| install::overwrite(&store.path, &store.contents))?;
        tracing::info!("the database was rewritten, and is on the disk again");
        Ok(())
    }

    /// Has `replace` put a database with the same rows in place, and connects to that.
    pub(super) fn continue_on(
        &mut self,
        replace: impl FnOnce(&Self) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        keep_log_on_close(&self.conn);
        let path = &self.path;
        let error = || StoreError::sqlite("open", path);
        let setting = |name| self.conn.pragma_query_value(None, name, |row| row.get(0));
        let timeout: u32 = setting("busy_timeout").map_err(error())?;
        let log_pages: u32 = setting("wal_autocheckpoint").map_err(error())?;

        replace(self)?;
        let options = Options {
            busy_timeout: Duration::from_millis(timeout.into()),
            host_conf: None,
        };
        let conn = connect(path, &options).map_err(error())?;
        configure(&conn, path, false)?;
        if log_pages == 0 {
            conn.pragma_update(None, "wal_autocheckpoint", 0)
                .map_err(error())?;
        }
        let new_log = data_version(&conn);
        remove(&mark_of(path))?;
        let log = Log::open(path, Arc::clone(&self.syncer.unsynced))?;

        self.new_log = new_log.filter(|_| log.file.metadata().is_ok_and(|it| it.len() == 0));
        (self.conn, self.recorder) = (conn, None);
        let recorder = Recorder::begin(path, &log.file, self.contents.root.version);
        self.recorder = warn_on_error(path, recorder);
        self.syncer.set_log(log);
        Ok(())
    }

    /// Like [`Store::recover`], where no caller waits for the result. Returns whether it succeeded.
    pub(super) fn try_to_recover(&mut self) -> bool {
        let report = |error: &StoreError| {
            tracing::debug!("cannot rewrite the database yet: {}", error.chain());
        };
        self.recover().inspect_err(report).is_ok()
    }
}

/// Keeps a connection from running a checkpoint when it is closed.
pub(super) fn keep_log_on_close(conn: &Connection) {
    if let Err(error) = conn.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true) {
        tracing::debug!("the log may be moved when the database is closed: {error}");
    }
}
