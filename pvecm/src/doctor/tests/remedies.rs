//! Tests of the suggested fixes: each test breaks a node in a temporary directory, runs the
//! commands of the finding, and checks that the finding is gone.

use std::fs::{self, File, Permissions};
use std::ops::Deref;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::process::Command as Process;

use super::*;
use crate::change::delnode;
use crate::cli::Command;
use crate::doctor::gather::{outdated, read_files};
use crate::host::changes::{Changes, Mode as Way};
use crate::host::command::program;
use crate::host::keys::cert;
use crate::host::keys::cert::tests::install;
use crate::host::system::ThisMachine;
use crate::host::test_node::TestNode;
use crate::host::undo::{journal, rollback};
use crate::host::unix_time;

/// The only file that the database has too.
const STORED: &str = "stored.cfg";
const DIRECTORIES: [&str; 8] = [
    "etc/corosync",
    "etc/pve/nodes/n1/qemu-server",
    "etc/pve/priv/lock",
    "proc/sys/fs/fuse",
    "root/.ssh",
    "var/lib/corosync",
    "var/lib/pve-cluster",
    "var/lock",
];
const KEY: &str = "etc/corosync/authkey";
/// Paths that are replaced with those of the test node.
const PLACES: [&str; 4] = ["/etc/", "/proc/", "/root/", "/var/lib/"];

struct Node {
    host: TestNode,
}

impl Deref for Node {
    type Target = TestNode;

    fn deref(&self) -> &TestNode {
        &self.host
    }
}

impl Node {
    /// A healthy member of a cluster of three.
    fn new() -> Self {
        let host = TestNode::mounted(&DIRECTORIES);
        let node = Self { host };
        install(&node.host, unix_time());
        let members = r#"{"nodename":"n1","nodelist":{"n1":{"id":1,"online":1,"ip":"10.77.0.1"}}}"#;
        let guests = r#"{"version":1,"ids":{"100":{"node":"n1","type":"qemu"}}}"#;
        node.configure(&conf());
        node.write(KEY, "k".repeat(256));
        node.write("etc/hosts", "127.0.0.1 localhost\n10.77.0.1 n1\n");
        node.write("etc/pve/.members", members);
        node.write("etc/pve/.vmlist", guests);
        node.write("etc/pve/nodes/n1/qemu-server/100.conf", "name: a\n");
        node.write("proc/sys/fs/fuse/default_request_timeout", "0\n");
        node.write("proc/sys/fs/fuse/max_request_timeout", "0\n");
        node.set_mode(KEY, 0o400);

        let database = node.host.paths.database("");
        let opened = pmxcfs_store::database::Store::open(&database, 0).unwrap();
        opened.store.close().unwrap();
        node.pvecm("pvecm updatecerts");
        assert_eq!(node.bad(), []);
        node
    }

    /// Writes the cluster's configuration, which the cluster file system copies for Corosync.
    fn configure(&self, text: &str) {
        for path in ["etc/pve/corosync.conf", "etc/corosync/corosync.conf"] {
            self.write(path, text);
        }
    }

    /// The only finding that is not OK.
    #[track_caller]
    fn only(&self) -> Finding {
        let mut bad = self.bad();
        assert_eq!(bad.len(), 1, "{bad:#?}");
        bad.remove(0)
    }

    fn set_mode(&self, path: &str, mode: u32) {
        fs::set_permissions(self.host.paths.at(path), Permissions::from_mode(mode)).unwrap();
    }

    /// Stores the time of [`STORED`] in the database, as the cluster file system does.
    fn store(&self) {
        let Ok(file) = self.host.paths.pve(STORED).metadata() else {
            return;
        };
        let database = rusqlite::Connection::open(self.host.paths.database("config.db")).unwrap();
        let insert = "INSERT OR REPLACE INTO tree VALUES (1, 0, 1, 0, ?1, 8, ?2, NULL)";
        database.execute(insert, (file.mtime(), STORED)).unwrap();
    }

    /// The facts from the node's files, and those of a healthy node for the rest.
    fn facts(&self) -> Facts {
        self.store();
        let mut facts = healthy();
        facts.now = unix_time();
        facts.services.clear();
        // No other node can send the database.
        facts.messaging.as_mut().unwrap().status.ring.members = vec![1];
        read_files(&self.host.paths, &mut facts);
        if let Some(key) = &mut facts.authkey {
            key.uid = 0;
        }
        let hosts = self.host.read("etc/hosts");
        let is_own = |line: &&str| line.split(' ').skip(1).any(|name| name == "n1");
        let line = hosts.lines().find(is_own);
        let address = line.and_then(|line| Some(vec![line.split(' ').next()?.parse().ok()?]));
        facts.addresses = address.ok_or_else(|| "no entry".to_owned());
        facts
    }

    fn bad(&self) -> Vec<Finding> {
        let found = examine(&self.facts()).into_iter();
        found.filter(|it| it.level != Level::Ok).collect()
    }

    fn missing(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        add_missing_files(&self.host, &self.facts(), &mut found);
        found.retain(|it| it.level != Level::Ok);
        found
    }

    /// Follows a fix, as far as it consists of commands or lines for `/etc/hosts`.
    fn follow(&self, remedy: &str) {
        let hosts = self.host.read("etc/hosts");
        if let Some((_, change)) = remedy.split_once("of /etc/hosts from '") {
            let (from, to) = change.split_once("' to '").unwrap();
            let to = to.trim_end_matches('\'');
            self.write("etc/hosts", hosts.replace(from, to));
        } else if let Some((_, line)) = remedy.split_once("add the line '") {
            let (line, _) = line.split_once('\'').unwrap();
            self.write("etc/hosts", format!("{line}\n{hosts}"));
        } else if remedy.starts_with("copy it from another node") {
            fs::remove_file(self.host.paths.at(KEY)).ok();
            self.write(KEY, "k".repeat(256));
        } else if remedy.contains("or move it away on n1") {
            fs::remove_file(self.host.paths.node("n1", "pveproxy-ssl.pem")).unwrap();
        }
        for command in commands(remedy) {
            match command.split(' ').next() {
                Some("pvecm") => self.pvecm(&command),
                Some("pmxcfs") if command == "pmxcfs repair" => self.repair(),
                // An alternative that needs a backup.
                Some("pmxcfs") => {}
                // There are no services here.
                Some("systemctl" | "journalctl" | "chronyc") => {}
                Some("chmod" | "chown" | "mv" | "rm" | "rmdir" | "sysctl" | "touch") => {
                    self.shell(&command)
                }
                _ => panic!("unexpected command: {command}"),
            }
        }
    }

    fn shell(&self, command: &str) {
        let root = self.host.paths.at("");
        let root = root.display().to_string();
        let root = root.trim_end_matches('/');
        // As in the facts, the user who runs the test stands for root.
        let mut command = command.replace("root:root", "$(id -u):$(id -g)");
        // The paths of files that were found are complete.
        if !command.contains(root) {
            for place in PLACES {
                command = command.replace(place, &format!("{root}{place}"));
            }
        }
        // Kernel settings would affect the whole machine.
        let script = format!(
            "sysctl() {{ shift; for set; do name=${{set%%=*}}; \
             echo \"${{set#*=}}\" > {root}/proc/sys/${{name//.//}}; done; }}\n{command}"
        );
        program("bash", ["-ec", &script]).output().unwrap();
    }

    fn repair(&self) {
        let path = self.host.paths.database("config.db");
        let database = pmxcfs_admin::Database::new(Some(&path));
        pmxcfs_admin::repair::run(&database, &mut Vec::new()).unwrap();
    }

    fn pvecm(&self, command: &str) {
        match crate::test_support::command(command.trim_start_matches("pvecm ")) {
            Command::Updatecerts(args) => {
                let facts = cert::Circumstances {
                    now: unix_time(),
                    address: Ok("10.77.0.1".parse().unwrap()),
                };
                let mut changes = Changes::new(&self.host, Way::Apply, true);
                cert::update(&mut changes, &facts, args.force).unwrap();
            }
            Command::Delnode(args) => {
                let removed =
                    delnode::remove(&self.host, &ThisMachine::leaving_signals_alone(), &args)
                        .unwrap();
                assert!(!removed.is_incomplete, "{removed:?}");
            }
            Command::Undo(args) => {
                let directory = journal::directory(&self.host.paths);
                if args.forget {
                    journal::forget(&directory).unwrap();
                } else {
                    let undone = rollback::recover(&directory, &|_, _| Ok(())).unwrap();
                    assert_eq!(undone.unwrap().failures, [""; 0]);
                }
            }
            other => panic!("{command}: {other:?}"),
        }
    }
}

/// The commands in a text.
fn commands(text: &str) -> Vec<String> {
    let command = |part| match part {
        advice::Part::Command(command) => Some(command.to_owned()),
        advice::Part::Text(_) => None,
    };
    advice::parts(text)
        .into_iter()
        .filter_map(command)
        .collect()
}

/// Breaks a node, follows the fix of the finding with these `excerpts` (separated by ` ... `), and
/// checks that the node is healthy.
#[track_caller]
fn mends(excerpts: &str, fault: impl FnOnce(&Node)) -> Node {
    let node = Node::new();
    fault(&node);
    let bad = node.bad();
    let fits = |it: &&Finding| {
        let text = format!("{} {}: {}", it.check, it.subject, it.what);
        excerpts.split(" ... ").all(|part| text.contains(part))
    };
    let Some(finding) = bad.iter().find(fits) else {
        panic!("{excerpts}: {bad:#?}");
    };
    node.follow(finding.remedy.as_ref().unwrap());
    assert_eq!(node.bad(), [], "after {finding:?}");
    node
}

#[test]
fn remedies_of_modes_work() {
    mends("database ... mode 0644", |node| {
        node.set_mode("var/lib/pve-cluster/config.db", 0o644);
    });
    mends("key ... mode 0644", |node| node.set_mode(KEY, 0o644));
    mends("key ... mode 0600", |node| node.set_mode(KEY, 0o600));
}

#[test]
fn remedies_of_unusable_key_work() {
    mends("key ... not found", |node| node.remove(KEY));
    mends("key ... 5 bytes are not a valid key", |node| {
        node.remove(KEY);
        node.write(KEY, "short");
        node.set_mode(KEY, 0o400);
    });
}

#[test]
fn remedies_of_database_work() {
    for (words, rows) in [
        // A file whose parent directory does not exist.
        ("lost", "(77, 76, 1, 0, 1, 8, 'lost', x'31')"),
        // Neither a file nor a directory.
        ("odd", "(77, 0, 1, 0, 1, 9, 'odd', x'31')"),
    ] {
        mends(&format!("database ... {words}"), |node| {
            let path = node.host.paths.database("config.db");
            let database = rusqlite::Connection::open(path).unwrap();
            let insert = format!("INSERT INTO tree VALUES {rows}");
            database.execute(&insert, []).unwrap();
        });
    }
}

#[test]
fn remedy_of_copied_directory_spares_node() {
    let node = mends("directories ... nodes/n1 old", |node| {
        node.shell(
            "cp -r /etc/pve/nodes/n1 '/etc/pve/nodes/n1 old'; rm -r '/etc/pve/nodes/n1 \
             old/qemu-server'",
        );
    });
    let guest = node.host.read("etc/pve/nodes/n1/qemu-server/100.conf");
    assert_eq!(guest, "name: a\n");
}

#[test]
fn directory_with_guests_is_never_removed() {
    for path in ["gone/lxc", "a b/qemu-server", "$(x)/copy/of/lxc"] {
        let node = Node::new();
        node.write(&format!("etc/pve/nodes/{path}/777.conf"), "x");
        let finding = node.only();
        finding.what.assert_contains("guests are in it: 777");
        let list = corosync_os::text::ShellCommand::new("find")
            .arg(&finding.subject)
            .words("-name '*.conf'");
        assert_eq!(commands(finding.remedy.as_ref().unwrap()), [list.as_str()]);
    }
}

#[test]
fn remedy_of_removed_node_keeps_copy() {
    let node = mends("directories ... nodes/gone", |node| {
        node.shell(
            "mkdir -p /etc/pve/nodes/gone/qemu-server; echo x > /etc/pve/nodes/gone/host.fw",
        );
    });
    let backups = fs::read_dir(node.host.paths.database("backup")).unwrap();
    let copies = backups.filter(|it| it.as_ref().unwrap().path().join("host.fw").exists());
    assert_eq!(copies.count(), 1);
}

#[test]
fn remedy_of_lock_works_with_odd_names() {
    for name in ["file-x", "a b", "a'b", "$(reboot)", "a\nb"] {
        mends("locks", |node| {
            let path = node.host.paths.locks().join(name);
            fs::create_dir(&path).unwrap();
            let hour_ago = std::time::UNIX_EPOCH + unix_time() - Duration::from_secs(3600);
            File::open(path).unwrap().set_modified(hour_ago).unwrap();
        });
    }
}

#[test]
fn node_without_authority_has_one_finding() {
    let node = Node::new();
    node.shell(
        "rm /etc/pve/pve-root-ca.pem /etc/pve/priv/pve-root-ca.key /etc/pve/nodes/n1/pve-ssl.pem",
    );
    assert_eq!(node.only().level, Level::Warn);
}

#[test]
fn certificate_of_removed_node_is_no_failure() {
    let node = Node::new();
    let (old, _) = cert::tests::self_signed(unix_time() - Duration::from_secs(4000 * 86_400));
    node.write("etc/pve/nodes/old/pve-ssl.pem", old.to_pem().unwrap());
    let found = Vec::from_iter(node.bad().into_iter().map(|it| (it.check, it.level)));
    assert_eq!(found, [("directories", Level::Warn)]);
    let watched = monitor::certificates_in_use(&node.host);
    let watched = Vec::from_iter(watched.into_iter().map(|it| it.file));
    assert_eq!(watched, ["pve-root-ca.pem", "nodes/n1/pve-ssl.pem"]);
}

#[test]
fn remedies_of_certificates_work() {
    const KEY: &str = "etc/pve/priv/pve-root-ca.key";
    const CA: &str = "etc/pve/pve-root-ca.pem";
    const OWN: &str = "etc/pve/nodes/n1/pve-ssl.pem";

    mends("pve-root-ca.key ... cannot be used", |node| {
        node.write(KEY, "garbage")
    });
    mends("pve-root-ca.key ... missing", |node| node.remove(KEY));
    mends("pve-root-ca.key ... matches this key", |node| {
        node.shell("openssl genrsa -out /etc/pve/priv/pve-root-ca.key 2048");
    });
    mends("pve-root-ca.key ... matches this key", |node| {
        node.remove(CA)
    });
    mends("/etc/pve/pve-root-ca.pem: ", |node| {
        node.write(CA, "garbage")
    });
    // The clock was ahead when the certificate was issued.
    mends("pve-root-ca.pem ... not valid yet", |node| {
        install(&node.host, unix_time() + Duration::from_secs(400 * 86_400));
    });
    mends("n1/pveproxy-ssl.pem ... expires in", |node| {
        node.shell(
            "openssl req -x509 -key /etc/pve/nodes/n1/pve-ssl.key -days 9 -subj /CN=www -out \
             /etc/pve/nodes/n1/pveproxy-ssl.pem",
        );
    });
    mends("n1: this node has none", |node| node.remove(OWN));
    mends("n1/pve-ssl.pem", |node| node.write(OWN, "garbage"));
    mends("n1/pve-ssl.pem ... expires in", |node| {
        node.shell(
            "openssl req -x509 -key /etc/pve/nodes/n1/pve-ssl.key -days 9 -subj /CN=n1 -out \
             /etc/pve/nodes/n1/pve-ssl.pem",
        );
    });
}

/// These fixes are applied by the test, as they are not commands.
#[test]
fn remedies_of_settings_work() {
    for line in ["two_node: 1", "expected_votes: 2", "expected_votes: 5"] {
        let node = Node::new();
        node.configure(&conf_of(1..=3, line));
        let (key, _) = line.split_once(':').unwrap();
        let remedy = node.only().remedy.unwrap();
        remedy.assert_starts_with(&format!("take '{key}' out of the section quorum"));
        node.configure(&conf());
        assert_eq!(node.bad(), []);
    }
}

#[test]
fn remedies_of_invalid_configuration_work() {
    for (valid, invalid, words) in [
        (
            "    name: n1\n",
            "",
            "add 'name: n1' to the entry of this node",
        ),
        ("version: 2", "version: 2\n  token: x", "edit a copy"),
        ("nodeid: 2", "nodeid: 3", "edit a copy"),
        ("quorum {", "quorum", "correct it in a copy"),
    ] {
        let node = Node::new();
        node.configure(&conf().replace(valid, invalid));
        let bad = node.bad();
        let remedies = Vec::from_iter(bad.into_iter().filter_map(|it| it.remedy));
        remedies.join("\n").assert_contains(words);
        node.configure(&conf());
        assert_eq!(node.bad(), []);
    }
}

#[test]
fn remedy_of_guests_on_unknown_node_works() {
    let node = Node::new();
    node.shell(
        "mkdir -p /etc/pve/nodes/gone/lxc /etc/pve/nodes/n1/lxc; echo x > \
         /etc/pve/nodes/gone/lxc/777.conf",
    );
    let remedy = node.only().remedy.unwrap();
    let find = remedy.split('"').nth(1).unwrap();
    node.shell(&format!("mv $({find}) /etc/pve/nodes/n1/lxc"));
    // What is left is an empty directory.
    node.follow(&node.only().remedy.unwrap());
    assert_eq!(node.bad(), []);
    assert_eq!(node.host.read("etc/pve/nodes/n1/lxc/777.conf"), "x\n");
}

#[test]
fn remedies_of_names_work() {
    for hosts in [
        "127.0.0.1 localhost\n127.0.1.1 n1.lab n1\n",
        "127.0.0.1 localhost\n10.9.9.9 n1\n",
        "127.0.0.1 localhost\n",
    ] {
        mends("name n1", |node| {
            // In a cluster, the configuration contains the address.
            for path in ["etc/pve/corosync.conf", "etc/corosync/corosync.conf"] {
                node.remove(path);
            }
            node.write("etc/hosts", hosts);
        });
    }
}

#[test]
fn remedy_of_request_limits_works() {
    for name in ["default_request_timeout", "max_request_timeout"] {
        mends("mount /etc/pve ... waits for 30 s", |node| {
            node.write(&format!("proc/sys/fs/fuse/{name}"), "30\n");
        });
    }
    let node = Node::new();
    node.write("proc/sys/fs/fuse/default_request_timeout", "300\n");
    assert_eq!(node.bad(), []);
}

#[test]
fn remedy_of_file_from_future_works() {
    mends("time ... in the future", |node| {
        let path = node.host.paths.pve(STORED);
        let in_an_hour = std::time::UNIX_EPOCH + unix_time() + Duration::from_secs(3600);
        File::create(path)
            .unwrap()
            .set_modified(in_an_hour)
            .unwrap();
    });
}

#[test]
fn remedy_of_node_that_left_works() {
    let node = Node::new();
    fs::remove_file(node.host.paths.cluster_conf()).unwrap();
    let remedy = node.only().remedy.unwrap();
    let (has_left, _) = remedy.split_once("; if not: ").unwrap();
    node.follow(has_left);
    assert_eq!(node.bad(), []);
}

#[test]
fn remedies_of_interrupted_command_work() {
    for (command, stays) in [("pvecm undo", false), ("pvecm undo --forget", true)] {
        let node = Node::new();
        node.write("etc/pve/half", "");
        let half = node.host.paths.pve("half");
        let directory = journal::directory(&node.host.paths);
        fs::create_dir(&directory).unwrap();
        let journal = json!({
            "command": "pvecm create lab",
            "undo": [{"Absent": {"path": half}}],
        });
        fs::write(directory.join("journal.json"), journal.to_string()).unwrap();
        let finding = node.only();
        let remedies = commands(finding.remedy.as_ref().unwrap());
        assert!(remedies.iter().any(|it| it == command), "{finding:?}");
        node.pvecm(command);
        assert_eq!(node.bad(), []);
        assert_eq!(half.exists(), stays);
    }
}

#[test]
fn remedy_of_outdated_program_works() {
    const NAME: &str = "pvecm-test-old";
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(NAME);
    let install = || {
        // In a process of its own: a file that this one has open for writing cannot be run.
        let script = "cp \"$(command -v sleep)\" \"$0.new\" && mv \"$0.new\" \"$0\"";
        let args = ["-c", script, path.to_str().unwrap()];
        program("bash", args).output().unwrap();
    };
    let start = || Process::new(&path).arg("60").spawn().unwrap();
    let found = || {
        after(|facts| {
            facts.programs.push(Program {
                name: NAME.to_owned(),
                version: None,
                outdated: outdated(NAME),
            });
        })
    };
    install();
    let mut process = start();
    found().assert_none();
    install();
    let old = found();
    old.0[0].assert_contains("-> 'systemctl restart");
    process.kill().unwrap();
    process.wait().unwrap();
    let mut process = start();
    let new = found();
    process.kill().unwrap();
    process.wait().unwrap();
    new.assert_none();
}

#[test]
fn each_missing_file_is_named_and_comes_back() {
    let node = Node::new();
    // This node's 'updatecerts' makes only keys and certificates.
    for file in ["priv/authorized_keys", "nodes/n1/lrm_status"] {
        let subject = format!("/etc/pve/{file}");
        assert!(node.missing().iter().any(|it| it.subject == subject));
        node.write(&subject[1..], "x");
    }
    assert_eq!(node.missing(), []);
    for file in [
        "authkey.pub",
        "priv/authkey.key",
        "pve-root-ca.pem",
        "pve-www.key",
        "nodes/n1/pve-ssl.key",
        "nodes/n1/pve-ssl.pem",
    ] {
        fs::remove_file(node.host.paths.pve(file)).unwrap();
        let found = node.missing();
        let subjects: Vec<_> = found.iter().map(|it| it.subject.as_str()).collect();
        assert_eq!(subjects, [format!("/etc/pve/{file}")]);
        assert_eq!(found[0].level, Level::Fail);
        node.follow(found[0].remedy.as_ref().unwrap());
        assert_eq!(node.missing(), [], "{file}");
    }
}
