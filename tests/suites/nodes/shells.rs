//! What a shell has written without an error is not lost, although it ignores the result of `close`.

use std::fs;

use tests::expect::{await_path, await_true};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::Settings;
use tests::lab::daemon::{binary, needed_peer, needed_release};
use tests::lab::{available, needs};
use tests::or_skip;

use crate::support::{
    has_everywhere, holds_on_all, settle, stop, three_nodes, three_nodes_with, write,
};

const SAVES: [&str; 4] = [
    "bash -c 'echo new > 0'",
    "sh -c 'echo new > 1'",
    "bash -c 'echo new >> 2'",
    "sh -c '/bin/echo new > 3'",
];

/// An idle ring rests its token at n1, which can thus deliver one more message to itself.
#[test]
fn redirection_fails_just_after_the_cable_is_pulled() {
    let mut settings = Settings::new(3);
    settings.use_default_timers();
    let mut cluster = or_skip!(three_nodes_with(&settings));
    let names = || (0..SAVES.len()).map(|at| at.to_string());
    names().for_each(|name| write(&cluster, 1, &name, "old\n"));
    cluster.lab.isolate(1).unwrap();
    let saves = SAVES.map(|save| format!("({save}; echo $?) &")).concat();
    let codes = cluster
        .lab
        .host(1)
        .run(&format!("cd /etc/pve; {saves} wait"));
    assert_eq!(codes, "1\n".repeat(SAVES.len()));
    cluster.lab.heal().unwrap();
    settle(&cluster);
    // An append that has failed with `EBUSY` may still arrive.
    for name in ["0", "1", "3"] {
        has_everywhere(&cluster, name, "old\n");
    }
    cluster
        .lab
        .host(1)
        .run(&format!("cd /etc/pve; {}", SAVES[0]));
    has_everywhere(&cluster, "0", "new\n");
}

#[test]
fn round_changes_nothing_next_to_older_daemons() {
    or_skip!(available(&needs::CLUSTER));
    let (peer, release) = (or_skip!(needed_peer()), or_skip!(needed_release()));
    let binaries = [binary().unwrap(), peer, release];
    let cluster = Cluster::start_with(&Settings::new(3), &binaries).unwrap();
    let script = "cd /etc/pve; echo old > f; echo new > f && echo more >> f";
    cluster.lab.host(1).run(script);
    settle(&cluster);
    holds_on_all(&cluster, "f", b"new\nmore\n");
}

#[test]
fn lines_of_a_log_that_is_kept_open_outlast_a_restart() {
    let mut cluster = or_skip!(three_nodes());
    let script =
        "cd /etc/pve; exec 3>> $0-3 >> $0-1; echo one; echo one >&3; : > /run/$0; exec sleep 600";
    let host = cluster.lab.host(1);
    let _shells = ["bash", "sh"].map(|shell| {
        let program = host.start(shell, shell.as_ref(), &["-c", script, shell]);
        await_path(SYNC_DEADLINE, &host.path("/run").join(shell));
        program.unwrap()
    });
    // Each says when its write has returned: `tee` writes to its files in their order.
    let logging = "import logging, time; logging.basicConfig(filename='python', format='%(message)s'); \
                   logging.error('one'); print('one', file=open('/run/python', 'w'), flush=True); time.sleep(600)";
    let _others = [
        ("tee", "{ echo one; sleep 600; } | tee -a tee /run/tee"),
        ("python", "exec python3 -c \"$0\""),
    ]
    .map(|(name, script)| {
        let script = format!("cd /etc/pve; {script}");
        let program = host.start(name, "sh".as_ref(), &["-c", &script, logging]);
        let has_written = || fs::read(host.path("/run").join(name)).is_ok_and(|it| !it.is_empty());
        await_true(SYNC_DEADLINE, name, has_written);
        program.unwrap()
    });
    stop(&mut cluster, 1);
    for log in ["bash-1", "bash-3", "sh-1", "sh-3", "tee", "python"] {
        assert_eq!(fs::read(cluster.path(2, log)).unwrap(), b"one\n", "{log}");
    }
    cluster.start_pmxcfs(1, &[]).unwrap();
    settle(&cluster);
}
