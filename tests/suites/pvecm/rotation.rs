//! `rotate-keys`: a removed node finds each of its secrets refused, while the ring stays as it is.

use std::fs;
use std::path::Path;

use pvecm::host::keys::token::JoinToken;
use pvecm::host::{Paths, unix_time};
use pvecm::serve::ticket::Keys;
use tests::expect::{assert_contains, await_log, await_ok};
use tests::lab::Program;
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::{self, Corosync, Lite};
use tests::lab::quorum::QuorumView;
use tests::lab::services::{LOGS, PveLab};
use tests::or_skip;
use tests::threads::in_parallel;

use crate::joining::{serve, token};
use crate::stand_in::start_public_proxy;
use crate::support::{CONF, await_text, check, cluster, fails_with, step, writers};

const API: &str = "https://10.77.0.1:8006/api2/json";
const RING_KEY: &str = "/etc/corosync/authkey";
/// The files of the keys that all nodes have.
const SHARED: &str = "/etc/corosync/authkey /etc/pve/pve-www.key /etc/pve/priv/authkey.key \
                      /etc/pve/priv/pve-root-ca.key /etc/pve/nodes/*/pve-ssl.key";

/// The process that runs the rotation on a host, as a word for its shell.
const TASK: &str = "$(tr -dc 0-9 </var/lock/pvecm.lock)";

fn start(nodes: &PveLab, id: usize, name: &str) -> Program {
    let program = Path::new("/usr/bin/pvecm");
    nodes
        .host(id)
        .start(name, program, &["rotate-keys"])
        .unwrap()
}

/// Runs the rotation until it prints a line, and kills its task.
fn interrupt(nodes: &PveLab, id: usize, name: &str, line: &str) {
    let command = start(nodes, id, name);
    await_log(
        10 * SYNC_DEADLINE,
        &command,
        line.trim_start_matches("would "),
    );
    // After the last steps, it may have ended already.
    nodes.host(id).sh(&format!("kill -9 {TASK}")).unwrap();
    command.kill();
}

/// What rotations leave, apart from random keys and counters.
fn results(nodes: &PveLab, ids: &[usize]) -> Vec<String> {
    let script = format!(
        "find /etc/pve/ /etc/corosync /root/.ssh ! -name '.*' -printf '%p %m\\n' | sort; grep -v config_version {CONF}; \
         cut -d ' ' -f 1 /etc/pve/priv/retired-keys; cat /etc/pve/priv/authorized_keys; \
         grep -c BEGIN /etc/pve/*.pem /etc/pve/nodes/*/*.pem"
    );
    ids.iter().map(|id| nodes.host(*id).run(&script)).collect()
}

/// A cluster whose nodes run the API, and no SSH server.
fn serving(messaging: &[Messaging]) -> Option<PveLab> {
    let nodes = cluster(messaging, 1)?;
    (1..=messaging.len()).for_each(|id| serve(&nodes, id));
    Some(nodes)
}

fn digests(nodes: &PveLab, id: usize) -> String {
    nodes.host(id).run(&format!("sha256sum {SHARED}"))
}

fn ring(nodes: &PveLab) -> String {
    QuorumView::of(nodes.host(1)).unwrap().ring
}

/// The configuration without its version.
fn settings(nodes: &PveLab) -> String {
    nodes.host(1).run(&format!("grep -v config_version {CONF}"))
}

/// Checks that these nodes have the same keys, all others than `before`, and that the command has left nothing.
fn assert_replaced(nodes: &PveLab, ids: &[usize], before: &str) {
    let after = digests(nodes, 1);
    for line in after.lines() {
        let is_used = |id| line.contains(&format!("/n{id}/"));
        let is_unused = line.contains("/nodes/") && !ids.iter().any(is_used);
        assert!(is_unused || !before.contains(line), "{line}");
    }
    for id in ids {
        assert_eq!(digests(nodes, *id), after);
        let left = "ls /etc/corosync /etc/pve /etc/pve/priv /etc/pve/priv/lock";
        let left = nodes.host(*id).run(left);
        for name in [
            "authkey.next",
            "authkey.previous",
            "pub.old",
            "ca-next",
            "unfinished",
            "corosync_conf",
        ] {
            assert!(!left.contains(name), "{left}");
        }
        nodes.host(*id).run(
            "test $(grep -c BEGIN /etc/pve/pve-root-ca.pem) = 1 && \
             curl -s --cacert /etc/pve/pve-root-ca.pem https://localhost:8006/",
        );
    }
}

/// The secrets of the removed node n3 that the cluster accepts. Its `/etc/pve` is that of the time of its removal.
fn accepted(nodes: &PveLab, tokens: &[JoinToken; 2]) -> Vec<&'static str> {
    let login = |id| {
        let keys = Keys::new(&Paths::below(nodes.host(id).path("/")));
        keys.issue("root@pam", unix_time()).unwrap()
    };
    let ((old_ticket, old_csrf), (ticket, _)) = (login(3), login(1));
    let call = |args: String, good: u16| {
        format!(
            "case $(curl -sk -o /dev/null -w '%{{http_code}}' {args}) in {good}) ;; 401) exit 1;; *) exit 9;; esac"
        )
    };
    let with_token = |it: &JoinToken| {
        call(
            format!("-H 'Authorization: {}' {API}/version", *it.authorization()),
            200,
        )
    };
    let tls = |id| {
        format!(
            "openssl pkey -pubout -in /etc/pve/nodes/n{id}/pve-ssl.key >/run/n{id}.pub || exit 9; \
             curl -sk --pinnedpubkey /run/n{id}.pub https://10.77.0.{id}:8006/ || exit $(($? == 90 ? 1 : 9))"
        )
    };
    let change = format!(
        "-b 'PVEAuthCookie={ticket}' -H 'CSRFPreventionToken: {old_csrf}' -X POST {API}/pvecm/files"
    );
    fs::copy(
        nodes.path(1, "pve-root-ca.pem"),
        nodes.host(3).path("/run/trusted.pem"),
    )
    .unwrap();
    // Each exits with 0 if it is accepted, and with 1 if it is refused.
    let attempts = [
        ("token of n1", with_token(&tokens[0])),
        ("token of n3", with_token(&tokens[1])),
        ("ticket", call(format!("-b 'PVEAuthCookie={old_ticket}' {API}/version"), 200)),
        // Without its parameters, the call changes nothing.
        ("CSRF token", call(change, 400)),
        ("proof by ticket key", "pvecm qdevice on 10.77.0.1 look".to_owned()),
        (
            "proof by ring key",
            "case $(pvecm catch-up --dry-run 2>&1) in *'https: it has another key'*) exit 1;; *'it was removed'*) ;; *) exit 9;; esac"
                .to_owned(),
        ),
        ("CA", "openssl verify -CAfile /run/trusted.pem /etc/pve/local/pve-ssl.pem || exit $(($? - 1))".to_owned()),
        ("TLS key of n1", tls(1)),
        ("TLS key of n2", tls(2)),
        (
            "root's SSH key",
            "case $(ssh -o BatchMode=yes -o StrictHostKeyChecking=no 10.77.0.1 hostname 2>&1) in \
             *'Permission denied'*) exit 1;; *n1) ;; *) exit 9;; esac"
                .to_owned(),
        ),
    ];
    nodes.host(1).run("systemctl start ssh");
    // A refusal takes seconds.
    let results = in_parallel(&attempts, |(name, script)| {
        let output = nodes.host(3).sh(script).unwrap();
        assert!(
            matches!(output.status.code(), Some(0 | 1)),
            "{name}: {output:?}"
        );
        output.status.success().then_some(*name)
    });
    nodes.host(1).run("systemctl stop ssh");
    results.into_iter().flatten().collect()
}

/// Lists n3 again, so that only its key keeps it out of the ring.
fn only_new_key_joins_ring(nodes: &PveLab) {
    let copy = |file| {
        nodes.host(3).run(&format!("rm {file}"));
        fs::copy(nodes.host(1).path(file), nodes.host(3).path(file)).unwrap();
    };
    nodes.pvecm(1, "addnode n3 --link0 10.77.0.3 --nodeid 3 --votes 0");
    await_text(nodes, &[1, 2], CONF, "name: n3");
    nodes.host(3).run("systemctl stop pve-cluster");
    copy(CONF);
    nodes.host(3).run("systemctl start corosync");
    await_text(
        nodes,
        &[2],
        &format!("{LOGS}/corosync.log"),
        "it has another key",
    );
    assert_eq!(QuorumView::of(nodes.host(1)).unwrap().members, [1, 2]);
    copy(RING_KEY);
    nodes.host(3).run("systemctl restart corosync");
    tests::expect::await_view(SYNC_DEADLINE, nodes.host(1), |it| it.members == [1, 2, 3]);
}

#[test]
fn removed_node_finds_each_secret_refused() {
    let nodes = or_skip!(cluster(&[Corosync, Lite, Lite], 1));
    // n2 and n3 are clones.
    for file in ["/root/.ssh/id_rsa", "/root/.ssh/id_rsa.pub"] {
        fs::copy(nodes.host(2).path(file), nodes.host(3).path(file)).unwrap();
    }
    (1..=3).for_each(|id| serve(&nodes, id));
    let tokens = [1, 3].map(|id| token(&nodes, id).parse().unwrap());
    let (before, conf) = (digests(&nodes, 1), settings(&nodes));
    nodes.host(3).run("systemctl stop pvecm-serve corosync");
    nodes.await_online(&[1, 2]).unwrap();
    fails_with(&nodes, 1, "rotate-keys", 2, "offline nodes (n3)");
    fails_with(&nodes, 1, "delnode n2 --purge", 2, "would lose quorum");
    assert_eq!(settings(&nodes), conf);
    let version = nodes.host(1).run(
        "ssh-keygen -q -t ed25519 -N '' -C ann -f /root/ann && cat /root/ann.pub >>/etc/pve/priv/authorized_keys && \
         pmxcfs backup /root/old.db >&2 && echo >/etc/pve/mark && pmxcfs history --json mark",
    );
    let version: serde_json::Value = serde_json::from_str(&version).unwrap();
    assert_contains(&nodes.pvecm(1, "delnode n3 2>&1"), "'pvecm rotate-keys'");
    nodes.host(1).run("rm -r /etc/pve/nodes/n3");
    let known = accepted(&nodes, &tokens);
    assert!(
        known.len() == 9 && !known.contains(&"token of n3"),
        "{known:?}"
    );

    nodes.host(1).run("systemctl stop pvecm-serve");
    fails_with(
        &nodes,
        2,
        "rotate-keys",
        2,
        "pvecm-serve (on Proxmox VE, pveproxy) is not running there",
    );
    serve(&nodes, 1);
    assert_contains(
        &nodes.pvecm(2, "rotate-keys --dry-run"),
        "would replace Corosync's key",
    );
    // Only the last key, that of n3, is gone.
    assert!(before.starts_with(&digests(&nodes, 1)));

    let (id, conf, mut writers) = (ring(&nodes), settings(&nodes), writers(&nodes, &[1, 2]));
    let rotate = |_: &_| {
        let command = start(&nodes, 2, "rotate");
        await_log(10 * SYNC_DEADLINE, &command, "stop admitting");
        // As a terminal that is closed does.
        let group = nodes
            .host(2)
            .run(&format!("cut -d ' ' -f 4 /proc/{TASK}/stat"));
        nodes.host(2).run(&format!("kill -HUP -{}", group.trim()));
        await_log(SYNC_DEADLINE, &command, "the task continues");
        await_log(10 * SYNC_DEADLINE, &command, "belong to no member");
        let log = "cat /var/log/pve/tasks/*/*rotatekeys*";
        await_ok(SYNC_DEADLINE, "the end of the task", || {
            nodes.host(2).sh_ok(&format!("{log} | grep -x 'TASK OK'"))
        });
        let said = nodes.host(2).run(log);
        let (_, named) = said.split_once("belong to no member").unwrap();
        assert!(
            named.contains("(ann)") && !named.contains("root@"),
            "{said}"
        );
        assert_contains(&said, "root's password");
    };
    writers.during(rotate).unwrap();
    assert_eq!((ring(&nodes), settings(&nodes)), (id, conf));
    check(&mut writers, &nodes, &[1, 2]);
    assert_replaced(&nodes, &[1, 2], &before);
    let after = digests(&nodes, 1);
    for back in [
        format!(
            "history restore /etc/pve/priv --before {}",
            version[0]["version"]
        ),
        "replace --yes /root/old.db".to_owned(),
    ] {
        let said = nodes.host(1).run(&format!("pmxcfs {back} 2>&1"));
        assert_contains(&said, "priv/pve-root-ca.key is skipped");
        assert_eq!(digests(&nodes, 1), after);
    }
    assert_eq!(accepted(&nodes, &tokens), [""; 0]);
    only_new_key_joins_ring(&nodes);
}

/// The daemons have Corosync reload its configuration a second after a change.
#[test]
fn pending_reload_is_awaited() {
    let nodes = or_skip!(serving(&[Corosync, Lite]));
    let raise = "sed -i 's/config_version: /&1/'";
    let plan = nodes.host(1).run(&format!(
        "{raise} /etc/pve/corosync.conf && pvecm rotate-keys --dry-run"
    ));
    assert_contains(&plan, "would replace Corosync's key");

    nodes.host(2).run(&format!("{raise} {CONF}"));
    let refusal = "node 'n2': its Corosync does not have the cluster's corosync.conf";
    fails_with(&nodes, 1, "rotate-keys", 2, refusal);
}

#[test]
#[ignore = "takes minutes"]
fn command_is_killed_in_each_step() {
    for messaging in [[Corosync; 3], [Lite; 3]] {
        let nodes = or_skip!(serving(&messaging));
        let (before, id, conf) = (digests(&nodes, 1), ring(&nodes), settings(&nodes));
        let plan = nodes.pvecm(1, "rotate-keys --dry-run");
        let mut writers = writers(&nodes, &[1, 2, 3]);
        let kill_each = |_: &_| {
            // The last step would end the rotation.
            for (number, line) in plan.lines().enumerate().take(plan.lines().count() - 1) {
                interrupt(&nodes, 1 + number % 3, &format!("rotate-{number}"), line);
            }
            assert_contains(&nodes.try_pvecm(2, "doctor").unwrap().stdout, "rotate-keys");
            fails_with(&nodes, 2, "addnode n4 --link0 10.77.0.4", 2, "rotate-keys");
            step("rotated", || nodes.pvecm(2, "rotate-keys"));
        };
        writers.during(kill_each).unwrap();
        assert_eq!((ring(&nodes), settings(&nodes)), (id, conf));
        check(&mut writers, &nodes, &[1, 2, 3]);
        assert_replaced(&nodes, &[1, 2, 3], &before);
    }
}

#[test]
#[ignore = "takes minutes"]
fn interrupted_run_leaves_what_a_clean_one_does() {
    let nodes = or_skip!(serving(&[Corosync, Lite]));
    let plan = nodes.pvecm(1, "rotate-keys --dry-run");
    nodes.pvecm(1, "rotate-keys");
    let clean = results(&nodes, &[1, 2]);
    let complete = |what: &str| {
        let before = digests(&nodes, 1);
        step(what, || nodes.pvecm(2, "rotate-keys"));
        assert_eq!(results(&nodes, &[1, 2]), clean, "{what}");
        assert_replaced(&nodes, &[1, 2], &before);
    };
    for (number, line) in plan.lines().enumerate() {
        interrupt(&nodes, 1, &format!("rotate-{number}"), line);
        complete(line);
    }

    // The service that changes the ring's key is killed while corosync.conf has its temporary setting.
    let command = start(&nodes, 1, "rotate");
    await_log(10 * SYNC_DEADLINE, &command, "replace Corosync's key");
    nodes.host(1).run(&format!(
        "service=$(ss -Hltnp sport = :8006 | grep -oP 'pid=\\K\\d+' | head -n 1) && \
         timeout 60 sh -c 'until grep -q miss_count {CONF}; do :; done' && kill -9 $service"
    ));
    await_log(10 * SYNC_DEADLINE, &command, "not all keys were replaced");
    assert_contains(&settings(&nodes), "miss_count_const: 1");
    // Its lock would expire after two minutes.
    nodes
        .host(1)
        .run("rmdir /etc/pve/priv/lock/file-corosync_conf");
    serve(&nodes, 1);
    complete("a killed service");
}

/// The power has failed while the nodes installed the new key, and only n1 has it.
#[test]
#[ignore = "takes minutes"]
fn ring_with_two_keys_is_repaired() {
    for messaging in [[Corosync, Lite], [Lite, Corosync]] {
        let nodes = or_skip!(serving(&messaging));
        let before = digests(&nodes, 1);
        fs::write(nodes.path(1, "priv/rotate-keys.unfinished"), "").unwrap();
        for id in [1, 2] {
            let stage = format!(
                "cp {RING_KEY} {RING_KEY}.previous && seq 1000 1063 | tr -d '\\n' >{RING_KEY}.next"
            );
            nodes.host(id).run(&stage);
        }
        nodes.host(1).run(&format!(
            "cp {RING_KEY}.next {RING_KEY} && systemctl restart corosync"
        ));
        nodes.await_writable(2, false).unwrap();
        assert_contains(&nodes.pvecm(2, "rotate-keys --dry-run"), "would complete");
        step("repaired", || nodes.pvecm(2, "rotate-keys"));
        assert_replaced(&nodes, &[1, 2], &before);
    }
}

#[test]
#[ignore = "takes minutes"]
fn pveproxy_serves_new_certificate() {
    let nodes = or_skip!(cluster(&[Lite, Corosync], 1));
    serve(&nodes, 1);
    start_public_proxy(&nodes, 2);
    let before = digests(&nodes, 1);
    fails_with(&nodes, 1, "rotate-keys", 2, "pvecm-rs-page is not running");
    let page = ["serve", "--listen", "[::]:8016"];
    let page = nodes
        .host(2)
        .start("page", Path::new("/usr/bin/pvecm"), &page)
        .unwrap();
    await_log(SYNC_DEADLINE, &page, "listening on");
    step("rotated", || nodes.pvecm(1, "rotate-keys"));
    assert_replaced(&nodes, &[1, 2], &before);
}
