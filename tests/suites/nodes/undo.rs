//! The history is the cluster's: any node goes back to exactly the tree of a point, or fails and changes
//! nothing wrong.

use std::collections::{BTreeMap, BTreeSet};

use rand_core::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;
use tests::expect::{assert_contains, await_ok, await_true};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::compare::{Entry, read_tree};
use tests::lab::daemon::{binary, needed_release, peer_binary};
use tests::or_skip;

use crate::support::{NODES, in_local_mode, sh, stop, three_nodes};

/// The type and content of each path.
type Files = BTreeMap<String, (u32, Vec<u8>)>;

/// A state of the tree, and the options that lead back to it.
#[derive(Clone)]
struct Point {
    files: Files,
    option: String,
}

fn files(cluster: &Cluster, id: usize) -> Files {
    let tree = read_tree(&cluster.path(id, "")).unwrap().into_iter();
    let timeless = |(path, Entry { kind, content, .. })| (path, (kind, content));
    // The receipts of merges are never set back.
    let restored = tree.filter(|(path, _)| path != "priv/.merged");
    restored.map(timeless).collect()
}

/// The present tree, named by the next version.
fn by_version(cluster: &Cluster, id: usize) -> Point {
    // The node that has made a change has stored it too.
    let probe = || sh(cluster, id, "cd /etc/pve; mkdir probe; rmdir probe");
    probe();
    let stored = pmxcfs_store::database::check(&cluster.lab.host(id).database()).unwrap();
    // A version that no change has yet is refused.
    probe();
    Point {
        files: files(cluster, id),
        option: format!("--before {}", stored.tree.root().version + 1),
    }
}

/// The present tree, named by a second in which nothing changes any more.
fn by_time(cluster: &Cluster, id: usize) -> Point {
    let now = pmxcfs_client::clock::unix_seconds();
    await_true(SYNC_DEADLINE, "the next second", || {
        pmxcfs_client::clock::unix_seconds() > now
    });
    Point {
        files: files(cluster, id),
        option: format!("--at @{now}"),
    }
}

/// Goes back on a node. Returns what the command said if it has failed.
fn go_back(cluster: &Cluster, id: usize, point: &Point) -> Result<(), String> {
    let (before, pmxcfs) = (files(cluster, id), binary().unwrap());
    let command = format!("history restore /etc/pve {} --delete --yes", point.option);
    let script = format!("'{}' {command}", pmxcfs.display());
    let output = cluster.lab.host(id).sh(&script).unwrap();
    let (after, is_done) = (files(cluster, id), output.status.success());
    let paths = after.keys().chain(before.keys()).chain(point.files.keys());
    let is_wrong = |path: &&String| {
        let found = after.get(*path);
        found != point.files.get(*path) && (is_done || found != before.get(*path))
    };
    let wrong: BTreeSet<_> = paths.filter(is_wrong).collect();
    let said = format!("n{id}: {command}: {}", output.text());
    assert!(wrong.is_empty(), "{wrong:?} after {said}");
    assert!(is_done || output.status.code() == Some(255), "{said}");
    is_done.then_some(()).ok_or(said)
}

fn start(cluster: &mut Cluster, id: usize) {
    cluster.start_node(id).unwrap();
    cluster.await_in_sync().unwrap();
}

/// Waits until the other nodes go on without one that was stopped.
fn await_absence(cluster: &Cluster, off: usize) {
    for id in NODES.into_iter().filter(|id| *id != off) {
        cluster.await_online(id, 2).unwrap();
        cluster.await_writable(id, true).unwrap();
    }
}

/// A stopped node is installed again, makes its own keys, and gives up its database to join.
fn install(cluster: &mut Cluster, id: usize) {
    sh(cluster, id, "rm -r /var/lib/pve-cluster/*");
    in_local_mode(cluster, id, |cluster| {
        let keys = "mkdir -p priv; echo own | tee pve-root-ca.pem priv/authkey.key f0 >storage.cfg";
        sh(cluster, id, &format!("cd /etc/pve; {keys}"));
    });
    sh(cluster, id, "rm /var/lib/pve-cluster/config.db*");
}

/// The list of all changes, which must be the same on all nodes.
fn list(cluster: &Cluster) -> String {
    let [one, two, three] = NODES.map(|id| sh(cluster, id, "pmxcfs history /etc/pve"));
    assert!(one == two && two == three, "{one}\n{two}\n{three}");
    one
}

fn filled() -> Option<Cluster> {
    let cluster = three_nodes()?;
    let fill = "cd /etc/pve; mkdir -p priv/lock nodes/n{1,2,3}/qemu-server
        echo cluster | tee pve-root-ca.pem priv/authkey.key priv/authorized_keys >storage.cfg
        for n in 1 2 3; do echo $n >nodes/n$n/qemu-server/10$n.conf; done";
    sh(&cluster, 1, fill);
    Some(cluster)
}

/// The version of the last line that has these words.
fn version(list: &str, words: &str) -> String {
    let line = list.lines().rfind(|line| line.contains(words)).expect(list);
    line.split_whitespace().next().unwrap().to_owned()
}

#[test]
fn node_that_was_off_or_is_new_undoes_as_the_others_do() {
    let mut cluster = or_skip!(filled());
    let guest = "/etc/pve/nodes/n2/qemu-server/102.conf";
    stop(&mut cluster, 3);
    await_absence(&cluster, 3);
    sh(&cluster, 1, "echo good | tee /etc/pve/storage.cfg");
    let good = by_time(&cluster, 1);
    let mistake = format!("sed -i s/good/bad/ /etc/pve/storage.cfg; unlink {guest}");
    sh(&cluster, 2, &mistake);
    start(&mut cluster, 3);
    let changes = list(&cluster);
    let (_, since) = changes.rsplit_once("  storage.cfg\n").unwrap();
    assert_contains(since, "n2    root  unlink");
    let mut later = changes
        .lines()
        .skip_while(|line| !line.contains(" 5  storage.cfg"));
    let option = format!("--before {}", version(later.nth(1).unwrap(), ""));
    let files = good.files.clone();
    go_back(&cluster, 3, &Point { files, option }).unwrap();

    sh(&cluster, 2, &mistake);
    stop(&mut cluster, 3);
    install(&mut cluster, 3);
    start(&mut cluster, 3);
    go_back(&cluster, 3, &good).unwrap();
    let too_early = Point {
        files: self::files(&cluster, 3),
        option: "--at '1 hour ago'".to_owned(),
    };
    let said = go_back(&cluster, 3, &too_early).unwrap_err();
    assert_contains(&said, "the history of this tree begins at");

    // A secret that a node has missed the end of does not come back from it.
    sh(&cluster, 1, "echo hunter2 >/etc/pve/priv/leak");
    list(&cluster);
    stop(&mut cluster, 2);
    await_absence(&cluster, 2);
    let forget = "rm /etc/pve/priv/leak; ! pmxcfs history forget priv/leak --yes";
    assert_contains(&sh(&cluster, 1, forget), "n1: forgotten");
    cluster.set_clock(2, -300).unwrap();
    start(&mut cluster, 2);
    list(&cluster);
    for id in NODES {
        let search = "grep -rl hunter2 /var/lib/pve-cluster/history || true";
        assert_eq!(sh(&cluster, id, search), "", "n{id}");
    }

    // The clock of n2 is five minutes behind.
    sh(&cluster, 1, "echo better | tee /etc/pve/storage.cfg");
    let files = self::files(&cluster, 1);
    sh(&cluster, 2, &format!("unlink {guest}"));
    let changes = list(&cluster);
    let last: Vec<_> = changes.lines().rev().take(2).collect();
    assert!(
        last[0].contains("unlink") && last[1].contains("tee"),
        "{changes}"
    );
    let time = |line: &str| line.split_whitespace().skip(1).take(2).collect::<String>();
    assert!(time(last[0]) < time(last[1]), "{changes}");
    let option = format!("--before {}", version(&changes, "unlink"));
    go_back(&cluster, 1, &Point { files, option }).unwrap();
    cluster.stop().unwrap();
}

fn restart_with_clock(cluster: &mut Cluster, id: usize, error: i32) {
    stop(cluster, id);
    cluster.set_clock(id, error).unwrap();
    cluster.start_node(id).unwrap();
    cluster.await_writable(id, true).unwrap();
}

#[test]
fn wrong_clock_is_outvoted_or_ignored() {
    const YEAR: i32 = 365 * 86_400;
    let mut cluster = or_skip!(filled());
    // A node that has no history does not vote.
    stop(&mut cluster, 3);
    cluster.start_pmxcfs(3, &["--history-size", "0"]).unwrap();
    restart_with_clock(&mut cluster, 2, YEAR);
    sh(&cluster, 2, "echo idle >/etc/pve/nodes/n2/lrm_status");
    restart_with_clock(&mut cluster, 2, 0);
    let mistake = |cluster: &Cluster| {
        sh(cluster, 1, "echo $RANDOM >/etc/pve/priv/authkey.key");
        let good = by_time(cluster, 1);
        sh(cluster, 1, "echo mistake >/etc/pve/priv/authkey.key");
        good
    };
    let undo = |cluster: &Cluster, path: &str, id, good: &Point| {
        let restore = format!("history restore /etc/pve/{path} {}", good.option);
        let script = format!("'{}' {restore}", binary().unwrap().display());
        let output = cluster.lab.host(id).sh(&script).unwrap();
        anyhow::ensure!(output.status.success(), "{}", output.text());
        assert_eq!(files(cluster, id), good.files);
        Ok(())
    };
    for id in [1, 2] {
        undo(&cluster, "", id, &mistake(&cluster)).unwrap();
    }

    stop(&mut cluster, 3);
    start(&mut cluster, 3);
    restart_with_clock(&mut cluster, 2, YEAR);
    sh(&cluster, 2, "sed -i s/^/outvoted/ /etc/pve/storage.cfg");
    for id in NODES {
        // The dispute is announced up to a second after each change.
        let good = mistake(&cluster);
        await_ok(SYNC_DEADLINE, "two votes", || undo(&cluster, "", id, &good));
    }

    // One clock against another matters only to the files that were changed then.
    stop(&mut cluster, 3);
    await_absence(&cluster, 3);
    sh(&cluster, 2, "echo disputed >/etc/pve/storage.cfg");
    restart_with_clock(&mut cluster, 2, 0);
    let doubtful = by_time(&cluster, 1);
    sh(&cluster, 1, "echo later >/etc/pve/priv/authkey.key");
    let said = go_back(&cluster, 1, &doubtful).unwrap_err();
    assert_contains(&said, "the clocks disagree");
    undo(&cluster, "priv", 1, &mistake(&cluster)).unwrap();
    // It came before a change on which the clocks agree.
    await_ok(SYNC_DEADLINE, "two equal readings", || {
        sh(&cluster, 2, "echo $RANDOM >/etc/pve/storage.cfg");
        undo(&cluster, "", 1, &mistake(&cluster))
    });
    cluster.stop().unwrap();
}

#[test]
fn missing_versions_are_mentioned_where_they_matter() {
    let mut cluster = or_skip!(filled());
    // As with the C daemon, which is used if there is one, no node has a history.
    let peer = peer_binary().filter(|peer| {
        let help = std::process::Command::new(peer).arg("--help").output();
        !String::from_utf8_lossy(&help.unwrap().stdout).contains("history")
    });
    for id in NODES {
        stop(&mut cluster, id);
        sh(&cluster, id, "rm -r /var/lib/pve-cluster/history");
        cluster.binaries[id - 1] = peer.clone().unwrap_or(binary().unwrap());
        let options = peer.is_none().then_some(&["--history-size", "0"][..]);
        cluster.start_pmxcfs(id, options.unwrap_or(&[])).unwrap();
        cluster.await_in_sync().unwrap();
    }
    let switch = |cluster: &mut Cluster, id: usize, file: &str| {
        stop(cluster, id);
        await_absence(cluster, id);
        let writes = format!("for n in 1 2 3; do echo $RANDOM >/etc/pve/{file}; done");
        sh(cluster, id % 3 + 1, &writes);
        cluster.binaries[id - 1] = binary().unwrap();
        start(cluster, id);
        sh(cluster, id, "echo $RANDOM >/etc/pve/motd");
    };
    let has_notice = |cluster: &Cluster, path: &str| {
        let list = sh(cluster, 1, &format!("pmxcfs history {path} 2>&1"));
        list.contains("may lack changes")
    };
    let lists = [
        "",
        "nodes",
        "priv",
        "motd",
        "priv/authkey.key",
        "storage.cfg",
    ];
    let with_notice = |cluster: &Cluster| {
        Vec::from_iter(lists.into_iter().filter(|path| has_notice(cluster, path)))
    };
    switch(&mut cluster, 1, "storage.cfg");
    assert_eq!(with_notice(&cluster), ["storage.cfg"]);

    // The only node with a history is restarted.
    switch(&mut cluster, 1, "priv/authkey.key");
    let wanted = ["", "priv", "priv/authkey.key", "storage.cfg"];
    assert_eq!(with_notice(&cluster), wanted);
    switch(&mut cluster, 2, "motd");
    switch(&mut cluster, 3, "motd");
    let later = "for n in {1..11}; do echo $n >/etc/pve/f$n; unlink /etc/pve/f$n; done";
    sh(&cluster, 1, later);
    assert_eq!(with_notice(&cluster), wanted[1..]);
    cluster.stop().unwrap();
}

/// Logs of several segments, with a released daemon on node 3.
#[test]
fn long_history_survives_other_release_and_names_who_has_more() {
    let peer = or_skip!(needed_release());
    let mut cluster = or_skip!(filled());
    let own = binary().unwrap();
    let write = |cluster: &Cluster, id: usize, name: &str| {
        let files = format!("for n in {{1..8}}; do printf %100000s $n >/etc/pve/{name}$n; done");
        sh(cluster, id, &format!("{files}; echo {name} >/etc/pve/motd"));
    };
    let miss = |cluster: &mut Cluster, id: usize, name: &str, next: &std::path::PathBuf| {
        stop(cluster, id);
        await_absence(cluster, id);
        write(cluster, id % 3 + 1, name);
        cluster.binaries[id - 1].clone_from(next);
        start(cluster, id);
        let all = list(cluster);
        let script = format!("'{}' history /etc/pve", peer.display());
        assert_eq!(sh(cluster, 3, &script), all);
        assert_contains(&all, &format!("100000  {name}8\n"));
    };
    write(&cluster, 1, "a");
    let early = by_version(&cluster, 1);
    miss(&mut cluster, 3, "b", &peer);
    // Only the other release has these changes.
    stop(&mut cluster, 1);
    sh(&cluster, 1, "rm -r /var/lib/pve-cluster/history");
    start(&mut cluster, 1);
    stop(&mut cluster, 2);
    await_absence(&cluster, 2);
    assert_eq!(sh(&cluster, 1, "pmxcfs history motd").lines().count(), 3);
    start(&mut cluster, 2);
    miss(&mut cluster, 2, "c", &own);
    miss(&mut cluster, 3, "d", &own);

    stop(&mut cluster, 2);
    cluster.start_pmxcfs(2, &["--history-size", "1"]).unwrap();
    cluster.await_in_sync().unwrap();
    await_true(SYNC_DEADLINE, "the pruning", || {
        let restore = format!("pmxcfs history restore /etc/pve {} --dry-run", early.option);
        sh(&cluster, 2, &format!("{restore} 2>&1 || true")).contains("try it on n1 or n3,")
    });
    go_back(&cluster, 3, &early).unwrap();
    cluster.stop().unwrap();
}

struct Campaign {
    cluster: Cluster,
    random: Pcg64Mcg,
    off: Option<usize>,
    points: Vec<Point>,
    /// How often going back has succeeded, and failed.
    counts: [usize; 2],
}

impl Campaign {
    fn below(&mut self, limit: usize) -> usize {
        self.random.next_u32() as usize % limit
    }

    fn member(&mut self) -> usize {
        let members: Vec<_> = NODES
            .into_iter()
            .filter(|id| self.off != Some(*id))
            .collect();
        members[self.below(members.len())]
    }

    fn change(&mut self) {
        let [file, other] =
            [(); 2].map(|()| format!("{}f{}", ["", "d/", "priv/"][self.below(3)], self.below(6)));
        let (text, vmid, to) = (self.below(1000), 101 + self.below(5), 1 + self.below(3));
        let (guest, home) = (
            format!("nodes/*/qemu-server/{vmid}.conf"),
            format!("nodes/n{to}/qemu-server"),
        );
        let script = match self.below(10) {
            0 | 1 => format!("mkdir -p d; echo {text} >{file}"),
            2 => format!("echo {text} >>{file}"),
            3 => format!("echo {text} >{file}.tmp.$$ && mv {file}.tmp.$$ {file}"),
            4 => format!("mv {file} {other}"),
            5 => format!("rm -r {}", [&file, "d", &guest][self.below(3)]),
            6 => format!("sed -i s/^/{text}/ {guest} storage.cfg"),
            7 => format!("mv {guest} {home}"),
            8 => format!("mkdir -p {home}; echo {text} >{home}/{vmid}.conf"),
            _ => format!("rm -r nodes/n{to}"),
        };
        let id = self.member();
        println!("n{id}: {script}");
        // Many name a file that is not there.
        sh(
            &self.cluster,
            id,
            &format!("cd /etc/pve; ({script}) || true"),
        );
        let point = [by_version, by_version, by_version, by_time][self.below(4)];
        self.points.push(point(&self.cluster, id));
    }

    fn fault(&mut self) {
        let Some(id) = self.off.take() else {
            let (id, how) = (self.member(), self.below(3));
            println!("n{id} is {}", ["stopped", "killed", "installed again"][how]);
            if how == 2 {
                // One member must keep the versions.
                sh(&self.cluster, id % 3 + 1, "pmxcfs history");
                sh(&self.cluster, (id + 1) % 3 + 1, "pmxcfs history");
            }
            if how == 1 {
                self.cluster.pmxcfs[id - 1].take().unwrap().kill();
            }
            stop(&mut self.cluster, id);
            if how == 2 {
                install(&mut self.cluster, id);
            }
            self.off = Some(id);
            return await_absence(&self.cluster, id);
        };
        let error = [0, 0, -300, 3600][self.below(4)];
        // The clock of n1 stays right, and two wrong ones never agree, or they would outvote it.
        let error = error * [0, 1, 2][id - 1];
        println!("n{id} starts, its clock is off by {error} s");
        self.cluster.set_clock(id, error).unwrap();
        start(&mut self.cluster, id);
    }

    fn undo(&mut self) {
        let (id, at) = (self.member(), self.below(self.points.len()));
        let point = &self.points[at];
        let result = go_back(&self.cluster, id, point);
        println!("n{id} goes back with {}: {result:?}", point.option);
        self.counts[usize::from(result.is_err())] += 1;
        if let Err(said) = result {
            let is_excused = said.contains("was not kept")
                || point.option.starts_with("--at") && said.contains("the clocks disagree")
                || self.off.is_some() && said.contains("start the nodes that are offline");
            assert!(is_excused, "{said}");
        }
    }
}

fn run_campaign(rounds: usize) {
    let cluster = or_skip!(filled());
    let seed = std::env::var("PMXCFS_TEST_SEED").map_or(1, |text| text.parse().unwrap());
    println!("PMXCFS_TEST_SEED={seed}");
    let mut campaign = Campaign {
        points: vec![by_version(&cluster, 1)],
        cluster,
        random: Pcg64Mcg::seed_from_u64(seed),
        off: None,
        counts: [0; 2],
    };
    for _ in 0..rounds {
        campaign.fault();
        (0..4).for_each(|_| campaign.change());
        (0..2).for_each(|_| campaign.undo());
    }
    list(&campaign.cluster);
    let [exact, refused] = campaign.counts;
    println!("{exact} times the exact tree, {refused} failures");
    assert!(exact > 0);
    campaign.cluster.stop().unwrap();
}

#[test]
fn random_points_are_restored_exactly_or_refused() {
    run_campaign(4);
}

#[test]
#[ignore = "takes minutes"]
fn many_random_points_are_restored_exactly_or_refused() {
    run_campaign(50);
}
