//! Resource limits of the process.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Number of descriptors to allow: each client needs one.
const DESCRIPTORS: u64 = 65_536;

/// Raises the descriptor limit as far as the system allows and is useful.
pub fn raise_descriptor_limit() {
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let wanted = DESCRIPTORS.max(soft);
        // Root may raise both limits; others are bound by the hard limit.
        if setrlimit(Resource::RLIMIT_NOFILE, wanted, wanted.max(hard)).is_err() {
            setrlimit(Resource::RLIMIT_NOFILE, hard, hard).ok();
        }
    }
}
