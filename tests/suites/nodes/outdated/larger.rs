//! The waits that depend on what the messaging daemon shows, or that take more than two nodes.

use std::path::Path;
use std::time::Duration;

use tests::expect::await_view;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::Settings;
use tests::lab::daemon::{binary, needed_release};
use tests::lab::tenants::quick_device_section;
use tests::lab::wait::rest;
use tests::lab::{available, needs};
use tests::or_skip;

use super::voters::Voters;
use super::{assert_says, assert_waits, restart_as};
use crate::support::{stop, write};

/// Defines a test for each messaging daemon.
macro_rules! on_each {
    ($($(#[$attribute:meta])* $test:ident),+) => {$(
        mod $test {
            #[test]
            $(#[$attribute])*
            fn on_corosync() {
                super::$test("corosync");
            }

            #[test]
            $(#[$attribute])*
            fn on_corosync_lite() {
                super::$test("corosync-lite");
            }
        }
    )+};
}

on_each!(
    last_of_three_restarts_unless_its_vote_has_been_away,
    forced_quorum_works_with_last_man_standing,
    #[ignore = "the explorer has the same case"]
    half_of_four_continues_after_a_reboot,
    #[ignore = "takes half a minute"]
    frozen_node_waits_although_its_daemon_resumes_late
);

fn await_ring(cluster: &Cluster, id: usize, members: &[usize], is_quorate: bool) {
    await_view(SYNC_DEADLINE, cluster.lab.host(id), |view| {
        view.members == members && view.quorate == is_quorate
    });
}

/// Waits until these nodes have quorum without the others, and have each made a change.
fn await_working(cluster: &Cluster, ids: &[usize]) {
    for id in ids {
        await_ring(cluster, *id, ids, true);
        cluster.await_online(*id, ids.len()).unwrap();
        cluster.await_writable(*id, true).unwrap();
        write(cluster, *id, "f", "text");
    }
}

fn last_of_three_restarts_unless_its_vote_has_been_away(messaging: &str) {
    let (program, server) = (binary().unwrap(), 4);
    let lms = quick_device_section(server).replace("ffsplit", "lms");
    let lms = lms.replace("votes: 1", "votes: 2");
    let mut voters = or_skip!(Voters::start_many(3, messaging, &program, lms));
    write(&voters.cluster, 1, "priv/lock/.keep", "");
    voters.shut_down(3);
    await_working(&voters.cluster, &[1, 2]);
    voters.shut_down(2);
    let cluster = &mut voters.cluster;
    await_working(cluster, &[1]);
    restart_as(cluster, 1, &program);
    await_working(cluster, &[1]);
    // This kills it.
    cluster.pmxcfs[0] = None;
    cluster.start_pmxcfs(1, &[]).unwrap();
    await_working(cluster, &[1]);

    stop(cluster, 1);
    cluster.lab.isolate(server).unwrap();
    await_ring(cluster, 1, &[1], false);
    cluster.lab.heal().unwrap();
    await_ring(cluster, 1, &[1], true);
    cluster.start_pmxcfs(1, &[]).unwrap();
    assert_waits(cluster, 1, &["n2", "n3"]);
}

fn forced_quorum_works_with_last_man_standing(messaging: &str) {
    or_skip!(available(&needs::CLUSTER));
    let mut settings = Settings::new(4).with_messaging(messaging);
    settings.quorum.push("last_man_standing: 1".into());
    settings.quorum.push("last_man_standing_window: 500".into());
    let mut cluster = Cluster::with_settings(&settings).unwrap();
    write(&cluster, 1, "priv/lock/.keep", "");
    let await_expected = |cluster: &Cluster, votes| {
        await_view(SYNC_DEADLINE, cluster.lab.host(1), |it| {
            it.expected == votes
        });
    };
    (3..=4).for_each(|id| cluster.power_off(id));
    await_ring(&cluster, 1, &[1, 2], false);
    assert_says(&cluster, 1, "pvecm expected 2", 0, "");
    await_working(&cluster, &[1, 2]);
    (1..=2).for_each(|id| stop(&mut cluster, id));
    cluster.start_pmxcfs(1, &[]).unwrap();
    cluster.await_writable(1, true).unwrap();
    cluster.start_pmxcfs(2, &[]).unwrap();
    (3..=4).for_each(|id| cluster.start_node(id).unwrap());
    await_working(&cluster, &[1, 2, 3, 4]);

    // The same number again, but nobody has asked for it.
    for id in [4, 3] {
        cluster.power_off(id);
        await_expected(&cluster, id - 1);
    }
    stop(&mut cluster, 1);
    write(&cluster, 2, "f", "missed");
    stop(&mut cluster, 2);
    cluster.start_pmxcfs(1, &[]).unwrap();
    assert_waits(&cluster, 1, &["n2", "n3", "n4"]);
}

/// n1 and n2 work without n3 and n4. Then n2 reboots, and starts this program.
fn reboot_in_half_of_four(messaging: &str, next: &Path) -> Option<Voters> {
    let device = quick_device_section(5);
    let mut voters = Voters::start_many(4, messaging, &binary().unwrap(), device)?;
    write(&voters.cluster, 1, "priv/lock/.keep", "");
    voters.shut_down(4);
    await_working(&voters.cluster, &[1, 2, 3]);
    voters.shut_down(3);
    await_working(&voters.cluster, &[1, 2]);
    stop(&mut voters.cluster, 2);
    write(&voters.cluster, 1, "f", "alone");
    voters.stop_messaging(2);
    voters.crash(2);
    voters.cluster.await_writable(1, false).unwrap();
    next.clone_into(&mut voters.cluster.binaries[1]);
    voters.boot(2);
    Some(voters)
}

fn half_of_four_continues_after_a_reboot(messaging: &str) {
    let voters = or_skip!(reboot_in_half_of_four(messaging, &binary().unwrap()));
    await_working(&voters.cluster, &[1, 2]);
}

#[test]
#[ignore = "the recorded elections have the same case"]
fn half_of_four_waits_alike_next_to_the_last_release() {
    let release = or_skip!(needed_release());
    let mut voters = or_skip!(reboot_in_half_of_four("corosync-lite", &release));
    (1..=2).for_each(|id| assert_waits(&voters.cluster, id, &["n3", "n4"]));
    voters.boot(3);
    await_working(&voters.cluster, &[1, 2, 3]);
}

fn frozen_node_waits_although_its_daemon_resumes_late(messaging: &str) {
    let mut pair = or_skip!(Voters::start(messaging));
    write(&pair.cluster, 1, "priv/lock/.keep", "");
    pair.programs(2).iter().for_each(|it| it.freeze().unwrap());
    pair.await_alone(1);
    write(&pair.cluster, 1, "user.cfg", "new");
    pair.shut_down(1);
    let [messaging, device, pmxcfs] = pair.programs(2);
    [messaging, device].iter().for_each(|it| it.thaw().unwrap());
    pair.await_vote(2);
    // The lateness is what is tested.
    rest(Duration::from_secs(20));
    pmxcfs.thaw().unwrap();
    pair.cluster.await_writable(2, false).unwrap();
    assert_waits(&pair.cluster, 2, &["n1"]);
}
