//! `qdevice status`: shows the external vote.

use std::fmt::Write as _;

use serde::Serialize;

use super::conf;
use crate::cli::Show;
use crate::cluster::conf::{ClusterConf, Device};
use crate::error::{CommandError, CommandResult, code};
use crate::host::Host;
use crate::host::corosync::qdevice::{self, Rejection, Report};
use crate::host::corosync::state;
use crate::host::terminal::output::{Format, show, show_as_is};

/// Shows whether the server responds, and which part of a divided cluster would continue.
///
/// # Errors
/// If there is no QDevice. Also if this node does not have its vote; the error then has only an exit
/// code.
pub(crate) fn run(host: &Host, args: Show) -> CommandResult {
    let conf = conf::read(&host.paths)?.conf;
    let device = conf.device().ok_or_else(|| {
        CommandError::refused("No QDevice configured! 'pvecm qdevice setup SERVER' sets one up")
    })?;
    let report = qdevice::report(&host.paths);
    let is_apart = report.as_ref().is_some_and(|it| !qdevice::is_connected(it));
    let rejection = is_apart.then(|| rejection(host, &conf, &device)).flatten();
    let view = View::new(&conf, device, report.as_ref(), rejection);
    match args.output_format {
        Format::Text => show(&view.text())?,
        Format::Json => {
            let text = serde_json::to_string_pretty(&view).unwrap_or_default();
            show_as_is(&format!("{text}\n"))?;
        }
    }
    match view.votes {
        true => Ok(()),
        false => Err(CommandError::quiet(code::FAILED)),
    }
}

/// Why this node is not connected, and what to do, if the server responds.
fn rejection(host: &Host, conf: &ClusterConf, device: &Device) -> Option<String> {
    let shown = qdevice::certificate(device, conf.cluster_name().unwrap_or_default()).ok()?;
    let rejection = Rejection::of(&host.paths, &shown);
    let serves_others = state::query().is_ok_and(|(state, _)| state.has_device_vote_elsewhere());
    Some(format!(
        "{} {}; {}",
        device.host,
        rejection.what(),
        rejection.remedy(serves_others)
    ))
}

/// The state of the external vote, as seen by this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct View {
    /// Address of the server.
    server: String,
    port: u16,
    algorithm: String,
    /// Whether the service runs on this node.
    running: bool,
    /// Whether the server responds to this node.
    connected: bool,
    /// Time of its last response.
    last_response: Option<String>,
    /// Whether this node has the vote.
    votes: bool,
    /// Summary: the server, the vote, and what happens if the network fails.
    words: [String; 3],
    /// The risk of this number of nodes, if there is one.
    risk: Option<String>,
}

impl View {
    fn new(
        conf: &ClusterConf,
        device: Device,
        report: Option<&Report>,
        rejection: Option<String>,
    ) -> Self {
        let value = |label| report.and_then(|report| report.get(label));
        let connected = report.is_some_and(qdevice::is_connected);
        let last = value("Echo reply received").cloned();
        let votes = value("Last poll call").is_some_and(|poll| poll.ends_with("(cast vote)"));
        let host = &device.host;
        let server = match (report, connected, &last) {
            (None, ..) => "unknown: corosync-qdevice is not running on this node; 'pvecm qdevice \
                           repair' starts it"
                .to_owned(),
            (_, true, Some(last)) => format!("{host} responds, last at {last}"),
            (_, true, None) => format!("{host} responds"),
            (_, false, _) => rejection.unwrap_or_else(|| format!(
                "{host} does not respond: check 'systemctl status corosync-qnetd' there, and TCP \
                 port {}",
                device.port
            )),
        };
        let vote = match votes {
            true => "this node has it",
            false => "this node does not have it",
        };
        Self {
            words: [server, vote.to_owned(), split(conf, &device)],
            risk: conf.device_risk(),
            running: report.is_some(),
            connected,
            last_response: last,
            votes,
            server: device.host,
            port: device.port,
            algorithm: device.algorithm,
        }
    }

    fn text(&self) -> String {
        let mut text = String::new();
        let labels = ["Server:", "Vote:", "After a split:"];
        let lines = labels.into_iter().zip(&self.words);
        let risk = self.risk.iter().map(|risk| ("Risk:", risk));
        for (label, words) in lines.chain(risk) {
            // Writing to a string cannot fail.
            writeln!(text, "{label:<17} {words}").ok();
        }
        text
    }
}

/// Which part of a divided cluster the server would choose.
fn split(conf: &ClusterConf, device: &Device) -> String {
    let nodes = conf.nodes();
    if device.is_for_last_nodes() {
        return "the largest part that reaches the server continues, even a single node".to_owned();
    }
    if !nodes.len().is_multiple_of(2) {
        return "the part with more than half of the nodes continues".to_owned();
    }
    let ids = || nodes.iter().filter_map(|node| node.id);
    let preferred = match device.tie_breaker.as_str() {
        "lowest" => ids().min(),
        "highest" => ids().max(),
        id => id.parse().ok(),
    };
    let preferred = nodes.iter().find(|node| node.id == preferred);
    let preferred = preferred.map_or("", |node| node.name.as_str());
    format!(
        "of two halves, the one that reaches the server continues; if both do, the one with node \
         '{preferred}'"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::AssertText as _;

    fn conf(nodes: u32) -> ClusterConf {
        let mut conf = crate::test_support::conf(1..=nodes, "");
        conf.put_device("10.0.0.9".parse().unwrap());
        conf
    }

    fn view(conf: &ClusterConf, report: Option<&str>) -> View {
        let report = report.map(qdevice::parse);
        View::new(conf, conf.device().unwrap(), report.as_ref(), None)
    }

    const WELL: &str = "Last poll call:\t\t2026-01-31T12:00:05 (cast vote)\nState:\t\t\tConnected\n\
                        Echo reply received:\t2026-01-31T12:00:00\n";

    #[test]
    fn qdevice_status_describes_healthy_device() {
        let text = view(&conf(2), Some(WELL)).text();
        assert_eq!(
            text,
            "Server:           10.0.0.9 responds, last at 2026-01-31T12:00:00\n\
             Vote:             this node has it\n\
             After a split:    of two halves, the one that reaches the server continues; if both do, the one \
             with node 'n1'\n"
        );
    }

    #[test]
    fn qdevice_status_names_silent_server() {
        let silent = WELL.replace("Connected", "Connect failed");
        let silent = silent.replace("(cast vote)", "(do not cast vote)");
        let silent = view(&conf(2), Some(&silent));
        assert!(!silent.votes, "{silent:?}");
        silent.text().assert_contains("does not respond");
        let stopped = view(&conf(2), None);
        assert!(!stopped.running && !stopped.votes, "{stopped:?}");
        stopped.text().assert_contains("'pvecm qdevice repair'");
    }

    #[test]
    fn qdevice_status_warns_odd_cluster() {
        let text = view(&conf(3), Some(WELL)).text();
        text.assert_contains("even a single node");
        text.assert_contains("\nRisk:             ");
    }
}
