//! Tests of the member over SSH, with fake programs.

use std::cell::RefCell;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::{CONF, cluster_state, plan};
use crate::change::tests::fake::Fake;
use crate::cluster::version::{OWN, Version};
use crate::error::{CommandError, CommandResult};
use crate::host::remote::over_ssh::SshPeer;
use crate::host::remote::peer::{ClusterGuest, NotAdmitted, Peer as _, VmidOwner};
use crate::test_support::{AssertResult as _, AssertText as _};

const MEMBERS: &str = r#"{"nodename":"n1","version":3,"cluster":{"name":"lab","version":1,"nodes":1,"quorate":1},"nodelist":{"n1":{"id":1,"online":1,"ip":"10.77.0.1"}}}"#;

const IDLE: Duration = Duration::from_secs(150);

const VMLIST: &str = r#"{"version":2,"ids":{"101":{"node":"n2","type":"lxc","version":1},"102":{"node":"n1","type":"qemu","version":1}}}"#;

/// Programs that respond like a member of this project or of Proxmox VE.
#[derive(Default)]
struct Programs {
    is_original: bool,
    fails: Option<&'static str>,
    /// Errors of logins without and with user input.
    login: [Option<&'static str>; 2],
    /// The files in the directories of the nodes, one line each.
    node_files: &'static str,
    ran: RefCell<Vec<String>>,
}

impl Programs {
    fn run(&self, name: &str, args: &[String]) -> CommandResult<String> {
        let line = format!("{name} {}", args.join(" "));
        self.ran.borrow_mut().push(line.clone());
        let is_asking = usize::from(!line.contains("BatchMode=yes"));
        let error = if line.contains("ControlMaster=yes") {
            self.login[is_asking]
        } else if self.is_original && line.contains("--probation") {
            Some("400 unable to parse option\nUnknown option: probation")
        } else if self.is_original && line.ends_with("pvecm --version") {
            Some("ERROR: unknown command 'pvecm --version'")
        } else {
            self.fails.filter(|_| line.contains("addnode"))
        };
        if let Some(text) = error {
            return Err(CommandError::failed(text));
        }
        let now = crate::host::unix_time().as_secs();
        let answers = [
            ("pvecm apiver", "1\n".to_owned()),
            ("pvecm --version", format!("pvecm {OWN}\n")),
            ("date +%s", format!("{now}\n")),
            ("base64 /etc/corosync/authkey", folded(&[0xfe; 256])),
            ("base64 /etc/pve/corosync.conf", folded(CONF.as_bytes())),
            ("datacenter.cfg", folded(b"next-id: unique=1,enforce=1\n")),
            ("used-guest-ids", folded(b"101-103\n")),
            ("corosync.conf", CONF.to_owned()),
            ("pveversion", "pve-manager/9.1.1/42db4a6c\n".to_owned()),
            (".members", MEMBERS.to_owned()),
            (".vmlist", VMLIST.to_owned()),
            ("-maxdepth 2", self.node_files.to_owned()),
            ("/etc/pve/nodes/n2/lxc/101.conf", "hostname: b\n".to_owned()),
        ];
        let answer = answers.into_iter().find(|(end, _)| line.ends_with(end));
        Ok(answer.map(|(_, text)| text).unwrap_or_default())
    }
}

/// Formats base64 like the `base64` program, with line breaks.
fn folded(content: &[u8]) -> String {
    let text = BASE64.encode(content).into_bytes();
    let lines = text.chunks(76).map(String::from_utf8_lossy);
    lines.map(|line| format!("{line}\n")).collect()
}

#[test]
fn ssh_member_names_owner_of_vmid() {
    let programs = Programs::default();
    let run = |name: &str, args: &[String]| programs.run(name, args);
    let machine = Fake::joining();
    let mut peer = SshPeer::new(&machine.host, "n1", IDLE, &run);
    let taken = peer.taken(&[100, 101, 103]).unwrap();
    let holder = ClusterGuest {
        node: "n2".to_owned(),
        folder: "lxc".to_owned(),
        conf: b"hostname: b\n".to_vec(),
    };
    let used = VmidOwner::Rejected("guest ID 103 was used before".to_owned());
    assert_eq!(
        Vec::from_iter(taken),
        [(101, VmidOwner::Guest(holder)), (103, used)]
    );
}

#[test]
fn ssh_member_names_plain_nodes() {
    for (node_files, plain) in [
        (
            "/etc/pve/nodes/n1/plain\n/etc/pve/nodes/gone/plain\n",
            &["n1"][..],
        ),
        (
            "/etc/pve/nodes/n1/plain\n/etc/pve/nodes/n1/ssh_known_hosts\n",
            &[],
        ),
    ] {
        let programs = Programs {
            node_files,
            ..Programs::default()
        };
        let run = |name: &str, args: &[String]| programs.run(name, args);
        let machine = Fake::joining();
        let mut peer = SshPeer::new(&machine.host, "n1", IDLE, &run);
        assert_eq!(peer.cluster_state().unwrap().plain, plain);
    }
}

#[test]
fn ssh_member_reports_its_cluster_and_adds_node() {
    let machine = Fake::joining();
    let before = machine.tree();
    let programs = Programs::default();
    let run = |name: &str, args: &[String]| programs.run(name, args);
    let mut peer = SshPeer::new(&machine.host, "n1", IDLE, &run);
    peer.open(&|| panic!("nobody is asked")).unwrap();
    let mut found = peer.cluster_state().unwrap();
    assert!(found.ahead.is_some_and(|ahead| ahead.abs() <= 2));
    found.ahead = Some(0);
    assert_eq!(found, cluster_state());
    let directory = format!("run/pvecm-ssh.{}", std::process::id());
    assert_eq!(machine.host.mode(&directory), 0o700);
    let directory = machine.host.paths.at(directory);
    let admitted = peer.admit(&plan().request).unwrap();
    assert_eq!(admitted.authkey, [0xfe; 256]);
    assert_eq!(admitted.conf, CONF.as_bytes());
    peer.withdraw(&"n2".parse().unwrap()).unwrap();
    drop(peer);
    assert_eq!(machine.tree(), before);
    let ran = programs.ran.borrow();
    let by = format!("-o ControlPath={}/master", directory.display());
    let first = format!(
        "ssh -o ConnectTimeout=10 -o ServerAliveInterval=5 -o ControlMaster=yes -o ControlPersist=150 {by} -o \
         BatchMode=yes -l root n1 -- true"
    );
    assert_eq!(ran[0], first);
    let through = format!("ssh -o BatchMode=yes -o ConnectTimeout=10 {by} -l root n1 --");
    let wanted =
        format!("{through} pvecm addnode n2 --new_node_ip 10.77.0.2 --apiversion 1 --probation 1");
    assert!(ran.contains(&wanted), "{ran:#?}");
    let (last, others) = ran.split_last().unwrap();
    assert_eq!(*last, format!("ssh {by} -O exit n1"));
    assert!(others.iter().all(|line| line.contains(&by)), "{ran:#?}");
    assert!(others.last().unwrap().ends_with("pvecm delnode n2"));
}

#[test]
fn ssh_asks_for_password_once() {
    let denied = Some("exit status: 255: root@n1: Permission denied (publickey,password).");
    let machine = Fake::joining();
    let before = machine.tree();
    let open = |login: [Option<&'static str>; 2]| {
        let programs = Programs {
            login,
            ..Programs::default()
        };
        let run = |name: &str, args: &[String]| programs.run(name, args);
        let mut peer = SshPeer::new(&machine.host, "n1", IDLE, &run);
        let opened = peer.open(&|| Ok(()));
        drop(peer);
        let ran = programs.ran.take();
        let asking = |line: &&String| !line.contains("BatchMode=yes") && !line.contains("-O exit");
        let asking: Vec<String> = ran.iter().filter(asking).cloned().collect();
        assert_eq!(machine.tree(), before);
        (opened, asking)
    };
    let (opened, asking) = open([denied, None]);
    opened.unwrap();
    assert_eq!(asking.len(), 2, "{asking:#?}");
    assert!(asking[0].contains("ControlMaster=yes"), "{asking:#?}");
    let copy = &asking[1];
    copy.assert_starts_with("ssh-copy-id -f -o ControlPath=");
    copy.assert_ends_with("/root/.ssh/id_rsa root@n1");
    // A wrong password.
    let (opened, asking) = open([denied, denied]);
    opened.assert_fails("root cannot log in to 'n1'");
    assert_eq!(asking.len(), 1, "{asking:#?}");
    // Connections cannot be shared.
    let shared = Some("exit status: 255: unix_listener: cannot bind to path");
    let (opened, asking) = open([denied, shared]);
    opened.unwrap();
    assert!(asking[1].starts_with("ssh-copy-id -i /"), "{asking:#?}");
    let (opened, asking) = open([shared, shared]);
    opened.unwrap();
    assert!(asking.is_empty(), "{asking:#?}");
}

#[test]
fn proxmox_member_adds_without_probation() {
    let machine = Fake::joining();
    let programs = Programs {
        is_original: true,
        ..Programs::default()
    };
    let run = |name: &str, args: &[String]| programs.run(name, args);
    let mut peer = SshPeer::new(&machine.host, "n1", IDLE, &run);
    let version = Version::Original("9.1.1".to_owned());
    assert_eq!(peer.cluster_state().unwrap().version, Some(version));
    peer.admit(&plan().request).unwrap();
    let ran = programs.ran.borrow();
    let asked: Vec<_> = ran.iter().filter(|line| line.contains("addnode")).collect();
    assert_eq!(asked.len(), 2);
    assert!(asked[1].ends_with("--apiversion 1"));
}

#[test]
fn ssh_refusal_differs_from_lost_connection() {
    let machine = Fake::joining();
    let refusal = "can't add existing node 'n2'";
    for text in [
        refusal,
        "exit status: 255: Connection to n1 closed by remote host.",
        "exit status: 255: ssh: connect to host n1 port 22: No route to host",
        "'ssh n1 -- pvecm addnode n2': exit status: 255: ",
    ] {
        let programs = Programs {
            fails: Some(text),
            ..Programs::default()
        };
        let run = |name: &str, args: &[String]| programs.run(name, args);
        let mut peer = SshPeer::new(&machine.host, "n1", IDLE, &run);
        let refused = peer.admit(&plan().request).unwrap_err();
        let is_refused = matches!(refused, NotAdmitted::Refused(_));
        assert_eq!(is_refused, text == refusal, "{text}");
    }
}
