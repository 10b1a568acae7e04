//! `pmxcfs watch`, and the manual's recipe for nginx.

use std::fs;

use anyhow::ensure;
use tests::expect::await_ok;
use tests::lab::cluster::SYNC_DEADLINE;
use tests::lab::corosync::Messaging::Lite;
use tests::lab::services::{LOGS, PveLab};
use tests::or_skip;

use crate::support::{await_text, cluster};

/// Debian's unit, without the quotes that test hosts do not know.
const NGINX: &str = "[Service]\nType=forking\nPIDFile=/run/nginx.pid\nExecStart=/usr/sbin/nginx\n\
                     ExecReload=/usr/sbin/nginx -s reload\n";
const UNIT: &str = include_str!("../../../systemd/pmxcfs-watch@.service");

/// The commands of the recipe; test hosts know no templates, and start nothing on `enable`.
fn recipe() -> String {
    let manual = include_str!("../../../docs/file-system.md");
    let (_, section) = manual.split_once("### Reload a service").unwrap();
    let commands = section.lines().filter_map(|line| line.strip_prefix("    "));
    commands
        .collect::<Vec<_>>()
        .join(" && ")
        .replace("enable --now", "start")
}

fn publish(nodes: &PveLab, id: usize, text: &str) {
    let site = format!("server {{ listen 8080; return 200 {text}; }}\n");
    fs::write(nodes.path(id, "nginx/site.conf"), site).unwrap();
}

fn await_served(nodes: &PveLab, ids: &[usize], text: &str) {
    for id in ids {
        await_ok(SYNC_DEADLINE, &format!("'{text}' from n{id}"), || {
            let served = nodes.host(*id).sh_ok("curl -s http://127.0.0.1:8080/")?;
            ensure!(served == text, "{served}\n{}", nodes.logs(*id));
            Ok(())
        });
    }
}

/// A watcher in the group of the mount, and a command that gets the names as its input.
fn watchers_see_what_they_may(nodes: &PveLab) {
    let group = "setpriv --reuid www-data --regid www-data --clear-groups";
    // Only root can enter the directory with the programs.
    let copy = "cp -L /usr/bin/pmxcfs /run/pmxcfs && chmod 755 /run/pmxcfs";
    nodes.host(2).run(copy);
    for (name, command) in [
        (
            "user",
            format!("{group} /run/pmxcfs watch --initial --json /etc/pve"),
        ),
        (
            "names",
            "pmxcfs watch --initial nginx priv/secret -- cat".to_owned(),
        ),
    ] {
        let unit = format!("[Service]\nExecStart={command}\n");
        nodes.install_unit(2, name, &unit).unwrap();
    }
    nodes.host(2).run("systemctl start user names");
    let [user, names] = ["user", "names"].map(|name| format!("{LOGS}/{name}.log"));
    for log in [&user, &names] {
        await_text(nodes, &[2], log, "/etc/pve/nginx/site.conf");
    }
    for path in ["priv/secret", "nginx/$(a) \n b"] {
        fs::write(nodes.path(1, path), "x").unwrap();
    }
    await_text(nodes, &[2], &names, "/etc/pve/priv/secret\0");
    await_text(nodes, &[2], &names, "/etc/pve/nginx/$(a) \n b\0");
    let event = r#""path":"/etc/pve/nginx/$(a) \n b","type":"file"}"#;
    await_text(nodes, &[2], &user, event);
    let seen = fs::read_to_string(nodes.host(2).path(user)).unwrap();
    assert!(!seen.contains("/priv"), "{seen}");
}

#[test]
fn nginx_follows_changes_from_all_nodes() {
    let mut nodes = or_skip!(cluster(&[Lite, Lite, Lite], 1));
    for id in 1..=3 {
        nodes.install_unit(id, "nginx", NGINX).unwrap();
        let unit = UNIT.replace("%i", "nginx");
        nodes.install_unit(id, "pmxcfs-watch@nginx", &unit).unwrap();
        let own = "mount -t tmpfs nginx /var/log/nginx && mount -t tmpfs nginx /var/lib/nginx";
        let start = format!("{own} && systemctl start nginx && {}", recipe());
        nodes.host(id).run(&start);
    }
    for (id, text) in [(1, "one"), (2, "two")] {
        publish(&nodes, id, text);
        await_served(&nodes, &[1, 2, 3], text);
    }
    watchers_see_what_they_may(&nodes);

    nodes.host(2).run("systemctl stop pve-cluster");
    publish(&nodes, 1, "stopped");
    nodes.host(2).run("systemctl start pve-cluster");
    await_served(&nodes, &[1, 2, 3], "stopped");

    nodes.await_online(&[1, 2, 3]).unwrap();
    nodes.lab.isolate(3).unwrap();
    nodes.await_online(&[1, 2]).unwrap();
    publish(&nodes, 1, "isolated");
    nodes.lab.heal().unwrap();
    await_served(&nodes, &[1, 2, 3], "isolated");
}
