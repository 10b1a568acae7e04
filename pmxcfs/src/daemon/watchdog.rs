//! Ends a daemon that has hung for so long that systemd restarts it.
//!
//! A daemon that was merely paused has changes in its queue, of which it may have the last copy. A C daemon would read
//! them when it resumes. systemd sends `SIGCONT` with its `SIGABRT`, so this one reads them too, if it can run at all.

use std::{
    sync::{Arc, mpsc},
    thread,
};

use pmxcfs_core::timing::LAST_READ;

use crate::{cluster::ClusterDb, dcdb::Backend as _};

/// Reads and stores the queue, as far as that is possible in time.
pub(super) fn save_queue(database: &Arc<ClusterDb>) {
    for step in [ClusterDb::catch_up, ClusterDb::stop] {
        // Any lock may be held for good, so this thread takes none.
        let (database, (done, is_done)) = (Arc::clone(database), mpsc::channel::<()>());
        drop(thread::Builder::new().spawn(move || {
            step(&database);
            drop(done);
        }));
        is_done.recv_timeout(LAST_READ).ok();
    }
}
