//! What the daemon costs on a node where all services of Proxmox VE run and no user works, compared
//! with the other daemon in the same clusters.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use tests::lab::cluster::Cluster;
use tests::lab::corosync::Settings;
use tests::lab::daemon::{binary, needed_peer};
use tests::lab::needs;
use tests::lab::process::{Memory, cpu_time};
use tests::or_skip;
use tests::wait::rest;

use super::support::{NODES, install, is_runnable, start};

const GUESTS: usize = 20;
/// Time until all services have made their first rounds.
const START: Duration = Duration::from_secs(60);
/// Two rounds of the slowest service.
const MEASURED: Duration = Duration::from_secs(120);

/// Starts the services on all nodes. Returns the CPU time that each daemon needs afterwards, and its
/// memory in KiB.
fn measure(binaries: &[&Path; 3]) -> Vec<(Duration, u64)> {
    let binaries = binaries.map(Path::to_owned);
    let cluster = Cluster::start_with(&Settings::new(NODES.len()), &binaries).unwrap();
    let mut services = Vec::new();
    for (host, id) in cluster.lab.hosts().iter().zip(NODES) {
        install(host);
        for guest in 0..GUESTS {
            let file = format!("nodes/n{id}/qemu-server/{id}{guest:02}.conf");
            fs::write(
                cluster.path(id, file),
                "name: web\nmemory: 512\ntags: a;b\n",
            )
            .unwrap();
        }
        services.extend(["services", "ha"].map(|name| start(host, name, &[])));
    }
    let daemons = cluster.pmxcfs.iter().flatten();
    let pids: Vec<_> = daemons.map(|it| it.program().pid()).collect();
    let cpu = || pids.iter().map(|pid| cpu_time(*pid).unwrap());
    rest(START);
    let before: Vec<_> = cpu().collect();
    rest(MEASURED);
    let used: Vec<_> = cpu()
        .zip(before)
        .map(|(now, before)| now - before)
        .collect();
    for service in &services {
        service.check_running().unwrap();
    }
    let memory = pids.iter().map(|pid| Memory::of(*pid).unwrap().rss);
    used.into_iter().zip(memory).collect()
}

#[test]
#[ignore = "measures release builds for six minutes"]
fn idle_node_needs_no_more_memory_than_peer() {
    or_skip!(is_runnable(&needs::CLUSTER));
    let peer = or_skip!(needed_peer());
    let own = binary().unwrap();
    let mut used: BTreeMap<&Path, Vec<(Duration, u64)>> = BTreeMap::new();
    // The first node becomes the master of the HA manager, which has more to do.
    for order in [[&own, &peer, &own], [&peer, &own, &peer]] {
        let order = order.map(|it| it.as_path());
        for (binary, usage) in order.into_iter().zip(measure(&order)) {
            used.entry(binary).or_default().push(usage);
        }
    }
    let mean = |binary: &Path| {
        let all = &used[binary];
        let count = u32::try_from(all.len()).unwrap();
        let cpu = all.iter().map(|(cpu, _)| *cpu).sum::<Duration>() / count;
        let memory = all.iter().map(|(_, memory)| memory).sum::<u64>() / u64::from(count);
        eprintln!(
            "{}: {cpu:.0?} of CPU time in {MEASURED:?}, {memory} KiB of memory",
            binary.display()
        );
        (cpu, memory)
    };
    let ((own_cpu, own_memory), (peer_cpu, peer_memory)) = (mean(&own), mean(&peer));
    // A figure for the benchmarks, not a verdict: it varies with the load of the machine.
    eprintln!(
        "ratio of CPU time: {:.2}",
        peer_cpu.div_duration_f64(own_cpu)
    );
    assert!(own_memory <= peer_memory);
}
