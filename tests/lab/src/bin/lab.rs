//! A cluster of three nodes on this machine: demonstrates the cluster file system, or opens a shell
//! on a node.

use std::fs;
use std::io::ErrorKind;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use corosync_client::client::quorum::Quorum;

use lab::cluster::Cluster;
use lab::compare::{read_database, read_tree};
use lab::corosync::{Corosync, FORM_DEADLINE, Settings};
use lab::daemon::{self, MOUNT_POINT};
use lab::sample::write_sample_tree;
use lab::signals::{INTERRUPTED, stop_on_signal};
use lab::statistics::{millis, percentile};
use lab::wait::{eventually_ok, interrupt, is_interrupted, measure_until, now};
use lab::{Lab, needs, require, rootless};

/// Number of nodes in the cluster.
const NODES: usize = 3;
/// The node that gets isolated.
const LONELY: usize = 3;
/// Number of writes whose propagation is measured.
const WRITES: usize = 50;
/// Time limit for a write to reach all nodes; normally it takes much less.
const ARRIVAL_DEADLINE: Duration = Duration::from_secs(10);
/// What the shell of a node reads at its start.
const BASHRC: &str = "/run/bashrc";

/// Start a three-node cluster on this machine and demonstrate its behavior.
///
/// The nodes run in network and mount namespaces. Nothing outside of them is changed, and
/// everything is removed at the end. Without root, start it with tests/demo.sh.
#[derive(Debug, Parser)]
struct Arguments {
    /// Open a shell on node n1 after the demonstration
    #[arg(long)]
    shell: bool,
    /// The Corosync daemon to use; with a list separated by ':', the nodes use them in rotation
    #[arg(
        long,
        value_name = "corosync-lite|corosync|PATH",
        default_value = "corosync-lite"
    )]
    messaging: String,
    /// Milliseconds after which a silent node counts as lost; raise it on a slow machine
    #[arg(long, value_name = "MS", default_value_t = 1000)]
    token: u64,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = stop_on_signal(interrupt).and_then(|()| show(&arguments));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) if is_interrupted() => {
            println!("\nInterrupted. The cluster was removed.");
            ExitCode::from(INTERRUPTED)
        }
        Err(error) => {
            eprintln!("\nlab: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn show(arguments: &Arguments) -> Result<()> {
    require(&needs::MOUNTS)?;
    let mut cluster = start(&arguments.messaging, Duration::from_millis(arguments.token))?;
    demonstrate(&mut cluster).inspect_err(|_| {
        // The logs are removed with the hosts.
        if !is_interrupted() {
            for daemon in cluster.pmxcfs.iter().flatten() {
                eprintln!("{}", daemon.program().log_tail());
            }
        }
    })?;
    if arguments.shell {
        shell(&cluster)?;
    }
    step("Shutdown");
    let start = now();
    cluster.stop()?;
    report(&format!(
        "all daemons exited cleanly, hosts removed ({})",
        since(start)
    ));
    Ok(())
}

fn demonstrate(cluster: &mut Cluster) -> Result<()> {
    fill(cluster)?;
    travel(cluster)?;
    cut_off(cluster)?;
    heal(cluster)
}

/// Like [`Corosync::start_cluster`], but without the tools of Corosync, which need not be installed.
fn form_ring(lab: &Lab, settings: &Settings) -> Result<Vec<Corosync>> {
    let mut daemons = Vec::new();
    for host in lab.hosts() {
        settings.install(host)?;
        daemons.push(Corosync::start(host, settings)?);
    }
    for (host, daemon) in lab.hosts().iter().zip(&daemons) {
        eventually_ok(FORM_DEADLINE, "a ring of all nodes", || {
            let partition = host.inside(|| Ok(Quorum::connect(FORM_DEADLINE)?.partition()?))?;
            let is_whole =
                partition.is_some_and(|ring| ring.is_quorate && ring.members.len() == NODES);
            ensure!(is_whole, "{} does not see all nodes", host.name());
            Ok(())
        })
        .with_context(|| daemon.program().log_tail())?;
    }
    Ok(daemons)
}

fn start(messaging: &str, token: Duration) -> Result<Cluster> {
    step("Three nodes");
    let binary = daemon::binary()?;
    let start = now();
    let lab = Lab::new(NODES)?;
    for host in lab.hosts() {
        report(&format!(
            "{}: {} and {}",
            host.name(),
            host.address(0),
            host.address(1)
        ));
    }
    let mut settings = Settings::new(NODES).with_messaging(messaging);
    settings.token = token;
    let corosync = form_ring(&lab, &settings)?;
    report(&format!(
        "{messaging} formed an encrypted ring over two links ({})",
        since(start)
    ));
    let start = now();
    let cluster = Cluster::over(lab, corosync, &vec![binary; NODES])?;
    report(&format!(
        "pmxcfs is mounted on {MOUNT_POINT} on each node ({})",
        since(start)
    ));
    Ok(cluster)
}

fn fill(cluster: &Cluster) -> Result<()> {
    step("Copying a configuration to n1");
    let start = now();
    let count = write_sample_tree(&cluster.path(1, ""))?;
    report(&format!(
        "{count} files: guests, storage, users, firewall, HA, SDN ({})",
        since(start)
    ));
    cluster.await_equal()?;
    report("n1, n2 and n3 have equal trees and databases");
    let listing = cluster
        .lab
        .host(2)
        .sh_ok("cd /etc/pve && ls -l nodes/*/*/*.conf storage.cfg")?;
    show_lines("n2# ls -l nodes/*/*/*.conf storage.cfg", &listing);
    Ok(())
}

fn travel(cluster: &Cluster) -> Result<()> {
    step("Replication latency");
    let (mut writes, mut arrivals) = (Vec::new(), Vec::new());
    let path = "nodes/n1/qemu-server/100.conf";
    for i in 0..WRITES {
        let text = format!("name: web1\nmemory: {}\n", 1024 + i);
        let start = now();
        fs::write(cluster.path(1, path), &text)?;
        writes.push(start.elapsed());
        measure_until(ARRIVAL_DEADLINE, "the write on n2 and n3", || {
            [2, 3].iter().all(|id| {
                fs::read_to_string(cluster.path(*id, path)).is_ok_and(|found| found == text)
            })
        })?;
        arrivals.push(start.elapsed());
    }
    report(&format!(
        "{WRITES} consecutive writes of a guest configuration on n1:"
    ));
    report(&format!(
        "  write completed on n1      {}",
        spread(&mut writes)
    ));
    report(&format!(
        "  visible on n2 and n3       {}",
        spread(&mut arrivals)
    ));
    Ok(())
}

fn cut_off(cluster: &mut Cluster) -> Result<()> {
    step("Isolating n3 from both networks");
    let start = now();
    cluster.lab.isolate(LONELY)?;
    cluster.await_writable(LONELY, false)?;
    report(&format!("n3 lost quorum ({})", since(start)));
    let listing = cluster
        .lab
        .host(LONELY)
        .sh_ok("ls -ld /etc/pve/local /etc/pve/storage.cfg")?;
    show_lines("n3# ls -ld local storage.cfg", &listing);
    fs::read_to_string(cluster.path(LONELY, "storage.cfg"))
        .context("a node without quorum must still serve reads")?;
    report("n3 can still read");
    match fs::write(cluster.path(LONELY, "refused.cfg"), "lost?\n") {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            report(&format!("writes on n3 are denied: {error}"));
        }
        other => bail!("n3 is not quorate, but a write there returned {other:?}"),
    }
    cluster.await_online(1, NODES - 1)?;
    let start = now();
    for i in 0..WRITES {
        fs::write(
            cluster.path(1 + i % 2, format!("during-{i}.cfg")),
            format!("{i}\n"),
        )?;
    }
    report(&format!(
        "n1 and n2 are quorate and continue: {WRITES} files written ({})",
        since(start)
    ));
    Ok(())
}

fn heal(cluster: &mut Cluster) -> Result<()> {
    step("Reconnecting n3");
    let start = now();
    cluster.lab.heal()?;
    cluster.await_writable(LONELY, true)?;
    report(&format!("n3 is quorate again ({})", since(start)));
    let last = format!("during-{}.cfg", WRITES - 1);
    eventually_ok(ARRIVAL_DEADLINE, "the missed changes on n3", || {
        Ok(fs::metadata(cluster.path(LONELY, &last))?)
    })?;
    report(&format!(
        "n3 has received the missed changes ({})",
        since(start)
    ));
    cluster.await_in_sync()?;
    fs::write(cluster.path(LONELY, "accepted.cfg"), "here again\n")?;
    cluster.await_equal()?;
    let root = cluster.path(1, "");
    let rows = read_database(&cluster.lab.host(1).database())?;
    report(&format!(
        "all three trees ({} entries) and databases ({} rows) are equal",
        read_tree(&root)?.len(),
        rows.len()
    ));
    Ok(())
}

fn shell(cluster: &Cluster) -> Result<()> {
    step("A shell on n1");
    report("the tree is in /etc/pve; /etc/pve/.members lists the nodes");
    report("try 'pvecm status', 'corosync-lite status' and 'pmxcfs history'");
    report("to open a shell on a node, run in another terminal on this machine:");
    let programs = std::env::current_exe()?.with_file_name("");
    let programs = programs.to_string_lossy().replace('\'', r"'\''");
    let settings = format!("PATH='{programs}':$PATH PS1='\\h:\\w# ' HISTFILE=\n");
    let user = match rootless::is_active() {
        true => " -U --preserve-credentials",
        false => "",
    };
    for host in cluster.lab.hosts() {
        fs::write(host.path(BASHRC), &settings)?;
        report(&format!(
            "  {}: nsenter -t {}{user} -i -m -n -p -u bash --rcfile {BASHRC}",
            host.name(),
            host.pid()?
        ));
    }
    report("type 'exit' or press Ctrl-D to remove the cluster\n");
    let first = cluster.lab.host(1);
    first.interactive("bash", &["--rcfile", BASHRC, "-i"])
}

fn step(text: &str) {
    println!("\n== {text}");
}

fn report(text: &str) {
    println!("   {text}");
}

fn show_lines(head: &str, text: &str) {
    println!("   | {head}");
    for line in text.lines() {
        println!("   | {line}");
    }
}

fn since(start: Instant) -> String {
    let elapsed = start.elapsed();
    if elapsed < Duration::from_secs(1) {
        format!("{:.1} ms", millis(elapsed))
    } else {
        format!("{:.1} s", elapsed.as_secs_f64())
    }
}

/// Median and maximum.
fn spread(durations: &mut [Duration]) -> String {
    let [median, maximum] = [50, 100].map(|percent| millis(percentile(durations, percent)));
    format!("median {median:6.2} ms, maximum {maximum:6.2} ms")
}
