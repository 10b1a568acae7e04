//! The programs on a node without a cluster.

use std::fs;
use std::time::Duration;

use tests::expect::await_true;
use tests::lab::daemon::Pmxcfs;
use tests::lab::tenants::{RRD_SOCKET, rrdcached};
use tests::lab::{Host, Lab, needs};
use tests::or_skip;

use super::support::{check, compare, install, is_runnable, run};

/// Time limit for programs to reach a point where they wait.
const READY_LIMIT: Duration = Duration::from_secs(30);

/// Runs a test on a new node.
fn on_node(test: impl FnOnce(&Host, Pmxcfs) -> Pmxcfs) {
    or_skip!(is_runnable(&needs::MOUNTS));
    let lab = Lab::new(1).unwrap();
    let host = lab.host(1);
    let daemon = Pmxcfs::start(host, &[]).unwrap();
    install(host);
    let daemon = test(host, daemon);
    assert!(daemon.stop().unwrap().success());
}

fn prints_the_expected(program: &str) {
    on_node(|host, daemon| {
        check(host, program, &[]);
        daemon
    });
}

#[test]
fn cached_files_print_expected() {
    prints_the_expected("files");
}

#[test]
fn locks_print_expected() {
    prints_the_expected("locks");
}

#[test]
fn status_tasks_and_log_print_expected() {
    prints_the_expected("status");
}

#[test]
fn users_roles_and_tokens_print_expected() {
    prints_the_expected("access");
}

#[test]
fn thousand_guests_print_expected() {
    prints_the_expected("guests");
}

#[test]
fn rounds_of_pvestatd_print_expected() {
    prints_the_expected("statistics");
}

#[test]
fn statistics_in_files_print_expected() {
    on_node(|host, daemon| {
        check(host, "rrd", &["100"]);
        let cache = rrdcached(host).unwrap();
        let printed = run(host, "rrd", &["200", RRD_SOCKET]);
        compare("n1 with rrdcached", "rrd", &printed.replace("200", "100")).unwrap();
        cache.stop(READY_LIMIT).unwrap();
        daemon
    });
}

#[test]
fn clients_survive_restart() {
    on_node(|host, daemon| {
        let mut restarted = None;
        let printed = std::thread::scope(|scope| {
            let clients = scope.spawn(|| run(host, "restart", &[]));
            let ready = host.path("/run/stack-ready");
            await_true(READY_LIMIT, "a client with a lock", || ready.exists());
            daemon.stop().unwrap();
            restarted = Some(Pmxcfs::start(host, &[]).unwrap());
            fs::write(host.path("/run/stack-restarted"), "").unwrap();
            clients.join().unwrap()
        });
        compare("n1", "restart", &printed).unwrap();
        restarted.unwrap()
    });
}
