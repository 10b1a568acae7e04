//! Plain hosts: among themselves, next to drop-ins, and on their way from one kind to the other.

use std::fs;

use anyhow::ensure;
use tests::expect::{assert_contains, await_ok, await_true};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::or_skip;

use crate::joining::{PASSWORD, secret, serve, set_password, token, with_password};
use crate::remedies::{findings, remedy};
use crate::support::{all_vote, await_text, cluster, create, fails_with, fresh, link_args};

const KEYS_UNIT: &str = include_str!("../../../systemd/pvecm-ssh-keys.service");
const OWN: &str = "/root/.ssh/authorized_keys";
const SHARED: &str = "/etc/pve/priv/authorized_keys";

/// Does what a new installation does.
pub(crate) fn make_plain(nodes: &PveLab, id: usize) {
    let host = nodes.host(id);
    host.run("touch /etc/pmxcfs.plain && systemctl restart pve-cluster");
}

/// What a plain host never changes.
fn off_limits(nodes: &PveLab, id: usize) -> String {
    let find = "find /root/.ssh /etc/ssh /etc/cron.d";
    let list =
        format!("{find} -printf '%p %m %l %T@\\n' 2>&1; {find} -type f -exec md5sum {{}} + 2>&1");
    nodes.host(id).run(&format!("({list}) | sort"))
}

fn listens(nodes: &PveLab, id: usize) -> bool {
    !nodes.host(id).run("ss -Hlnt sport = 8006").is_empty()
}

/// Joins with a bare `pvecm add`.
pub(crate) fn add(nodes: &PveLab, member: usize, new: usize) -> String {
    let file = secret(nodes, new, &token(nodes, member));
    let said = nodes.pvecm(new, &format!("add <{file} 2>&1"));
    all_vote(nodes, member);
    said
}

/// Authorizes a new key for root on one host.
fn authorize(nodes: &PveLab, id: usize, name: &str) {
    nodes.host(id).run(&format!(
        "ssh-keygen -q -t ed25519 -N '' -C {name} -f /run/{name} && cat /run/{name}.pub >>{OWN}"
    ));
}

/// The comments of the keys in a file, sorted.
fn owners(nodes: &PveLab, id: usize, file: &str) -> Vec<String> {
    let text = nodes
        .host(id)
        .run(&format!("[ ! -e {file} ] || cat {file}"));
    let keys = text.lines().filter(|line| line.starts_with("ssh-"));
    let mut owners = Vec::from_iter(keys.filter_map(|it| Some(it.rsplit_once(' ')?.1.to_owned())));
    owners.sort();
    owners
}

fn await_owners(nodes: &PveLab, id: usize, wanted: &[&str]) {
    await_ok(SYNC_DEADLINE, &format!("{wanted:?} on n{id}"), || {
        let found = owners(nodes, id, OWN);
        ensure!(found == wanted, "{found:?}");
        Ok(())
    });
}

/// The status of a login at the API of n1.
fn login(nodes: &PveLab, password: &str) -> String {
    let file = secret(nodes, 1, password);
    nodes.host(1).run(&format!(
        "curl -sk -o /dev/null -w '%{{http_code}}' https://127.0.0.1:8006/api2/json/access/ticket \
         -d username=root@pam --data-urlencode password@{file}"
    ))
}

#[test]
fn cluster_needs_neither_ssh_nor_passwords() {
    let nodes = or_skip!(fresh(&[Lite; 2]));
    for id in [1, 2] {
        make_plain(&nodes, id);
        authorize(&nodes, id, &format!("admin{id}"));
        nodes.pvecm(id, "updatecerts");
        nodes.host(id).run("systemctl start pvecm-serve");
        assert!(!listens(&nodes, id));
    }
    let before = [1, 2].map(|id| off_limits(&nodes, id));
    fails_with(&nodes, 1, "login", 2, "until it is in a cluster");
    fails_with(&nodes, 1, "serve", 2, "until it is in a cluster");
    fails_with(&nodes, 2, "add 10.77.0.1 --use_ssh", 2, "pvecm token");
    fails_with(
        &nodes,
        1,
        "create lab --permit-root-login",
        2,
        "never changes sshd",
    );
    let mut said = nodes.pvecm(1, &format!("create lab {} 2>&1", link_args(&nodes, 1, 1)));
    nodes.await_online(&[1]).unwrap();

    set_password(nodes.host(1));
    assert_eq!(login(&nodes, PASSWORD), "401");
    let by_password = format!("add {}", with_password(&nodes, 1, 2));
    fails_with(&nodes, 2, &by_password, 2, "takes no password");
    let link = nodes.pvecm(1, "login");
    let (_, once) = link.trim().split_once("#login=").unwrap();
    assert_eq!([login(&nodes, once), login(&nodes, once)], ["200", "401"]);
    assert!(!nodes.logs(1).contains(once));

    said += &add(&nodes, 1, 2);
    assert!(listens(&nodes, 2));
    let read = "runuser -u www-data -- cat /etc/pve/local/pve-ssl.key";
    assert_contains(&nodes.host(2).run(&format!("! {read} 2>&1")), "denied");
    assert!(owners(&nodes, 1, SHARED).is_empty());
    let found = findings(&nodes, 2).unwrap();
    let is_about_access = |shown: &str| shown.contains(" access ") || shown.contains("ssh");
    assert!(!found.iter().any(|it| is_about_access(&it.0)), "{found:?}");

    said += &nodes.pvecm(2, "leave --yes 2>&1");
    assert!(!listens(&nodes, 2));
    said += &nodes.pvecm(1, "delnode n2 --purge 2>&1");
    for word in ["SSH", "ssh", "guest", "Proxmox"] {
        assert!(!said.contains(word), "{said}");
    }
    assert_eq!([1, 2].map(|id| off_limits(&nodes, id)), before);
}

#[test]
fn pasted_token_may_have_line_breaks_and_reaches_no_shell() {
    const PASTE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/pvecm/paste.py");
    let nodes = or_skip!(fresh(&[Lite; 2]));
    (1..=2).for_each(|id| make_plain(&nodes, id));
    create(&nodes, 1, "lab", 1);
    let token = token(&nodes, 1);
    for (text, line_break, code) in [(&token[..200], r"\n", 2), (token.trim(), r"\r\n", 0)] {
        let shown = nodes
            .host(2)
            .run(&format!("python3 {PASTE} {text} '{line_break}'"));
        assert_contains(&shown, &format!("exit code {code}\r\nleft: []"));
        assert!(!shown.contains(&token[100..120]), "{shown}");
    }
    nodes.await_online(&[1, 2]).unwrap();
}

#[test]
fn rollback_stops_the_listener() {
    let nodes = or_skip!(fresh(&[Lite]));
    make_plain(&nodes, 1);
    let before = off_limits(&nodes, 1);
    // The command is killed while its last step starts the service.
    let unit = include_str!("../../../systemd/pvecm-serve.service").replace(
        "[Service]",
        "[Service]\nExecStartPre=/bin/sh /run/kill-create",
    );
    nodes.install_unit(1, "pvecm-serve", &unit).unwrap();
    let script = nodes.host(1).path("/run/kill-create");
    fs::write(script, "kill -9 $(cat /run/creates)").unwrap();
    nodes.host(1).run(&format!(
        "! sh -c 'echo $$ >/run/creates; exec pvecm create lab {}'",
        link_args(&nodes, 1, 1)
    ));
    await_true(SYNC_DEADLINE, "a listener", || listens(&nodes, 1));
    nodes.pvecm(1, "undo --yes");
    assert!(!listens(&nodes, 1));
    assert_eq!(off_limits(&nodes, 1), before);
}

#[test]
fn host_stays_plain_next_to_a_drop_in() {
    let nodes = or_skip!(fresh(&[Lite; 2]));
    authorize(&nodes, 1, "contractor");
    create(&nodes, 1, "lab", 1);
    serve(&nodes, 1);
    make_plain(&nodes, 2);
    authorize(&nodes, 2, "admin");
    let before = off_limits(&nodes, 2);
    assert_contains(&add(&nodes, 1, 2), "TLS key: n1");
    assert_contains(&remedy(&nodes, 2, "TLS key: n1"), "pvecm plain on");
    let key = |id: usize| nodes.host(id).run("sha256sum /etc/corosync/authkey");
    let old = key(1);
    nodes.pvecm(2, "rotate-keys");
    assert!(key(1) != old && key(1) == key(2));
    await_owners(&nodes, 1, &["contractor", "root@n1"]);
    nodes.pvecm(2, "leave --yes");
    await_owners(&nodes, 1, &["contractor", "root@n1"]);
    assert_eq!(off_limits(&nodes, 2), before);
}

#[test]
fn drop_in_asks_before_it_opens_plain_members() {
    const ANSWER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/pvecm/answer.py");
    const OPENS: &str = "its group www-data can read the TLS keys of all nodes";
    let nodes = or_skip!(fresh(&[Lite; 2]));
    make_plain(&nodes, 1);
    create(&nodes, 1, "lab", 1);
    let add = format!("add --token-file {}", secret(&nodes, 2, &token(&nodes, 1)));
    let answer = |word: &str, args: &str| {
        nodes
            .host(2)
            .run(&format!("python3 {ANSWER} {word} pvecm {args}"))
    };
    assert_contains(&nodes.pvecm(2, &format!("{add} --dry-run 2>&1")), OPENS);
    fails_with(
        &nodes,
        2,
        &format!("{add} --force </dev/null"),
        2,
        "--as-drop-in",
    );
    let said = answer("no", &add);
    assert_contains(&said, "plain members (n1)");
    assert_contains(&said, "nothing was changed");
    assert_contains(&nodes.pvecm(2, &format!("{add} --as-drop-in 2>&1")), OPENS);
    all_vote(&nodes, 1);

    // A member gets to the same state with a switch.
    nodes.install_unit(2, "pvecm-ssh-keys", KEYS_UNIT).unwrap();
    nodes.pvecm(2, "plain on");
    fails_with(&nodes, 2, "plain off </dev/null", 2, OPENS);
    assert!(nodes.host(2).path("/etc/pmxcfs.plain").exists());
    assert_contains(&answer("yes", "plain off"), "this is a drop-in host");
}

#[test]
fn switching_revokes_no_key_on_other_nodes() {
    let nodes = or_skip!(cluster(&[Lite; 2], 1));
    for id in [1, 2] {
        nodes.pvecm(id, "updatecerts");
        nodes.install_unit(id, "pvecm-ssh-keys", KEYS_UNIT).unwrap();
        nodes.host(id).run("systemctl start pvecm-ssh-keys");
    }
    authorize(&nodes, 1, "contractor");
    let all = ["contractor", "root@n1", "root@n2"];
    await_owners(&nodes, 2, &all);

    let before = off_limits(&nodes, 2);
    let plan = nodes.pvecm(2, "plain on --dry-run 2>&1");
    assert_contains(&plan, "(contractor); delete those");
    assert_eq!(off_limits(&nodes, 2), before);
    for _ in 0..2 {
        nodes.pvecm(2, "plain on");
        assert_eq!(owners(&nodes, 2, OWN), ["contractor"]);
    }
    nodes
        .host(2)
        .run("test ! -e /root/.ssh/config -a ! -L /etc/cron.d/vzdump");

    // Neither side's edits reach the other.
    fs::write(nodes.host(2).path(OWN), "").unwrap();
    authorize(&nodes, 2, "admin");
    authorize(&nodes, 1, "later");
    await_text(&nodes, &[2], SHARED, "later");
    nodes.pvecm(2, "updatecerts");
    assert_eq!(owners(&nodes, 2, OWN), ["admin"]);
    let kept = ["contractor", "later", "root@n1", "root@n2"];
    assert_eq!(owners(&nodes, 1, SHARED), kept);

    assert_contains(&nodes.pvecm(2, "plain off --dry-run 2>&1"), "(admin)");
    nodes.pvecm(2, "plain off");
    for id in [1, 2] {
        await_owners(
            &nodes,
            id,
            &["admin", "contractor", "later", "root@n1", "root@n2"],
        );
    }
}
