//! Revoking one of root's SSH keys is final, whatever happens to the nodes.

use std::collections::BTreeSet;
use std::fs;

use anyhow::ensure;
use tests::expect::{assert_contains, await_ok, await_path};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::{LOGS, PveLab};
use tests::or_skip;
use tests::rng::Rng;

use crate::joining::{serve, with_token};
use crate::remedies::{findings, remedy};
use crate::support::{all_vote, await_text, cluster, create, fails_with, fresh, step};

const UNIT: &str = include_str!("../../../systemd/pvecm-ssh-keys.service");
const OWN: &str = "/root/.ssh/authorized_keys";
const SHARED: &str = "/etc/pve/priv/authorized_keys";
const SERVICES: &str = "pvecm-ssh-keys corosync pve-cluster";
/// What an image of a node's disk has.
const DISK: &str = "/root/.ssh /var/lib/pve-cluster";
const ALL: [usize; 3] = [1, 2, 3];

/// What happens to a node while keys are edited.
#[derive(Clone, Copy, Debug)]
enum Event {
    ServiceKilled,
    NoQuorum,
    LocalMode,
    Left,
    Removed,
    OldImage,
}

struct Keys {
    nodes: PveLab,
    rng: Rng,
    made: usize,
    /// The comments of the keys that admins have authorized.
    valid: BTreeSet<String>,
}

impl Keys {
    fn start(seed: u64) -> Option<Self> {
        let nodes = cluster(&[Lite; 3], 1)?;
        for id in ALL {
            nodes.pvecm(id, "updatecerts");
            nodes.install_unit(id, "pvecm-ssh-keys", UNIT).unwrap();
            nodes.host(id).run("systemctl start pvecm-ssh-keys");
        }
        serve(&nodes, 1);
        let (rng, valid) = (Rng::new(seed), BTreeSet::new());
        Some(Self {
            nodes,
            rng,
            made: 0,
            valid,
        })
    }

    /// Appends a key as `ssh-copy-id` does, or puts it into a block as Ansible does.
    fn add(&mut self, id: usize, file: &str) -> String {
        self.made += 1;
        let name = format!("admin{}", self.made);
        let edit = *self.rng.pick(&[
            "cat $key.pub >>$file",
            "{ cat $key.pub $file; } >$file.new && mv $file.new $file",
            "grep -q END $file && sed -i \"/# END/i $(cat $key.pub)\" $file || \
             printf '# BEGIN\\n%s\\n# END\\n' \"$(cat $key.pub)\" >>$file",
        ]);
        let make = "ssh-keygen -q -t ed25519 -N '' -C ${key##*/} -f $key";
        self.nodes
            .host(id)
            .run(&format!("key=/root/{name} file={file}; {make} && {edit}"));
        self.valid.insert(name.clone());
        name
    }

    fn revoke(&mut self, id: usize, file: &str, name: &str) {
        let edit = *self.rng.pick(&[
            "sed -i \"/ $key$/d\" $file",
            "text=$(grep -v \" $key$\" $file) && echo \"$text\" >$file",
        ]);
        self.nodes
            .host(id)
            .run(&format!("key={name} file={file}; {edit}"));
        self.valid.remove(name);
    }

    fn on(&self, id: usize, file: &str) -> anyhow::Result<BTreeSet<String>> {
        let text = fs::read_to_string(self.nodes.host(id).path(file))?;
        let names = text.split_whitespace().filter(|it| it.starts_with("admin"));
        Ok(names.map(str::to_owned).collect())
    }

    /// Waits until these nodes have the valid keys, and no edit that the cluster lacks.
    fn settle(&self, ids: &[usize]) {
        await_ok(SYNC_DEADLINE, "the valid keys", || {
            for id in ids {
                let found = self.on(*id, OWN)?;
                ensure!(
                    found == self.valid,
                    "n{id}: {found:?}, not {:?}",
                    self.valid
                );
                let seen = "/var/lib/pve-cluster/authorized_keys.seen";
                self.nodes
                    .host(*id)
                    .sh_ok(&format!("cmp {OWN} {SHARED} && cmp {OWN} {seen}"))?;
            }
            Ok(())
        });
    }

    /// The cluster revokes a key of a node during an event, and both sides edit others.
    fn round(&mut self, id: usize, event: Event) {
        let (member, others) = (*self.rng.pick(&[1, 5 - id]), [1, 5 - id]);
        let (file, other_file) = (
            *self.rng.pick(&[OWN, SHARED]),
            *self.rng.pick(&[OWN, SHARED]),
        );
        let mut doomed = self.add(member, file);
        let given_up = self.add(member, file);
        self.settle(&ALL);
        if let Event::OldImage = event {
            self.run(id, &format!("systemctl stop {SERVICES}"));
            doomed = self.add(id, OWN);
            self.run(
                id,
                &format!("tar -cPf /root/image {DISK} && systemctl start {SERVICES}"),
            );
            self.nodes.await_online(&ALL).unwrap();
            self.settle(&ALL);
        }
        self.begin(id, event, &others);
        self.revoke(member, other_file, &doomed);
        self.settle(&others);
        match event {
            Event::LocalMode => self.revoke(id, file, &given_up),
            Event::Left | Event::Removed => {}
            _ => self.revoke(id, OWN, &given_up),
        }
        if let Event::LocalMode = event {
            await_ok(SYNC_DEADLINE, "the revocation", || {
                ensure!(!self.on(id, OWN)?.contains(&given_up), "it is still there");
                Ok(())
            });
        }
        let new = self.add(id, OWN);
        let said = self.end(id, event);
        self.nodes.await_online(&ALL).unwrap();
        all_vote(&self.nodes, 1);
        assert!(!self.on(1, SHARED).unwrap().contains(&doomed), "{said}");
        self.settle(&ALL);
        if let Event::Left | Event::Removed = event {
            let line = |words: &str| said.lines().find(|it| it.contains(words)).expect(&said);
            assert_contains(line("this node brings"), &format!("({new})"));
            assert_contains(line("are dropped"), &format!("({doomed})"));
        }
    }

    fn run(&self, id: usize, script: &str) -> String {
        self.nodes.host(id).run(script)
    }

    fn begin(&self, id: usize, event: Event, others: &[usize]) {
        let script = match event {
            Event::ServiceKilled => {
                self.run(id, "kill -KILL $(cat /run/lab/pvecm-ssh-keys.pid)");
                return;
            }
            Event::NoQuorum | Event::Removed => "systemctl stop corosync",
            Event::LocalMode => "systemctl stop pve-cluster corosync && pmxcfs -l",
            Event::Left => "pvecm leave --yes",
            Event::OldImage => &format!(
                "systemctl stop {SERVICES} && find {DISK} -mindepth 1 -delete && tar -xPf /root/image"
            ),
        };
        self.run(id, script);
        self.nodes.await_online(others).unwrap();
        if let Event::Removed = event {
            self.nodes.pvecm(1, &format!("delnode n{id} --purge"));
        }
    }

    /// Returns what the commands have printed.
    fn end(&self, id: usize, event: Event) -> String {
        let start = format!("systemctl start {SERVICES}");
        let script = match event {
            Event::LocalMode => format!("kill $(cat /run/pve-cluster.pid) && {start}"),
            Event::Left => format!("pvecm add {}", with_token(&self.nodes, 1, id)),
            Event::Removed => format!("pvecm readd --yes {}", with_token(&self.nodes, 1, id)),
            _ => start,
        };
        self.run(id, &format!("{script} 2>&1"))
    }

    /// Root's file is deleted, provisioning writes one that lacks a key, and the admin restores an earlier version.
    fn replace_and_restore(&mut self) {
        let name = self.add(1, SHARED);
        self.settle(&ALL);
        let history = self.run(1, &format!("pmxcfs history {SHARED}"));
        let version = history
            .lines()
            .last()
            .unwrap()
            .split_whitespace()
            .next()
            .unwrap();
        self.run(2, &format!("rm {OWN}"));
        let log = format!("{LOGS}/pvecm-ssh-keys.log");
        await_text(
            &self.nodes,
            &[2],
            &log,
            &format!("({name}); to revoke a key"),
        );
        assert_contains(&remedy(&self.nodes, 2, &format!("({name})")), SHARED);
        self.settle(&ALL);
        self.run(2, &format!("sed -i -e '/ root@/d' -e '/ {name}$/d' {OWN}"));
        self.valid.remove(&name);
        self.settle(&ALL);
        for id in ALL {
            await_text(&self.nodes, &ALL, OWN, &format!(" root@n{id}"));
        }
        let found = format!("{:?}", findings(&self.nodes, 2).unwrap());
        assert!(!found.contains(&name), "{found}");

        for option in ["--dry-run", ""] {
            let restore = format!(
                "pmxcfs history restore {SHARED} --before $(({version} + 1)) {option} 2>&1"
            );
            assert_contains(&self.run(1, &restore), &format!("({name})"));
        }
        await_text(&self.nodes, &[3], &log, "revoked keys are authorized again");
    }
}

#[test]
fn revoked_key_stays_revoked() {
    let mut keys = or_skip!(Keys::start(1));
    for event in [Event::Removed, Event::LocalMode, Event::OldImage] {
        step(&format!("{event:?}"), || keys.round(3, event));
    }
    step("replaced", || keys.replace_and_restore());
}

#[test]
#[ignore = "takes minutes"]
fn revoked_key_stays_revoked_in_random_history() {
    use Event::{Left, LocalMode, NoQuorum, OldImage, Removed, ServiceKilled};
    let seed = std::env::var("PMXCFS_TEST_SEED").map_or(1, |text| text.parse().unwrap());
    println!("PMXCFS_TEST_SEED={seed}");
    let mut keys = or_skip!(Keys::start(seed));
    let mut events = [ServiceKilled, NoQuorum, LocalMode, Left, Removed, OldImage].repeat(3);
    while !events.is_empty() {
        let (id, event) = (
            2 + keys.rng.index(2),
            events.swap_remove(keys.rng.index(events.len())),
        );
        step(&format!("n{id}: {event:?}"), || keys.round(id, event));
    }
}

const GRANT: &str = "ssh-keygen -q -t ed25519 -N '' -C ann -f /root/ann && \
                     cat /root/ann.pub >>/root/.ssh/authorized_keys";
const REVOKE: &str = "sed -i --follow-symlinks '/ ann$/d' /root/.ssh/authorized_keys";

/// Checks that a script brings the revoked key back, and names only that.
fn assert_readmits(nodes: &PveLab, script: &str) {
    let said = nodes.host(1).run(&format!("exec 2>&1; {script}"));
    let line = said.lines().find(|it| it.contains("log in as root"));
    let is_named = line.is_some_and(|it| it.contains("(ann)") && !it.contains("root@"));
    assert!(is_named, "{script}: {said}");
    assert_contains(&nodes.host(1).run(&format!("cat {OWN}")), " ann\n");
}

/// Checks that a script leaves the revoked key out, and says so.
fn assert_stays_revoked(nodes: &PveLab, script: &str) {
    let said = nodes.host(1).run(&format!("exec 2>&1; {script}"));
    assert_names(&said, "revoked", "(ann)");
    let keys = nodes.host(1).run(&format!("cat {OWN} {SHARED}"));
    assert!(keys.contains("root@") && !keys.contains(" ann\n"), "{keys}");
}

#[test]
fn restores_name_readmitted_keys() {
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    host.run(GRANT);
    host.run(
        "pvecm updatecerts && pmxcfs backup --full /root/old.tar.gz && pmxcfs backup /root/old.db",
    );
    let stopped = |verb| {
        format!(
            "systemctl stop pve-cluster && pmxcfs {verb} /root/old.db && systemctl start pve-cluster"
        )
    };
    for script in [
        &stopped("restore"),
        &stopped("import --with-retired-keys"),
        "pmxcfs replace --yes --with-retired-keys /root/old.db",
        "pmxcfs replace --yes /root/old.db priv/authorized_keys",
        "pmxcfs restore-host /root/old.tar.gz",
    ] {
        host.run(REVOKE);
        assert_readmits(&nodes, script);
    }
    host.run(REVOKE);
    for script in [&stopped("import"), "pmxcfs replace --yes /root/old.db"] {
        assert_stays_revoked(&nodes, script);
    }
}

#[test]
fn rollback_readmits_no_revoked_key() {
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    let kill_and_revoke = || {
        host.run(&format!("rm -f /root/ann; {GRANT} && pvecm updatecerts"));
        // The command waits for this lock to create the certificate.
        host.run("rm -f /etc/pve/local/pve-ssl.pem; mkdir -p /etc/pve/priv/lock/updatecerts");
        let command = host
            .start("create", "/usr/bin/pvecm".as_ref(), &["create", "lab"])
            .unwrap();
        await_path(SYNC_DEADLINE, &nodes.path(1, "corosync.conf"));
        command.kill();
        host.run(REVOKE);
        fails_with(&nodes, 1, "catch-up", 2, "you must decide");
        assert_contains(&nodes.pvecm(1, "undo --dry-run"), "(ann)");
        assert_stays_revoked(&nodes, "pvecm undo --yes");
        host.run("rmdir /etc/pve/priv/lock/updatecerts");
    };
    // Root's file is a link, so the key is in the saved database.
    kill_and_revoke();
    nodes.pvecm(1, "ssh-keys");
    kill_and_revoke();
}

/// Runs a command of `pvecm`, and returns all that it prints.
fn said(nodes: &PveLab, id: usize, args: &str) -> String {
    nodes.host(id).run(&format!("pvecm {args} 2>&1"))
}

#[track_caller]
fn assert_names(said: &str, words: &str, key: &str) {
    let is_named = |line: &str| line.contains(words) && line.contains(key);
    assert!(
        said.lines().any(is_named),
        "no {key} with {words:?}: {said}"
    );
}

/// No host has the service for keys, so root's file is a link everywhere.
#[test]
fn hosts_with_link_rebuilt_cluster_and_clones() {
    let nodes = or_skip!(fresh(&[Lite; 3]));
    let copy = |from: usize, to: usize, path: &str| {
        fs::copy(nodes.host(from).path(path), nodes.host(to).path(path)).unwrap();
    };
    let join = |member: usize, words: &str, key: &str| {
        let token = with_token(&nodes, member, 2);
        for option in ["--dry-run", ""] {
            assert_names(
                &said(&nodes, 2, &format!("add {token} {option}")),
                words,
                key,
            );
        }
        all_vote(&nodes, member);
        nodes.host(2).run(&format!("test -L {OWN} && cat {OWN}"))
    };
    copy(2, 3, "/root/.ssh/id_rsa");
    copy(2, 3, "/root/.ssh/id_rsa.pub");

    // Nothing runs that could see the key come and go.
    create(&nodes, 1, "lab", 1);
    nodes.host(1).run(&format!("{GRANT} && {REVOKE}"));
    copy(1, 2, "/root/ann.pub");
    nodes.host(2).run(&format!("cat /root/ann.pub >>{OWN}"));
    serve(&nodes, 1);
    assert!(!join(1, "are dropped", "(ann)").contains(" ann\n"));

    let bob = nodes.host(1).run(&format!(
        "{} && ssh-keygen -l -f /root/bob.pub | cut -d ' ' -f 2",
        GRANT.replace("ann", "bob")
    ));
    await_text(&nodes, &[2], &format!("{SHARED}.ledger"), bob.trim());
    assert_names(
        &said(&nodes, 2, "leave --dry-run"),
        "lose access as root on this node",
        "(root@n1)",
    );
    nodes.pvecm(2, "leave --yes");

    // It stands for n1 after a new installation.
    create(&nodes, 3, "lab", 1);
    serve(&nodes, 3);
    assert_contains(&join(3, "this node brings", "(bob)"), " bob\n");

    for (id, args) in [
        (2, "leave --dry-run"),
        (3, "delnode n2 --purge --dry-run"),
        (2, "leave --yes"),
    ] {
        assert_names(
            &said(&nodes, id, args),
            "a removed node (n2)",
            "pvecm rotate-keys",
        );
    }
    assert_contains(
        &remedy(&nodes, 3, "a removed node (n2)"),
        "pvecm rotate-keys",
    );
}

#[test]
fn lifted_restriction_and_empty_key_are_named() {
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    host.run(&format!("{GRANT} && pvecm updatecerts"));
    let history = host.run(&format!("pmxcfs history {SHARED}"));
    let version = history
        .lines()
        .last()
        .unwrap()
        .split_whitespace()
        .next()
        .unwrap();
    host.run(&format!(
        "sed -i '/ ann$/s/^/restrict,command=\"true\" /' {SHARED}"
    ));
    for option in ["--dry-run", ""] {
        let said = host.run(&format!(
            "pmxcfs history restore {SHARED} {version} {option} 2>&1"
        ));
        assert_names(&said, "log in as root", "(ann) with fewer restrictions");
    }

    let old = host
        .run("ssh-keygen -l -f /root/.ssh/id_rsa.pub | cut -d ' ' -f 2 && : >/root/.ssh/id_rsa");
    assert_contains(&remedy(&nodes, 1, "id_rsa is empty"), "pvecm updatecerts");
    assert_names(&said(&nodes, 1, "updatecerts"), "lose access", old.trim());
    host.run(&format!(
        "grep -F \"$(ssh-keygen -y -f /root/.ssh/id_rsa | cut -d ' ' -f 2)\" {OWN}"
    ));
}
