//! No command loses or changes what it does not know in a file of Proxmox VE.
//!
//! The import of guests and the options of the API have such a test next to their others.

use std::fs;

use super::cluster::{CONF, admit, remove, roll_out};
use super::{Fake, qdevice};
use crate::change::leave::{LeavePlan, Purpose, Separation};
use crate::change::step::run_on_node;
use crate::change::{link, node, probation};
use crate::cli::{Command, Link, LinkAction, Node, NodeAction};
use crate::cluster::renumbering::Renumbering;
use crate::error::CommandResult;
use crate::host::clusterconf;
use crate::test_support::{AssertText as _, Future, command, ip};

const SECTIONS: [(&str, &str); 11] = [
    (
        "storage.cfg",
        "dir: local\n\tpath /x\n\nnfs: nas\n\tdisable 0\n\tnodes n2,n1\n",
    ),
    ("multipath.cfg", "wwid: 3600a\n\talias a\n\tnodes n1,n2\n"),
    ("jobs.cfg", "vzdump: a\n\tnode n1\n"),
    ("replication.cfg", "local: 200-0\n\ttarget n7\n"),
    ("ha/groups.cfg", "group: a\n\tnodes n1:2\n"),
    ("ha/rules.cfg", "node-affinity: a\n\tnodes n1:2\n"),
    ("ha/resources.cfg", "vm: 200\n\tstate started\n"),
    ("mapping/directory.cfg", "a\n\tmap node=n1,path=/x\n"),
    ("mapping/pci.cfg", "a\n\tmap future=n1,id=1:2,node=n2\n"),
    ("mapping/usb.cfg", "a\n\tmap id=1:2,node=n1\n"),
    ("mapping/later.cfg", "a\n\tmap node=n1\n"),
];
const SETTINGS: [(&str, &str); 2] = [
    ("datacenter.cfg", "next-id: lower=1000,unique=1\n"),
    ("nodes/n1/qemu-server/100.conf", "meta: ctime=1\n"),
];
const HA_COMMANDS: (&str, &str) = ("ha/crm_commands", "{\"future\":\"n1\"}\n");

/// A member whose files a later release has written.
fn member(seed: u64) -> Fake {
    let (node, mut future) = (qdevice::nodes(), Future::new(seed));
    let write = |file: &str, text: &str| node.host.write(&format!("etc/pve/{file}"), text);
    for (file, text) in SECTIONS {
        write(file, &future.sections(text));
    }
    for (file, text) in SETTINGS {
        write(file, &future.settings(text));
    }
    write(HA_COMMANDS.0, HA_COMMANDS.1);
    let quorum = "quorum {\n  provider: corosync_votequorum\n}\n";
    write("corosync.conf", &future.corosync(&[CONF, quorum].concat()));
    node
}

/// Each unknown line as `FILE, HEADING, LINE`.
fn unknown(node: &Fake) -> Vec<String> {
    let others = [HA_COMMANDS, ("corosync.conf", "")];
    let mut found = Vec::new();
    for (file, _) in [&SECTIONS[..], &SETTINGS, &others].concat() {
        let path = file.replace("n1", node.host.name.as_str());
        let text = fs::read_to_string(node.host.paths.pve(path)).unwrap_or_default();
        let mut open = vec![""];
        for line in text.lines() {
            match file == "corosync.conf" {
                true if line.ends_with('{') => open.push(line),
                true if line.ends_with('}') => open.truncate(open.len() - 1),
                false if !line.starts_with('\t') => open = vec![line],
                _ => {}
            }
            if line.contains("future") {
                found.push(format!("{file}, {}, {line}", open.concat()));
            }
        }
    }
    found
}

fn run(fake: &Fake, line: &str) -> CommandResult {
    let host = &fake.host;
    match command(line) {
        Command::Addnode(_) => admit(fake, line),
        Command::Delnode(_) => remove(fake, line).map(drop),
        Command::Qdevice(_) => qdevice::set_up(fake, line),
        Command::Link(Link {
            action: LinkAction::Change(change),
            ..
        }) => {
            let old = clusterconf::read(host)?;
            let steps = link::steps(host, &old, &change)?;
            roll_out(fake, clusterconf::lock(host)?, &old, &steps)
        }
        Command::Node(Node {
            action: NodeAction::Change(change),
            ..
        }) => node::perform(host, &change, fake),
        Command::Leave(args) => {
            let mut plan = LeavePlan::new(host, &|_| false)?;
            plan.choose_storage(host, &args, Purpose::Leave)?;
            run_on_node(fake.node(), line, &mut Separation::new(host, fake, plan))
        }
        other => panic!("{other:?}"),
    }
}

/// Runs commands that write `corosync.conf`, and checks the unknown lines after each.
fn assert_kept(node: &Fake, before: &[String], lines: &[&str]) {
    for line in lines {
        let version = || clusterconf::read(&node.host).unwrap().version();
        let old = version();
        run(node, line).unwrap_or_else(|failure| panic!("{line}: {failure}"));
        assert!(version() > old, "{line}");
        assert_eq!(unknown(node), before, "{line}");
    }
}

#[test]
fn changes_of_members_and_links_keep_unknown_lines() {
    for seed in 0..8 {
        let mut node = member(seed);
        let before = unknown(&node);
        let lines = [
            "addnode n3 --new_node_ip 10.0.0.3 --probation",
            "delnode n3 --purge",
            "addnode n2 --new_node_ip 10.0.0.2 --force",
        ];
        assert_kept(&node, &before, &lines);
        // The edit of `link add`, which would look for the address on this machine.
        let mut conf = clusterconf::read(&node.host).unwrap();
        let addresses = [1, 2].map(|id| (format!("n{id}"), format!("10.1.0.{id}")));
        conf.add_link(1, &addresses.into(), 0).unwrap();
        clusterconf::write(&node.host, &conf.text()).unwrap();
        let lines = [
            "link set-priority 0 5",
            "link set-address 0 n2 10.0.0.8",
            "link remove 1",
        ];
        assert_kept(&node, &before, &lines);
        node.network.name.1 = ip("10.0.0.9");
        assert_kept(&node, &before, &["node set-address n1 10.0.0.9"]);

        // The edits of a join that is rolled back, of `renumber`, and of `rotate-keys`.
        probation::revoke(&node.host, "n2").unwrap();
        let moves = Renumbering::new(&["10.0.0.0/24=10.2.0.0/24".parse().unwrap()]).unwrap();
        let mut conf = moves.conf(&clusterconf::read(&node.host).unwrap()).unwrap();
        conf.set_totem("token", Some("5000"));
        conf.set_totem("token", None);
        clusterconf::write(&node.host, &conf.text()).unwrap();
        assert_eq!(unknown(&node), before);
    }
}

#[test]
fn qdevice_keeps_unknown_lines() {
    let node = member(0);
    let lines = ["qdevice setup 10.0.0.9", "qdevice remove"];
    assert_kept(&node, &unknown(&node), &lines);
}

#[test]
fn rename_keeps_unknown_lines() {
    for seed in 0..16 {
        let mut node = member(seed);
        let before = unknown(&node);
        node.host.name = "m1".parse().unwrap();
        node.network.name.0 = "m1".to_owned();
        assert_kept(&node, &before, &["node rename n1 m1"]);
        for (file, text) in SECTIONS {
            let renamed = node.host.read(&format!("etc/pve/{file}"));
            let lists = text
                .lines()
                .filter(|it| it.contains("n1") && !it.contains("future"));
            lists.for_each(|line| renamed.assert_contains(&line.replace("n1", "m1")));
        }
    }
}

#[test]
fn leave_keeps_unknown_lines() {
    // What belongs to the cluster is removed whole.
    let removed = [
        "corosync.conf,",
        "ha/crm_commands,",
        "ha/resources.cfg, vm: 200,",
        "replication.cfg, local: 200-0,",
    ];
    for seed in 0..16 {
        let node = member(seed);
        let mut wanted = unknown(&node);
        wanted.retain(|line| !removed.iter().any(|start| line.starts_with(start)));
        run(&node, "leave").unwrap();
        assert_eq!(unknown(&node), wanted, "{seed}");
        // What may be the cluster's is turned off.
        for (file, off) in [
            ("storage.cfg", "\tdisable"),
            ("replication.cfg", "\tdisable"),
            ("ha/resources.cfg", "\tstate ignored"),
        ] {
            let text = node.host.read(&format!("etc/pve/{file}"));
            for section in text.split_terminator("\n\n") {
                let is_off = section.lines().any(|line| line == off);
                assert_eq!(is_off, !section.starts_with("dir: local"), "{section}");
            }
        }
    }
}
