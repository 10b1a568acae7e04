//! Nodes with the Perl modules of Proxmox VE.

use tests::lab::cluster::Cluster;
use tests::lab::corosync::Settings;
use tests::lab::daemon::{binary, peer_binary};
use tests::lab::perl::{MODULES_VARIABLE, Perl};
use tests::lab::{Host, Program, Requirement, available, needs};
use tests::or_skip;

pub(crate) const NODES: [usize; 3] = [1, 2, 3];

/// Whether the programs can run here; if not, prints what is missing to stderr.
pub(crate) fn is_runnable(requirements: &[Requirement]) -> bool {
    let found = std::env::var_os(MODULES_VARIABLE).is_some();
    if !found {
        eprintln!("skipped: this needs the Perl modules of Proxmox VE, set by {MODULES_VARIABLE}");
    }
    found && available(requirements)
}

/// Runs a program and returns what it prints.
pub(crate) fn run(host: &Host, program: &str, args: &[&str]) -> String {
    let command = Perl::find().unwrap().command(program, args);
    host.run(&format!("exec {command}"))
}

/// Starts a program in the background.
pub(crate) fn start(host: &Host, program: &str, args: &[&str]) -> Program {
    Perl::find().unwrap().start(host, program, args).unwrap()
}

/// Prepares a new node as the installation of Proxmox VE does.
pub(crate) fn install(host: &Host) {
    run(host, "package", &[]);
    run(host, "node", &[]);
}

/// Runs a test on clusters with the other daemon on none, one and two of the nodes.
pub(crate) fn on_clusters(test: impl Fn(&mut Cluster)) {
    or_skip!(is_runnable(&needs::CLUSTER));
    let own = binary().unwrap();
    let peer = peer_binary();
    let mixes: [&[usize]; 3] = [&[], &[1], &[2, 3]];
    for peers in mixes {
        if peer.is_none() && !peers.is_empty() {
            return;
        }
        eprintln!("the other daemon on {peers:?}");
        let binaries = NODES.map(|id| match &peer {
            Some(peer) if peers.contains(&id) => peer.clone(),
            _ => own.clone(),
        });
        let mut cluster = Cluster::start_with(&Settings::new(NODES.len()), &binaries).unwrap();
        for host in cluster.lab.hosts() {
            install(host);
        }
        test(&mut cluster);
    }
}
