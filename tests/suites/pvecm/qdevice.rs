//! The vote of an external server: Debian's `corosync-qnetd` and `corosync-qdevice`, and OpenSSH.

use std::fs;

use serde_json::Value;
use tests::expect::{assert_contains, await_quorum};
use tests::lab::corosync::Messaging::{self, Corosync, Lite};
use tests::lab::services::{LOGS, PveLab};
use tests::lab::{Requirement, available};
use tests::or_skip;

use crate::hardened::harden;
use crate::health::await_problem;
use crate::join::MUTE;
use crate::joining::{answering_ssh, serve, set_password, with_token};
use crate::remedies::{follow, remedy};
use crate::stand_in::start_proxy;
use crate::support::{all_vote, await_text, create, fails_with, fresh, join, link_args, step};

/// The end of `pvecm status`, as Proxmox VE's documentation shows it.
const MEMBERS: &str = "
    Nodeid      Votes    Qdevice Name
0x00000001          1    A,V,NMW 10.77.0.1 (local)
0x00000002          1    A,V,NMW 10.77.0.2
0x00000000          1            Qdevice
";
/// Debian's units.
const UNITS: &str = "/lib/systemd/system";

/// Starts a cluster with these daemons, and a server on the host after the last node.
fn cluster_and_server(messaging: &[Messaging]) -> Option<PveLab> {
    if !available(&[Requirement::Qdevice]) {
        return None;
    }
    let server = messaging.len() + 1;
    let nodes = fresh(&[messaging, &[Lite]].concat())?;
    for id in 1..server {
        install(&nodes, id, "corosync-qdevice");
        nodes.host(id).run("systemctl start ssh");
    }
    serve_votes(&nodes, server);
    create(&nodes, 1, "lab", 1);
    for id in 2..server {
        join(&nodes, 1, id, 1);
        nodes.await_online(&(1..=id).collect::<Vec<_>>()).unwrap();
        nodes.pvecm(id, "updatecerts");
        all_vote(&nodes, 1);
    }
    Some(nodes)
}

fn install(nodes: &PveLab, id: usize, unit: &str) {
    let text = fs::read_to_string(format!("{UNITS}/{unit}.service")).unwrap();
    nodes.install_unit(id, unit, &text).unwrap();
}

/// Starts the server, on which root can log in with a password.
fn serve_votes(nodes: &PveLab, id: usize) {
    install(nodes, id, "corosync-qnetd");
    let host = nodes.host(id);
    set_password(host);
    host.run(
        "mkdir -p /etc/corosync/qnetd && \
         corosync-qnetd-certutil -i -G && systemctl start ssh corosync-qnetd && \
         sed -i 's/^#*PermitRootLogin.*/PermitRootLogin yes/' /etc/ssh/sshd_config && systemctl reload ssh",
    );
}

/// Leaves root's logins on the server with BusyBox's shell, a few of its tools, and what signs a certificate.
fn use_busybox(nodes: &PveLab, server: usize) {
    nodes.host(server).run(
        r#"set -e; mkdir /run/tools; cd /run/tools
           for tool in cat chown rm sh stat; do ln -s $(command -v busybox) $tool; done
           ln -s $(command -v certutil corosync-qnetd-certutil) .
           sed -i '1i ForceCommand PATH=/run/tools sh -c "$SSH_ORIGINAL_COMMAND"' /etc/ssh/sshd_config
           systemctl reload ssh"#,
    );
}

/// Gives the server a new CA. All commands say so, and their advice works.
fn reinstall_server(nodes: &PveLab) {
    let at = trust(nodes, 1, 3);
    nodes
        .host(1)
        .run("cp -a /etc/corosync/qdevice/net /root/outdated");
    // As after the setup of Proxmox VE.
    nodes
        .host(1)
        .run("rm /etc/corosync/qdevice/net/nssdb/qnetd-cacert.crt");
    nodes.host(3).run(
        "systemctl stop corosync-qnetd && rm -r /etc/corosync/qnetd/nssdb && \
         corosync-qnetd-certutil -i -G && systemctl start corosync-qnetd",
    );
    await_votes(nodes, &[1, 2], 2);
    let setup = format!("'pvecm qdevice setup {at} --force'");
    let advice = remedy(nodes, 1, "the server has another CA");
    assert_contains(&advice, &setup);
    fails_with(nodes, 1, "qdevice status >&2", 1, &setup);
    fails_with(nodes, 2, "qdevice repair", 1, &setup);
    follow(nodes, 1, &advice);
    await_votes(nodes, &[1, 2], 3);

    // Only one node has outdated certificates, as after a restore of its disk.
    nodes.host(1).run(
        "cd /etc/corosync/qdevice && rm -r net && mv /root/outdated net && systemctl restart corosync-qdevice",
    );
    await_votes(nodes, &[2], 3);
    let advice = remedy(nodes, 1, "the server has another CA");
    assert_contains(&advice, "'pvecm qdevice repair'");
    follow(nodes, 1, &advice);
    assert_eq!(status(nodes, 1)["connected"], true);
    await_votes(nodes, &[1, 2], 3);
}

/// Runs `pvecm qdevice setup`, and answers the questions of ssh.
fn set_up(nodes: &PveLab, id: usize, server: usize, options: &str) -> String {
    let at = nodes.host(server).address(0);
    answering_ssh(nodes.host(id), &format!("qdevice setup {at} {options}"))
}

/// Lets root of a node log in to the server without questions. Returns its address.
fn trust(nodes: &PveLab, id: usize, server: usize) -> String {
    let (host, server) = (nodes.host(id), nodes.host(server));
    let key = fs::read(host.path("/root/.ssh/id_rsa.pub")).unwrap();
    fs::create_dir_all(server.path("/root/.ssh")).unwrap();
    fs::write(server.path("/root/.ssh/authorized_keys"), key).unwrap();
    let at = server.address(0);
    let scan = format!("ssh-keyscan -T 5 {at} >>/root/.ssh/known_hosts");
    host.run(&scan);
    at
}

/// Waits until a node sees this number of votes.
fn await_votes(nodes: &PveLab, ids: &[usize], votes: usize) {
    for id in ids {
        await_quorum(nodes.host(*id), votes);
    }
}

fn status(nodes: &PveLab, id: usize) -> Value {
    let shown = nodes.try_pvecm(id, "qdevice status --output-format json");
    serde_json::from_str(&shown.unwrap().stdout).unwrap()
}

/// Files and services of a QDevice on a node.
fn left(nodes: &PveLab, id: usize) -> String {
    let find = "ls -d /etc/corosync/qdevice /var/lib/pve-cluster/pvecm-undo 2>/dev/null; \
                systemctl is-active corosync-qdevice | grep -x active; \
                grep -rl device /etc/pve/corosync.conf /etc/corosync/corosync.conf; true";
    nodes.host(id).run(find)
}

/// Powers a node off, and checks that the others continue; then it comes back.
fn lose(nodes: &mut PveLab, id: usize, all: &[usize]) {
    let rest: Vec<usize> = all.iter().copied().filter(|it| *it != id).collect();
    nodes.power_off(id);
    await_votes(nodes, &rest, rest.len() + 1);
    nodes.await_writable(rest[0], true).unwrap();
    let path = nodes.path(rest[0], format!("without-n{id}"));
    fs::write(path, "accepted").unwrap();
    come_back(nodes, id);
    await_votes(nodes, all, all.len() + 1);
}

fn come_back(nodes: &mut PveLab, id: usize) {
    nodes.boot(id).unwrap();
    let start = "systemctl start ssh corosync-qdevice";
    nodes.host(id).run(start);
}

/// Divides the cluster: only the half with the first node continues.
fn divide(nodes: &mut PveLab, halves: [&[usize]; 2]) {
    nodes.lab.partition(&halves).unwrap();
    let [first, second] = halves;
    for id in second {
        nodes.await_writable(*id, false).unwrap();
    }
    await_votes(nodes, first, first.len() + 1);
    assert!(fs::write(nodes.path(second[0], "refused"), "x").is_err());
    fs::write(nodes.path(first[0], "accepted"), "x").unwrap();
    nodes.lab.heal().unwrap();
    await_votes(nodes, &halves.concat(), halves.concat().len() + 1);
}

#[test]
fn qdevice_vote_keeps_one_node_quorate() {
    let mut nodes = or_skip!(cluster_and_server(&[Corosync, Lite]));
    use_busybox(&nodes, 3);
    let plan = set_up(&nodes, 1, 3, "--dry-run");
    assert_contains(&plan, "would start and enable");
    assert_eq!(left(&nodes, 1), "");
    let shown = step("set up", || set_up(&nodes, 1, 3, ""));
    assert_contains(&shown, "INFO: import certificate");
    await_votes(&nodes, &[1, 2], 3);
    for id in [1, 2] {
        // The private key is root's alone.
        let open = "find /etc/corosync/qdevice -perm /077; ls /etc/pve";
        let open = nodes.host(id).run(open);
        assert!(
            !open.contains("qdevice") && !open.contains("qnetd"),
            "{open}"
        );
    }
    let state = nodes.pvecm(1, "status");
    assert!(state.ends_with(MEMBERS), "{state}");
    let status = status(&nodes, 2);
    assert_eq!(
        (&status["connected"], &status["votes"]),
        (&true.into(), &true.into())
    );
    step("each node lost", || {
        for id in [2, 1] {
            lose(&mut nodes, id, &[1, 2]);
        }
    });
    step("divided", || divide(&mut nodes, [&[1], &[2]]));
    step("server reinstalled", || reinstall_server(&nodes));
    let files = nodes.host(3).run("ls /etc/corosync/qnetd/nssdb");
    assert!(
        !files.contains("request") && !files.contains("cluster"),
        "{files}"
    );
    step("server lost", || {
        nodes.host(3).run("systemctl stop corosync-qnetd");
        await_votes(&nodes, &[1, 2], 2);
        let setup = format!("qdevice setup {} --force", nodes.host(3).address(0));
        fails_with(&nodes, 1, &setup, 2, "is not running");
        fails_with(&nodes, 1, "qdevice status >&2", 1, "does not respond");
    });
    step("removed", || nodes.pvecm(2, "qdevice remove"));
    for id in [1, 2] {
        assert_eq!(left(&nodes, id), "");
    }
    nodes.await_online(&[1, 2]).unwrap();
}

/// Powers the partner off, and follows the advice of `doctor`. Returns the next advice.
fn force_quorum(nodes: &mut PveLab, id: usize) -> String {
    nodes.power_off(3 - id);
    let advice = remedy(nodes, id, "1 of 3 votes present");
    assert_contains(&advice, "'pvecm quorum --force-local'");
    let said = nodes.pvecm(id, "quorum --force-local --yes");
    fs::write(nodes.path(id, format!("only-n{id}")), "kept").unwrap();
    said
}

/// The server is down, and each node is alone in turn. In the end, the first one runs two commands.
fn lose_server_and_partner(messaging: &[Messaging], commands: [&str; 2]) {
    let mut nodes = or_skip!(cluster_and_server(messaging));
    set_up(&nodes, 1, 3, "");
    await_votes(&nodes, &[1, 2], 3);
    nodes.host(2).run("systemctl stop corosync-qdevice");
    let status = await_problem(&nodes, 1, ["qdevice", "n2 does not have"], true);
    assert!(
        status["words"].to_string().contains("no vote to spare"),
        "{status}"
    );
    nodes.host(2).run("systemctl start corosync-qdevice");
    await_problem(&nodes, 1, ["qdevice", "does not have"], false);
    let server = |nodes: &PveLab, verb| {
        nodes
            .host(3)
            .sh_ok(&format!("systemctl {verb} corosync-qnetd"))
    };
    server(&nodes, "stop").unwrap();
    await_problem(&nodes, 2, ["qdevice", "n1 does not have"], true);

    let advice = step("forced", || force_quorum(&mut nodes, 2));
    step("back", || {
        come_back(&mut nodes, 1);
        nodes.await_online(&[1, 2]).unwrap();
        follow(&nodes, 2, &advice);
        server(&nodes, "start").unwrap();
        await_votes(&nodes, &[1, 2], 3);
        await_text(&nodes, &[1], "/etc/pve/only-n2", "kept");
    });
    server(&nodes, "stop").unwrap();
    await_votes(&nodes, &[1, 2], 2);
    step("forced again", || force_quorum(&mut nodes, 1));
    for command in commands {
        nodes.pvecm(1, command);
        let version = nodes
            .host(1)
            .sh_ok("sed -n 's/.*config_version: //p' /etc/pve/corosync.conf");
        let applied = format!("\"version\": {}, \"nodes\"", version.unwrap().trim());
        await_text(&nodes, &[1], "/etc/pve/.members", &applied);
        nodes.await_writable(1, true).unwrap();
    }
    await_votes(&nodes, &[1], 1);
    assert_eq!(left(&nodes, 1), "");
}

#[test]
fn quorum_is_forced_without_server_and_partner() {
    lose_server_and_partner(&[Corosync, Lite], ["delnode n2", "qdevice remove"]);
}

#[test]
#[ignore = "takes minutes"]
fn quorum_is_forced_in_other_orders() {
    lose_server_and_partner(&[Lite, Corosync], ["delnode n2", "qdevice remove"]);
    lose_server_and_partner(&[Lite, Corosync], ["qdevice remove", "delnode n2"]);
    lose_server_and_partner(&[Corosync, Lite], ["qdevice remove", "delnode n2"]);
}

/// Loses each node in turn, then each half, then the server.
fn lose_all(messaging: &[Messaging]) {
    let mut nodes = or_skip!(cluster_and_server(messaging));
    let server = messaging.len() + 1;
    let all: Vec<usize> = (1..server).collect();
    set_up(&nodes, 1, server, "");
    await_votes(&nodes, &all, server);
    for id in &all {
        step(&format!("n{id} lost"), || lose(&mut nodes, *id, &all));
    }
    let (first, second) = all.split_at(all.len() / 2);
    step("divided", || divide(&mut nodes, [first, second]));
    step("first half lost", || {
        for id in first {
            nodes.power_off(*id);
        }
        await_votes(&nodes, second, second.len() + 1);
        nodes.await_writable(second[0], true).unwrap();
        for id in first {
            come_back(&mut nodes, *id);
        }
        await_votes(&nodes, &all, server);
    });
    step("server lost", || {
        nodes.host(server).run("systemctl stop corosync-qnetd");
        await_votes(&nodes, &all, all.len());
        nodes.host(server).run("systemctl start corosync-qnetd");
        await_votes(&nodes, &all, server);
    });
    nodes.pvecm(1, "qdevice remove");
    assert!(all.iter().all(|id| left(&nodes, *id).is_empty()));
}

#[test]
#[ignore = "takes minutes"]
fn qdevice_keeps_two_corosync_nodes_quorate() {
    lose_all(&[Corosync, Corosync]);
}

#[test]
#[ignore = "takes minutes"]
fn qdevice_keeps_two_lite_nodes_quorate() {
    lose_all(&[Lite, Lite]);
}

#[test]
#[ignore = "takes minutes"]
fn qdevice_keeps_four_corosync_nodes_quorate() {
    lose_all(&[Corosync; 4]);
}

#[test]
#[ignore = "takes minutes"]
fn qdevice_keeps_four_lite_nodes_quorate() {
    lose_all(&[Lite; 4]);
}

#[test]
#[ignore = "takes minutes"]
fn forced_qdevice_keeps_last_node_quorate() {
    let mut nodes = or_skip!(cluster_and_server(&[Lite, Corosync, Lite]));
    let at = trust(&nodes, 1, 4);
    let args = format!("qdevice setup {at}");
    fails_with(&nodes, 1, &args, 2, "none while the server is down");
    set_up(&nodes, 1, 4, "--force");
    await_votes(&nodes, &[1, 2, 3], 5);
    for id in [1, 2] {
        nodes.power_off(id);
    }
    await_votes(&nodes, &[3], 3);
    nodes.await_writable(3, true).unwrap();
}

#[test]
#[ignore = "takes minutes"]
fn qdevice_vote_follows_joins_and_leaves() {
    let nodes = or_skip!(cluster_and_server(&[Corosync, Lite]));
    // The new node is the host of the server, which is not possible outside of a test.
    set_up(&nodes, 1, 3, "");
    await_votes(&nodes, &[1, 2], 3);
    install(&nodes, 3, "corosync-qdevice");
    serve(&nodes, 1);
    let join = format!(
        "add {} {}",
        with_token(&nodes, 1, 3),
        link_args(&nodes, 3, 1)
    );
    // The member's API then has no report of the QDevice.
    nodes.host(1).run("systemctl stop corosync-qdevice");
    let shown = step("joined", || nodes.pvecm(3, &join));
    assert_contains(&shown, "start corosync-qdevice");
    assert!(!shown.contains("does not have the vote"), "{shown}");
    nodes.host(1).run("systemctl start corosync-qdevice");
    await_votes(&nodes, &[1, 2, 3], 4);
    let state = status(&nodes, 3);
    assert_eq!(state["votes"], true, "{state} {shown}");
    assert!(state["risk"].is_string(), "{state}");
    step("removed", || nodes.pvecm(2, "delnode n3"));
    await_votes(&nodes, &[1, 2], 3);
    let key = nodes.host(3).path("/etc/corosync/qdevice/net");
    assert!(!key.exists());
}

#[test]
#[ignore = "takes minutes"]
fn qdevice_needs_no_ssh_between_nodes() {
    let nodes = or_skip!(cluster_and_server(&[Corosync, Lite]));
    let at = trust(&nodes, 1, 3);
    for id in [1, 2] {
        harden(&nodes, id);
    }
    let refuses = |command: &str| {
        let before = [1, 2].map(|id| left(&nodes, id));
        fails_with(&nodes, 1, command, 2, "cannot reach node 'n2'");
        assert_eq!([1, 2].map(|id| left(&nodes, id)), before);
    };
    refuses(&format!("qdevice setup {at}"));
    serve(&nodes, 2);
    for option in ["", "--force"] {
        set_up(&nodes, 1, 3, option);
        await_votes(&nodes, &[1, 2], 3);
    }
    nodes.pvecm(1, "qdevice repair");
    await_votes(&nodes, &[1, 2], 3);
    nodes.host(2).run("systemctl stop pvecm-serve");
    refuses("qdevice repair");
    refuses("qdevice remove");
    serve(&nodes, 2);
    nodes.pvecm(1, "qdevice remove");
    assert_eq!([1, 2].map(|id| left(&nodes, id)), ["", ""]);

    set_up(&nodes, 1, 3, "");
    step("left", || nodes.pvecm(1, "leave --yes"));
    nodes.await_online(&[2]).unwrap();
    assert_eq!(left(&nodes, 1), "");
}

#[test]
fn qdevice_key_goes_only_to_proven_member() {
    let nodes = or_skip!(fresh(&[Lite]));
    start_proxy(&nodes, 1);
    fails_with(
        &nodes,
        1,
        "qdevice on 127.0.0.1 receive <<<secret",
        1,
        "does not prove",
    );
    let log = nodes.host(1).run(&format!("cat {LOGS}/pveproxy.log"));
    assert!(
        log.contains("task=look") && !log.contains("secret"),
        "{log}"
    );
}

/// The second of two hardened nodes is removed and added, then reinstalled; then a third one comes and goes.
fn replace_partner(messaging: &[Messaging]) {
    let nodes = or_skip!(cluster_and_server(messaging));
    set_up(&nodes, 1, 3, "");
    await_votes(&nodes, &[1, 2], 3);
    install(&nodes, 3, "corosync-qdevice");
    for id in 1..=3 {
        harden(&nodes, id);
        serve(&nodes, id);
    }
    let add = |command: &str, id: usize| {
        let line = format!("{command} {}", with_token(&nodes, 1, id));
        let said = step(command, || nodes.pvecm(id, &line));
        assert!(
            said.contains("start corosync-qdevice") && !said.contains("qdevice repair"),
            "{said}"
        );
        await_votes(&nodes, &[1, 2, 3][..id], id + 1);
    };
    let remove = |id: usize| {
        let said = step("delnode", || {
            nodes.pvecm(1, &format!("delnode n{id} --purge 2>&1"))
        });
        await_votes(&nodes, &[1, 2][..id - 1], id);
        assert!(
            !nodes.host(id).path("/etc/corosync/qdevice").exists(),
            "{said}"
        );
    };
    remove(2);
    nodes.pvecm(2, "leave --yes");
    // A join that fails leaves the first node with quorum.
    nodes.host(2).run(MUTE);
    let muted = format!("add {} --timeout 5", with_token(&nodes, 1, 2));
    fails_with(&nodes, 2, &muted, 1, "no quorum within");
    await_votes(&nodes, &[1], 2);
    nodes.host(2).run("nft delete table inet mute");
    add("add", 2);

    nodes.host(2).run(
        "systemctl stop corosync-qdevice corosync pve-cluster && \
         rm -r /etc/corosync/* /var/lib/pve-cluster/* && systemctl start pve-cluster",
    );
    await_votes(&nodes, &[1], 2);
    nodes.await_online(&[1]).unwrap();
    let third = format!("add {}", with_token(&nodes, 1, 3));
    fails_with(&nodes, 3, &third, 2, "too few nodes are online");
    add("readd", 2);
    add("add", 3);
    remove(3);
}

#[test]
#[ignore = "takes minutes"]
fn hardened_nodes_join_corosync_with_qdevice() {
    replace_partner(&[Corosync, Lite]);
}

#[test]
#[ignore = "takes minutes"]
fn hardened_nodes_join_lite_with_qdevice() {
    replace_partner(&[Lite, Corosync]);
}

#[test]
#[ignore = "takes minutes"]
fn qdevice_server_distinguishes_clusters_by_name() {
    let nodes = or_skip!(cluster_and_server(&[Lite, Corosync, Lite, Corosync]));
    // The last two nodes leave, and form another cluster.
    for id in [4, 3] {
        nodes.pvecm(id, "leave --yes");
        nodes.await_writable(id, true).unwrap();
    }
    await_votes(&nodes, &[1, 2], 2);
    set_up(&nodes, 1, 5, "");
    for (name, has_vote) in [("lab", false), ("other", true)] {
        create(&nodes, 3, name, 1);
        join(&nodes, 3, 4, 1);
        nodes.await_online(&[3, 4]).unwrap();
        nodes.pvecm(4, "updatecerts");
        all_vote(&nodes, 3);
        if has_vote {
            set_up(&nodes, 3, 5, "");
            await_votes(&nodes, &[3, 4], 3);
            await_votes(&nodes, &[1, 2], 3);
            continue;
        }
        let at = trust(&nodes, 3, 5);
        let args = format!("qdevice setup {at}");
        fails_with(&nodes, 3, &args, 2, "another cluster with the name 'lab'");
        for id in [4, 3] {
            nodes.pvecm(id, "leave --yes");
            nodes.await_writable(id, true).unwrap();
        }
    }
}

#[test]
#[ignore = "takes minutes"]
fn killed_qdevice_setup_rolls_back_all_nodes() {
    let nodes = or_skip!(cluster_and_server(&[Lite, Corosync]));
    let at = trust(&nodes, 1, 3);
    let host = nodes.host(1);
    for line in [
        "import certificate",
        "to node 'n2'",
        "daemon on node 'n1'",
        "daemon on node 'n2'",
    ] {
        let killed = format!(
            "pvecm qdevice setup {at} >/run/setup 2>&1 & setup=$!; \
             timeout 600 grep -q -m 1 \"{line}\" <(tail --pid=$setup -n +1 -F /run/setup 2>&1); \
             found=$?; kill -KILL $setup; wait $setup; code=$?; cat /run/setup; echo $found $code"
        );
        let said = host.run(&killed);
        assert!(said.ends_with("\n0 137\n"), "{said}");
        assert_ne!(left(&nodes, 1), "", "{line}");
        nodes.pvecm(1, "undo --yes");
        for id in [1, 2] {
            assert_eq!(left(&nodes, id), "", "n{id} after '{line}'");
        }
        nodes.await_online(&[1, 2]).unwrap();
    }
    nodes.pvecm(1, &format!("qdevice setup {at}"));
    await_votes(&nodes, &[1, 2], 3);
}

#[test]
#[ignore = "takes minutes"]
fn qdevice_remedies_of_doctor_work() {
    let nodes = or_skip!(cluster_and_server(&[Lite, Corosync]));
    let at = trust(&nodes, 2, 3);
    nodes.pvecm(2, &format!("qdevice setup {at}"));
    let follow = |id: usize, fault: &str, on: usize, words: &str| {
        nodes.host(on).run(fault);
        for command in remedy(&nodes, id, words).split('\'').skip(1).step_by(2) {
            nodes.host(on).run(command);
        }
        await_votes(&nodes, &[1, 2], 3);
    };
    let stop = "systemctl stop corosync-qdevice";
    follow(2, stop, 2, "corosync-qdevice is not running on this node");
    follow(1, stop, 2, "its corosync-qdevice does not respond");
    let lose = format!("{stop}; rm -r /etc/corosync/qdevice/net");
    follow(2, &lose, 2, "this node has no certificate");
    let stop = "systemctl stop corosync-qnetd";
    follow(1, stop, 3, "the server does not respond");
    reinstall_server(&nodes);
    let at = trust(&nodes, 2, 3);
    nodes.host(3).run(stop);
    fails_with(&nodes, 1, "qdevice repair", 1, "cannot connect to");
    // The advice for an expired certificate.
    let renew = "mv /etc/corosync/qnetd/nssdb /etc/corosync/qnetd/nssdb.old && \
                 dpkg-reconfigure corosync-qnetd && systemctl restart corosync-qnetd";
    nodes.host(3).run(renew);
    nodes.pvecm(2, &format!("qdevice setup {at} --force"));
    await_votes(&nodes, &[1, 2], 3);
    let old = nodes.host(1).run("ls /etc/corosync/qdevice");
    assert_eq!(old, "net\n");
}
