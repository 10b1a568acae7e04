//! Writes a sequence and its results as a script, which `bench replay` plays on real daemons.

use std::collections::BTreeSet;

use pmxcfs::memdb::{Op, Tree};
use rng::Rng;

use crate::{
    cluster::Cluster,
    event::{Action, Event, Shape},
    objects::{FIRST_TEXT, Object, conflicts, first_changes, guest_path},
    oracle::Violation,
};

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

/// Plays an event. Returns its lines, or `None` if it leaves a call waiting, which a script cannot say.
fn lines_of(cluster: &mut Cluster, event: Event) -> Result<Option<Vec<String>>, Violation> {
    cluster.calls = Some(Vec::new());
    cluster.play(event)?;
    let calls = cluster.calls.take().unwrap_or_default();
    let lines = match event.action {
        Action::Work | Action::Status => calls,
        Action::Local => [
            vec![event.to_string()],
            calls,
            vec![format!("stop {}", event.node + 1)],
        ]
        .concat(),
        _ => vec![event.to_string()],
    };
    Ok(cluster
        .caller
        .is_none()
        .then(|| [lines, sights(cluster)].concat()))
}

/// Draws so many events, brings all nodes back, and returns the script for all that.
///
/// # Errors
/// A guarantee that does not hold.
pub fn random_script(shape: Shape, events: usize, seed: u64) -> Result<String, Violation> {
    let (mut cluster, mut rng) = (Cluster::new(shape)?, Rng::new(seed));
    let mut lines = vec![format!("# seed {seed}"), format!("cluster {shape}")];
    lines.extend(first_changes(shape).iter().map(|op| {
        let path = op.path().escape_ascii();
        match op {
            Op::Mkdir { .. } => format!("call 1 mkdir {path} = *"),
            _ => format!("call 1 create {path} {} = ok", FIRST_TEXT),
        }
    }));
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
