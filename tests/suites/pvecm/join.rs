//! Nodes join a cluster, or are rejected, with a password or a token. For SSH see `five`.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tests::expect::{assert_contains, await_true};
use tests::lab::corosync::Messaging::{Corosync, Lite};
use tests::lab::quorum::QuorumView;
use tests::lab::services::PveLab;
use tests::or_skip;
use tests::threads::{End, in_background};

use crate::former_keys::{LEDGER, MARK};
use crate::joining::{
    PASSWORD, cluster_of_one, fingerprint, secret, serve, token, with_password, with_token,
};
use crate::stand_in::start_proxy;
use crate::support::{await_text, fails_with, fresh};

/// Drops everything that a host sends to the ring.
pub(crate) const MUTE: &str = "nft 'add table inet mute' && \
                    nft 'add chain inet mute out { type filter hook output priority 0; }' && \
                    nft 'add rule inet mute out udp dport 5405-5412 drop'";

/// Returns the state of a host that a join changes.
pub(crate) fn state(nodes: &PveLab, id: usize) -> String {
    let script = "cd / && find etc/corosync root/.ssh etc/ssh var/lib/pve-cluster ! -name '.*' \
                  ! -name 'config.db*' ! -path '*/history/*' ! -name secret -printf '%p %m %l\\n' | sort; \
                  cat etc/ssh/sshd_config; find etc/pve -type f ! -name '.*' | sort | xargs sha256sum";
    nodes.host(id).run(script)
}

/// Writes a file continuously while `work` runs. Returns `false` if any write was rejected.
fn stays_writable(path: PathBuf, work: impl FnOnce()) -> bool {
    let write = |path: PathBuf, end: &End| {
        let (mut count, mut is_writable) = (0_u64, true);
        while !end.is_reached() {
            count += 1;
            if let Err(error) = fs::write(&path, count.to_string()) {
                eprintln!("write {count}: {error}");
                is_writable = false;
            }
        }
        eprintln!("{count} writes");
        is_writable
    };
    in_background([path], write, work).1 == [true]
}

#[test]
fn token_join_never_costs_quorum() {
    for messaging in [[Lite, Lite], [Corosync, Corosync]] {
        let nodes = or_skip!(fresh(&messaging));
        let [first, second] = match messaging {
            [Lite, _] => [1, 2].map(|id| nodes.host(id).address(0)),
            _ => with_ipv6(&nodes),
        };
        let create = format!("create lab --link0 {first}");
        nodes.pvecm(1, &create);
        nodes.await_online(&[1]).unwrap();
        serve(&nodes, 1);
        let how = with_token(&nodes, 1, 2);
        let add = format!("add {how} --link0 {second}");
        let dry = nodes.pvecm(2, &format!("{add} --dry-run"));
        assert_contains(&dry, "would stop pve-cluster");

        let is_writable = stays_writable(nodes.path(1, "beat"), || {
            let shown = nodes.pvecm(2, &add);
            assert_contains(&shown, "successfully added node 'n2' to cluster.");
            assert_contains(&shown, "the cluster has two nodes");
            let log = "cat \"$(ls -t /var/log/pve/tasks/*/UPID:n2:*:clusterjoin::root@pam: | head -n 1)\"";
            let log = nodes.host(2).run(log);
            assert_contains(&log, "Request addition of this node");
            assert!(log.ends_with("\nTASK OK\n"), "{log}");
        });
        assert!(is_writable, "{messaging:?}: the first node refused a write");
        nodes.await_online(&[1, 2]).unwrap();
        nodes.await_equal(&[1, 2]).unwrap();
        for id in [1, 2] {
            let votes = QuorumView::of(nodes.host(id)).unwrap();
            assert!(votes.quorate && votes.total == 2, "{votes:?}");
        }
        let conf = fs::read_to_string(nodes.path(1, "corosync.conf")).unwrap();
        assert!(!conf.contains("quorum_votes: 0"), "{conf}");
        assert_contains(&conf, &format!("ring0_addr: {second}\n"));
        assert!(nodes.path(1, "nodes/n2/pve-ssl.pem").exists());
        let family = if second.contains(':') { "ip6" } else { "ip" };
        lab::direct::await_reports(nodes.host(1), &format!("{family} saddr {second}")).unwrap();

        // Repeating the command is harmless.
        let again = nodes.pvecm(2, &add);
        assert_contains(&again, "already a member of cluster 'lab'");
        if messaging == [Lite, Lite] {
            the_authority_gets_a_new_key(&nodes);
        }
    }
}

/// A host as Debian installs it, with files of its own, and with Docker's bridge up before its lease.
#[test]
fn plain_host_keeps_its_files_and_its_address() {
    const ANSWER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/pvecm/answer.py");
    let nodes = or_skip!(fresh(&[Lite, Lite]));
    let (host, address) = (nodes.host(2), nodes.host(2).address(0));
    nodes.pvecm(1, "create lab");
    nodes.await_online(&[1]).unwrap();
    serve(&nodes, 1);
    fs::write(nodes.path(1, "motd"), "cluster").unwrap();
    host.run(
        "sed -i 's/^10.77.0.2 /127.0.1.1 /' /etc/hosts && ip link set eth1 down && pvecm updatecerts && \
         cd /etc/pve && mkdir 'my app' && echo own | tee 'my app/a.conf' motd priv/secret",
    );
    let add = format!("add {}", with_token(&nodes, 1, 2));
    let named = "':\n  motd\n  my app/a.conf\n  priv/secret\nafter the join";
    assert_contains(&nodes.pvecm(2, &format!("{add} --dry-run")), named);
    for option in ["", "--force"] {
        let refusal = "(motd, my app/a.conf, priv/secret): to keep them only in a backup";
        fails_with(&nodes, 2, &format!("{add} {option}"), 2, refusal);
    }
    let answering = |answer| host.run(&format!("python3 {ANSWER} {answer} pvecm {add}"));
    assert_contains(&answering("no"), "nothing was changed");
    assert_eq!(host.run("cat /etc/pve/motd"), "own\n");
    let said = answering("yes");
    for command in said.lines().filter(|it| it.starts_with("  pmxcfs replace")) {
        host.run(&format!("{command} --yes"));
    }
    let files = "cd /etc/pve && cat 'my app/a.conf' priv/secret motd";
    assert_eq!(nodes.host(1).run(files), "own\nown\ncluster", "{said}");
    let cat = said.split('\'').find(|it| it.starts_with("pmxcfs cat"));
    assert_eq!(host.run(&cat.unwrap().replace("PATH", "motd")), "own\n");

    host.run(&format!(
        "systemctl stop pve-cluster corosync && ip address del {address}/24 dev eth0 && \
         ip address add 172.17.0.1/16 dev eth0 && systemctl start pve-cluster && \
         ip address add {address}/24 dev eth0 && systemctl restart corosync"
    ));
    nodes.await_online(&[1, 2]).unwrap();
    await_true(
        Duration::from_secs(60),
        "its own view of the members",
        || host.run("cat /etc/pve/.members").matches("\"ip\"").count() == 2,
    );
    let members = host.run("cat /etc/pve/.members");
    assert_contains(&members, &format!("\"ip\": \"{address}\""));
}

/// For a join token, a member only removes a node that is offline, and needs quorum for that.
#[test]
fn token_join_that_fails_late_leaves_member_writable() {
    for messaging in [[Lite, Lite], [Corosync, Corosync]] {
        let nodes = or_skip!(fresh(&messaging));
        cluster_of_one(&nodes, 1);
        // The new node has its vote when it cannot replace this directory with its certificate.
        fs::create_dir_all(nodes.path(1, "nodes/n2/pve-ssl.pem/x")).unwrap();
        let add = format!("add {}", with_token(&nodes, 1, 2));
        let failed = nodes.try_pvecm(2, &add).unwrap();
        let text = failed.text();
        assert_eq!(failed.status.code(), Some(1), "{text}");
        assert_contains(&text, "has its votes");
        assert_contains(&text, "has removed this node again");
        fs::write(nodes.path(1, "after"), "").unwrap();
        let conf = fs::read_to_string(nodes.path(1, "corosync.conf")).unwrap();
        assert!(!conf.contains("n2"), "{conf}");
    }
}

/// Gives both nodes an IPv6 address.
fn with_ipv6(nodes: &PveLab) -> [String; 2] {
    [1, 2].map(|id| {
        let add = format!("ip address add fd77::{id}/64 dev eth0 nodad");
        nodes.host(id).run(&add);
        format!("fd77::{id}")
    })
}

/// Renews the CA. The certificates of both nodes are trusted at each step.
fn the_authority_gets_a_new_key(nodes: &PveLab) {
    let trusted = |count: usize| {
        let shown = "for node in n1 n2; do openssl verify -CAfile /etc/pve/pve-root-ca.pem \
                     /etc/pve/nodes/$node/pve-ssl.pem; done && \
                     grep -c BEGIN /etc/pve/pve-root-ca.pem";
        let shown = nodes.host(2).run(shown);
        assert!(shown.ends_with(&format!(": OK\n{count}\n")), "{shown}");
    };
    let step = |id: usize, name: &str| nodes.pvecm(id, &format!("certs rollover {name}"));
    // Its service would follow the switch at once.
    nodes.host(2).run("systemctl stop pvecm-serve");
    trusted(1);
    step(1, "announce");
    nodes.await_equal(&[1, 2]).unwrap();
    trusted(2);
    step(1, "switch");
    nodes.await_equal(&[1, 2]).unwrap();
    trusted(2);
    // The other node still has a certificate of the old CA.
    fails_with(nodes, 1, "certs rollover finish", 2, "n2");
    nodes.pvecm(2, "updatecerts");
    step(2, "finish");
    nodes.await_equal(&[1, 2]).unwrap();
    trusted(1);
    let shown = nodes.pvecm(1, "certs");
    assert_contains(&shown, "no new CA key is announced");
}

#[test]
fn join_checks_before_changing() {
    let nodes = or_skip!(fresh(&[Lite, Corosync]));
    cluster_of_one(&nodes, 1);
    // The service has nothing left to write then.
    await_text(&nodes, &[1], LEDGER, MARK);
    let trust = format!("--fingerprint {}", fingerprint(&nodes, 1));
    let before = (state(&nodes, 1), state(&nodes, 2));
    let peer = nodes.host(1).address(0);
    let with = |password: &str, more: &str| {
        let file = secret(&nodes, 2, password);
        format!("add {peer} --password-file {file} {more}")
    };
    let is_refused =
        |password, more: &str, why| fails_with(&nodes, 2, &with(password, more), 2, why);
    is_refused("guess", &trust, "401 authentication failure");
    let wrong = format!("--fingerprint {}", ["AB"; 32].join(":"));
    is_refused(PASSWORD, &wrong, "not verified, abort!");
    is_refused(PASSWORD, "</dev/null", "Fingerprint not verified");
    let taken = format!("{trust} --nodeid 1");
    is_refused(PASSWORD, &taken, "node id 1 belongs to node 'n1'");
    let foreign = format!("{trust} --link0 10.77.0.99");
    is_refused(PASSWORD, &foreign, "not found on local node!");
    fs::create_dir_all(nodes.path(2, "nodes/n2/qemu-server")).unwrap();
    fs::write(
        nodes.path(2, "nodes/n2/qemu-server/100.conf"),
        "memory: 1\n",
    )
    .unwrap();
    is_refused(PASSWORD, &trust, "virtual guests (100)");
    fs::remove_file(nodes.path(2, "nodes/n2/qemu-server/100.conf")).unwrap();
    let dead = with(PASSWORD, &trust).replacen(&peer, "10.77.0.77", 1);
    fails_with(&nodes, 2, &dead, 1, "cannot reach the API");
    wrong_tokens_are_refused(&nodes);
    a_member_without_quorum_takes_nobody(&nodes);
    a_member_with_a_full_disk_takes_nobody(&nodes);
    // What this test's own 'token' and 'token revoke' have written.
    fs::remove_dir_all(nodes.path(1, "priv/join-tokens")).unwrap();
    fs::remove_file(nodes.path(1, "priv/retired-keys")).unwrap();
    fs::remove_dir_all(nodes.path(2, "nodes/n2/qemu-server")).ok();
    let after = (state(&nodes, 1), state(&nodes, 2));
    assert_eq!(after, before);
    // Now the join succeeds.
    let add = with(PASSWORD, &trust);
    nodes.pvecm(2, &add);
    nodes.await_online(&[1, 2]).unwrap();
}

/// Invalid, revoked and expired tokens.
fn wrong_tokens_are_refused(nodes: &PveLab) {
    let good = token(nodes, 1);
    let refused = |text: &str, why: &str| {
        let file = secret(nodes, 2, text);
        fails_with(nodes, 2, &format!("add --token-file {file}"), 2, why);
    };
    refused(&good.replace("PVEJOIN1-", "PVEJOIN1-e"), "token");
    let listed = || -> serde_json::Value {
        let text = nodes.pvecm(1, "token list --output-format json");
        serde_json::from_str(&text).unwrap()
    };
    let id = listed()[0]["id"].as_str().unwrap().to_owned();
    nodes.pvecm(1, &format!("token revoke {id}"));
    refused(&good, "unknown join token");
    let late = token(nodes, 1);
    let entry = fs::read_dir(nodes.path(1, "priv/join-tokens")).unwrap();
    let mut files: Vec<_> = entry.map(|entry| entry.unwrap().path()).collect();
    let file = files.pop().unwrap();
    assert!(files.is_empty(), "{files:?}");
    let mut record: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    record["expires"] = 1.into();
    fs::write(&file, record.to_string()).unwrap();
    assert_eq!(listed(), serde_json::json!([]));
    refused(&late, "join token has expired");
}

fn a_member_without_quorum_takes_nobody(nodes: &PveLab) {
    let how = with_token(nodes, 1, 2);
    nodes.host(1).run("systemctl stop corosync");
    nodes.await_writable(1, false).unwrap();
    let none = |id, args: &str| fails_with(nodes, id, args, 3, "quorum");
    none(2, &format!("add {how}"));
    none(2, &format!("add {}", with_password(nodes, 1, 2)));
    none(1, "addnode n2 --link0 10.77.0.2 --apiversion 1");
    none(1, "token");
    nodes.host(1).run("systemctl start corosync");
    nodes.await_writable(1, true).unwrap();
}

fn a_member_with_a_full_disk_takes_nobody(nodes: &PveLab) {
    let how = with_token(nodes, 1, 2);
    let member = nodes.host(1);
    member.run(
        "systemctl stop pve-cluster; mkdir /run/disk; mount -t tmpfs -o size=6m,mode=755 tmpfs /run/disk;
         cp -a /var/lib/pve-cluster/. /run/disk/; mount --bind /run/disk /var/lib/pve-cluster;
         systemctl start pve-cluster",
    );
    nodes.await_writable(1, true).unwrap();
    let before = (state(nodes, 1), state(nodes, 2));
    member.run("! dd if=/dev/zero of=/run/disk/filler bs=4k status=none");
    let refused = nodes.try_pvecm(2, &format!("add {how}")).unwrap();
    let text = refused.text();
    assert!(!refused.status.success(), "{text}");
    assert_contains(&text, "No space left on device");
    member.run("rm /run/disk/filler");
    nodes.await_writable(1, true).unwrap();
    let after = (state(nodes, 1), state(nodes, 2));
    assert_eq!(after, before);
}

fn put_back_by_the_user(nodes: &PveLab) {
    let plan = nodes.pvecm(2, "undo --dry-run");
    for step in [
        "restore '/var/lib/pve-cluster/config.db'",
        "remove '/etc/corosync/authkey'",
    ] {
        assert_contains(&plan, &format!("would {step}"));
    }
    fails_with(nodes, 2, "undo", 2, "--yes");
    nodes.pvecm(2, "undo --yes");
    nodes.await_writable(2, true).unwrap();
    let shown = nodes.pvecm(2, "undo --yes");
    assert_contains(&shown, "nothing to roll back");
    assert_contains(&shown, "'pmxcfs history'");
}

/// Sends a signal to a join that waits for quorum. Returns the output of the join.
fn while_it_waits(nodes: &PveLab, add: &str, signal: &str) -> String {
    // Remove the output of an earlier join before watching this one.
    let script = format!(
        "rm -f /run/add-{signal}; \
         pvecm {add} --timeout 60 >/run/add-{signal} 2>&1 & joins=$!; \
         timeout 300 grep -q -m 1 'waiting for quorum' \
             <(tail --pid=$joins -n +1 -F /run/add-{signal} 2>&1); \
         kill -{signal} $joins; wait $joins; cat /run/add-{signal}"
    );
    nodes.host(2).run(&script)
}

#[test]
fn failed_join_rolls_back_both_nodes() {
    let nodes = or_skip!(fresh(&[Lite, Lite]));
    cluster_of_one(&nodes, 1);
    let add = format!("add {} --replace-files", with_password(&nodes, 1, 2));
    fs::write(nodes.path(2, "storage.cfg"), "dir: mine\n").unwrap();
    let before = state(&nodes, 2);
    // Its packets are dropped, so it cannot reach quorum.
    nodes.host(2).run(MUTE);
    let is_writable = stays_writable(nodes.path(1, "beat"), || {
        let failed = nodes.try_pvecm(2, &format!("{add} --timeout 5")).unwrap();
        let text = failed.text();
        assert_eq!(failed.status.code(), Some(1), "{text}");
        assert_contains(&text, "no quorum within 5 seconds");
        assert_contains(&text, "no response from node 'n1' on link 0");
        assert_contains(&text, "This node was restored to its previous state.");
    });
    assert!(is_writable, "the first node refused a write");
    nodes.await_writable(2, true).unwrap();
    assert_eq!(state(&nodes, 2), before);
    let conf = fs::read_to_string(nodes.path(1, "corosync.conf")).unwrap();
    assert!(!conf.contains("n2"), "{conf}");

    // The user presses Ctrl-C while it waits.
    let text = while_it_waits(&nodes, &add, "INT");
    assert_contains(&text, "interrupted");
    assert_contains(&text, "'10.77.0.1' has removed this node again");
    assert_contains(&text, "This node was restored to its previous state.");
    nodes.await_writable(2, true).unwrap();
    assert_eq!(state(&nodes, 2), before);
    let conf = fs::read_to_string(nodes.path(1, "corosync.conf")).unwrap();
    assert!(!conf.contains("n2"), "{conf}");

    // The join is killed while it waits, and the user undoes it.
    while_it_waits(&nodes, &add, "KILL");
    put_back_by_the_user(&nodes);
    // This file tells the next join that the cluster may have an entry for this node.
    let note = nodes
        .host(2)
        .path("/var/lib/pve-cluster/pvecm-joining.json");
    let content = fs::read(&note).unwrap();
    fs::remove_file(&note).unwrap();
    assert_eq!(state(&nodes, 2), before);
    fs::write(&note, content).unwrap();

    // Both sides are killed while the join waits.
    while_it_waits(&nodes, &add, "KILL");
    let server = "kill -9 $(cat /run/lab/pvecm-serve.pid)";
    nodes.host(1).run(server);
    serve(&nodes, 1);
    nodes.host(2).run("nft flush ruleset");
    // A single line from a member contains its address and certificate fingerprint.
    let info = nodes.pvecm(1, "join-info --base64");
    let file = secret(&nodes, 2, PASSWORD);
    let add = format!(
        "add --info {} --password-file {file} --replace-files",
        info.trim()
    );
    let shown = nodes.try_pvecm(2, &add).unwrap();
    let text = shown.text();
    assert!(shown.status.success(), "{text}");
    assert_contains(&text, "was interrupted earlier");
    nodes.await_online(&[1, 2]).unwrap();
    nodes.await_equal(&[1, 2]).unwrap();
}

#[test]
#[ignore = "waits for two reloads"]
fn join_and_rollover_wait_for_pveproxy() {
    let nodes = or_skip!(fresh(&[Lite, Lite]));
    cluster_of_one(&nodes, 1);
    nodes.pvecm(1, "certs rollover announce");
    start_proxy(&nodes, 2);
    let add = format!("add {}", with_token(&nodes, 1, 2));
    for command in [&add, "certs rollover switch"] {
        let said = nodes.pvecm(2, command);
        assert!(!said.contains("does not serve"), "{said}");
        // An old worker would take one of two connections.
        nodes.host(2).run(
            "for _ in 1 2; do openssl s_client -connect 127.0.0.1:8006 | openssl x509 | \
             cmp - /etc/pve/local/pve-ssl.pem || exit; done",
        );
    }
}
