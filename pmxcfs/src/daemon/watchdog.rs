//! Ends a daemon that has hung for so long that systemd restarts it.
//!
//! A daemon that was merely paused has changes in its queue, of which it may have the last copy. A C daemon would read
//! and store them when it resumes, however slow its disk is. systemd sends `SIGCONT` with its `SIGABRT`, so this one
//! does too, for up to [`LAST_STORE`], if it can run at all.

use std::{
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use pmxcfs_core::timing::{LAST_READ, LAST_STORE, WATCHDOG};

use crate::{clock, cluster::ClusterDb, dcdb::Backend as _};

/// Reads and stores the queue, unless the daemon is deadlocked. `extend` asks systemd for more time.
pub(super) fn save_queue(database: &Arc<ClusterDb>, extend: impl Fn(Duration)) {
    // Any lock may be held permanently, so this thread takes none.
    let (saver, (done, is_done)) = (Arc::clone(database), mpsc::channel::<()>());
    // Turns from before the signal do not count.
    database.has_run();
    drop(thread::Builder::new().spawn(move || {
        saver.catch_up();
        // While it is still a member, another one can take the tree in place of a disk that hangs.
        drop(saver.sync());
        saver.stop();
        drop(done);
    }));
    let end = clock::monotonic() + LAST_STORE;
    while is_done.recv_timeout(LAST_READ) == Err(RecvTimeoutError::Timeout)
        && database.has_run()
        && clock::monotonic() < end
    {
        extend(WATCHDOG);
    }
}
