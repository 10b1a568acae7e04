//! Real programs that keep a file open notice when another node overwrites it.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use tests::expect::{await_log, await_ok};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::{Program, Requirement, available};
use tests::or_skip;

use crate::support::{sh, stop, three_nodes};

/// Longer, shorter, and as long as the one before.
const PAGES: [&str; 4] = ["first", "the second page", "third", "other"];

/// Port 8080 reads the page, and 8081 sends it with `sendfile`. Each has its own file, and so its own descriptor.
const NGINX: &str = "daemon off; master_process off; pid /run/nginx.pid; events {}
http {
    access_log off; open_file_cache max=10; open_file_cache_valid 1s;
    server { listen 127.0.0.1:8080; root /etc/pve; index read; }
    server { listen 127.0.0.1:8081; root /etc/pve; index sent; sendfile on; }
}";

fn start_nginx(cluster: &Cluster) -> Program {
    let host = cluster.lab.host(2);
    fs::write(host.path("/run/nginx.conf"), NGINX).unwrap();
    host.run("mount -t tmpfs nginx /var/lib/nginx");
    let args = ["-e", "stderr", "-c", "/run/nginx.conf"];
    let nginx = host.start("nginx", Path::new("/usr/sbin/nginx"), &args);
    nginx.unwrap()
}

/// Has n1 overwrite the files with `cp`.
fn publish(cluster: &Cluster, page: &str) {
    let copy = "for name in read sent tailed; do cp /run/page /etc/pve/$name; done";
    sh(cluster, 1, &format!("echo {page} >/run/page; {copy}"));
}

/// Visits both ports until they have the page. Until then, any answer must be the whole `old` one, if that is given.
fn await_served(cluster: &Cluster, old: Option<&str>, page: &str) {
    let visit = "curl -sS http://127.0.0.1:8080/ http://127.0.0.1:8081/ 2>&1 || :";
    await_ok(SYNC_DEADLINE, page, || {
        let served = sh(cluster, 2, visit);
        let is_whole = |line| old.is_none_or(|old| [old, page].contains(&line));
        assert!(served.lines().all(is_whole), "{served}");
        ensure!(served == format!("{page}\n{page}\n"), "{served}");
        Ok(())
    });
}

#[test]
fn nginx_gets_each_new_page() {
    or_skip!(available(&[Requirement::Nginx]));
    let cluster = or_skip!(three_nodes());
    let (_nginx, mut old) = (start_nginx(&cluster), None);
    for page in PAGES {
        publish(&cluster, page);
        await_served(&cluster, old.replace(page), page);
    }
}

#[test]
fn nginx_opens_its_files_again_after_a_restart_of_the_daemon() {
    or_skip!(available(&[Requirement::Nginx]));
    let mut cluster = or_skip!(three_nodes());
    let _nginx = start_nginx(&cluster);
    publish(&cluster, PAGES[0]);
    await_served(&cluster, None, PAGES[0]);
    for is_killed in [false, true] {
        match is_killed {
            true => cluster.pmxcfs[1].take().unwrap().kill(),
            false => stop(&mut cluster, 2),
        }
        cluster.start_pmxcfs(2, &[]).unwrap();
        // The kernel may still have the pages of the broken descriptor, so only a new text shows anything.
        let page = PAGES[1 + usize::from(is_killed)];
        cluster.await_in_sync().unwrap();
        publish(&cluster, page);
        await_served(&cluster, None, page);
    }
}

#[test]
fn tail_prints_each_new_version_and_each_appended_line_once() {
    let cluster = or_skip!(three_nodes());
    let args = ["-F", "-s", "0.05", "/etc/pve/tailed"];
    let tail = cluster.lab.host(2).start("tail", Path::new("tail"), &args);
    let (tail, mut expected) = (tail.unwrap(), Vec::new());
    for page in PAGES {
        publish(&cluster, page);
        await_log(SYNC_DEADLINE, &tail, page);
        let line = format!("line after {page}");
        sh(&cluster, 1, &format!("echo {line} >>/etc/pve/tailed"));
        await_log(SYNC_DEADLINE, &tail, &line);
        expected.extend([page.to_owned(), line]);
    }
    let log = tail.log();
    let printed = log.lines().filter(|line| !line.starts_with("tail: "));
    assert_eq!(Vec::from_iter(printed), expected);
}
