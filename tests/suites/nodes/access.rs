//! Groups and modes by directory: `pmxcfs access`, and all that follows its rules.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread;

use tests::expect::{assert_contains, await_log, await_ok};
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::daemon::{Pmxcfs, binary};
use tests::lab::{Host, Lab, available, needs};
use tests::or_skip;

use crate::support::{NODES, sh_on, three_nodes};

const RULES: &str = "/etc/pve/priv/pmxcfs-access.conf";
/// The start of a command line for a user in the group of the mount, and for one in no group.
const WEB: &str = "setpriv --reuid 33 --regid 33 --clear-groups";
const NOBODY: &str = "setpriv --reuid 999 --regid 999 --clear-groups";

fn standalone() -> Option<(Lab, Pmxcfs)> {
    let lab = available(&needs::MOUNTS).then(|| Lab::new(1).unwrap())?;
    let daemon = Pmxcfs::start(lab.host(1), &[]).unwrap();
    Some((lab, daemon))
}

fn member_of(group: usize) -> String {
    format!("setpriv --reuid 999 --regid 999 --groups {group}")
}

/// Whether a user's command works. It may fail only for lack of permission.
#[track_caller]
fn can(host: &Host, user: &str, command: &str) -> bool {
    let output = host.sh(&format!("{user} sh -c '{command}'")).unwrap();
    if !output.status.success() {
        assert_contains(&output.stderr, "Permission denied");
    }
    output.status.success()
}

/// Runs a script that must fail, and returns what it has printed.
fn refusal(host: &Host, script: &str) -> String {
    sh_on(host, &format!("if {script} 2>&1; then exit 1; fi"))
}

/// Each check follows the change at once, and a check that has filled the kernel's cache.
fn rights_come_and_go(hosts: &[&Host]) {
    let group = |host: &Host| 4000 + host.id();
    for host in hosts {
        host.run(&format!("echo app:x:{}: >> /etc/group", group(host)));
    }
    let files = "cd /etc/pve; mkdir -p app/sub; echo x > app/sub/f; cat /bin/true > app/program
                 printf '#!/bin/sh\\nexit 0\\n' > app/script";
    sh_on(hosts[0], files);
    let (read, run) = (
        "cat /etc/pve/app/sub/f",
        "/etc/pve/app/script && /etc/pve/app/program",
    );
    // Who of the mount's group, the rule's group and all others can read, and who can execute.
    let steps = [
        (
            "set app app 0640",
            "750 640",
            [false, true, false],
            [false; 3],
        ),
        (
            "set app app 0750",
            "750 750",
            [false, true, false],
            [false, true, false],
        ),
        ("set app app 0755", "755 755", [true; 3], [true; 3]),
        ("set app app 0644", "755 644", [true; 3], [false; 3]),
        ("set app root 0600", "700 600", [false; 3], [false; 3]),
        ("remove app", "755 640", [true, false, false], [false; 3]),
    ];
    for (step, (change, modes, readers, runners)) in steps.into_iter().enumerate() {
        sh_on(
            hosts[step % hosts.len()],
            &format!("pmxcfs access {change}"),
        );
        for host in hosts.iter().rev() {
            let users = [WEB, &member_of(group(host)), NOBODY];
            let what = format!("after '{change}' on {}", host.name());
            assert_eq!(users.map(|it| can(host, it, read)), readers, "{what}");
            assert_eq!(users.map(|it| can(host, it, run)), runners, "{what}");
            assert!(
                !can(host, users[1], "echo y > /etc/pve/app/sub/f"),
                "{what}"
            );
            let shown = host.run("cd /etc/pve/app; echo $(stat -c %a sub sub/f)");
            assert_eq!(shown.trim(), modes, "{what}");
        }
    }
}

#[test]
fn rules_apply_on_all_nodes_at_once() {
    let cluster = or_skip!(three_nodes());
    let hosts = NODES.map(|id| cluster.lab.host(id));
    rights_come_and_go(&hosts);
    // Without a process in between, the kernel's cache is still fresh.
    let (rules, file) = (hosts[0].path(RULES), cluster.path(2, "app/sub/f"));
    for mode in [0o644, 0o600].repeat(20) {
        tests::files::replace(&rules, format!("app root {mode:o}").as_bytes()).unwrap();
        for _ in 0..2 {
            assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, mode);
        }
    }
    // No command overwrites the rule of another.
    thread::scope(|scope| {
        for host in hosts {
            let set = format!(
                "for i in 1 2 3; do pmxcfs access set {}-$i root 0600; done",
                host.name()
            );
            scope.spawn(move || sh_on(host, &set));
        }
    });
    assert_eq!(fs::read_to_string(rules).unwrap().lines().count(), 10);
}

#[test]
fn rules_apply_on_standalone_node_and_after_restart() {
    let (lab, daemon) = or_skip!(standalone());
    let host = lab.host(1);
    rights_come_and_go(&[host]);
    sh_on(host, "pmxcfs access set /etc/pve/app/ app 640");
    daemon.stop_ok().unwrap();
    let _daemon = Pmxcfs::start(host, &[]).unwrap();
    assert!(can(host, &member_of(4001), "cat /etc/pve/app/sub/f"));
    let listed = sh_on(host, "pmxcfs access; pmxcfs access --json");
    let json = r#"[{"directory":"app","group":"app","mode":"0640"}]"#;
    let text = "directory  group  mode\napp        app    0640";
    assert_eq!(listed, format!("{text}\n{json}\n"));
    // A file has the mode of its present place, and tools that keep modes and owners work.
    let tools = "cd /etc/pve; pmxcfs access set own root 0600; echo x > f; stat f > /dev/null
                 install -m 600 f own/g; cp -a app/sub/f app/copy; stat -c '%a %g' own/g app/copy";
    assert_eq!(sh_on(host, tools), "600 0\n640 4001\n");
    for (line, why) in [
        ("set priv app 0640", "keeps its modes"),
        ("set ha app 0640", "keeps its modes"),
        ("set app/sub app 0640", "at the top"),
        ("set f app 0644", "is a file"),
        ("set app app 0660", "only root can write"),
        ("remove other", "has none"),
    ] {
        assert_contains(&refusal(host, &format!("pmxcfs access {line}")), why);
    }
}

#[test]
fn missing_group_has_no_access_until_it_is_added() {
    let (lab, _daemon) = or_skip!(standalone());
    let (host, read) = (lab.host(1), "cat /etc/pve/app/f");
    let said = sh_on(
        host,
        "pmxcfs access set app late 0640 2>&1; echo x > /etc/pve/app/f",
    );
    assert_contains(&said, "this host has no group 'late'");
    assert_eq!(host.run("stat -c '%a %g' /etc/pve/app/f"), "600 0\n");
    assert!(!can(host, WEB, read) && !can(host, &member_of(0), read));
    host.run("echo late:x:4001: >> /etc/group");
    let member = format!("{} {read}", member_of(4001));
    await_ok(SYNC_DEADLINE, "access", || host.sh_ok(&member));
    host.run(&format!("echo 'app late 0666' >> {RULES}"));
    assert!(!can(host, &member_of(4001), read));
    assert_contains(&sh_on(host, "pmxcfs access 2>&1"), "line 2 is not a rule");
}

#[test]
fn hanging_lookup_of_group_stalls_nothing() {
    let cluster = or_skip!(three_nodes());
    let [first, second, _] = NODES.map(|id| cluster.lab.host(id));
    // Opening a pipe without a writer blocks, like a query to a server that does not answer.
    second.run("mv /etc/group /etc/group.real; mkfifo /etc/group");
    let set =
        "echo app:x:4001: >> /etc/group; pmxcfs access set app app 0640; echo x > /etc/pve/app/f";
    sh_on(first, set);
    let work = "cd /etc/pve; echo y > app/g; cat app/f; stat -c '%a %g' app/f";
    assert_eq!(second.run(work), "x\n600 0\n");
    assert_eq!(first.run("cat /etc/pve/app/g"), "y\n");
    let threads = format!("/proc/{}/task", cluster.pmxcfs(2).unwrap().pid());
    let names = fs::read_dir(threads).unwrap().flatten();
    let names = names.filter_map(|it| fs::read_to_string(it.path().join("comm")).ok());
    assert_eq!(names.filter(|it| it == "pmxcfs-group\n").count(), 1);
    second.run(
        "cd /etc; mv group pipe; echo app:x:4002: >> group.real; mv group.real group; : > pipe",
    );
    // That lookup has failed after a long time, so the next one is put off until the rules are written again.
    let again = format!("echo >> {RULES}; {} cat /etc/pve/app/f", member_of(4002));
    await_ok(SYNC_DEADLINE, "access", || second.sh_ok(&again));
}

#[test]
fn watchers_are_told_only_what_they_can_read() {
    let (lab, _daemon) = or_skip!(standalone());
    let host = lab.host(1);
    // Only root can enter the directory with the programs.
    let copy = format!(
        "install -m 755 '{}' /run/pmxcfs",
        binary().unwrap().display()
    );
    let rules = "pmxcfs access set hidden root 0600; pmxcfs access set team 4001 0640
                 cd /etc/pve; touch hidden/a team/a";
    sh_on(host, &format!("{copy}; {rules}"));
    let line = "--reuid 33 --regid 33 --groups 4001 /run/pmxcfs watch --initial /etc/pve";
    let words = Vec::from_iter(line.split(' '));
    let watcher = host.start("watch", Path::new("setpriv"), &words).unwrap();
    await_log(SYNC_DEADLINE, &watcher, "present /etc/pve/team/a");
    host.run("cd /etc/pve; touch hidden/b team/b");
    await_log(SYNC_DEADLINE, &watcher, "created /etc/pve/team/b");
    assert!(!watcher.log().contains("hidden/a") && !watcher.log().contains("hidden/b"));
    let refused = refusal(host, &format!("{WEB} /run/pmxcfs watch /etc/pve/hidden"));
    assert_contains(&refused, "this user cannot read it");

    let swap =
        "pmxcfs access set team root 0600; touch /etc/pve/team/c; pmxcfs access remove hidden";
    sh_on(host, swap);
    await_log(SYNC_DEADLINE, &watcher, "created /etc/pve/hidden/b");
    assert!(!watcher.log().contains("team/c"), "{}", watcher.log());
}

#[test]
fn backups_keep_the_rules_and_restores_respect_them() {
    let (lab, _daemon) = or_skip!(standalone());
    let host = lab.host(1);
    let fill = "echo app:x:4001: >> /etc/group; pmxcfs access set app app 0640
                pmxcfs access set own root 0600; cd /etc/pve; echo x > own/shadow
                echo x > app/config.db; echo x > app/db.pw; cd /root
                pmxcfs export all.tar; pmxcfs backup all.db; tar -C /etc/pve -cf own.tar own";
    sh_on(
        host,
        &format!("{fill}; pmxcfs backup /etc/pve/own/copy.db; rm /etc/pve/own/copy.db"),
    );
    assert_contains(
        &refusal(host, "pmxcfs backup /etc/pve/app/copy.db"),
        "it has keys",
    );
    let listed = sh_on(
        host,
        "tar -tvf /root/all.tar app/db.pw own/shadow; pmxcfs ls own",
    );
    for line in [
        "-rw-r----- root/app",
        "-rw------- root/root",
        "\n-rw-------     ",
    ] {
        assert_contains(&listed, line);
    }
    // With their rules, the files go back without a question.
    let replace = "cd /root; pmxcfs replace --yes";
    let back = format!("rm -r /etc/pve/own/* /etc/pve/app {RULES}; {replace} all.tar");
    let shown = "cd /etc/pve; stat -c '%n %a %g' own/shadow app/config.db";
    sh_on(host, &back);
    assert_eq!(
        host.run(shown),
        "own/shadow 600 0\napp/config.db 640 4001\n"
    );
    sh_on(
        host,
        &format!("rm /etc/pve/own/*; {replace} --from . own.tar own"),
    );
    sh_on(
        host,
        "mkdir /root/db; cd /root; pmxcfs import --database db all.tar",
    );
    sh_on(
        host,
        "cd /root; pmxcfs import --database db --from . own.tar",
    );

    // Without them, the files would be open to the web server.
    sh_on(host, "rm /etc/pve/own/*; pmxcfs access remove own");
    let refused = refusal(host, &format!("{replace} all.tar own"));
    assert_contains(&refused, "the secret 'own/shadow'");
    let refused = refusal(host, &format!("{replace} all.db own"));
    assert_contains(&refused, "'own' has a stricter access rule in the backup");
    let newer =
        "pmxcfs access set new root 0600; pmxcfs replace --keep-newer --dry-run /root/all.db";
    assert_contains(
        &sh_on(host, newer),
        "'new' becomes readable by the group www-data",
    );
}
