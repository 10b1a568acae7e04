//! The kernel answers repeated calls on a real mount from its cache. Prints what they cost; run with
//! `--release -- --nocapture`. The benchmark `bench` measures all others.

use std::{fs, time::Duration};

use pmxcfs_client::clock;

use crate::common::Mounted;

const ROUNDS: u32 = 300;

/// Returns the time of the fastest call, which other programs on the machine did not delay.
fn measure(what: &str, mut call: impl FnMut()) -> Duration {
    let times = (0..ROUNDS).map(|_| {
        let start = clock::monotonic();
        call();
        start.elapsed()
    });
    let fastest = times.min().unwrap_or_default();
    eprintln!("{what}: {fastest:?}");
    fastest
}

#[test]
fn cached_reads_cost_no_round_trip() {
    let mounted = Mounted::new();
    mounted.sh("echo x > f");
    let path = mounted.path("f");
    let open = fs::File::open(&path).unwrap();
    measure("stat", || assert!(path.is_file()));
    let stat = measure("fstat, cached", || {
        assert!(open.metadata().unwrap().is_file());
    });
    let read = measure("open, read, close, cached", || {
        drop(fs::read(&path).unwrap());
    });
    // The kernel answers `fstat` alone, while the daemon is involved in the other call.
    assert!(stat * 2 < read, "{stat:?} {read:?}");
}
