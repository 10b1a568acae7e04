//! A node that may have missed changes accepts no new ones, and one that has worked last loses nothing by that.

mod larger;
mod voters;

use std::fs;
use std::path::Path;

use anyhow::ensure;
use nix::errno::Errno;
use serde_json::{Value, json};
use tests::expect::{assert_contains, await_log, await_ok, await_view};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::conflicts::STATE;
use tests::lab::daemon::{binary, built, needed_peer, needed_release};
use tests::lab::pve2::Service;
use tests::threads::in_background;
use tests::{files, or_skip};

use self::voters::{SERVER, Voters};
use crate::support::{NODES, json, settle, sh, stop, three_nodes, write};
use crate::upgrade::keeps_write_bits;

const LOCK: &str = "priv/lock/job";
const COMMAND: &str = "'pmxcfs stop-waiting'";

/// Runs a command line of one of our programs. Returns its exit code and all output.
fn run(cluster: &Cluster, id: usize, line: &str) -> (i32, String) {
    let (name, args) = line.split_once(' ').unwrap();
    let program = built(name, &format!("{}_BIN", name.to_uppercase())).unwrap();
    let script = format!("'{}' {args}", program.display());
    let output = cluster.lab.host(id).sh(&script).unwrap();
    (output.status.code().unwrap(), output.text())
}

#[track_caller]
fn assert_says(cluster: &Cluster, id: usize, line: &str, code: i32, part: &str) {
    let (found, text) = run(cluster, id, line);
    assert!(
        found == code && text.contains(part),
        "{line}: {found}: {text}"
    );
}

fn status(cluster: &Cluster, id: usize) -> Value {
    let pvecm = built("pvecm", "PVECM_BIN").unwrap();
    let script = format!("'{}' status --output-format json", pvecm.display());
    serde_json::from_str(&cluster.lab.host(id).sh(&script).unwrap().stdout).unwrap()
}

fn take_lock(cluster: &Cluster, id: usize) -> std::io::Result<()> {
    files::unshared(|| fs::create_dir(cluster.path(id, LOCK)))
}

fn is_writable(cluster: &Cluster, id: usize) -> bool {
    let link = fs::symlink_metadata(cluster.path(id, "local")).unwrap();
    !link.permissions().readonly()
}

fn restart_as(cluster: &mut Cluster, id: usize, program: &Path) {
    stop(cluster, id);
    // The report of the last daemon would pass for that of the next.
    drop(fs::remove_file(cluster.lab.host(id).path(STATE)));
    program.clone_into(&mut cluster.binaries[id - 1]);
    cluster.start_pmxcfs(id, &[]).unwrap();
}

/// Waits until a node says that it waits for these, and checks that no program can take it for quorate.
fn assert_waits(cluster: &Cluster, id: usize, names: &[&str]) {
    await_ok(SYNC_DEADLINE, "the wait", || {
        assert!(!is_writable(cluster, id), "n{id} is writable");
        let report = json(cluster, id, STATE)?;
        ensure!(report["waits_for"] == json!(names), "{report}");
        Ok(())
    });
    let served = Service::on(cluster.lab.host(id)).unwrap().members();
    let served: Value = serde_json::from_str(&served.unwrap()).unwrap();
    for members in [served, json(cluster, id, "/etc/pve/.members").unwrap()] {
        assert_eq!(members["cluster"]["quorate"], 0, "{members}");
    }
    assert_eq!(files::errno(take_lock(cluster, id)), Errno::EACCES);
    let message = format!(
        "is read-only until it has synchronized with {};",
        names.join(", ")
    );
    await_log(SYNC_DEADLINE, cluster.pmxcfs(id).unwrap(), &message);
    for part in [&message, COMMAND, "\nQuorate:          No\n"] {
        assert_says(cluster, id, "pvecm status", 2, part);
    }
}

/// n1 works without n2 and goes off, and n2 gets the vote. `leave` takes n2 away, and `come` brings it back.
fn outdate_n2(pair: &mut Voters, leave: fn(&mut Voters), come: fn(&mut Voters)) {
    write(&pair.cluster, 1, "priv/lock/.keep", "");
    write(&pair.cluster, 1, "user.cfg", "old");
    leave(pair);
    pair.await_alone(1);
    write(&pair.cluster, 1, "user.cfg", "new");
    take_lock(&pair.cluster, 1).unwrap();
    pair.shut_down(1);
    come(pair);
    pair.await_vote(2);
}

fn assert_n2_catches_up(pair: &mut Voters) {
    pair.boot(1);
    pair.await_all();
    assert_eq!(fs::read(pair.cluster.path(2, "user.cfg")).unwrap(), b"new");
}

/// Defines a test for each messaging daemon.
macro_rules! on_both {
    ($($test:ident),+) => {$(
        mod $test {
            #[test]
            fn on_corosync() {
                super::$test(tests::or_skip!(super::Voters::start("corosync")));
            }

            #[test]
            fn on_corosync_lite() {
                super::$test(tests::or_skip!(super::Voters::start("corosync-lite")));
            }
        }
    )+};
}

on_both!(
    node_that_was_shut_down_waits_until_the_other_returns,
    node_that_has_crashed_waits_until_the_admin_decides,
    node_that_has_lost_its_cable_waits,
    node_that_was_frozen_waits,
    survivor_begins_again_after_any_break,
    no_single_failure_costs_write_bits
);

fn node_that_was_shut_down_waits_until_the_other_returns(mut pair: Voters) {
    outdate_n2(&mut pair, |it| it.shut_down(2), |it| it.boot(2));
    assert_waits(&pair.cluster, 2, &["n1"]);
    assert_says(&pair.cluster, 2, "pvecm expected 1", 2, COMMAND);
    assert_n2_catches_up(&mut pair);
}

fn node_that_has_crashed_waits_until_the_admin_decides(mut pair: Voters) {
    outdate_n2(&mut pair, |it| it.crash(2), |it| it.boot(2));
    assert_waits(&pair.cluster, 2, &["n1"]);
    let unprivileged = "setpriv --reuid nobody --regid www-data --clear-groups";
    let script = format!(
        "{unprivileged} '{}' stop-waiting",
        binary().unwrap().display()
    );
    let refusal = pair.cluster.lab.host(2).sh(&script).unwrap().text();
    assert_contains(&refusal, "only root can end the wait");
    let (cluster, said) = (&mut pair.cluster, "without the changes that n1 may have");
    assert_says(cluster, 2, "pmxcfs stop-waiting", 0, said);
    write(cluster, 2, "own", "n2");
    // The decision lasts.
    restart_as(cluster, 2, &binary().unwrap());
    pair.await_alone(2);
    pair.boot(1);
    pair.await_all();
    await_ok(SYNC_DEADLINE, "the changes of both", || {
        let read = |id, path| fs::read(pair.cluster.path(id, path));
        ensure!(read(1, "own")? == b"n2" && read(2, "user.cfg")? == b"new");
        Ok(())
    });
}

fn node_that_has_lost_its_cable_waits(mut pair: Voters) {
    let cut = |it: &mut Voters| {
        it.cluster.lab.isolate(2).unwrap();
        it.cluster.await_writable(2, false).unwrap();
    };
    outdate_n2(&mut pair, cut, |it| it.cluster.lab.heal().unwrap());
    assert_waits(&pair.cluster, 2, &["n1"]);
    restart_as(&mut pair.cluster, 2, &binary().unwrap());
    assert_waits(&pair.cluster, 2, &["n1"]);
    assert_n2_catches_up(&mut pair);
}

/// Its messaging daemon can get the vote without having reported a loss of quorum.
fn node_that_was_frozen_waits(mut pair: Voters) {
    let thaw = |it: &mut Voters| {
        it.programs(2).iter().for_each(|it| it.thaw().unwrap());
        // It has its write bits until it has noticed that it is alone, but grants nothing.
        take_lock(&it.cluster, 2).unwrap_err();
        it.cluster.await_writable(2, false).unwrap();
    };
    let freeze = |it: &mut Voters| it.programs(2).iter().for_each(|it| it.freeze().unwrap());
    outdate_n2(&mut pair, freeze, thaw);
    assert_waits(&pair.cluster, 2, &["n1"]);
    assert_n2_catches_up(&mut pair);
}

/// It makes no change in between, which could stand in for its record.
fn survivor_begins_again_after_any_break(mut pair: Voters) {
    pair.crash(2);
    pair.await_alone(1);
    restart_as(&mut pair.cluster, 1, &binary().unwrap());
    pair.await_alone(1);

    pair.cluster.lab.isolate(SERVER).unwrap();
    pair.cluster.await_writable(1, false).unwrap();
    pair.cluster.lab.heal().unwrap();
    pair.await_alone(1);

    pair.stop_messaging(1);
    pair.cluster.await_writable(1, false).unwrap();
    pair.boot(1);
    pair.await_alone(1);

    for end in [Voters::shut_down, Voters::crash] {
        end(&mut pair, 1);
        pair.boot(1);
        pair.await_alone(1);
    }
    write(&pair.cluster, 1, "f", "text");
}

/// Checks that these nodes keep their write bits during `fault`, and make a change afterwards.
fn keep_writing(pair: &mut Voters, ids: &[usize], fault: impl FnOnce(&mut Voters)) {
    let links = Vec::from_iter(ids.iter().map(|id| pair.cluster.path(*id, "local")));
    let watch = |link: &std::path::PathBuf, end: &_| keeps_write_bits(link, end);
    let ((), watched) = in_background(&links, watch, || {
        fault(pair);
        ids.iter()
            .for_each(|id| write(&pair.cluster, *id, "f", "text"));
    });
    for (id, result) in ids.iter().zip(watched) {
        let log = pair.cluster.pmxcfs(*id).unwrap().log_tail();
        assert!(result.is_ok(), "n{id}: {result:?}\n{log}");
    }
}

fn no_single_failure_costs_write_bits(mut pair: Voters) {
    let await_no_vote = |it: &Voters, id| {
        await_view(SYNC_DEADLINE, it.cluster.lab.host(id), |view| {
            view.total == 2
        });
    };
    keep_writing(&mut pair, &[1, 2], |it| {
        // This link also leads to the server.
        it.cluster.lab.set_cable(2, 0, false).unwrap();
        await_no_vote(it, 2);
        it.cluster.lab.set_cable(2, 0, true).unwrap();
        it.await_all();
        it.cluster.lab.isolate(SERVER).unwrap();
        [1, 2].into_iter().for_each(|id| await_no_vote(it, id));
        it.cluster.lab.heal().unwrap();
        it.await_all();
    });
    for (lost, other) in [(1, 2), (2, 1)] {
        keep_writing(&mut pair, &[other], |it| {
            it.crash(lost);
            it.await_alone(other);
            write(&it.cluster, other, "f", "alone");
            it.boot(lost);
            it.await_all();
        });
    }
}

#[test]
fn survivor_is_upgraded_from_the_last_release() {
    let release = or_skip!(needed_release());
    let mut pair = or_skip!(Voters::start_with("corosync-lite", &release));
    pair.crash(2);
    pair.await_alone(1);
    restart_as(&mut pair.cluster, 1, &binary().unwrap());
    pair.await_alone(1);
    // The record is still of use after a downgrade, and after the next upgrade.
    for program in [&release, &binary().unwrap()] {
        restart_as(&mut pair.cluster, 1, program);
        pair.await_alone(1);
    }
    pair.boot(2);
    pair.await_all();
}

/// The line with which the package prepares its restart.
fn hand_over(cluster: &Cluster, id: usize) {
    let script = include_str!("../../../../systemd/packages/pmxcfs-pve/postinst");
    let line = script.lines().find(|line| line.contains("last-members"));
    let line = line.unwrap().trim();
    assert_contains(include_str!("../../../../systemd/install.sh"), line);
    cluster.lab.host(id).run(line);
}

#[test]
fn survivor_is_switched_from_a_legacy_daemon_and_the_other_node_gains_nothing() {
    let legacy = or_skip!(needed_peer());
    let mut pair = or_skip!(Voters::start_with("corosync", &legacy));
    write(&pair.cluster, 1, "priv/lock/.keep", "");
    pair.cluster.lab.isolate(2).unwrap();
    pair.await_alone(1);
    pair.cluster.await_writable(2, false).unwrap();
    write(&pair.cluster, 1, "f", "alone");
    for id in [1, 2] {
        hand_over(&pair.cluster, id);
        restart_as(&mut pair.cluster, id, &binary().unwrap());
    }
    pair.await_alone(1);
    restart_as(&mut pair.cluster, 1, &binary().unwrap());
    pair.await_alone(1);
    pair.shut_down(1);
    pair.cluster.lab.heal().unwrap();
    assert_waits(&pair.cluster, 2, &["n1"]);
}

#[test]
fn restored_backup_of_the_survivor_waits() {
    let mut pair = or_skip!(Voters::start("corosync-lite"));
    write(&pair.cluster, 1, "priv/lock/.keep", "");
    pair.crash(2);
    pair.await_alone(1);
    write(&pair.cluster, 1, "f", "alone");
    sh(&pair.cluster, 1, "pmxcfs backup /root/pve.db");
    stop(&mut pair.cluster, 1);
    sh(&pair.cluster, 1, "pmxcfs restore /root/pve.db");
    pair.cluster.start_pmxcfs(1, &[]).unwrap();
    assert_waits(&pair.cluster, 1, &["n2"]);
}

#[test]
fn cluster_that_prefers_availability_does_not_wait() {
    let mut pair = or_skip!(Voters::start("corosync-lite"));
    write(&pair.cluster, 1, "priv/prefer-availability", "");
    outdate_n2(&mut pair, |it| it.shut_down(2), |it| it.boot(2));
    pair.await_alone(2);
    assert_eq!(fs::read(pair.cluster.path(2, "user.cfg")).unwrap(), b"old");
}

/// Three nodes with all daemons stopped, n3's first.
fn stopped_in_turn() -> Option<Cluster> {
    let mut cluster = three_nodes()?;
    write(&cluster, 1, "priv/lock/.keep", "");
    stop(&mut cluster, 3);
    write(&cluster, 1, "user.cfg", "new");
    NODES.into_iter().for_each(|id| stop(&mut cluster, id));
    Some(cluster)
}

#[test]
fn first_daemon_of_three_waits_and_all_commands_say_why() {
    let mut cluster = or_skip!(stopped_in_turn());
    cluster.start_pmxcfs(3, &[]).unwrap();
    assert_waits(&cluster, 3, &["n1", "n2"]);
    for (line, code) in [
        ("pvecm expected 3", 2),
        ("pvecm quorum --force-local --yes", 2),
        ("pvecm wait-quorum --timeout 0", 3),
    ] {
        assert_says(&cluster, 3, line, code, COMMAND);
    }
    let (_, findings) = run(&cluster, 3, "pvecm doctor");
    assert_contains(&findings, COMMAND);
    assert!(!findings.contains("full disk"), "{findings}");
    let status = status(&cluster, 3);
    assert_eq!(status["replication"]["waits_for"], json!(["n1", "n2"]));
    let health = &status["health"];
    assert_eq!(health["nodes"][2]["waits_for"], json!(["n1", "n2"]));
    assert_eq!(
        health["sentence"],
        "n3 is read-only until it has synchronized with n1, n2"
    );
    // The page shows these parts.
    let advice = health["problems"][0]["advice"].as_array().unwrap();
    assert!(advice.contains(&json!({"command": "pmxcfs stop-waiting"})));

    cluster.start_pmxcfs(1, &[]).unwrap();
    cluster.await_writable(3, true).unwrap();
    assert_eq!(fs::read(cluster.path(3, "user.cfg")).unwrap(), b"new");
}

#[test]
fn command_works_before_the_wait_has_begun_and_explains_all_other_cases() {
    const LINE: &str = "pmxcfs stop-waiting";
    let mut cluster = or_skip!(stopped_in_turn());
    assert_says(&cluster, 3, LINE, 255, "run 'systemctl start pve-cluster'");
    cluster.start_pmxcfs(3, &[]).unwrap();
    assert_says(&cluster, 3, LINE, 0, "without the changes that n1, n2 may");
    assert!(is_writable(&cluster, 3));
    for id in [1, 2] {
        cluster.start_pmxcfs(id, &[]).unwrap();
    }
    settle(&cluster);
    assert_says(&cluster, 3, LINE, 0, "nothing was changed");
    cluster.lab.isolate(3).unwrap();
    cluster.await_writable(3, false).unwrap();
    assert_says(&cluster, 3, LINE, 255, "this node has no quorum");
}
