//! The time, as a turn needs it.

use std::time::Duration;

use pmxcfs_client::clock;

pub(crate) trait Clock: Send + Sync {
    /// The time since the boot, by which `/proc` also shows when a process has started.
    fn now(&self) -> Duration;
    fn pause(&self, time: Duration);
}

pub(crate) struct BootClock;

impl Clock for BootClock {
    fn now(&self) -> Duration {
        clock::since_boot()
    }

    fn pause(&self, time: Duration) {
        clock::pause(time);
    }
}
