//! Nodes that were writable in turn, or lack a past, meet again. Each script in `scripts` says what has to hold.

use std::fs;

use tests::expect::assert_contains;
use tests::lab::conflicts::STATE;
use tests::lab::daemon::{needed_peer, needed_release};
use tests::or_skip;
use tests::replay::{Layout, Stage, parse};

use crate::support::{sh, stage};

/// Plays the scripts of a file, and `then` goes on with each cluster.
fn play_and(text: &str, then: impl Fn(&mut Stage)) {
    for script in parse(text).unwrap() {
        let mut stage = or_skip!(stage(script.layout, false));
        let differences = stage.play(&script.lines);
        assert_eq!(differences.first().map(ToString::to_string), None);
        then(&mut stage);
    }
}

fn play(text: &str) {
    play_and(text, |_| {});
}

#[test]
fn guest_stays_on_node_that_qdevice_lets_start_it() {
    play(include_str!("scripts/qdevice-in-turn.txt"));
}

#[test]
fn ha_keeps_the_status_that_matches_the_guests() {
    play(include_str!("scripts/ha-recovered-then-started.txt"));
}

#[test]
fn guest_and_lock_stay_on_forced_node() {
    play(include_str!("scripts/forced-in-turn.txt"));
}

#[test]
fn lost_database_does_not_help_older_files_to_win() {
    play(include_str!("scripts/lost-database.txt"));
}

#[test]
fn node_that_has_restored_its_files_alone_leads_by_its_version() {
    play(include_str!("scripts/blank-then-restored.txt"));
}

#[test]
fn running_guest_takes_no_firewall_and_yields_to_no_single_node() {
    play(include_str!("scripts/running-guests.txt"));
}

#[test]
fn guest_and_lock_stay_next_to_c_daemon() {
    or_skip!(needed_peer());
    play(include_str!("scripts/guest-next-to-c-daemon.txt"));
}

#[test]
fn one_command_takes_back_forced_work_on_c_daemons() {
    or_skip!(needed_peer());
    play_and(include_str!("scripts/past-on-c-daemons.txt"), |stage| {
        sh(
            &stage.cluster,
            2,
            "pmxcfs conflicts take offline --all --yes",
        );
        let result = "see 3 writable nodes/n1/qemu-server/100.conf=first nodes/n1/qemu-server/101.conf=second
            see 3 writable nodes/n1/qemu-server/200.conf=taken nodes/n2/qemu-server/200.conf=-
            see 3 writable nodes/n1/qemu-server/201.conf=- nodes/n2/qemu-server/201.conf=-
            conflicts 1 0";
        stage.run(result).unwrap();
    });
}

#[test]
fn forced_changes_do_not_overrule_work_since_the_switch() {
    or_skip!(needed_peer());
    play(include_str!("scripts/forced-after-switch.txt"));
}

#[test]
fn status_on_c_daemons_deletes_no_guest() {
    or_skip!(needed_peer());
    play(include_str!("scripts/idle-on-c-daemons.txt"));
}

/// The services of two nodes write that many versions in a quarter of an hour.
#[test]
fn old_keys_stand_however_long_nodes_have_idled_after_starting_over() {
    let mut stage = or_skip!(stage(Layout::Plain(3), false));
    let idle = |stage: &Stage, saves| {
        let script = format!("for n in $(seq {saves}); do echo $n >/etc/pve/status; done");
        sh(&stage.cluster, 1, &script);
    };
    stage.run("call 1 create pve-root-ca.pem old = ok").unwrap();
    idle(&stage, 1200);
    let start_over = "stop 3\nstop 1\nstop 2\nwipe 1\nwipe 2\ncut 3\nstart 1\nstart 2";
    stage.run(start_over).unwrap();
    stage.run("call 1 create pve-root-ca.pem new = ok").unwrap();
    idle(&stage, 1100);
    stage
        .run("start 3\nheal\nsee 1 writable pve-root-ca.pem=old")
        .unwrap();
}

#[test]
fn node_recovers_its_database_next_to_one_that_only_votes() {
    let mut stage = or_skip!(stage(Layout::Plain(3), false));
    let script = "stop 1\nstop 2\nstop 3\nwipe 1\nwipe 2\nstart 1\nstart 2
        call 1 create user.cfg old = ok
        stop 2\nwipe 2\nstart 2
        call 2 append user.cfg +new = ok
        see 1 writable user.cfg=old+new";
    stage.run(script).unwrap();
    let state = fs::read_to_string(stage.cluster.lab.host(2).path(STATE));
    assert_contains(&state.unwrap(), r#""offline":false"#);
}

#[test]
fn work_in_turn_is_kept_next_to_last_release() {
    or_skip!(needed_release());
    play(include_str!("scripts/older-member.txt"));
}

#[test]
fn guest_stays_next_to_last_release() {
    or_skip!(needed_release());
    play(include_str!("scripts/guest-next-to-older-member.txt"));
}

/// The archive is restored with the command, or unpacked into the mount of an empty database.
#[test]
fn file_that_was_deleted_after_a_restore_is_listed() {
    for is_unpacked in [false, true] {
        let mut stage = or_skip!(stage(Layout::Plain(3), false));
        let files = "call 1 create user.cfg old = ok\ncall 1 create gone.cfg old = ok";
        stage.run(files).unwrap();
        for id in [1, 2] {
            let pack = "tar -cf /tmp/pve.tar -C /etc/pve corosync.conf user.cfg gone.cfg";
            sh(&stage.cluster, id, pack);
        }
        stage
            .run("shutdown 3\nstop 1\nstop 2\nwipe 1\nwipe 2")
            .unwrap();
        if is_unpacked {
            stage.run("start 1\nstart 2").unwrap();
            let unpack = "tar -xmf /tmp/pve.tar -C /etc/pve --no-same-owner --no-same-permissions user.cfg gone.cfg";
            sh(&stage.cluster, 1, unpack);
        } else {
            for id in [1, 2] {
                sh(&stage.cluster, id, "pmxcfs restore --from . /tmp/pve.tar");
            }
            stage.run("start 1\nstart 2").unwrap();
        }
        let script = "call 1 remove gone.cfg = ok
            call 1 save storage.cfg new = ok
            boot 3
            conflicts 1 1
            see 3 writable user.cfg=old storage.cfg=new gone.cfg=-";
        stage.run(script).unwrap();
    }
}
