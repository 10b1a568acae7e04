//! Writes a sequence and its results as a script, which `bench replay` plays on real daemons.

use std::collections::BTreeSet;

use pmxcfs::memdb::{Op, Tree};
use rng::Rng;

use crate::{
    cluster::Cluster,
    event::{Action, Event, Sequence, Shape},
    objects::{FIRST_TEXT, Object, conflicts, first_changes, guest_path, has_started_over},
    oracle::Violation,
};

/// Leaves a cluster of which n3 has never had the files.
const WITH_VOTER: &str = "cluster 3\nstop 1\nstop 2\nstop 3\nwipe 1\nwipe 2\nstart 1\nstart 2";

/// The objects that a tree has, or may have had.
fn objects(shape: Shape, tree: &Tree) -> BTreeSet<Object> {
    let first = first_changes(shape).into_iter();
    let first = first.filter_map(|op| Object::at(op.path()));
    let guests = tree.guests().iter().map(|(id, _)| Object::Guest(id));
    let others = [Object::Lock, Object::Journal, Object::ManagerStatus];
    let status = (0..shape.nodes()).map(Object::LrmStatus);
    first.chain(guests).chain(others).chain(status).collect()
}

/// What the readers of each node find.
fn sights(cluster: &Cluster) -> Vec<String> {
    let mut lines = Vec::new();
    for node in 0..cluster.hosts.len() {
        let Some(daemon) = cluster.daemon(node).filter(|it| !it.is_stalled) else {
            continue;
        };
        if !daemon.has_write_bits() {
            lines.push(format!("see {} read-only", node + 1));
            continue;
        }
        let sight = |object: Object| match (object.read(&daemon.shown), object) {
            (Some(value), _) => value,
            (None, Object::Guest(id)) => {
                let path = |node| guest_path(node, id) + "=-";
                Vec::from_iter((0..cluster.hosts.len()).map(path)).join(" ")
            }
            (None, _) => format!("{object}=-"),
        };
        let sights = objects(cluster.shape, &daemon.shown).into_iter().map(sight);
        lines.push(format!(
            "see {} writable {}",
            node + 1,
            Vec::from_iter(sights).join(" ")
        ));
        lines.push(format!(
            "conflicts {} {}",
            node + 1,
            conflicts(&daemon.shown).len()
        ));
    }
    lines
}

/// The lines that switch all hosts off.
fn outage(cluster: &Cluster) -> Vec<String> {
    let on = (0..cluster.hosts.len()).filter(|node| cluster.hosts[*node].quorum.is_some());
    let line = |node| match cluster.daemon(node).is_some_and(|it| it.is_stalled) {
        true => format!("&power-loss {}", node + 1),
        false => format!("&shutdown {}", node + 1),
    };
    on.map(line).collect()
}

/// The lines for an event that makes no calls.
fn steps(before: &Cluster, after: &Cluster, event: Event) -> Vec<String> {
    let lines =
        |verbs: &[&str]| Vec::from_iter(verbs.iter().map(|it| format!("{it} {}", event.node + 1)));
    let is_on = before.hosts[event.node].quorum.is_some();
    match event.action {
        Action::Run | Action::Halt => Vec::new(),
        Action::Outage => outage(before),
        Action::Alone => {
            let has_votes = after.shape.outside_votes() > 0 && !after.hosts[event.node].is_cut;
            match has_votes || after.shape.is_majority([event.node]) {
                true => [outage(before), lines(&["boot"])].concat(),
                false => [outage(before), lines(&["boot", "force"])].concat(),
            }
        }
        Action::Wipe => lines(&["wipe", if is_on { "start" } else { "boot" }]),
        Action::Restore => lines(&["power-loss", "restore", "boot"][usize::from(!is_on)..]),
        _ => vec![event.to_string()],
    }
}

/// The lines that start and stop guests, other than by a boot.
fn guests(before: &Cluster, after: &Cluster, event: Event) -> Vec<String> {
    use Action::{Halt, Local, Run, Work};
    let hosts = before.hosts.iter().zip(&after.hosts).zip(1..);
    let mut lines = Vec::new();
    for ((old, new), id) in hosts.filter(|_| matches!(event.action, Run | Halt | Work | Local)) {
        lines.extend(
            (&old.guests - &new.guests)
                .iter()
                .map(|it| format!("halt {id} {it}")),
        );
        lines.extend(
            (&new.guests - &old.guests)
                .iter()
                .map(|it| format!("run {id} {it}")),
        );
    }
    lines
}

/// Plays an event. Returns its lines, or `None` if a script cannot say it: a call that is left waiting or makes its
/// directories, a C daemon, or an event of a patient cluster.
fn lines_of(cluster: &mut Cluster, event: Event) -> Result<Option<Vec<String>>, Violation> {
    let before = cluster.clone();
    let is_blank = has_started_over(&before.hosts[event.node].disk.stored.tree);
    cluster.calls = Some(Vec::new());
    cluster.play(event)?;
    let calls = cluster.calls.take().unwrap_or_default();
    if cluster.caller.is_some()
        || is_blank && !calls.is_empty()
        || event.action == Action::CDaemon
        || event.action.is_legacy()
        || event.action.needs_patience()
    {
        return Ok(None);
    }
    let lines = match event.action {
        Action::Work | Action::Status | Action::Idle | Action::Edit | Action::Lock | Action::Ha => {
            calls
        }
        Action::Local => [
            vec![event.to_string()],
            calls,
            vec![format!("stop {}", event.node + 1)],
        ]
        .concat(),
        _ => steps(&before, cluster, event),
    };
    let overruled = cluster.overruled.iter();
    let overruled = Vec::from_iter(overruled.map(|it| format!("stop-waiting {}", it + 1)));
    Ok(Some(
        [
            guests(&before, cluster, event),
            lines,
            overruled,
            sights(cluster),
        ]
        .concat(),
    ))
}

/// Plays the `first` events on a new cluster, draws so many more, brings all nodes back, and returns the script for all
/// that.
///
/// # Errors
/// A guarantee that does not hold, or one of the first events that a script cannot say.
pub fn random_script(
    mut cluster: Cluster,
    first: &Sequence,
    events: usize,
    seed: u64,
) -> Result<String, Violation> {
    let (shape, mut rng) = (cluster.shape, Rng::new(seed));
    let mut lines = vec![format!("# seed {seed}")];
    lines.push(match shape {
        Shape::Voter => WITH_VOTER.into(),
        _ if Shape::BASIC.contains(&shape) => format!("cluster {shape}"),
        _ => {
            let (rule, text) = ("a script can say the cluster", format!("not '{shape}'"));
            return Err(Violation { rule, text });
        }
    });
    lines.extend(first_changes(shape).iter().map(|op| {
        let path = op.path().escape_ascii();
        match op {
            Op::Mkdir { .. } => format!("call 1 mkdir {path} = *"),
            _ => format!("call 1 create {path} {} = ok", FIRST_TEXT),
        }
    }));
    if cluster.is_extended() {
        lines.extend((1..=shape.nodes()).map(|id| format!("image {id}")));
    }
    for event in &first.0 {
        let (rule, text) = ("a script can say the events", format!("not '{event}'"));
        lines.extend(lines_of(&mut cluster, *event)?.ok_or(Violation { rule, text })?);
    }
    let mut left = events;
    while let Some(event) = match left {
        0 => cluster.repair(),
        // Faults outnumber the other events, and would mostly leave nodes that do nothing.
        _ if rng.chance(350) => rng.choose(cluster.events().filter(|it| it.action == Action::Work)),
        _ if rng.chance(300) => cluster.repair(),
        _ => None,
    }
    .or_else(|| rng.choose(cluster.events()).filter(|_| left > 0))
    {
        let mut next = cluster.clone();
        if let Some(more) = lines_of(&mut next, event)? {
            lines.extend(more);
            (cluster, left) = (next, left.saturating_sub(1));
        }
    }
    Ok(lines.join("\n") + "\n")
}
