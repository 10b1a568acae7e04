//! What this machine allows. It is tried out, since root in a container may do little.

use std::fs::File;
use std::sync::LazyLock;
use std::{env, thread};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// Set by `tests/all.sh` if its longer trial of a test host has failed.
const NO_HOSTS: &str = "PMXCFS_TEST_NO_HOSTS";

/// Whether this process may create namespaces and mounts.
#[must_use]
pub fn is_privileged() -> bool {
    static ANSWER: LazyLock<bool> = LazyLock::new(|| {
        let trial = thread::spawn(|| {
            unshare(CloneFlags::CLONE_NEWNS)?;
            let none = None::<&str>;
            mount(none, "/", none, MsFlags::MS_PRIVATE, none)
        });
        matches!(trial.join(), Ok(Ok(())))
    });
    *ANSWER
}

/// Whether this process can create test hosts.
#[must_use]
pub fn allows_hosts() -> bool {
    is_privileged() && env::var_os(NO_HOSTS).is_none()
}

/// Whether this process can open `/dev/fuse`.
#[must_use]
pub fn has_fuse() -> bool {
    File::options().write(true).open("/dev/fuse").is_ok()
}
