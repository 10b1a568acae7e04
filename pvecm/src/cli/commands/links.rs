//! `link list`: the links of the cluster, as this node sees them.

use corosync_client::status::Node;
use corosync_os::cli::colour;
use serde::Serialize;

use super::conf;
use crate::cluster::conf::ClusterConf;
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::corosync::state::{self, summary::LATENCY_WARN_MS};
use crate::host::terminal::output::{Format, notice, show_as_is, show_coloured};

/// A node on a link.
#[derive(Debug, Serialize)]
struct Row {
    link: u8,
    priority: u8,
    node: String,
    address: String,
    /// `local`, `up`, `slow`, `lossy`, `down` or `unknown`.
    state: &'static str,
    latency_ms: Option<f64>,
}

/// Prints the links; without Corosync, their state is unknown.
pub(crate) fn run(host: &Host, format: Format) -> CommandResult {
    let found = conf::read(&host.paths)?;
    let nodes = state::query().map(|(_, nodes)| nodes);
    let nodes = nodes.inspect_err(|error| notice(&format!("warning: {error}")));
    let rows = rows(&found.conf, host.name.as_str(), &nodes.unwrap_or_default());
    match format {
        Format::Text => show_coloured(&table(&rows), stressed),
        Format::Json => show_as_is(&format!("{:#}\n", serde_json::json!(rows))),
    }
}

fn rows(conf: &ClusterConf, own: &str, nodes: &[Node]) -> Vec<Row> {
    let mut rows = Vec::new();
    for entry in conf.nodes() {
        let known = nodes.iter().find(|node| Some(node.id) == entry.id);
        for (link, address) in entry.addresses {
            let seen = known.and_then(|node| node.links.get(&link));
            let latency_ms = seen.filter(|it| it.up).and_then(|it| it.latency_ms);
            let state = match seen {
                _ if entry.name == own => "local",
                None => "unknown",
                Some(it) if !it.up => "down",
                Some(it) if it.loss_percent.is_some() => "lossy",
                Some(_) if latency_ms.is_some_and(|ms| ms >= LATENCY_WARN_MS) => "slow",
                Some(_) => "up",
            };
            rows.push(Row {
                link,
                priority: conf.priority(link).unwrap_or_default(),
                node: entry.name.clone(),
                address,
                state,
                latency_ms,
            });
        }
    }
    rows.sort_by_key(|row| row.link);
    rows
}

fn table(rows: &[Row]) -> String {
    let width =
        |head: &str, of: fn(&Row) -> usize| rows.iter().map(of).fold(head.len(), usize::max);
    let name = width("NODE", |row| row.node.len());
    let at = width("ADDRESS", |row| row.address.len());
    let mut text = format!(
        "LINK  PRIORITY  {:name$}  {:at$}   LATENCY  STATE\n",
        "NODE", "ADDRESS"
    );
    for row in rows {
        let latency = row.latency_ms.map(|ms| format!("{ms:.2} ms"));
        text += &format!(
            "{:<4}  {:<8}  {:name$}  {:at$}  {:>8}  {}\n",
            row.link,
            row.priority,
            row.node,
            row.address,
            latency.as_deref().unwrap_or("-"),
            row.state
        );
    }
    text
}

/// The colour of the state, with which a line ends.
fn stressed(line: &str) -> colour::Part {
    let state = line.rsplit(' ').next()?;
    let style = match state {
        "up" => colour::GOOD,
        "slow" | "lossy" => colour::WARN,
        "down" => colour::BAD,
        _ => return None,
    };
    Some((line.len() - state.len()..line.len(), style))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::corosync::state::tests::nodes;
    use crate::test_support::conf;

    #[test]
    fn each_node_has_its_state() {
        let states = |nodes: &[Node]| {
            let rows = rows(&conf(1..=3, ""), "n1", nodes);
            assert_eq!(table(&rows).lines().count(), 1 + rows.len());
            let first = rows.iter().filter(|row| row.link == 0);
            first.map(|row| row.state).collect::<Vec<_>>()
        };
        assert_eq!(states(&nodes(3, &[3])), ["local", "up", "down"]);
        assert_eq!(states(&[]), ["local", "unknown", "unknown"]);
    }
}
