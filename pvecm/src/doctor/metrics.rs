//! The verdict, and the facts behind it, as text for Prometheus. What is unknown has no sample.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::sys::statvfs::{Statvfs, statvfs};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use serde_json::Number;

use super::monitor::Look;
use crate::host::corosync::state::summary;
use crate::host::health::{Level, name_of};
use crate::host::{Paths, database, unix_time};

/// Time limit for the metrics of the daemon.
const TIMEOUT: Duration = Duration::from_secs(2);

/// All metrics, without their prefix `pvecm_`.
pub(crate) const GAUGES: [(&str, &str); 24] = [
    (
        "health",
        "0 if all is well, 1 with a warning, 2 if this node does not work as a member or a guest is in danger",
    ),
    ("problem", "1 for each problem"),
    ("quorate", "Whether this node has quorum"),
    ("votes", "Votes that are expected, present and needed"),
    (
        "votes_spare",
        "Votes that can be lost without losing quorum",
    ),
    ("nodes_expected", "Nodes in the configuration"),
    ("node_local", "1 for the name of this node"),
    ("node_asleep", "Whether a node is off as its mark allows"),
    ("node_online", "Whether a node is in the ring"),
    ("node_mounted", "Whether pmxcfs on a node is connected"),
    ("node_writable", "Whether a node accepts changes"),
    ("node_in_sync", "Whether a node keeps up with the changes"),
    ("node_info", "Version of pmxcfs on a node"),
    (
        "node_last_seen_timestamp_seconds",
        "When pmxcfs on a node was last connected",
    ),
    ("link_up", "Whether a link to a node works"),
    ("link_latency_seconds", "Latency of a link to a node"),
    (
        "qdevice_vote",
        "Whether a member has the vote of the QDevice",
    ),
    ("disk_free_bytes", "Free space on the disk of the database"),
    ("disk_size_bytes", "Size of the disk of the database"),
    ("tree_free_bytes", "Free space in /etc/pve"),
    ("tree_size_bytes", "Size limit of /etc/pve"),
    (
        "certificate_remaining_seconds",
        "Time until a certificate expires, in whole days",
    ),
    ("conflicts", "Open conflicts"),
    (
        "backup_age_seconds",
        "Age of the last backup, or of the database if there is none",
    ),
];

/// The names and texts of the labels of a sample.
type Labels = Vec<(&'static str, String)>;

/// Samples by metric and labels. A whole number is printed without a decimal point.
#[derive(Debug, Default)]
struct Samples(BTreeMap<&'static str, BTreeMap<Labels, Number>>);

impl Samples {
    fn add(
        &mut self,
        name: &'static str,
        labels: &[(&'static str, &str)],
        value: impl Into<Number>,
    ) {
        let labels = labels.iter().map(|&(label, text)| (label, text.to_owned()));
        let samples = self.0.entry(name).or_default();
        samples.insert(labels.collect(), value.into());
    }

    fn flag(&mut self, name: &'static str, node: &str, flag: Option<bool>) {
        if let Some(flag) = flag {
            self.add(name, &[("node", node)], u8::from(flag));
        }
    }

    fn space(&mut self, [free, size]: [&'static str; 2], found: Option<Statvfs>) {
        if let Some(it) = found {
            self.add(
                free,
                &[],
                it.blocks_available().saturating_mul(it.fragment_size()),
            );
            self.add(size, &[], it.blocks().saturating_mul(it.fragment_size()));
        }
    }

    fn text(self) -> String {
        let (mut registry, mut text) = (Registry::with_prefix("pvecm"), String::new());
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut text, &registry).expect("a String takes everything");
        text
    }
}

impl Collector for Samples {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help) in GAUGES {
            let Some(samples) = self.0.get(name) else {
                continue;
            };
            let help = format!("{help}.");
            let mut gauge = encoder.encode_descriptor(name, &help, None, MetricType::Gauge)?;
            for (labels, value) in samples {
                let mut sample = gauge.encode_family(labels)?;
                match value.as_i64() {
                    Some(whole) => sample.encode_gauge(&whole)?,
                    None => sample.encode_gauge(&value.as_f64().unwrap_or(f64::NAN))?,
                }
            }
        }
        Ok(())
    }
}

/// The metrics of a look, followed by those of `pmxcfs` if it answers.
pub(crate) fn text(paths: &Paths, look: &Look) -> String {
    let mut samples = Samples::default();
    of_health(&mut samples, look);
    of_ring(&mut samples, look);
    of_files(&mut samples, paths, look);
    samples.text() + &of_daemon(paths).unwrap_or_default()
}

fn of_health(samples: &mut Samples, look: &Look) {
    let level = match look.health.level {
        Level::Ok => 0,
        Level::Warn => 1,
        Level::Fail => 2,
    };
    samples.add("health", &[], level);
    for it in &look.health.problems {
        samples.add(
            "problem",
            &[("kind", it.kind.into()), ("node", &it.node)],
            1,
        );
    }
    for it in &look.health.nodes {
        let node = ("node", it.name.as_str());
        samples.flag("node_mounted", &it.name, Some(it.mounted));
        samples.flag("node_writable", &it.name, it.writable);
        samples.flag("node_in_sync", &it.name, it.in_sync);
        if let Some(version) = &it.version {
            samples.add("node_info", &[node, ("version", version)], 1);
        }
        if let Some(time) = it.mounted.then(|| unix_time().as_secs()).or(it.last_seen) {
            samples.add("node_last_seen_timestamp_seconds", &[node], time);
        }
    }
}

fn of_ring(samples: &mut Samples, look: &Look) {
    let Some(conf) = &look.conf else {
        return;
    };
    samples.add("nodes_expected", &[], conf.nodes().len());
    let is_quorate = look.ring.as_ref().is_some_and(|(state, _)| state.quorate);
    samples.add("quorate", &[], u8::from(is_quorate));
    let Some((state, nodes)) = &look.ring else {
        return;
    };
    let votes = state.votes;
    for (kind, count) in [
        ("expected", votes.expected),
        ("present", votes.total),
        ("needed", votes.needed),
    ] {
        samples.add("votes", &[("kind", kind)], count);
    }
    if let Some(spare) = look.health.spare_votes {
        samples.add("votes_spare", &[], spare);
    }
    let silent: Vec<u32> = summary::without_device_vote(state, Some(conf)).collect();
    for node in nodes {
        let name = name_of(node);
        samples.flag("node_online", &name, Some(node.member));
        samples.flag("node_local", &name, (node.id == state.node).then_some(true));
        let is_asleep = look.health.asleep.contains(&node.id);
        samples.flag("node_asleep", &name, Some(is_asleep));
        let has_vote = (conf.has_device() && node.member).then(|| !silent.contains(&node.id));
        samples.flag("qdevice_vote", &name, has_vote);
        for (number, link) in &node.links {
            let labels = [("node", &*name), ("link", &number.to_string())];
            samples.add("link_up", &labels, u8::from(link.up));
            let micros = link
                .latency_ms
                .filter(|_| link.up)
                .map(|ms| (ms * 1e3).round());
            if let Some(seconds) = micros.and_then(|it| Number::from_f64(it / 1e6)) {
                samples.add("link_latency_seconds", &labels, seconds);
            }
        }
    }
}

fn of_files(samples: &mut Samples, paths: &Paths, look: &Look) {
    samples.space(
        ["disk_free_bytes", "disk_size_bytes"],
        statvfs(&paths.database("")).ok(),
    );
    if let Some(count) = look.conflicts {
        samples.add("conflicts", &[], count);
    }
    let database = paths.database("config.db");
    let made = database::last_backup(&database).map(|(time, _)| time);
    if let Some(time) = made.or_else(|| database::created(&database)) {
        samples.add(
            "backup_age_seconds",
            &[],
            unix_time().saturating_sub(time).as_secs(),
        );
    }
    let Some(mounted) = &look.mounted else {
        return;
    };
    samples.space(["tree_free_bytes", "tree_size_bytes"], mounted.space);
    // Of a file with several, the first one is in use.
    for it in mounted.certificates.iter().rev() {
        let seconds = it.days.saturating_mul(86_400);
        samples.add(
            "certificate_remaining_seconds",
            &[("file", &it.file)],
            seconds,
        );
    }
}

fn of_daemon(paths: &Paths) -> Option<String> {
    let socket = paths
        .at("run/pve-cluster")
        .join(pmxcfs_client::runtime::METRICS_SOCKET);
    let mut socket = UnixStream::connect(socket).ok()?;
    socket.set_read_timeout(Some(TIMEOUT)).ok()?;
    socket.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").ok()?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer).ok()?;
    Some(answer.split_once("\r\n\r\n")?.1.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_has_escaped_labels_and_plain_numbers() {
        let mut samples = Samples::default();
        samples.add(
            "link_latency_seconds",
            &[("node", "n2"), ("link", "0")],
            Number::from_f64(0.000_12).unwrap(),
        );
        samples.add("problem", &[("node", "a\"\\\n")], 1);
        samples.add("health", &[], 2);
        let text = samples.text();
        let lines = Vec::from_iter(text.lines().filter(|it| !it.starts_with("# HELP pvecm_")));
        assert_eq!(
            lines,
            [
                "# TYPE pvecm_health gauge",
                "pvecm_health 2",
                "# TYPE pvecm_problem gauge",
                r#"pvecm_problem{node="a\"\\\n"} 1"#,
                "# TYPE pvecm_link_latency_seconds gauge",
                r#"pvecm_link_latency_seconds{node="n2",link="0"} 0.00012"#,
            ]
        );
    }
}
