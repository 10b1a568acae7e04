//! Plays an example of a merge, and records what the daemons decide in its last step. `examples/README.md` has the format.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Write as _},
    sync::{Arc, Mutex},
};

use clap::ValueEnum as _;
use corosync_os::locks::Unpoisoned as _;
use pmxcfs::{layout::RECEIPTS, memdb::Tree};
use tracing::field::Field;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use crate::{cluster::Cluster, event::Shape, objects::conflicts_with_reasons};

/// Separates the steps of an example from its record.
const DIVIDER: &str = "---\n";

/// Collects the lines that the daemons log about elections and merges.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<String>>>);

impl<S: tracing::Subscriber> Layer<S> for Log {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut line = String::new();
        event.record(&mut |_: &Field, value: &dyn fmt::Debug| _ = write!(line, "{value:?}"));
        let mut lines = self.0.lock().unpoisoned();
        if line.starts_with("election: ") {
            // Each member logs it, and a daemon that starts holds one by itself first.
            if !lines.contains(&line) && !line.ends_with("all nodes have the same files") {
                lines.push(line);
            }
        } else if let Some(text) = line.strip_prefix("merge: ") {
            let indent = if text.starts_with("node ") {
                ""
            } else {
                "    "
            };
            lines.push(format!("{indent}{}", text.replace('\n', "\n    ")));
        }
    }
}

/// The text of each file of a tree, and `/` for each lock. The merge's own records are left out.
fn contents(tree: &Tree) -> BTreeMap<String, String> {
    let mut contents = BTreeMap::new();
    for entry in tree.entries().values() {
        let path = tree.path_of(entry.inode).unwrap_or_default();
        let path = String::from_utf8_lossy(&path).into_owned();
        if path.starts_with("priv/lock/") {
            contents.insert(path, "/".to_owned());
        } else if !entry.is_dir() && path != RECEIPTS && !path.starts_with("priv/conflicts/") {
            let text = entry.data().escape_ascii().to_string();
            contents.insert(
                path,
                if text.is_empty() {
                    "(empty)".to_owned()
                } else {
                    text
                },
            );
        }
    }
    contents
}

/// A table of the paths that differ between these trees, each with the heading of its column.
fn differences(columns: &[(String, Tree)]) -> String {
    let trees = Vec::from_iter(columns.iter().map(|(_, tree)| contents(tree)));
    let headings = columns.iter().map(|(heading, _)| heading.as_str());
    let mut rows = vec![Vec::from_iter(["path"].into_iter().chain(headings))];
    for path in BTreeSet::from_iter(trees.iter().flat_map(BTreeMap::keys)) {
        let cells = trees
            .iter()
            .map(|tree| tree.get(path).map_or("-", String::as_str));
        if BTreeSet::from_iter(cells.clone()).len() > 1 {
            rows.push([path.as_str()].into_iter().chain(cells).collect());
        }
    }
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let mut text = String::new();
    for row in &rows {
        let cells = row.iter().enumerate();
        let cells = cells.map(|(column, cell)| format!("{cell:0$}", width(column)));
        text += Vec::from_iter(cells).join("  ").trim_end();
        text.push('\n');
    }
    text
}

/// Returns the text of an example with a new record.
///
/// # Errors
/// If a step is not valid or not possible, or the cluster does not come to rest.
pub fn record_example(example: &str) -> Result<String, String> {
    let script = example
        .split_once(DIVIDER)
        .map_or(example, |(script, _)| script);
    let lines = script
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let lines = Vec::from_iter(lines);
    let [first, steps @ .., last] = &lines[..] else {
        return Err("expected a cluster and at least one step".into());
    };
    let shape = first.strip_prefix("cluster ").ok_or("expected 'cluster'")?;
    let cluster =
        Cluster::new(Shape::from_str(shape, false)?).map_err(|error| error.to_string())?;
    let mut cluster = cluster.for_example();
    steps.iter().try_for_each(|step| cluster.play_step(step))?;

    let mut columns = Vec::new();
    for (host, id) in cluster.hosts.iter().zip(1..) {
        let tree = host.disk.load();
        columns.push((format!("n{id}@{}", tree.root().version), tree));
    }
    let log = Log::default();
    let subscriber = tracing_subscriber::registry().with(log.clone());
    tracing::subscriber::with_default(subscriber, || cluster.play_step(last))?;

    let daemon = cluster.hosts.iter().find_map(|host| host.daemon.as_ref());
    let result = &daemon.ok_or("no daemon runs at the end")?.shown;
    columns.push(("result".to_owned(), result.clone()));
    let decisions = log.0.lock().unpoisoned().join("\n");
    let mut text = format!(
        "{script}{DIVIDER}{decisions}\n\n{}\n",
        differences(&columns)
    );
    let conflicts = BTreeSet::from_iter(conflicts_with_reasons(result));
    if conflicts.is_empty() {
        text += "no conflicts\n";
    }
    for (path, reason) in conflicts {
        _ = writeln!(text, "conflict {path}: {reason}");
    }
    Ok(text)
}
