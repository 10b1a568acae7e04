//! Explores small clusters. See the library.

use std::{collections::BTreeMap, process::ExitCode};

use clap::{Parser, ValueEnum as _};
use explorer::{
    Burst, Cluster, Finding, Level, Load, Search, Sequence, Shape, Violation, random_script, walk,
};

/// Run small clusters through every sequence of events
#[derive(Debug, Parser)]
struct Arguments {
    /// The clusters; by default those up to 4, or all for --walks
    clusters: Vec<Shape>,
    /// Length of the sequences
    #[arg(long, default_value_t = 7)]
    events: usize,
    /// Add guests that run, edits, HA, lost databases, old images, a past under C daemons and a C daemon as a member
    #[arg(long)]
    extended: bool,
    /// Let nodes wait for the changes that they may have missed; otherwise each wait is overruled at once
    #[arg(long)]
    patient: bool,
    /// Let the last event interrupt the one before it at each step, then bring all nodes back
    #[arg(long)]
    interrupts: bool,
    /// Begin all sequences with these events, such as 'stop 1, work 2'
    #[arg(long, default_value = "", value_name = "EVENTS")]
    after: Sequence,
    /// Play only these events, and print what happens
    #[arg(long, value_name = "EVENTS")]
    play: Option<Sequence>,
    /// Print so many random sequences for each cluster, as scripts for 'bench replay'
    #[arg(long, value_name = "COUNT")]
    scripts: Option<u64>,
    /// Play so many random sequences on each cluster instead, which is then patient
    #[arg(long, value_name = "COUNT")]
    walks: Option<u64>,
    /// Put a cluster of so many nodes under load instead, and count its messages during and after each burst
    #[arg(long, value_name = "NODES", value_parser = clap::value_parser!(u8).range(3..))]
    load: Option<u8>,
    /// Only this burst of the load
    #[arg(long, requires = "load")]
    burst: Option<Burst>,
    /// First seed of the scripts or walks, or that of the load
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many sequences to print for each kind of finding, shortest first
    #[arg(long, default_value_t = 1)]
    show: usize,
    /// Number of threads
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
    threads: u8,
}

/// Returns whether all sequences keep the guarantees.
fn explore(shape: Shape, arguments: &Arguments) -> Result<bool, Violation> {
    let mut cluster = Cluster::new(shape)?;
    if arguments.extended {
        cluster = cluster.extended();
    }
    if arguments.patient || arguments.walks.is_some() {
        cluster = cluster.patient();
    }
    if let Some(count) = arguments.walks {
        return walks(cluster, shape, count, arguments);
    }
    if let Some(events) = &arguments.play {
        cluster.is_loud = true;
        let log = tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG);
        let log = log.without_time().with_target(false).finish();
        return tracing::subscriber::with_default(log, || cluster.play_all(events)).map(|()| true);
    }
    if let Some(count) = arguments.scripts {
        for seed in (arguments.seed..).take(usize::try_from(count).unwrap_or(usize::MAX)) {
            let script = random_script(cluster.clone(), &arguments.after, arguments.events, seed)?;
            println!("{script}");
        }
        return Ok(true);
    }
    let start = corosync_os::clock::now();
    let search = Search {
        shape,
        is_extended: arguments.extended,
        is_patient: arguments.patient,
        after: arguments.after.clone(),
        events: arguments.events,
        interrupts: arguments.interrupts,
        threads: arguments.threads.into(),
    };
    let outcome = search.run()?;
    let mut kinds = BTreeMap::<_, Vec<_>>::new();
    for finding in &outcome.findings {
        kinds.entry(finding.kind()).or_default().push(finding);
    }
    let options = [
        (arguments.extended, " --extended"),
        (arguments.patient, " --patient"),
    ];
    let option = String::from_iter(options.iter().filter(|it| it.0).map(|it| it.1));
    for (kind, findings) in &kinds {
        println!("{} x {kind}", findings.len());
        for Finding { events, violation } in findings.iter().take(arguments.show) {
            println!(
                "    {shape}{option} --play '{events}'\n        {}",
                violation.text
            );
        }
    }
    let level = |it: &Level| format!("{}/{}", it.sequences, it.states);
    println!(
        "{shape}: {} sequences, {} states, {:.0} s, {} findings; sequences/states by length: {}",
        outcome.sequences,
        outcome.states,
        start.elapsed().as_secs_f64(),
        outcome.findings.len(),
        Vec::from_iter(outcome.levels.iter().map(level)).join(" ")
    );
    Ok(kinds.is_empty())
}

/// Returns whether all walks keep the guarantees. Stops when it has as many findings as it may show.
fn walks(
    mut cluster: Cluster,
    shape: Shape,
    count: u64,
    arguments: &Arguments,
) -> Result<bool, Violation> {
    cluster.play_all(&arguments.after)?;
    let (mut played, mut waits, mut findings) = (0, 0, 0);
    while played < count && findings < arguments.show.max(1) {
        match walk(&cluster, arguments.events, arguments.seed + played) {
            Ok(more) => waits += more,
            Err(Finding { events, violation }) => {
                let events = Sequence([&arguments.after.0[..], &events.0].concat());
                println!("    {shape} --patient --play '{events}'\n        {violation}");
                findings += 1;
            }
        }
        played += 1;
    }
    println!(
        "{shape}: {played} walks, {waits} events that left a node waiting, {findings} findings"
    );
    Ok(findings == 0)
}

fn load(nodes: usize, only: Option<Burst>, seed: u64) {
    let mut load = Load::new(nodes, seed);
    let bursts = only.map_or(Burst::value_variants().to_vec(), |it| vec![it]);
    for burst in [None].into_iter().chain(bursts.into_iter().map(Some)) {
        let name = burst.map_or("Start".into(), |it| format!("{it:?}"));
        println!("{name}, 15 s: {}", load.run(burst, 15));
        println!("    next 15 s: {}", load.run(None, 15));
        println!("    next 5 s: {}", load.run(None, 5));
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(nodes) = arguments.load {
        load(nodes.into(), arguments.burst, arguments.seed);
        return ExitCode::SUCCESS;
    }
    let shapes = match &arguments.clusters[..] {
        [] if arguments.walks.is_some() => Shape::value_variants(),
        [] => &Shape::BASIC,
        shapes => shapes,
    };
    let mut code = ExitCode::SUCCESS;
    for shape in shapes {
        let result = explore(*shape, &arguments);
        if result.inspect_err(|it| println!("{shape}: {it}")) != Ok(true) {
            code = ExitCode::FAILURE;
        }
    }
    code
}
