//! Seeded histories in which keys are added and revoked while nodes come and go. The files are real, and a
//! directory stands in for each tree.

mod cases;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::copy::{SHARED, Tree};
use super::keys::tests::line;
use super::{KeyFiles, carry_over, keep_ledger, leave_cluster, purge, removed};
use crate::host::changes::{Changes, Mode};
use crate::host::files;
use crate::host::keys::updatecerts::{merge_keys, sync_keys};
use crate::host::test_node::{self, TestNode, take_notices};
use crate::test_support::conf;

const NODES: u8 = 3;
const STEPS: usize = 80;
const OWN: &str = "root/.ssh/authorized_keys";
const IN_TREE: &str = "etc/pve/priv/authorized_keys";
const MEMBER: &str = r#"{"cluster":{"name":"lab","version":1,"nodes":3,"quorate":1}}"#;
/// Files at which a kill stops the service.
const WRITTEN: [&str; 5] = [
    OWN,
    IN_TREE,
    "etc/pve/priv/authorized_keys.ledger",
    "var/lib/pve-cluster/authorized_keys.seen",
    "var/lib/pve-cluster/authorized_keys.state",
];

#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    Online,
    /// Without quorum.
    Away,
    /// In local mode, since the cluster's file was this.
    Local(String),
    Standalone,
}

/// What the hosts of a history are like.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Setup {
    /// On this many nodes, root's file is a link.
    links: u8,
    /// All have the root key of one template.
    are_clones: bool,
    /// Halfway, one node is reinstalled and creates a cluster of the same name, which the others join.
    is_rebuilt: bool,
}

impl Setup {
    /// Goes through all combinations.
    fn of(seed: u64) -> Self {
        Self {
            links: u8::try_from(seed % 4).unwrap(),
            are_clones: seed & 4 != 0,
            is_rebuilt: seed & 8 != 0,
        }
    }
}

struct Node {
    host: TestNode,
    is_link: bool,
    place: Place,
    image: Option<(test_node::Tree, Place)>,
    /// Keys that were revoked here, and that the cluster has not heard of.
    revoking: BTreeSet<String>,
    /// The service was killed, and has not run since.
    is_killed: bool,
}

struct History {
    setup: Setup,
    /// Has the cluster's tree.
    cluster: TestNode,
    nodes: Vec<Node>,
    keys: u8,
    /// Keys that the cluster's file has had.
    listed: BTreeSet<String>,
    revoked: BTreeSet<String>,
    /// Keys that nothing may have taken away.
    valid: BTreeSet<String>,
    random: u64,
    log: Vec<String>,
}

/// The lines with the keys of admins.
fn keys_in(host: &TestNode, path: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(host.paths.at(path)).unwrap_or_default();
    let keys = text.lines().filter(|line| line.contains(" admin"));
    keys.map(str::to_owned).collect()
}

fn unpack(tree: &test_node::Tree, from: &Path, to: &Path) {
    for (path, (mode, content)) in tree {
        let path = to.join(Path::new(path).strip_prefix(from).unwrap());
        match mode & libc::S_IFMT {
            libc::S_IFDIR => fs::create_dir_all(path),
            libc::S_IFLNK => symlink(String::from_utf8_lossy(content).as_ref(), path),
            _ => fs::write(path, content),
        }
        .unwrap();
    }
}

impl Node {
    fn new(id: u8, setup: Setup) -> Self {
        let host = TestNode::new(
            &format!("n{id}"),
            &[
                "var/lock",
                "var/lib/pve-cluster",
                "etc/pve/priv",
                "etc/pve/nodes",
            ],
        );
        host.mount();
        host.write("etc/pve/.members", "{}");
        host.write(
            "root/.ssh/id_rsa.pub",
            line("ssh-ed25519", if setup.are_clones { 0 } else { id }, "root") + "\n",
        );
        fs::create_dir(host.paths.node(host.name.as_str(), "")).unwrap();
        let is_link = id <= setup.links;
        if !is_link {
            sync_keys(&host).unwrap();
        }
        merge_keys(&host).unwrap();
        Self {
            host,
            is_link,
            place: Place::Standalone,
            image: None,
            revoking: BTreeSet::new(),
            is_killed: false,
        }
    }

    /// Gives it its own tree.
    fn disconnect(&mut self, place: Place) {
        let tree = self.host.paths.pve("");
        if let Ok(shared) = fs::read_link(&tree) {
            fs::remove_file(&tree).unwrap();
            fs::create_dir(&tree).unwrap();
            unpack(&test_node::tree(&shared), &shared, &tree);
        }
        self.host.write(
            "etc/pve/.members",
            if place == Place::Away { MEMBER } else { "{}" },
        );
        self.place = place;
    }

    fn connect(&mut self, shared: PathBuf) {
        fs::remove_dir_all(self.host.paths.pve("")).unwrap();
        symlink(shared, self.host.paths.pve("")).unwrap();
        self.place = Place::Online;
    }

    /// A turn of the service.
    fn sync(&mut self) {
        let mut found = KeyFiles::read(&self.host).unwrap();
        if self.is_link {
            self.is_killed = self.place != Place::Away && keep_ledger(&self.host).is_err();
        } else if self.place == Place::Away {
            // No directory can look like a mount without quorum.
            found.tree = Tree::ReadOnly;
            self.is_killed = found
                .follow(&mut Changes::new(&self.host, Mode::Apply, true))
                .is_err();
        } else {
            self.is_killed = found.is_due() && sync_keys(&self.host).is_err();
        }
    }
}

fn new_cluster() -> TestNode {
    let cluster = TestNode::mounted(&[
        "etc/pve/priv",
        "etc/pve/nodes/n1",
        "etc/pve/nodes/n2",
        "etc/pve/nodes/n3",
    ]);
    cluster.write("etc/pve/corosync.conf", conf(1..=3, "").text());
    cluster.write("etc/pve/.members", MEMBER);
    cluster
}

impl History {
    fn new(seed: u64, setup: Setup) -> Self {
        let (listed, revoked, valid) = Default::default();
        let nodes = (1..=NODES).map(|id| Node::new(id, setup)).collect();
        Self {
            setup,
            cluster: new_cluster(),
            nodes,
            keys: 0,
            listed,
            revoked,
            valid,
            random: seed,
            log: Vec::new(),
        }
    }

    fn below(&mut self, end: usize) -> usize {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        usize::try_from(self.random >> 33).unwrap() % end
    }

    fn step(&mut self) {
        let (at, action) = (self.below(NODES.into()), self.below(20));
        let place = self.nodes[at].place.clone();
        let file = if self.nodes[at].is_link || place != Place::Away && self.below(2) == 0 {
            IN_TREE
        } else {
            OWN
        };
        self.log.push(format!(
            "n{} {}: {action} {file}",
            at + 1,
            format!("{place:?}").split('(').next().unwrap()
        ));
        match action {
            0..=5 if place == Place::Away && file == IN_TREE => {}
            0..=2 => self.add(at, file),
            3..=5 => self.revoke(at, file),
            6..=10 => self.sync(at),
            11 => {
                let file = WRITTEN[self.below(WRITTEN.len())];
                let blocker = files::temporary(&self.nodes[at].host.paths.at(file));
                fs::create_dir(&blocker).unwrap();
                // A key that is on its way may be dropped.
                self.valid.retain(|key| self.listed.contains(key));
                self.sync(at);
                fs::remove_dir(blocker).unwrap();
            }
            12 if place == Place::Online => self.nodes[at].disconnect(Place::Away),
            13 if matches!(place, Place::Online | Place::Away) => {
                let base = fs::read_to_string(self.nodes[at].host.paths.pve(SHARED));
                self.nodes[at].disconnect(Place::Local(base.unwrap()));
            }
            14 if matches!(place, Place::Online | Place::Away) => self.leave(at),
            15 if place != Place::Online || self.below(2) == 0 => self.take_image(at),
            16 => self.restore_image(at),
            17 if place != Place::Away => {
                self.naming(at, |node| merge_keys(&node.host).map(|()| true).unwrap())
            }
            _ => self.come_back(at),
        }
        self.check();
    }

    /// At the end as `ssh-copy-id` does, or between two comments as `blockinfile` does.
    fn add(&mut self, at: usize, file: &str) {
        self.keys += 1;
        let key = line("ssh-rsa", self.keys, &format!("admin{}", self.keys));
        let (in_block, node) = (self.below(2) == 0, &self.nodes[at]);
        let text = node.host.read(file);
        let text = match (in_block, text.contains("# END\n")) {
            (true, true) => text.replacen("# END\n", &format!("{key}\n# END\n"), 1),
            (true, false) => format!("{text}# BEGIN\n{key}\n# END\n"),
            (false, _) => format!("{text}{key}\n"),
        };
        node.host.write(file, text);
        // In local mode, that may end as a conflict.
        if file == OWN || !matches!(node.place, Place::Local(_)) {
            self.valid.insert(key);
        }
    }

    fn revoke(&mut self, at: usize, file: &str) {
        let keys = Vec::from_iter(keys_in(&self.nodes[at].host, file));
        if keys.is_empty() || self.nodes[at].is_killed {
            return;
        }
        let key = keys[self.below(keys.len())].clone();
        let is_offline = file == IN_TREE && matches!(self.nodes[at].place, Place::Local(_));
        if is_offline {
            self.sync(at);
        }
        let node = &mut self.nodes[at];
        let had = keys_in(&node.host, "var/lib/pve-cluster/authorized_keys.seen").contains(&key);
        node.host
            .write(file, node.host.read(file).replace(&format!("{key}\n"), ""));
        self.log.push(key.clone());
        self.valid.remove(&key);
        if had && node.place != Place::Standalone && (file == OWN || is_offline) {
            node.revoking.insert(key);
        }
        if is_offline {
            self.sync(at);
        }
    }

    /// Runs a command, which returns whether it came to its end. It must name the keys that it admits or drops.
    fn naming(&mut self, at: usize, command: impl FnOnce(&mut Node) -> bool) {
        let both = |it: &Self| {
            [
                keys_in(&it.cluster, IN_TREE),
                keys_in(&it.nodes[at].host, OWN),
            ]
        };
        let before = both(self);
        take_notices();
        if !command(&mut self.nodes[at]) {
            return;
        }
        let said = take_notices();
        for (old, new) in before.iter().zip(&both(self)) {
            for key in old.symmetric_difference(new) {
                let name = format!("({})", key.rsplit(' ').next().unwrap());
                assert!(
                    said.contains(&name),
                    "{name} is not in {said:?}\n{:#?}",
                    self.log
                );
            }
        }
    }

    fn sync(&mut self, at: usize) {
        self.naming(at, |node| {
            node.sync();
            !node.is_killed
        });
        let node = &mut self.nodes[at];
        if node.place == Place::Online && !node.is_killed && !node.is_link {
            self.revoked.append(&mut node.revoking);
            assert_eq!(
                node.host.read(OWN),
                node.host.read(IN_TREE),
                "{:#?}",
                self.log
            );
            assert!(
                !KeyFiles::read(&node.host).unwrap().is_due(),
                "{:#?}",
                self.log
            );
        }
    }

    fn leave(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.disconnect(Place::Standalone);
        leave_cluster(&node.host).unwrap();
        node.host.remove("etc/pve/corosync.conf");
        merge_keys(&node.host).unwrap();
        // It has no say in the cluster any more.
        node.revoking.clear();
        if self.setup != Setup::default() {
            self.purge(at);
        }
    }

    /// The key of a removed node is revoked, or the admin is told that it is not.
    fn purge(&self, at: usize) {
        let (host, cluster) = (&self.nodes[at].host, &self.cluster);
        let others = (1..=3).filter(|id| format!("n{id}") != host.name.as_str());
        cluster.write("etc/pve/corosync.conf", conf(others, "").text());
        purge(cluster, &host.name).unwrap();
        let logs_in = cluster
            .read(IN_TREE)
            .contains(&host.read("root/.ssh/id_rsa.pub"));
        let warning = removed::warning(cluster, None).unwrap();
        assert_eq!(logs_in, warning.is_some(), "{:#?}", self.log);
        cluster.write("etc/pve/corosync.conf", conf(1..=3, "").text());
    }

    /// Nobody revokes a key, so the new cluster gets all that the old one had.
    fn rebuild(&mut self) {
        self.settle();
        self.log.push("n1 is reinstalled".to_owned());
        for at in 0..NODES.into() {
            self.leave(at);
            self.nodes[at].image = None;
        }
        self.valid = keys_in(&self.cluster, IN_TREE);
        (self.cluster, self.nodes[0]) = (new_cluster(), Node::new(1, self.setup));
        self.listed.clear();
        self.settle();
    }

    /// All nodes come back, and no valid key is missing then.
    fn settle(&mut self) {
        for at in (0..NODES.into()).chain(0..NODES.into()) {
            self.come_back(at);
            self.sync(at);
            self.check();
        }
        let lost = &self.valid - &keys_in(&self.cluster, IN_TREE);
        assert!(lost.is_empty(), "lost: {lost:?}\n{:#?}", self.log);
    }

    fn come_back(&mut self, at: usize) {
        let (shared, has_turn) = (self.cluster.paths.pve(""), self.below(2) == 0);
        let node = &mut self.nodes[at];
        match node.place.clone() {
            Place::Online => {}
            Place::Away => node.connect(shared),
            Place::Local(base) => {
                // If both sides have changed it, the cluster's stands.
                if self.cluster.read(IN_TREE) == base {
                    self.cluster.write(IN_TREE, node.host.read(IN_TREE));
                }
                node.connect(shared);
            }
            Place::Standalone => self.naming(at, |node| {
                carry_over(&node.host).unwrap();
                node.connect(shared);
                if has_turn {
                    node.sync();
                }
                merge_keys(&node.host).unwrap();
                true
            }),
        }
    }

    fn take_image(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        // The file system applies an offline change only once.
        if !matches!(node.place, Place::Local(_)) {
            let place = if node.place == Place::Online {
                Place::Away
            } else {
                node.place.clone()
            };
            node.disconnect(place.clone());
            node.image = Some((test_node::tree(&node.host.paths.at("")), place));
        }
    }

    fn restore_image(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some((image, place)) = node.image.clone() else {
            return;
        };
        let root = node.host.paths.at("");
        fs::remove_dir_all(&root).unwrap();
        unpack(&image, &root, &root);
        (node.place, node.is_killed) = (place, true);
        node.revoking.clear();
        self.valid.retain(|key| self.listed.contains(key));
    }

    fn check(&mut self) {
        let listed = keys_in(&self.cluster, IN_TREE);
        let back = &listed & &self.revoked;
        assert!(
            back.is_empty(),
            "back in the cluster: {back:?}\n{:#?}",
            self.log
        );
        self.revoked.extend(&self.listed - &listed);
        self.listed.extend(listed);
        for node in &self.nodes {
            let back = &keys_in(&node.host, OWN) & &node.revoking;
            assert!(
                back.is_empty(),
                "back on {}: {back:?}\n{:#?}",
                node.host.name,
                self.log
            );
        }
    }

    /// Returns the number of revoked keys.
    fn run(seed: u64, setup: Setup) -> usize {
        let mut history = Self::new(seed, setup);
        history.log.push(format!("seed {seed}, {setup:?}"));
        history.come_back(0);
        for step in 0..STEPS {
            if setup.is_rebuilt && step == STEPS / 2 {
                history.rebuild();
            }
            history.step();
        }
        history.settle();
        history.revoked.len()
    }
}

/// The service is killed before it has published the number of a new key.
#[test]
fn local_mode_revokes_a_key_that_the_ledger_lacks() {
    assert!(History::run(1_588_697_790, Setup::default()) > 0);
}

#[test]
fn revoked_key_never_returns() {
    let plain = (1..=20).map(|seed| History::run(seed, Setup::default()));
    assert!(plain.sum::<usize>() > 20);
}

#[test]
fn revoked_key_never_returns_with_links_clones_and_rebuilt_clusters() {
    let all = (1..32).map(|seed| History::run(seed, Setup::of(seed)));
    assert!(all.sum::<usize>() > 31);
}

#[test]
#[ignore = "takes minutes"]
fn revoked_key_never_returns_in_many_histories() {
    // A node returns to local mode before the cluster has heard of its revocation.
    History::run(1052, Setup::default());
    let first: u64 = std::env::var("PMXCFS_TEST_SEED").map_or(1, |it| it.parse().unwrap());
    let revoked: usize = (0..500)
        .map(|it| first.wrapping_add(it))
        .map(|seed| History::run(seed, Setup::default()) + History::run(seed, Setup::of(seed)))
        .sum();
    eprintln!("{revoked} keys were revoked");
}
