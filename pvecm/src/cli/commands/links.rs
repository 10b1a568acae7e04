//! `link list`: the links of the cluster, as this node sees them.

use std::time::Duration;

use corosync_os::{cli::colour, text};
use serde::Serialize;

use super::conf;
use crate::cluster::conf::ClusterConf;
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::corosync::addresses::{self, End};
use crate::host::corosync::state::{self, summary::LinkFault};
use crate::host::terminal::output::{Format, notice, show_as_is, show_coloured};

const RESOLVER_TIMEOUT: Duration = Duration::from_secs(2);

/// A node on a link.
#[derive(Debug, Serialize)]
struct Row {
    link: u8,
    priority: u8,
    node: String,
    address: String,
    /// What `corosync.conf` says, if Corosync runs with another address.
    configured: Option<String>,
    /// `local`, `up`, `slow`, `lossy`, `down` or `unknown`.
    state: &'static str,
    latency_ms: Option<f64>,
}

impl Row {
    fn addresses(&self) -> String {
        match &self.configured {
            Some(other) => format!("{} (configured: {other})", self.address),
            None => self.address.clone(),
        }
    }
}

/// Prints the links; without Corosync, their state is unknown.
pub(crate) fn run(host: &Host, format: Format) -> CommandResult {
    let found = conf::read(&host.paths)?;
    let asked = state::query().inspect_err(|error| notice(&format!("warning: {error}")));
    let (state, nodes) = asked.unwrap_or_default();
    let resolved = addresses::resolved(&found.conf, RESOLVER_TIMEOUT);
    let ends = addresses::ends(&found.conf, &resolved, state.node, &nodes);
    let rows = rows(&found.conf, host.name.as_str(), ends);
    if rows.iter().any(|row| row.configured.is_some()) {
        notice(
            "warning: Corosync does not use the configured addresses; run 'pvecm doctor' before you restart a node",
        );
    }
    match format {
        Format::Text => show_coloured(&table(&rows), stressed),
        Format::Json => show_as_is(&format!("{:#}\n", serde_json::json!(rows))),
    }
}

fn rows(conf: &ClusterConf, own: &str, ends: Vec<End<'_>>) -> Vec<Row> {
    let mut rows = Vec::new();
    for End {
        node,
        link,
        configured,
        instead,
        seen,
    } in ends
    {
        let latency_ms = seen.filter(|it| it.up).and_then(|it| it.latency_ms);
        let state = match seen.map(|link| LinkFault::find(link).first().copied()) {
            _ if node == own => "local",
            None => "unknown",
            Some(Some(LinkFault::Down)) => "down",
            Some(Some(LinkFault::Lossy(_))) => "lossy",
            Some(Some(LinkFault::Slow(_))) => "slow",
            Some(Some(LinkFault::Flapping(_)) | None) => "up",
        };
        rows.push(Row {
            link,
            priority: conf.priority(link).unwrap_or_default(),
            node,
            configured: instead.map(|_| configured.clone()),
            address: instead.map_or(configured, |at| at.to_string()),
            state,
            latency_ms,
        });
    }
    rows.sort_by_key(|row| row.link);
    rows
}

fn table(rows: &[Row]) -> String {
    // The space leaves room for two digits, so that the column keeps its width from one run to the next.
    let head = ["LINK", "PRIORITY", "NODE", "ADDRESS", " LATENCY", "STATE"].map(String::from);
    let cells = |row: &Row| {
        let latency = row.latency_ms.map(|ms| format!("{ms:.2} ms"));
        [
            row.link.to_string(),
            row.priority.to_string(),
            row.node.clone(),
            row.addresses(),
            latency.unwrap_or_else(|| "-".to_owned()),
            row.state.to_owned(),
        ]
    };
    text::table([head].into_iter().chain(rows.iter().map(cells)), &[4])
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
    use corosync_client::status::Node;

    use super::*;
    use crate::host::corosync::state::tests::nodes;
    use crate::test_support::{AssertText as _, conf, text};

    fn rows_in(network: &str, nodes: &[Node]) -> Vec<Row> {
        let text = text(&conf(1..=3, "")).replace("10.0.0", network);
        let conf = ClusterConf::parse(text.as_bytes()).unwrap();
        rows(&conf, "n1", addresses::ends(&conf, &[].into(), 1, nodes))
    }

    #[test]
    fn state_belongs_to_running_address() {
        let mut nodes = nodes(3, &[]);
        nodes
            .iter_mut()
            .for_each(|node| drop(node.links.remove(&1)));
        table(&rows_in("10.77.0", &nodes)).assert_lacks("configured");
        let text = table(&rows_in("10.7.0", &nodes));
        text.assert_contains("10.77.0.1 (configured: 10.7.0.1)");
        text.assert_contains("10.77.0.2 (configured: 10.7.0.2)   0.20 ms  up");
    }

    #[test]
    fn each_node_has_its_state() {
        let states = |nodes: &[Node]| {
            let rows = rows_in("10.77.0", nodes);
            assert_eq!(table(&rows).lines().count(), 1 + rows.len());
            let first = rows.iter().filter(|row| row.link == 0);
            first.map(|row| row.state).collect::<Vec<_>>()
        };
        assert_eq!(states(&nodes(3, &[3])), ["local", "up", "down"]);
        assert_eq!(states(&[]), ["local", "unknown", "unknown"]);
    }
}
