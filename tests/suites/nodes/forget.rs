//! `pmxcfs history forget` succeeds only if no node has the secret any more.

use rand_core::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;
use tests::expect::{assert_contains, await_true};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::daemon::{Pmxcfs, binary, needed_release};
use tests::lab::{Lab, available, needs};
use tests::or_skip;

use crate::support::{NODES, in_local_mode, merged, sh, sh_on, stop, three_nodes};

/// Returns when the node has recorded all changes. A temporary file that lives that long gets a record.
/// Until then the daemon locks the directory: with a record lock, but version 0.1.1 with `flock`.
const RECORDED: &str = concat!(
    "log=/var/lib/pve-cluster/history; flock -s $log true; ",
    r#"id=$(printf %02x:%02x:%d $(stat -c "%Hd %Ld %i" $log)); "#,
    r#"while grep -q "OFDLCK.* $id " /proc/locks; do sleep 0.02; done"#,
);

fn in_tree(cluster: &Cluster, id: usize, script: &str) -> String {
    println!("n{id}: {script}");
    sh(cluster, id, &format!("cd /etc/pve; {script}"))
}

/// Whether the command has succeeded, and what it said. Backups that it names are deleted as it says, which counts as success.
fn run_forget(cluster: &Cluster, id: usize, input: &str, arguments: &str) -> (bool, String) {
    let pmxcfs = binary().unwrap();
    let script = format!(
        "echo {input} | '{}' history forget --yes {arguments}",
        pmxcfs.display()
    );
    let output = cluster.lab.host(id).sh(&script).unwrap();
    println!("n{id}: forget {arguments}:\n{}", output.text());
    let said = output.text();
    for id in NODES {
        let advice = format!("to delete those backups, run on n{id}: ");
        for command in said.lines().filter_map(|line| line.strip_prefix(&advice)) {
            assert!(!output.status.success());
            sh(cluster, id, command);
        }
    }
    let is_done = output.status.success() || said.contains("is still in the backups named above");
    (is_done, said)
}

fn forget(cluster: &Cluster, id: usize, path: &str) -> (bool, String) {
    run_forget(cluster, id, "", &format!("'{path}'"))
}

fn forget_text(cluster: &Cluster, id: usize, text: &str) -> (bool, String) {
    run_forget(cluster, id, text, "--stdin")
}

/// The files in this part of the database's directory that have the secret.
fn files_with(cluster: &Cluster, id: usize, part: &str, secret: &str) -> String {
    let search = format!("{RECORDED}; grep -rl {secret} /var/lib/pve-cluster/{part} || true");
    sh(cluster, id, &search)
}

fn has_bytes(cluster: &Cluster, id: usize, secret: &str) -> bool {
    !files_with(cluster, id, "history", secret).is_empty()
}

/// Searches the history, the database and the backups, also after each node has fetched what the others have.
#[track_caller]
fn assert_gone(cluster: &Cluster, nodes: &[usize], secret: &str) {
    for step in ["true", "pmxcfs history"] {
        for id in nodes {
            sh(cluster, *id, step);
            let found = files_with(cluster, *id, "", secret);
            assert_eq!(found, "", "n{id}, after '{step}'");
        }
    }
}

fn await_absence(cluster: &Cluster, off: usize) {
    for id in NODES.into_iter().filter(|id| *id != off) {
        cluster.await_online(id, 2).unwrap();
        cluster.await_writable(id, true).unwrap();
    }
}

/// Edits a file in local mode on one node and in the cluster on the next. Returns that one.
fn cause_conflict(cluster: &mut Cluster, id: usize, offline: &str, online: &str) -> usize {
    in_local_mode(cluster, id, |cluster| drop(in_tree(cluster, id, offline)));
    await_absence(cluster, id);
    let other = id % 3 + 1;
    in_tree(cluster, other, online);
    assert_eq!(merged(cluster).len(), 1);
    other
}

/// So many saves that most versions of the file are left out, some under their temporary names.
fn many_saves(file: &str, text: &str) -> String {
    format!(
        "for n in {{1..24}}; do sed -i \"s/^n:.*/n: {text}$n/\" {file}; done
         for n in 1 2; do sed -i -e '1e {RECORDED}' -e \"s/^n:.*/n: {text}x$n/\" {file}; done
         sed -i 's/^n:.*/n: {text}/' {file}"
    )
}

#[test]
fn secret_of_resolved_conflict_or_temporary_file_is_forgotten() {
    let mut cluster = or_skip!(three_nodes());
    in_tree(&cluster, 1, "mkdir priv; echo old >priv/nas.key");
    let edits = ["echo hunter2 >priv/nas.key", "echo new >priv/nas.key"];
    cause_conflict(&mut cluster, 3, edits[0], edits[1]);
    let (is_done, said) = forget(&cluster, 1, "priv/nas.key");
    assert!(!is_done && said.contains("the open conflict"), "{said}");
    in_tree(&cluster, 2, "pmxcfs conflicts take cluster --all");

    let (is_done, said) = forget(&cluster, 1, "nas.key");
    assert!(!is_done && !said.contains("forgotten"), "{said}");
    assert_contains(&said, "did you mean 'priv/nas.key'?");
    assert!(has_bytes(&cluster, 1, "hunter2"));
    assert!(forget(&cluster, 1, "priv/nas.key").0);
    assert_gone(&cluster, &NODES, "hunter2");

    let saves = many_saves("token", "a");
    let script = format!("printf 'hunter3\\nn: 0\\n' >token; {saves}; rm token");
    in_tree(&cluster, 2, &script);
    assert!(forget(&cluster, 3, "token").0);
    assert_gone(&cluster, &NODES, "hunter3");
    in_tree(&cluster, 1, "test ! -e priv/forget");
    cluster.stop().unwrap();
}

#[test]
fn request_in_local_mode_reaches_all_nodes_later() {
    let mut cluster = or_skip!(three_nodes());
    let script = "mkdir priv; echo hunter2 >leak; rm leak; pmxcfs history";
    in_tree(&cluster, 3, script);
    in_local_mode(&mut cluster, 3, |cluster| {
        let (is_done, said) = forget(cluster, 3, "leak");
        assert!(!is_done, "{said}");
        assert_contains(&said, "may still be on n1, n2");
        assert!(!has_bytes(cluster, 3, "hunter2"));
    });
    assert_eq!(merged(&mut cluster), []);
    await_true(SYNC_DEADLINE, "all nodes have forgotten", || {
        NODES.iter().all(|id| !has_bytes(&cluster, *id, "hunter2"))
    });
    assert!(forget(&cluster, 3, "leak").0);
    assert_gone(&cluster, &NODES, "hunter2");

    // Only one node has ever had this one.
    in_local_mode(&mut cluster, 3, |cluster| {
        in_tree(cluster, 3, "echo hunter3 >offline; rm offline");
    });
    merged(&mut cluster);
    assert!(has_bytes(&cluster, 3, "hunter3") && forget(&cluster, 1, "offline").0);
    assert_gone(&cluster, &NODES, "hunter3");

    // A node that returns searches for a text too, also in what only it has had.
    in_tree(&cluster, 1, "echo hunter4 >late");
    in_local_mode(&mut cluster, 3, |cluster| {
        in_tree(cluster, 3, "echo key=$(cat late) >copy; rm copy");
    });
    await_absence(&cluster, 3);
    in_tree(&cluster, 1, "rm late");
    let (is_done, said) = forget_text(&cluster, 1, "hunter4");
    assert!(!is_done && said.contains("n3: offline"), "{said}");
    assert_contains(&said, "removed 1 version of 'late' on n1, n2\n");
    in_tree(&cluster, 2, "test -d priv/forget; ! grep -r hunter4 priv");
    merged(&mut cluster);
    await_true(SYNC_DEADLINE, "the answer of n3", || {
        in_tree(&cluster, 1, "cat priv/forget/*.n3 || true").contains("removed 1 copy")
    });
    assert!(forget_text(&cluster, 2, "hunter4").0);
    in_tree(&cluster, 1, "test ! -e priv/forget");
    assert_gone(&cluster, &NODES, "hunter4");
    cluster.stop().unwrap();
}

#[test]
fn this_release_and_the_last_forget_for_each_other() {
    let peer = or_skip!(needed_release());
    let mut cluster = or_skip!(three_nodes());
    stop(&mut cluster, 3);
    cluster.binaries[2].clone_from(&peer);
    merged(&mut cluster);
    let saves = many_saves("token", "a");
    let script = format!("printf 'hunter2\\nn: 0\\n' >token; {saves}; rm token");
    in_tree(&cluster, 3, &script);
    let (is_done, said) = forget(&cluster, 1, "token");
    assert!(is_done, "{said}");
    assert_gone(&cluster, &NODES, "hunter2");

    // The released command understands the answers of the other nodes.
    let script = format!(
        "echo hunter3 >plain; rm plain; '{}' history forget --yes plain",
        peer.display()
    );
    let said = in_tree(&cluster, 3, &script);
    assert!(
        said.starts_with("n1: forgotten\nn2: forgotten\nn3: forgotten\n"),
        "{said}"
    );

    // The same holds for a text.
    in_tree(&cluster, 3, "echo key=hunter5 >other; rm other");
    let (is_gone, said) = forget_text(&cluster, 1, "hunter5");
    assert!(is_gone, "{said}");
    assert_gone(&cluster, &NODES, "hunter5");
    cluster.stop().unwrap();
}

/// A node keeps the files from before its offline changes, also after it has become standalone.
#[test]
fn version_from_before_offline_changes_is_reported_or_dropped() {
    let mut cluster = or_skip!(three_nodes());
    in_tree(&cluster, 3, "mkdir priv; echo hunter2 >leak");
    in_local_mode(&mut cluster, 3, |cluster| {
        in_tree(cluster, 3, "rm leak");
        let (_, said) = forget_text(cluster, 3, "hunter2");
        assert_contains(&said, "n3: failed: the database keeps a version");
        in_tree(cluster, 3, "rm corosync.conf /etc/corosync/corosync.conf");
    });
    cluster.start_pmxcfs(3, &[]).unwrap();
    assert!(forget_text(&cluster, 3, "hunter2").0);
    assert_gone(&cluster, &[3], "hunter2");
}

/// As a C daemon can leave it, this tree is beyond both limits.
#[test]
fn full_tree_has_room_for_locks_and_requests() {
    or_skip!(available(&needs::MOUNTS));
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    let daemon = Pmxcfs::start(host, &[]).unwrap();
    sh_on(
        host,
        &format!("cd /etc/pve; echo hunter2 >leak; rm leak; touch empty; {RECORDED}"),
    );
    daemon.stop_ok().unwrap();
    let fill = "WITH RECURSIVE file(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM file WHERE n < 262200)
         INSERT INTO tree SELECT 1000 + n, 0, 1000 + n, 0, 1, iif(n < 130, 8, 4), 'f' || n, iif(n < 130, zeroblob(1 << 20), NULL) FROM file;
         UPDATE tree SET version = 300000 WHERE inode = 0";
    let database = rusqlite::Connection::open(host.disk("var/lib/pve-cluster/config.db"));
    database.unwrap().execute_batch(fill).unwrap();
    let _daemon = Pmxcfs::start(host, &[]).unwrap();
    let job = "pmxcfs lock -n --once-per 1h job -- echo ran 2>&1";
    assert_eq!(sh_on(host, &format!("{job}; {job}")), "ran\n");
    let said = sh_on(host, "pmxcfs history forget --yes leak");
    assert_contains(&said, "n1: forgotten\nremoved 1 version of 'leak'");
    for change in ["mkdir new", "touch priv/new", "echo text >empty"] {
        let refused = host.sh(&format!("cd /etc/pve; {change}")).unwrap();
        assert_contains(&refused.text(), "No space left on device");
    }
}

struct Campaign {
    cluster: Cluster,
    random: Pcg64Mcg,
    off: Option<usize>,
    /// The file with the secret, and whether a user has made copies of it.
    file: String,
    has_copies: bool,
}

impl Campaign {
    fn below(&mut self, limit: usize) -> usize {
        self.random.next_u32() as usize % limit
    }

    fn member(&mut self) -> usize {
        let online = NODES.into_iter().filter(|id| self.off != Some(*id));
        let members: Vec<_> = online.collect();
        members[self.below(members.len())]
    }

    fn run(&mut self, script: &str) -> String {
        let id = self.member();
        in_tree(&self.cluster, id, script)
    }

    fn copy(&mut self, suffix: &str) -> String {
        self.has_copies = true;
        format!("{}{suffix}", self.file)
    }

    /// Something that an administrator may do with the file, which exists before and after.
    fn operate(&mut self) {
        let (file, text) = (self.file.clone(), format!("{:x}", self.random.next_u32()));
        let (dir, name) = file.rsplit_once('/').unwrap();
        let edit = format!("'s/^n:.*/n: {text}/'");
        let wait = ["true", RECORDED][self.below(2)];
        let through = |new: &str| format!("sed {edit} {file} >{new}; {wait}; mv {new} {file}");
        let script = match self.below(14) {
            0 => format!("old=$(sed {edit} {file}); echo \"$old\" >{file}"),
            1 => format!("sed -i {edit} {file}"),
            2 => many_saves(&file, &text),
            3 => format!("perl -i -pe {edit} {file}"),
            4 => through(&format!("{file}.tmp.$$")),
            5 => through(&self.copy(".new")),
            6 => format!("new=$(mktemp -p {dir}); {}", through("$new")),
            // As Vim does it.
            7 => format!(
                "(echo b0VIM; cat {file}) >{dir}/.{name}.swp; mv {file} {file}~; {wait}
                 sed {edit} {file}~ >{file}; rm {file}~ {dir}/.{name}.swp"
            ),
            8 => format!("cp {file} {0}; {wait}; rm {0}", self.copy(".bak")),
            9 => format!("sed -i.old {edit} {file}; rm {}", self.copy(".old")),
            10 => format!("mv {file} {0}; {wait}; mv {0} {file}", self.copy(".off")),
            11 => format!("echo {text} >unrelated; pmxcfs history >/dev/null"),
            12 => return self.switch_node(),
            _ => {
                self.bring_back();
                let (id, side) = (self.member(), ["cluster", "offline"][self.below(2)]);
                let offline = format!("sed -i 's/^n:.*/n: off{text}/' {file}");
                let online = format!("sed -i {edit} {file}");
                cause_conflict(&mut self.cluster, id, &offline, &online);
                format!("pmxcfs conflicts take {side} --all --yes")
            }
        };
        self.run(&script);
    }

    fn switch_node(&mut self) {
        if self.off.is_some() {
            return self.bring_back();
        }
        let id = self.member();
        println!("n{id} is stopped");
        stop(&mut self.cluster, id);
        await_absence(&self.cluster, id);
        self.off = Some(id);
    }

    fn bring_back(&mut self) {
        if self.off.take().is_some() {
            merged(&mut self.cluster);
        }
    }

    /// Forgets as a user would: again once all nodes are back. The path is enough unless there are copies.
    fn forget_all(&mut self, secret: &str) {
        loop {
            let id = self.member();
            let (is_done, said) = match self.has_copies {
                true => forget_text(&self.cluster, id, secret),
                false => forget(&self.cluster, id, &self.file),
            };
            assert_eq!(is_done, self.off.is_none(), "{said}");
            if is_done {
                return;
            }
            self.bring_back();
        }
    }

    fn round(&mut self, number: usize) {
        let secret = format!("{:016x}{:016x}", self.random.next_u64(), number);
        let dir = [".", "priv", "nodes/n1/priv"][self.below(3)];
        self.file = format!("{dir}/key{number}");
        self.has_copies = false;
        let start = "echo $RANDOM >before; pmxcfs history before | tail -n 1";
        let start = self.run(start);
        let file = self.file.clone();
        self.run(&format!("printf 'secret: {secret}\\nn: 0\\n' >{file}"));
        (0..8).for_each(|_| self.operate());
        self.run(&format!("rm {file}"));
        let id = self.member();
        assert!(has_bytes(&self.cluster, id, &secret));

        self.forget_all(&secret);
        assert_gone(&self.cluster, &NODES, &secret);
        // The rest of the history is as good as before.
        let version: u64 = start.split_whitespace().next().unwrap().parse().unwrap();
        let version = version + 1;
        self.run(&format!(
            "pmxcfs history restore . --before {version} --dry-run"
        ));
    }
}

fn run_campaign(rounds: usize) {
    let cluster = or_skip!(three_nodes());
    in_tree(&cluster, 1, "mkdir -p priv nodes/n1/priv");
    let seed = std::env::var("PMXCFS_TEST_SEED").map_or(1, |text| text.parse().unwrap());
    println!("PMXCFS_TEST_SEED={seed}");
    let mut campaign = Campaign {
        cluster,
        random: Pcg64Mcg::seed_from_u64(seed),
        off: None,
        file: String::new(),
        has_copies: false,
    };
    (0..rounds).for_each(|number| campaign.round(number));
    println!("{rounds} secrets are gone from all nodes");
    campaign.cluster.stop().unwrap();
}

#[test]
fn randomly_planted_secrets_leave_all_nodes() {
    run_campaign(2);
}

#[test]
#[ignore = "takes minutes"]
fn many_randomly_planted_secrets_leave_all_nodes() {
    run_campaign(25);
}
