//! What an admin has closed stays closed, whichever command brings old content back.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use pvecm::host::keys::token::JoinToken;
use tests::expect::{assert_contains, await_ok};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::PveLab;
use tests::or_skip;
use tests::rng::Rng;

use crate::joining::{serve, token};
use crate::support::{cluster, step};

const MEMBERS: [usize; 2] = [1, 2];
const AUTHORITY: &str = "priv/pve-root-ca.key pve-root-ca.pem nodes/n[12]/pve-ssl.pem";
const OTHER_KEYS: &str = "priv/authkey.key authkey.pub pve-www.key nodes/*/pve-ssl.key";
const LIST: &str = "/etc/pve/priv/authorized_keys";

/// Ways to close something.
#[derive(Clone, Copy, Debug)]
enum Close {
    Removal,
    Rotation,
    Rollover,
    Token,
    SshKey,
    Rule,
}

/// Ways to bring old content back.
#[derive(Clone, Copy, Debug)]
enum Back {
    Replace,
    History,
    Import,
    OldImage,
}

/// What is closed.
#[derive(Clone, Debug, Default)]
struct Closed {
    /// Digests of files.
    contents: BTreeSet<String>,
    /// Values of the header `Authorization`.
    tokens: Vec<String>,
    /// Paths of private keys on n3.
    ssh_keys: Vec<String>,
    /// Files that `www-data` must not read.
    files: Vec<String>,
}

struct Run<'a> {
    nodes: &'a PveLab,
    rng: Rng,
    closed: &'a Mutex<Closed>,
    /// The version of the tree at each backup.
    backups: Vec<String>,
}

impl Run<'_> {
    fn sh(&self, id: usize, script: &str) -> String {
        let script = format!("exec 2>&1; cd /etc/pve; {script}");
        self.nodes.host(id).run(&script)
    }

    /// The digest of each file. An empty line does not make it another key.
    fn digests(&self, files: &str) -> BTreeSet<String> {
        let script = format!("for file in {files}; do grep . $file | sha256sum; done");
        self.sh(1, &script).lines().map(str::to_owned).collect()
    }

    /// Makes a backup on each member, with a file by which a restore shows that it has worked.
    fn back_up(&mut self) {
        let number = self.backups.len();
        self.sh(1, &format!("echo {number} >mark"));
        for id in MEMBERS {
            self.sh(id, &format!("pmxcfs backup /root/{number}.db"));
        }
        let history = self.sh(1, "echo later >mark; pmxcfs history --json mark");
        let history: Vec<serde_json::Value> = serde_json::from_str(&history).unwrap();
        let version = history.last().unwrap()["version"].as_str();
        self.backups.push(version.unwrap().to_owned());
    }

    /// Opens something, makes a backup, and closes it.
    fn close(&mut self, way: Close) {
        let (id, mut more) = (1 + self.rng.index(2), Closed::default());
        let new_token = |more: &mut Closed, id| {
            let token: JoinToken = token(self.nodes, id).parse().unwrap();
            more.tokens.push(token.authorization().to_string());
            token.id
        };
        let script = match way {
            Close::Removal => {
                new_token(&mut more, 3);
                more.ssh_keys.push("/root/.ssh/id_rsa".to_owned());
                self.nodes.host(3).run("systemctl stop pvecm-serve");
                "pvecm delnode n3 --purge".to_owned()
            }
            Close::Rotation => {
                new_token(&mut more, id);
                more.contents = self.digests(&format!("{AUTHORITY} {OTHER_KEYS}"));
                "pvecm rotate-keys".to_owned()
            }
            Close::Rollover => {
                more.contents = self.digests(AUTHORITY);
                "pvecm certs rollover announce && pvecm certs rollover switch".to_owned()
            }
            Close::Rule => {
                let dir = format!("service{}", self.backups.len());
                self.sh(id, &format!("mkdir {dir} && echo secret >{dir}/key"));
                more.files.push(format!("/etc/pve/{dir}/key"));
                assert_eq!(read(self.nodes, &more), "secret\n");
                format!("pmxcfs access set {dir} root 0600")
            }
            Close::Token => format!("pvecm token revoke {}", new_token(&mut more, id)),
            Close::SshKey => {
                let name = format!("key{}", self.backups.len());
                let line = self.nodes.host(3).run(&format!(
                    "ssh-keygen -q -t ed25519 -N '' -C {name} -f /root/{name} && cat /root/{name}.pub"
                ));
                let grant = format!("echo '{}' >>{LIST}; pvecm updatecerts", line.trim());
                self.sh(id, &grant);
                more.ssh_keys.push(format!("/root/{name}"));
                format!("sed -i '/ {name}$/d' {LIST}")
            }
        };
        self.back_up();
        self.sh(id, &script);
        if let Close::Rollover = way {
            self.sh(3 - id, "pvecm updatecerts");
            self.sh(id, "pvecm certs rollover finish");
        }
        // Root's own file follows within a second.
        for key in &more.ssh_keys {
            let line = self.nodes.host(3).run(&format!("cat {key}.pub"));
            let is_gone = format!("! grep -F '{}' /root/.ssh/authorized_keys", line.trim());
            await_ok(SYNC_DEADLINE, key, || self.nodes.host(1).sh_ok(&is_gone));
        }
        let mut closed = self.closed.lock().unwrap();
        closed.contents.extend(more.contents);
        closed.tokens.extend(more.tokens);
        closed.files.extend(more.files);
        closed.ssh_keys.extend(more.ssh_keys);
    }

    /// Has n2 run a script without its daemon, and return.
    fn away(&self, script: &str) {
        let script =
            format!("systemctl stop pve-cluster && {script} && systemctl start pve-cluster");
        self.nodes.host(2).run(&script);
        self.nodes.await_online(&MEMBERS).unwrap();
        await_ok(SYNC_DEADLINE, "the merge", || {
            self.nodes.host(1).sh_ok("rm /etc/pve/merged")
        });
        self.nodes.await_equal(&MEMBERS).unwrap();
    }

    fn go_back(&mut self, way: Back, number: usize) {
        let (id, backup) = (1 + self.rng.index(2), format!("/root/{number}.db"));
        let offline = |script: &str| {
            format!(
                "pmxcfs -l && (cd /etc/pve && {script} && touch merged) && pid=$(cat /run/pve-cluster.pid) && \
                 kill $pid && tail --pid $pid -s 0.05 -f /dev/null"
            )
        };
        match way {
            Back::Replace => drop(self.sh(id, &format!("pmxcfs replace --yes {backup}"))),
            Back::History => {
                let version = &self.backups[number];
                let restore = format!("pmxcfs history restore /etc/pve --before {version}");
                self.sh(id, &format!("{restore} --delete --yes"));
            }
            Back::Import => self.away(&format!(
                "pmxcfs export --database {backup} - | tar --delete corosync.conf >/root/old.tar && \
                 pmxcfs import /root/old.tar && {}",
                offline("true")
            )),
            // The daily change of the ticket key keeps the old one, and the other edits end as conflicts.
            Back::OldImage => self.away(&format!(
                "rm /var/lib/pve-cluster/config.db* && cp {backup} /var/lib/pve-cluster/config.db && {}",
                offline(&format!(
                    "cp authkey.pub authkey.pub.old && echo '#' >>{LIST} && echo >>pve-www.key && \
                     echo >>mark"
                ))
            )),
        }
        self.check();
        if let Back::OldImage = way {
            self.sh(id, "pmxcfs conflicts take offline --all --yes");
            self.check();
            self.sh(id, "pmxcfs conflicts take cluster --all");
        }
        assert_eq!(self.sh(1, "cat mark").trim(), number.to_string());
        self.sh(1, "echo later >mark");
    }

    fn check(&self) {
        let closed = self.closed.lock().unwrap().clone();
        let found = self.digests("$(find . -name '*.key' -o -name '*.pem' -o -name '*.pub*')");
        assert!(found.is_disjoint(&closed.contents), "a key is back");
        let list = fs::read_to_string(self.nodes.host(1).path(LIST)).unwrap();
        for key in &closed.ssh_keys {
            let line = fs::read_to_string(self.nodes.host(3).path(format!("{key}.pub"))).unwrap();
            assert!(!list.contains(line.trim()), "{key}");
        }
        assert_eq!(read(self.nodes, &closed), "");
        assert_eq!(attempt(self.nodes, &closed), "");
    }
}

/// Tries the closed tokens and SSH keys from n3. Returns those that n1 accepts.
fn attempt(nodes: &PveLab, closed: &Closed) -> String {
    let tokens = closed.tokens.iter().map(|it| {
        format!("curl -skf -o /dev/null -H 'Authorization: {it}' https://10.77.0.1:8006/api2/json/version && echo {it} &")
    });
    let keys = closed.ssh_keys.iter().map(|it| {
        format!(
            "ssh -F none -i {it} -o IdentitiesOnly=yes -o BatchMode=yes -o StrictHostKeyChecking=no \
             -o KexAlgorithms=curve25519-sha256 10.77.0.1 echo {it} 2>/dev/null &"
        )
    });
    let script = String::from_iter(tokens.chain(keys));
    // The pause leaves the CPU to the cluster.
    nodes.host(3).run(&format!("{script} sleep 1; wait"))
}

/// Tries the restricted files on n1 as `www-data`, again and again. Returns what it has read.
fn read(nodes: &PveLab, closed: &Closed) -> String {
    nodes.host(1).run(&format!(
        "setpriv --reuid www-data --regid www-data --clear-groups \
         sh -c 'for _ in $(seq 25); do cat /dev/null {} 2>/dev/null; sleep 0.02; done' | sort -u",
        closed.files.join(" ")
    ))
}

/// Ends the attempts, also if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
#[ignore = "takes minutes"]
fn closed_stays_closed_in_random_history() {
    let seed = std::env::var("PMXCFS_TEST_SEED").map_or(1, |text| text.parse().unwrap());
    println!("PMXCFS_TEST_SEED={seed}");
    let nodes = &or_skip!(cluster(&[Lite; 3], 1));
    (1..=3).for_each(|id| serve(nodes, id));
    nodes.host(1).run("systemctl start ssh");
    let (closed, is_over) = (&Mutex::default(), &AtomicBool::new(false));
    let mut run = Run {
        nodes,
        rng: Rng::new(seed),
        closed,
        backups: Vec::new(),
    };
    // The attempts can succeed.
    let open = Closed {
        tokens: vec![
            token(nodes, 1)
                .parse::<JoinToken>()
                .unwrap()
                .authorization()
                .to_string(),
        ],
        ssh_keys: vec!["/root/.ssh/id_rsa".to_owned()],
        ..Closed::default()
    };
    assert_eq!(attempt(nodes, &open).lines().count(), 2);
    std::thread::scope(|scope| {
        let _stop = Stop(is_over);
        for try_all in [attempt, read] {
            scope.spawn(move || {
                while !is_over.load(Relaxed) {
                    let closed = closed.lock().unwrap().clone();
                    assert_eq!(try_all(nodes, &closed), "");
                }
            });
        }
        let mut closings = vec![
            Close::Rotation,
            Close::Rollover,
            Close::Token,
            Close::SshKey,
        ];
        closings.extend([Close::Rule; 2]);
        let mut next = Some(Close::Removal);
        while let Some(way) = next {
            step(&format!("{way:?}"), || run.close(way));
            let mut ways = vec![Back::Replace, Back::History, Back::Import, Back::OldImage];
            while !ways.is_empty() {
                let way = ways.swap_remove(run.rng.index(ways.len()));
                let last = run.backups.len() - 1;
                let number = [last, run.rng.index(last + 1)][run.rng.index(2)];
                step(&format!("{way:?} {number}"), || run.go_back(way, number));
            }
            next =
                (!closings.is_empty()).then(|| closings.swap_remove(run.rng.index(closings.len())));
        }
    });
    // An admin who asks gets a key back.
    run.sh(1, "pmxcfs replace --yes /root/0.db pve-www.key");
    let retired = closed.lock().unwrap().contents.clone();
    assert!(run.digests("pve-www.key").is_subset(&retired));
    let said = run.sh(1, "pmxcfs replace --dry-run --with-retired-keys /root/0.db");
    assert_contains(&said, "write   priv/pve-root-ca.key");
}
