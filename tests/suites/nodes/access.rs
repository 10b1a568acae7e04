//! Groups and modes by directory: `pmxcfs access`, and all that follows its rules.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use tests::expect::{assert_contains, await_log, await_ok};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::conflicts::STATE;
use tests::lab::corosync::Settings;
use tests::lab::daemon::{Pmxcfs, binary, built, needed_peer};
use tests::lab::{Host, Lab, available, needs};
use tests::or_skip;

use crate::support::{
    NODES, has_everywhere, in_local_mode, json, log, merged, sh, sh_on, stop, three_nodes,
};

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
    // A reader notices that its version is outdated, as Postfix does.
    let reader = fs::File::open(&file).unwrap();
    hosts[0].run("echo new > /etc/pve/app/sub/f");
    assert_eq!(fs::read_to_string(&file).unwrap(), "new\n");
    let old = reader.metadata().unwrap();
    assert_eq!((old.nlink(), old.len()), (0, 2));
    assert_eq!(fs::metadata(&file).unwrap().nlink(), 1);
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
        ("set user.cfg app 0640", "a file of Proxmox VE"),
        ("set app app 0660", "only root can write"),
        ("remove other", "has none"),
    ] {
        assert_contains(&refusal(host, &format!("pmxcfs access {line}")), why);
    }
    // The kernel has cached that there is no copy. The advice brings the file back.
    let gone = format!("! test -e /etc/pve/priv/.pmxcfs-access.last; rm {RULES}");
    host.run(&gone);
    let said = await_ok(SYNC_DEADLINE, "the last rules", || {
        let said = sh_on(host, "pmxcfs access 2>&1");
        let advice = said
            .split_once("to get it back, run '")
            .map(|it| it.1.to_owned());
        advice.context(said)
    });
    host.run(said.split('\'').next().unwrap());
    assert_contains(&host.run(&format!("cat {RULES}")), "own root 0600");
    host.run(&format!("seq 1000 | sed 's/^/bad /' > {RULES}"));
    assert_eq!(doctor(host).matches("is not a rule").count(), 10);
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
    // With `DynamicUser=`, systemd refuses a group without the user of the same name.
    let advice = "useradd --system --user-group --shell /usr/sbin/nologin late";
    assert_contains(&said, advice);
    let group = host.run(&format!("{advice}; id -g late"));
    let group = group.trim().parse().unwrap();
    let member = format!("{} {read}", member_of(group));
    await_ok(SYNC_DEADLINE, "access", || host.sh_ok(&member));
    host.run(&format!("echo 'app late 0666' >> {RULES}"));
    assert!(!can(host, &member_of(group), read));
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
    let (lab, daemon) = or_skip!(standalone());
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

    // A directory brings its rule back, and old rules open nothing.
    for backup in ["all.tar", "all.db"] {
        sh_on(host, "rm /etc/pve/own/*; pmxcfs access remove own");
        let said = sh_on(host, &format!("{replace} {backup} own"));
        assert_contains(&said, "the stricter access rule applies: 'own root 0600'");
        assert!(!can(host, WEB, "cat /etc/pve/own/shadow"));
    }
    sh_on(host, "pmxcfs access set app root 0600");
    for back in [
        "replace --yes /root/all.db",
        "replace --yes /root/all.tar priv",
    ] {
        assert_contains(&sh_on(host, &format!("pmxcfs {back}")), "'app root 0600'");
        assert!(!can(host, &member_of(4001), "cat /etc/pve/app/db.pw"));
    }
    daemon.stop_ok().unwrap();
    for back in ["import /root/all.tar", "restore /root/all.db"] {
        assert_contains(&sh_on(host, &format!("pmxcfs {back}")), "'app root 0600'");
        assert_contains(&sh_on(host, "pmxcfs ls app"), "-rw-------");
    }
}

#[test]
fn undo_keeps_the_stricter_rule() {
    let (lab, _daemon) = or_skip!(standalone());
    let host = lab.host(1);
    // The version of the last change of a path that has left it with content.
    let last = |path: &str| {
        let versions = sh_on(host, &format!("pmxcfs history --json {path}"));
        let versions: Vec<Value> = serde_json::from_str(&versions).unwrap();
        let filled = versions.iter().filter(|it| it["size"].as_u64() > Some(0));
        filled.filter_map(|it| it["before"].as_u64()).max().unwrap()
    };
    let restore = |what: String| {
        let said = sh_on(host, &format!("pmxcfs history restore {what} 2>&1"));
        assert_contains(&said, "the stricter access rule applies: 'db root 0600'");
        assert!(!can(host, WEB, "cat /etc/pve/db/key"), "{what}");
        assert_eq!(host.run("cat /etc/pve/db/key"), "secret\n");
    };
    sh_on(host, "pmxcfs access set other root 0600");
    let open = last(RULES);
    sh_on(
        host,
        "pmxcfs access set db root 0600; echo secret > /etc/pve/db/key",
    );
    let key = last("db/key");
    restore(format!("{RULES} {open}"));
    restore(format!("/etc/pve --before {}", open + 1));
    for what in [format!("db/key {key}"), format!("db --before {}", key + 1)] {
        sh_on(host, "rm -r /etc/pve/db; pmxcfs access remove db");
        restore(what);
    }
}

#[test]
fn restores_open_nothing_on_a_plain_host() {
    let lab = or_skip!(available(&needs::MOUNTS).then(|| Lab::new(1).unwrap()));
    let host = lab.host(1);
    host.run("touch /etc/pmxcfs.plain");
    let daemon = Pmxcfs::start(host, &[]).unwrap();
    let (open, read) = (
        "pmxcfs access set nginx www-data 0640",
        "cat /etc/pve/nginx/key",
    );
    let last = |path: &str| {
        let versions = sh_on(host, &format!("pmxcfs history --json {path}"));
        let versions: Vec<Value> = serde_json::from_str(&versions).unwrap();
        versions.last().unwrap()["before"].as_u64().unwrap()
    };
    let stays_closed = |restore: &str| {
        let said = sh_on(host, &format!("cd /root; pmxcfs {restore} 2>&1"));
        assert_contains(&said, "the stricter access rule applies: none for 'nginx'");
        assert!(!can(host, WEB, read), "{restore}");
        assert_contains(&host.run(read), "PRIVATE KEY");
    };

    // An old rule meets a new key.
    sh_on(
        host,
        &format!("{open}; pmxcfs backup /root/open.db; pmxcfs access remove nginx"),
    );
    let removal = last(RULES);
    host.run("echo '-----BEGIN PRIVATE KEY-----' >/etc/pve/nginx/key; echo x >/etc/pve/nginx/note");
    let key = last("nginx/key");
    stays_closed(&format!("history restore /etc/pve --before {removal}"));
    stays_closed("replace --yes --keep-newer open.db");

    // An old key meets a new rule.
    let pack = "cd /root; pmxcfs backup closed.db; pmxcfs export closed.tar; tar -cf part.tar -C /etc/pve nginx/note";
    sh_on(host, pack);
    assert_contains(
        &host.run("tar -tvf /root/closed.tar nginx/key"),
        "-rw-r----- root/root",
    );
    let reopen = || sh_on(host, &format!("rm -f /etc/pve/nginx/*; {open}"));
    for restore in [
        &format!("history restore nginx/key {key}"),
        &format!("history restore nginx --before {}", key + 1),
        "replace --yes closed.db nginx",
        "replace --yes closed.tar nginx",
    ] {
        reopen();
        stays_closed(restore);
    }
    // An archive without the rules takes none away.
    reopen();
    let part = "pmxcfs replace --yes --from . /root/part.tar nginx";
    assert_contains(&refusal(host, part), "only root could read it");
    sh_on(host, &format!("{part} --any-mode"));
    assert!(can(host, WEB, "cat /etc/pve/nginx/note"));

    // An export goes back whole, whatever its files are.
    let fill =
        "pmxcfs access remove nginx; mkdir /etc/pve/app; cp /root/open.db /etc/pve/app/shadow";
    sh_on(
        host,
        &format!("{fill}; pmxcfs export /root/all.tar; rm -r /etc/pve/app"),
    );
    sh_on(
        host,
        "pmxcfs replace --yes /root/all.tar; cmp /root/open.db /etc/pve/app/shadow",
    );

    sh_on(host, "cp /dev/null /etc/pve/nginx/key");
    daemon.stop_ok().unwrap();
    let said = sh_on(host, "pmxcfs restore /root/open.db");
    assert_contains(&said, "none for 'nginx'");
}

/// Does `work` while `www-data` keeps trying to read `db/key` on a host.
fn while_web_reads(host: &Host, work: impl FnOnce()) {
    let script =
        "echo trying; while :; do read -r line < /etc/pve/db/key && echo $line; done 2> /dev/null";
    let words = Vec::from_iter(WEB.split(' ').skip(1).chain(["sh", "-c", script]));
    let reader = host.start("reader", Path::new("setpriv"), &words).unwrap();
    await_log(SYNC_DEADLINE, &reader, "trying");
    work();
    assert!(!reader.log().contains("secret"), "www-data has read it");
}

fn doctor(host: &Host) -> String {
    let pvecm = built("pvecm", "PVECM_BIN").unwrap();
    host.sh(&format!("'{}' doctor", pvecm.display()))
        .unwrap()
        .stdout
}

#[test]
fn rules_outlast_editors_deletion_and_merge() {
    let mut cluster = or_skip!(three_nodes());
    let is_closed = |cluster: &Cluster, file: &str| {
        let read = format!("cat /etc/pve/{file}");
        NODES
            .iter()
            .all(|id| !can(cluster.lab.host(*id), WEB, &read))
    };
    let fill = format!(
        "pmxcfs access set db root 0600; echo secret > /etc/pve/db/key; cp {RULES} /root/rules"
    );
    sh(&cluster, 1, &fill);
    // The first line has the steps of vim.
    let saves = format!(
        "for i in 1 2 3 4 5; do
         mv {RULES} {RULES}~; cat /root/rules > {RULES}; rm {RULES}~
         install -m 600 /root/rules {RULES}
         cp /root/rules /root/new; mv /root/new {RULES}
         truncate -s 0 {RULES}; echo > {RULES}; cat /root/rules > {RULES}; done; rm {RULES}"
    );
    while_web_reads(cluster.lab.host(2), || drop(sh(&cluster, 1, &saves)));
    assert_contains(&log(&cluster, 2), "the last access rules apply");
    assert_contains(&doctor(cluster.lab.host(2)), "so the last rules apply");

    // All daemons restart, and that of n3 has lost its database.
    NODES.into_iter().for_each(|id| stop(&mut cluster, id));
    cluster
        .lab
        .host(3)
        .run("rm /var/lib/pve-cluster/config.db*");
    merged(&mut cluster);
    assert!(is_closed(&cluster, "db/key"));
    sh(&cluster, 3, "pmxcfs access set second root 0600");
    assert!(is_closed(&cluster, "db/key"));

    // Both sides change the rules, and save the same file.
    sh(&cluster, 1, "rm /etc/pve/db/key; pmxcfs access remove db");
    in_local_mode(&mut cluster, 3, |cluster| {
        let work = "pmxcfs access set db root 0600; cd /etc/pve/db; echo secret | tee key both";
        sh(cluster, 3, work);
    });
    sh(
        &cluster,
        1,
        "pmxcfs access set third root 0600; echo plain > /etc/pve/db/both",
    );
    assert_eq!(merged(&mut cluster).len(), 2);
    has_everywhere(&cluster, "db/key", "secret\n");
    assert!(is_closed(&cluster, "db/key"));
    let take =
        "rm /etc/pve/db/key; pmxcfs access remove db; pmxcfs conflicts take offline --yes db/both";
    sh(&cluster, 1, take);
    has_everywhere(&cluster, "db/both", "secret\n");
    assert!(is_closed(&cluster, "db/both"));
    let rules = sh(
        &cluster,
        1,
        "pmxcfs conflicts take offline --all --yes; pmxcfs access",
    );
    assert_contains(&rules, "\nthird ");

    // Only a request opens the directory.
    sh(
        &cluster,
        1,
        "for dir in db second third; do pmxcfs access remove $dir; done",
    );
    assert!(sh(&cluster, 1, &format!("cat {RULES}")).starts_with('#'));
    assert!(can(cluster.lab.host(2), WEB, "cat /etc/pve/db/both"));
}

#[test]
fn older_daemon_is_named_and_opens_nothing_on_other_nodes() {
    let (old, own) = (or_skip!(needed_peer()), binary().unwrap());
    or_skip!(available(&needs::CLUSTER));
    let mut cluster = Cluster::start_with(&Settings::new(2), &[own, old]).unwrap();
    // Both commands go by the daemon's report, which follows a change of the members after a moment.
    await_ok(SYNC_DEADLINE, "n2 in the report", || {
        let report = json(&cluster, 1, STATE)?;
        ensure!(report["nodes"][1]["mounted"] == true, "{report}");
        Ok(())
    });
    let host = cluster.lab.host(1);
    let said = refusal(host, "pmxcfs access set db root 0600");
    assert_contains(&said, "the daemon of n2 ignores the rules");
    host.run(&format!("test ! -e /etc/pve/db -a ! -e {RULES}"));
    // These keep nothing from www-data.
    let open = "pmxcfs access set scripts root 0755; pmxcfs access set web www-data 0640";
    sh(&cluster, 1, open);
    let said = sh(&cluster, 1, "pmxcfs access set --force db root 0600 2>&1");
    for said in [said, doctor(cluster.lab.host(1))] {
        assert_contains(&said, "on n2, Proxmox VE's daemon");
    }
    cluster.lab.host(1).run("echo secret > /etc/pve/db/key");
    while_web_reads(cluster.lab.host(1), || {
        cluster.lab.host(2).run(&format!("rm {RULES}"));
        let copy = || {
            cluster
                .lab
                .host(1)
                .sh_ok("grep -q db /etc/pve/priv/.pmxcfs-access.last")
        };
        await_ok(SYNC_DEADLINE, "the copy of the rules", copy);
    });
    stop(&mut cluster, 1);
    cluster.start_pmxcfs(1, &[]).unwrap();
    assert!(!can(cluster.lab.host(1), WEB, "cat /etc/pve/db/key"));
}

#[test]
fn chmod_and_chgrp_fail_if_they_would_have_no_effect_but_copies_work() {
    let (lab, _daemon) = or_skip!(standalone());
    let host = lab.host(1);
    sh_on(
        host,
        "echo app:x:4000: >> /etc/group; pmxcfs access set app app 0640
         mkdir -p /run/from/sub /etc/pve/usual; cd /run/from; echo job > sub/job; echo text > text; touch empty
         chmod 755 . sub sub/job empty; chmod 644 text; tar cf ../from.tar .",
    );
    for dir in ["/etc/pve/usual", "/etc/pve/app"] {
        let copies = [
            "cp -a /run/from/. .",
            "rsync -a /run/from/ .",
            "rsync -ac /run/from/ .",
            "tar xf /run/from.tar",
        ];
        for copy in copies {
            let script = format!("cd {dir}; rm -rf *; {copy}; {copy}; diff -r /run/from .");
            assert_eq!(sh_on(host, &format!("exec 2>&1; {script}")), "");
        }
        sh_on(
            host,
            &format!("cd {dir}; chmod 640 text; chmod 755 sub; chown root:www-data text sub"),
        );
        for command in [
            "chmod +x text",
            "chmod u+x text",
            "chgrp root text",
            "chown root:root text",
            "install -m 755 /run/from/text new",
        ] {
            let said = refusal(host, &format!("cd {dir} && {command}"));
            assert_contains(&said, "Operation not permitted");
        }
    }
    sh_on(host, "chmod 640 /etc/pve/usual/sub");

    // Programs still save and copy files where all are executable.
    sh_on(
        host,
        "pmxcfs access set jobs root 0755; cd /etc/pve/jobs; touch ../usual/100.mount
         cp -a /run/from/. .; rsync -ac /run/from/ .; tar xf /run/from.tar; diff -r /run/from .
         sed -i s/text/job/ text; perl -i -pe s/job/text/ text; install /run/from/text new
         chmod +x text; chmod 755 text sub",
    );
    for command in [
        "chmod -x text",
        "chmod o-x text",
        "chmod 644 text",
        "install -m 644 /run/from/text other",
        "chmod -x sub",
        "chmod 640 ../app/sub",
        "chmod -x ../usual/100.mount",
    ] {
        let said = refusal(host, &format!("cd /etc/pve/jobs && {command}"));
        assert_contains(&said, "Operation not permitted");
    }
}
