//! Tests of node changes in a temporary directory, with errors at each step.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use super::{perform, plan};
use crate::change::node::NodeAction;
use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult, code};
use crate::host::keys::updatecerts::UpdateOptions;
use crate::host::machine::Machine;
use crate::host::test_node::TestNode;
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, clusterconf, files};

const CONF: &str = "totem {\n  cluster_name: lab\n  config_version: 4\n  secauth: on\n}\nnodelist {\n  \
                    node {\n    name: n1\n    nodeid: 1\n    ring0_addr: 10.0.0.1\n  }\n  node {\n    \
                    name: n2\n    nodeid: 2\n    ring0_addr: 10.0.0.2\n  }\n}\n";

struct Fake {
    host: TestNode,
    addresses: Vec<IpAddr>,
    resolved: IpAddr,
    id: u32,
    /// Addresses of this node in the ring, if known.
    running: RefCell<BTreeMap<u8, IpAddr>>,
    /// The command is interrupted after this many steps.
    ends_at: Cell<Option<usize>>,
    /// A configuration that is written concurrently.
    meanwhile: RefCell<Option<String>>,
    /// Errors are refusals.
    refuses: Cell<bool>,
    said: RefCell<Vec<String>>,
    /// Completed steps; the one with this number fails.
    done: RefCell<Vec<String>>,
    /// The version that the nodes have applied.
    applied: Cell<u64>,
    fails_at: Cell<Option<usize>>,
}

impl Fake {
    /// Machine `name`, known to the cluster as n1.
    fn new(name: &str, resolved: &str) -> Self {
        let directories = [
            "etc/pve/nodes/n1/qemu-server",
            "etc/pve/nodes/n1/lxc",
            "etc/pve/priv/lock",
            "var/lib/pve-cluster",
        ];
        let host = TestNode::new(name, &directories);
        let paths = &host.paths;
        for (path, text) in [
            ("corosync.conf", CONF),
            (".vmlist", r#"{"version":1,"ids":{}}"#),
            ("storage.cfg", "nfs: x\n\tserver 10.0.0.1\n\tnodes n1,n2\n"),
            ("nodes/n1/qemu-server/100.conf", "name: a\n"),
            ("nodes/n1/lxc/101.conf", "hostname: b\n"),
            ("nodes/n1/host.fw", "[OPTIONS]\n"),
            ("nodes/n1/pve-ssl.pem", "old\n"),
        ] {
            fs::write(paths.pve(path), text).unwrap();
        }
        symlink("nodes/n1", paths.pve("local")).unwrap();
        let resolved: IpAddr = resolved.parse().unwrap();
        let fake = Self {
            host,
            addresses: vec!["10.0.0.1".parse().unwrap(), "10.0.0.9".parse().unwrap()],
            resolved,
            id: 1,
            running: RefCell::default(),
            ends_at: Cell::new(None),
            refuses: Cell::new(false),
            meanwhile: RefCell::default(),
            said: RefCell::default(),
            done: RefCell::default(),
            applied: Cell::new(4),
            fails_at: Cell::new(None),
        };
        fake.members("n1", "10.0.0.1");
        fake
    }

    fn members(&self, name: &str, address: &str) {
        let text = format!(
            r#"{{"nodename":"{name}","version":9,"cluster":{{"name":"lab","version":4,"nodes":2,"quorate":1}},
            "nodelist":{{"n1":{{"id":1,"online":1,"ip":"{address}"}},"n2":{{"id":2,"online":1}}}}}}"#
        );
        fs::write(self.host.paths.pve(".members"), text).unwrap();
    }

    fn step(&self, what: impl Into<String>) -> CommandResult {
        let mut done = self.done.borrow_mut();
        done.push(what.into());
        match self.fails_at.get() {
            Some(at) if at + 1 == done.len() => Err(match self.refuses.get() {
                true => CommandError::no_quorum("broken"),
                false => CommandError::failed("broken"),
            }),
            _ => Ok(()),
        }
    }

    fn conf(&self) -> ClusterConf {
        ClusterConf::parse(&fs::read(self.host.paths.cluster_conf()).unwrap()).unwrap()
    }

    fn tree(&self) -> BTreeMap<String, Vec<u8>> {
        let mut tree = BTreeMap::new();
        walk(&self.host.paths.pve("nodes"), &mut tree);
        tree
    }
}

fn walk(directory: &Path, tree: &mut BTreeMap<String, Vec<u8>>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            walk(&path, tree);
        } else {
            tree.insert(path.display().to_string(), fs::read(&path).unwrap());
        }
    }
}

impl Machine for Fake {
    fn progress(&self, line: &str) {
        self.said.borrow_mut().push(line.to_owned());
    }

    fn interrupted(&self) -> bool {
        let done = self.done.borrow().len();
        self.ends_at.get().is_some_and(|end| done >= end)
    }

    fn timeout(&self, _: Duration) -> Duration {
        Duration::ZERO
    }

    fn control(&self, verb: &str, _: &[&str]) -> CommandResult {
        if verb != "restart" {
            if self
                .done
                .borrow()
                .last()
                .is_none_or(|last| last != "reload")
            {
                self.step("reload")?;
            }
            return Ok(());
        }
        self.step("restart")?;
        self.members(self.host.name.as_str(), &self.resolved.to_string());
        let own = self.conf().nodes().remove(0).name;
        let path = self.host.paths.pve(".members");
        let text = fs::read_to_string(&path).unwrap();
        fs::write(path, text.replace("\"n1\":", &format!("\"{own}\":"))).unwrap();
        Ok(())
    }

    fn control_uninterrupted(&self, verb: &str, units: &[&str]) -> CommandResult {
        self.control(verb, units)
    }

    fn prepare(&self, _: &Host, _: &mut Transaction) -> CommandResult {
        unreachable!()
    }

    fn cluster_files(&self, host: &Host, _: UpdateOptions) -> CommandResult {
        self.step("files")?;
        if let Some(text) = self.meanwhile.take() {
            clusterconf::write(host, text.as_bytes())?;
        }
        let pem = host.paths.node(host.name.as_str(), "pve-ssl.pem");
        fs::create_dir_all(pem.parent().unwrap()).unwrap();
        files::replace(&pem, b"new\n", files::PUBLIC)
    }

    fn in_local_mode(&self, _: &Host, _: &mut dyn FnMut() -> CommandResult) -> CommandResult {
        unreachable!()
    }

    fn is_joined(&self, _: u32) -> CommandResult<bool> {
        Ok(true)
    }

    fn own_id(&self) -> CommandResult<u32> {
        Ok(self.id)
    }

    /// The nodes apply each new version at once, unless this is the step that fails.
    fn versions(&self, ids: &[u32]) -> CommandResult<BTreeMap<u32, u64>> {
        let conf = self.conf();
        let version = conf.version();
        if self.applied.replace(version) != version {
            self.step(format!("version {version}"))?;
            // The ring resolves the name when a link is new.
            let own = conf.nodes().remove(0).addresses;
            let mut running = self.running.borrow_mut();
            running.retain(|link, _| own.contains_key(link));
            for (link, text) in own {
                if let Some(at) = self.resolve(&text).first() {
                    running.entry(link).or_insert(*at);
                }
            }
        }
        let has_failed = self
            .fails_at
            .get()
            .is_some_and(|at| at < self.done.borrow().len());
        let version = if has_failed { 0 } else { version };
        Ok(ids.iter().map(|id| (*id, version)).collect())
    }

    fn links_down(&self, _: u32, _: &BTreeMap<u8, String>) -> CommandResult<Vec<u8>> {
        Ok(Vec::new())
    }

    fn own_addresses(
        &self,
        _: u32,
        _: &BTreeMap<u8, String>,
    ) -> CommandResult<BTreeMap<u8, IpAddr>> {
        Ok(self.running.borrow().clone())
    }

    fn kill(&self, _: u32) -> CommandResult {
        unreachable!()
    }

    fn give_votes(&self, _: u32, _: u32) -> CommandResult {
        unreachable!()
    }

    fn grant_votes_later(&self, _: &Host, _: &str, _: u32) -> CommandResult {
        unreachable!()
    }

    fn addresses(&self) -> CommandResult<Vec<IpAddr>> {
        Ok(self.addresses.clone())
    }

    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        if name == self.host.name.as_str() {
            return vec![self.resolved];
        }
        name.parse().into_iter().collect()
    }
}

fn address(node: &str, address: &str) -> NodeAction {
    NodeAction::SetAddress {
        node: node.parse().unwrap(),
        address: address.parse().unwrap(),
        from: None,
    }
}

fn address_from(node: &str, new: &str, old: &str) -> NodeAction {
    NodeAction::SetAddress {
        node: node.parse().unwrap(),
        address: new.parse().unwrap(),
        from: Some(old.parse().unwrap()),
    }
}

fn rename(old: &str, new: &str) -> NodeAction {
    NodeAction::Rename {
        old: old.parse().unwrap(),
        new: new.parse().unwrap(),
    }
}

#[test]
fn set_address_moves_only_link() {
    let fake = Fake::new("n1", "10.0.0.9");
    let action = address("n1", "10.0.0.9");
    let before = fake.tree();
    let lines = plan(&fake.host, &action, &fake).unwrap().join("\n");
    assert!(
        lines.contains("move link 0 to '10.0.0.9' in 4 steps: versions 5 to 8"),
        "{lines}"
    );
    assert!(fake.done.borrow().is_empty() && fake.tree() == before);

    perform(&fake.host, &action, &fake).unwrap();
    let done = fake.done.take();
    let expected = [
        "version 5",
        "version 6",
        "version 7",
        "version 8",
        "restart",
        "files",
        "reload",
    ];
    assert_eq!(done, expected);
    assert_eq!(fake.conf().node("n1").unwrap().addresses[&0], "10.0.0.9");
    let said = fake.said.borrow().join("\n");
    assert!(
        said.contains("still named in storage.cfg:2: server 10.0.0.1"),
        "{said}"
    );

    // Run again: completed steps are kept, the others are checked.
    perform(&fake.host, &action, &fake).unwrap();
    assert_eq!(fake.done.take(), ["files", "reload"]);
}

#[test]
fn failed_set_address_continues_or_rolls_back() {
    for fails_at in 0..6 {
        let fake = Fake::new("n1", "10.0.0.9");
        fake.fails_at.set(Some(fails_at));
        let failure = perform(&fake.host, &address("n1", "10.0.0.9"), &fake).unwrap_err();
        assert_eq!(failure.code(), code::FAILED);
        let at = fake.conf().node("n1").unwrap().addresses[&0].clone();
        assert_eq!(
            at,
            if fails_at < 4 { "10.0.0.1" } else { "10.0.0.9" },
            "{fails_at}"
        );
        assert_eq!(fake.conf().links(), [0]);
        fake.fails_at.set(None);
        perform(&fake.host, &address("n1", "10.0.0.9"), &fake).unwrap();
        assert_eq!(fake.conf().node("n1").unwrap().addresses[&0], "10.0.0.9");
        assert!(
            fake.done
                .borrow()
                .ends_with(&["files".to_owned(), "reload".to_owned()])
        );
    }
}

#[test]
fn set_address_detects_unmoved_ring() {
    // The machine was rebooted with the new line in /etc/hosts, so the file system announces the
    // new address already.
    let fake = Fake::new("n1", "10.0.0.9");
    fake.members("n1", "10.0.0.9");
    let failure = perform(&fake.host, &address("n1", "10.0.0.9"), &fake).unwrap_err();
    assert_eq!(failure.code(), code::REFUSED);
    let text = failure.to_string();
    assert!(
        text.contains("link 0 is at '10.0.0.1'; name the old address"),
        "{text}"
    );
    assert!(fake.done.borrow().is_empty() && fake.said.borrow().is_empty());
    let action = address_from("n1", "10.0.0.9", "10.0.0.1");
    perform(&fake.host, &action, &fake).unwrap();
    assert_eq!(fake.conf().node("n1").unwrap().addresses[&0], "10.0.0.9");
    assert_eq!(fake.done.borrow().last().unwrap(), "reload");
    perform(&fake.host, &action, &fake).unwrap();

    // The name resolves to the new address, but the ring resolved it earlier.
    let fake = Fake::new("n1", "10.0.0.9");
    let text = CONF.replace("10.0.0.1\n", "n1\n");
    fs::write(fake.host.paths.cluster_conf(), text).unwrap();
    let old: IpAddr = "10.0.0.1".parse().unwrap();
    fake.running.borrow_mut().insert(0, old);
    perform(&fake.host, &address("n1", "10.0.0.9"), &fake).unwrap();
    assert_eq!(fake.conf().node("n1").unwrap().addresses[&0], "10.0.0.9");
    assert_eq!(fake.running.borrow()[&0], fake.resolved);
}

#[test]
fn set_address_checks_like_link_set_address() {
    let fake = Fake::new("n1", "10.0.0.9");
    let said = |text: String| {
        fs::write(fake.host.paths.cluster_conf(), text).unwrap();
        let failure = perform(&fake.host, &address("n1", "10.0.0.9"), &fake).unwrap_err();
        assert_eq!(failure.code(), code::REFUSED);
        assert!(fake.done.borrow().is_empty());
        failure.to_string()
    };
    let text = said(CONF.replace("10.0.0.1\n", "10.0.0.1\n    ring1_addr: 10.0.1.1\n"));
    assert!(text.contains("has errors"), "{text}");
    let two = CONF.replace("10.0.0.1\n", "10.0.0.1\n    ring1_addr: 10.0.0.9\n");
    let text = said(two.replace("10.0.0.2\n", "10.0.0.2\n    ring1_addr: 10.0.1.2\n"));
    assert!(
        text.contains("used already on link 1 by node 'n1'"),
        "{text}"
    );
    let text = said(CONF.replace("totem {\n", "totem {\n  ip_version: ipv6\n"));
    assert!(text.contains("does not resolve"), "{text}");
}

#[test]
fn set_address_checks_before_changing() {
    let fake = Fake::new("n1", "10.0.0.1");
    fs::write(fake.host.paths.at("etc/hosts"), "10.0.0.1 n1\n").unwrap();
    for (action, text) in [
        (address("n2", "10.0.0.9"), "run the command on 'n2'"),
        (
            address("n1", "10.0.0.2"),
            "used already on link 0 by node 'n2'",
        ),
        (address("n1", "10.0.0.7"), "is not an address of this node"),
        (
            address("n1", "10.0.0.9"),
            "change line 1 of /etc/hosts from '10.0.0.1 n1' to '10.0.0.9 n1'",
        ),
    ] {
        let failure = perform(&fake.host, &action, &fake).unwrap_err();
        assert_eq!(failure.code(), code::REFUSED);
        assert!(failure.to_string().contains(text), "{failure}");
    }
    assert!(fake.done.borrow().is_empty());
}

#[test]
fn rename_changes_configuration_and_moves_files() {
    let fake = Fake::new("m1", "10.0.0.1");
    let before = fake.tree();
    let lines = plan(&fake.host, &rename("n1", "m1"), &fake)
        .unwrap()
        .join("\n");
    assert!(lines.contains("write version 5"), "{lines}");
    assert_eq!(fake.tree(), before);
    perform(&fake.host, &rename("n1", "m1"), &fake).unwrap();
    assert_eq!(
        fake.done.take(),
        ["restart", "files", "version 5", "restart", "reload"]
    );
    let node = fake.conf().node("m1").unwrap();
    assert_eq!(
        (node.id, node.addresses[&0].as_str()),
        (Some(1), "10.0.0.1")
    );
    let paths = &fake.host.paths;
    for (file, text) in [
        ("qemu-server/100.conf", "name: a\n"),
        ("lxc/101.conf", "hostname: b\n"),
        ("host.fw", "[OPTIONS]\n"),
        ("pve-ssl.pem", "new\n"),
    ] {
        assert_eq!(fs::read_to_string(paths.node("m1", file)).unwrap(), text);
    }
    assert!(!paths.node("n1", "").exists());
    let said = fake.said.borrow().join("\n");
    assert!(
        said.contains("named in storage.cfg:3: nodes n1,n2"),
        "{said}"
    );
    perform(&fake.host, &rename("n1", "m1"), &fake).unwrap();
    assert_eq!(fake.done.take(), ["files", "restart", "reload"]);
}

#[test]
fn failed_rename_moves_files_back() {
    for fails_at in 0..4 {
        let fake = Fake::new("m1", "10.0.0.1");
        let before = fake.tree();
        fake.fails_at.set(Some(fails_at));
        perform(&fake.host, &rename("n1", "m1"), &fake).unwrap_err();
        if fails_at < 2 {
            assert_eq!(fake.tree(), before, "{fails_at}");
            assert!(fake.conf().node("n1").is_some());
        } else {
            assert!(fake.conf().node("m1").is_some());
        }
        fake.fails_at.set(None);
        perform(&fake.host, &rename("n1", "m1"), &fake).unwrap();
        assert!(fake.host.paths.node("m1", "qemu-server/100.conf").exists());
        assert!(!fake.host.paths.node("n1", "").exists());
    }
}

#[test]
fn failed_rename_undoes_earlier_run() {
    let fake = Fake::new("m1", "10.0.0.1");
    let before = fake.tree();
    // Killed after the first guest.
    let paths = &fake.host.paths;
    fs::create_dir_all(paths.node("m1", "qemu-server")).unwrap();
    let (old, new) = ("qemu-server/100.conf", "qemu-server/100.conf");
    fs::rename(paths.node("n1", old), paths.node("m1", new)).unwrap();
    fake.fails_at.set(Some(1));
    let failure = perform(&fake.host, &rename("n1", "m1"), &fake).unwrap_err();
    assert!(failure.to_string().contains("were restored"), "{failure}");
    assert_eq!(fake.tree(), before);

    // A file that cannot be moved back is reported.
    fs::create_dir_all(paths.node("m1", "lxc")).unwrap();
    fs::write(paths.node("m1", "lxc/101.conf"), "another").unwrap();
    fake.done.take();
    fake.fails_at.set(Some(0));
    let failure = perform(&fake.host, &rename("n1", "m1"), &fake).unwrap_err();
    let text = failure.to_string();
    assert!(text.contains("m1/lxc/101.conf' is still there"), "{text}");
    assert!(!text.contains("were restored"), "{text}");
}

/// A database from other hardware, or a host name that changed before there was a cluster.
#[test]
fn rename_without_cluster_moves_guests() {
    let fake = Fake::new("m1", "127.0.1.1");
    let paths = &fake.host.paths;
    fs::remove_file(paths.cluster_conf()).unwrap();
    fs::write(paths.pve(".members"), r#"{"nodename":"m1","version":0}"#).unwrap();
    let before = fake.tree();
    let action = rename("n1", "m1");
    let plan = plan(&fake.host, &action, &fake).unwrap().join("\n");
    assert!(
        !plan.contains("restart") && !plan.contains("version"),
        "{plan}"
    );
    fake.fails_at.set(Some(0));
    perform(&fake.host, &action, &fake).unwrap_err();
    assert_eq!(fake.tree(), before);
    fake.fails_at.set(None);
    fake.done.take();
    perform(&fake.host, &action, &fake).unwrap();
    assert_eq!(fake.done.take(), ["files", "reload"]);
    for (file, text) in [
        ("qemu-server/100.conf", "name: a\n"),
        ("lxc/101.conf", "hostname: b\n"),
    ] {
        assert_eq!(fs::read_to_string(paths.node("m1", file)).unwrap(), text);
    }
    assert!(!paths.node("n1", "").exists());
    let failure = perform(&fake.host, &action, &fake).unwrap_err();
    assert_eq!(failure.code(), code::REFUSED);
    assert!(
        failure.to_string().contains("no files of a node 'n1'"),
        "{failure}"
    );
}

#[test]
fn rename_overwrites_no_new_files() {
    let fake = Fake::new("m1", "10.0.0.1");
    let before = fake.tree();
    let other = CONF.replace("config_version: 4", "config_version: 5");
    fake.meanwhile.replace(Some(other));
    let failure = perform(&fake.host, &rename("n1", "m1"), &fake).unwrap_err();
    assert!(
        failure.to_string().contains("modified concurrently"),
        "{failure}"
    );
    assert_eq!((fake.conf().version(), fake.tree()), (5, before));
}

#[test]
fn signal_stops_set_address_and_rename() {
    for (action, name, at, steps) in [
        (rename("n1", "m1"), "m1", "10.0.0.1", 5),
        (address("n1", "10.0.0.9"), "n1", "10.0.0.9", 6),
    ] {
        for end in 0..steps {
            let fake = Fake::new(name, at);
            let before = fake.tree();
            fake.ends_at.set(Some(end));
            let Err(failure) = perform(&fake.host, &action, &fake) else {
                panic!("{action:?} {end}")
            };
            assert_eq!(failure.code(), code::FAILED, "{action:?} {end}");
            let text = failure.to_string();
            assert!(text.contains("interrupted"), "{end}: {text}");
            if fake.conf().node("n1").is_some() {
                assert_eq!(fake.tree(), before, "{action:?} {end}");
            }
            fake.ends_at.set(None);
            perform(&fake.host, &action, &fake).unwrap();
        }
    }
}

#[test]
fn failure_after_change_is_no_refusal() {
    for (action, name, at, steps) in [
        (rename("n1", "m1"), "m1", "10.0.0.1", 0..4),
        (address("n1", "10.0.0.9"), "n1", "10.0.0.9", 4..6),
    ] {
        for number in steps {
            let fake = Fake::new(name, at);
            fake.refuses.set(true);
            fake.fails_at.set(Some(number));
            let failure = perform(&fake.host, &action, &fake).unwrap_err();
            assert_eq!(failure.code(), code::FAILED, "{action:?} {number}");
            assert!(failure.to_string().contains("run the command again"));
        }
    }
}

#[test]
fn rename_refuses_used_names_and_ha_guests() {
    let fake = Fake::new("m1", "10.0.0.1");
    let refused = |text: &str| {
        let failure = perform(&fake.host, &rename("n1", "m1"), &fake).unwrap_err();
        assert_eq!(failure.code(), code::REFUSED);
        assert!(failure.to_string().contains(text), "{failure}");
        assert!(fake.done.borrow().is_empty());
    };
    let paths = &fake.host.paths;
    for own in ["n1", "N1.lan"] {
        let text = CONF.replace("10.0.0.1\n", &format!("{own}\n"));
        fs::write(paths.cluster_conf(), text).unwrap();
        refused("pvecm link set-address 0 n1 ADDRESS");
    }
    fs::write(paths.cluster_conf(), CONF).unwrap();
    let guests =
        r#"{"version":1,"ids":{"100":{"node":"n1","type":"qemu"},"7":{"node":"n2","type":"lxc"}}}"#;
    fs::write(paths.pve(".vmlist"), guests).unwrap();
    fs::create_dir_all(paths.pve("ha")).unwrap();
    let resources = paths.pve("ha/resources.cfg");
    fs::write(&resources, "ct: 7\n\tstate started\n\nvm: 100\n").unwrap();
    refused("on another one: vm:100; take");
    fs::write(&resources, "ct: 7\n\tstate started\n").unwrap();
    perform(&fake.host, &rename("n1", "m1"), &fake).unwrap();
}

#[test]
fn rename_checks_before_changing() {
    let fake = Fake::new("n1", "10.0.0.1");
    let said = |action: &NodeAction, fake: &Fake| {
        let failure = perform(&fake.host, action, fake).unwrap_err();
        assert!(fake.done.borrow().is_empty());
        failure.to_string()
    };
    let text = said(&rename("n1", "m1"), &fake);
    assert!(text.contains("hostnamectl set-hostname m1"), "{text}");
    assert!(said(&rename("n1", "n1"), &fake).contains("are the same"));
    let mut fake = Fake::new("n2", "10.0.0.1");
    assert!(said(&rename("n1", "n2"), &fake).contains("has a node 'n2' already"));
    fake.host.name = "m1".parse().unwrap();
    fake.id = 2;
    assert!(said(&rename("n1", "m1"), &fake).contains("is another one"));
    assert!(said(&rename("n7", "m1"), &fake).contains("n7 is not a known host"));
}
