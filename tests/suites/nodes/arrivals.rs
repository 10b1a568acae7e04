//! In a large cluster, a new daemon waits for the ones that are joining already, but not for long.

use std::time::Duration;

use anyhow::ensure;
use corosync_client::client::cpg;
use tests::expect::await_ok;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::{available, needs};
use tests::or_skip;

use crate::support::{has_everywhere, log, stop, write};

const QUEUE: &str = "pmxcfs_arrivals_v1";
const GIVES_UP: &str = "no longer waiting for quorum, or for other nodes";

/// Waits until the queue has so many members.
fn await_queued(cluster: &Cluster, count: usize) {
    await_ok(SYNC_DEADLINE, &format!("{count} in the queue"), || {
        let groups = cluster.lab.host(1).sh_ok("corosync-cpgtool -d ,")?;
        let queued = groups.lines().filter(|line| line.starts_with(QUEUE));
        ensure!(queued.count() == count, "{groups}");
        Ok(())
    });
}

#[test]
fn new_daemon_waits_until_the_one_before_it_is_done_or_takes_too_long() {
    or_skip!(available(&needs::CLUSTER));
    let mut cluster = Cluster::start(6).unwrap();
    for is_done in [true, false] {
        await_queued(&cluster, 0);
        stop(&mut cluster, 6);
        let join = || Ok(cpg::join(QUEUE.as_bytes(), Duration::from_secs(10))?);
        let mut earlier = Some(cluster.lab.host(1).inside(join).unwrap());
        await_queued(&cluster, 1);
        cluster.start_pmxcfs(6, &[]).unwrap();
        await_queued(&cluster, 2);
        let text = format!("{is_done}");
        write(&cluster, 1, "f", &text);
        cluster.await_online(1, 5).unwrap();
        earlier.take_if(|_| is_done);
        cluster.await_writable(6, true).unwrap();
        has_everywhere(&cluster, "f", &text);
        assert_eq!(log(&cluster, 6).contains(GIVES_UP), !is_done);
    }
}
