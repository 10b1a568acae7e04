//! Checks of the cluster as seen by Corosync, of its networks and clocks.

use std::collections::BTreeSet;

use corosync_client::status::{BACKING_OFF, Link, Node, Status};
use corosync_os::text::ShellCommand;

use super::facts::{Facts, Messaging};
use super::{Check, Finding, Level, NEXT_STEP};
use crate::cluster::value::listed;
use crate::host::corosync::state::summary::{self, LATENCY_BAD_MS, LATENCY_WARN_MS, LinkFault};
use crate::host::corosync::state::{display_name, revival};
use crate::host::marks::Mark;

/// Maximum overhead of a packet in bytes: headers of IP, UDP and knet, and encryption.
const OVERHEAD_MAX: u32 = 250;
/// Above this difference between clocks in seconds, logs and tickets are confusing.
const CLOCK_WARN: f64 = 2.0;
/// Above this difference between clocks in seconds, certificates and logins fail.
const CLOCK_BAD: f64 = 30.0;

/// Checks whether this node is quorate.
pub(super) fn quorum(facts: &Facts) -> Vec<Finding> {
    let check = Check::new("quorum", &facts.node);

    let messaging = match &facts.messaging {
        Ok(messaging) => messaging,
        Err(_) if facts.replication.is_local() => {
            return vec![check.unknown("not counted in local mode")];
        }
        Err(why) if facts.conf().is_some() => {
            let remedy = format!(
                "{}, and see 'journalctl -u corosync -u corosync-lite' if that fails; if its \
                 configuration version is not that of the others, 'pvecm catch-up' fetches theirs",
                revival(why)
            );
            return vec![check.fail(why.clone(), remedy)];
        }
        Err(_) if !facts.is_standalone() || facts.files.is_none() => {
            return vec![check.unknown("not checked: corosync.conf cannot be read")];
        }
        Err(_) => return vec![check.ok("not in a cluster, so no quorum is needed")],
    };
    let Some(state) = &messaging.state else {
        let remedy = "set 'provider: corosync_votequorum' in the section quorum of corosync.conf, then \
                      'systemctl restart corosync' on all nodes";
        let what = "no votes are counted: every side of a split cluster would act";
        return vec![check.fail(what, remedy)];
    };
    let (nodes, conf) = (&messaging.status.nodes, facts.conf());
    let conf = conf.as_ref();
    let said = summary::summarize(state, nodes, conf);
    if !state.quorate {
        let remedy = said.possible.join(NEXT_STEP);
        return vec![check.fail(said.quorum, remedy)];
    }
    let mut findings = vec![check.ok(said.quorum)];
    if let Some((risk, remedy)) = summary::fragile_pair(state, nodes, conf) {
        findings.push(check.warn(risk, remedy));
    }
    findings
}

fn messaging(facts: &Facts) -> Option<&Messaging> {
    facts.messaging.as_ref().ok()
}

fn others(messaging: &Messaging) -> impl Iterator<Item = &Node> {
    let status = &messaging.status;
    status.nodes.iter().filter(|node| node.id != status.node)
}

/// Checks which nodes are offline, and whether all use the same configuration and protocol.
pub(super) fn members(facts: &Facts) -> Vec<Finding> {
    const CHECK: &str = "members";
    let Some(messaging) = messaging(facts) else {
        return Vec::new();
    };
    let mut findings = Vec::from_iter(back_off(&facts.node, &messaging.status));
    let health = facts.health();
    for node in others(messaging).filter(|node| !node.member) {
        let name = display_name(node);
        let check = Check::new(CHECK, &name);
        findings.push(if health.asleep.contains(&node.id) {
            let spare = summary::to_spare(health.spare_votes.unwrap_or(0).into());
            check.ok(format!("is off, and marked as a node that sleeps: {spare}"))
        } else if node.reachable == Some(true) {
            check.fail(
                "is reachable, but not in the ring",
                "on that node: 'journalctl -u corosync -u corosync-lite'; compare authkey and \
                 corosync.conf with those of this node, and check that UDP ports 5405 to 5412 are \
                 open",
            )
        } else {
            let at: Vec<_> = node.links.values().map(|link| link.to.as_str()).collect();
            check.fail(
                format!(
                    "is not in the ring, and no link to it works ({})",
                    at.join(", ")
                ),
                format!(
                    "start it, or repair the network: UDP ports 5405 to 5412 between all nodes{}",
                    other_key(messaging)
                ),
            )
        });
    }
    findings.extend(super::in_force::of_members(facts));
    findings.extend(wires(messaging));
    for node in others(messaging).filter(|node| node.member) {
        if messaging
            .peers
            .get(&node.id)
            .is_none_or(|it| it.config_version.is_none())
        {
            let what = "Corosync does not report its version of corosync.conf";
            findings.push(Check::new(CHECK, &display_name(node)).unknown(what));
        }
    }
    if findings.is_empty() {
        let count = messaging.status.ring.members.len();
        let what = format!("all {count} configured nodes are in the ring, with one configuration");
        findings.push(Check::new(CHECK, &facts.node).ok(what));
    }
    findings
}

/// Checks whether the daemon has had to stay away from the others.
fn back_off(node: &str, status: &Status) -> Option<Finding> {
    let check = Check::new("members", node);
    let remedy = "see 'journalctl -u corosync -u corosync-lite' on all nodes; check the links, their MTU and \
                  the load of the nodes";
    if status.is_backing_off() {
        return Some(check.fail(BACKING_OFF, remedy));
    }
    let times = match status.back_offs() {
        0 => return None,
        1 => "once".to_owned(),
        count => format!("{count} times"),
    };
    let what =
        format!("has backed off {times} since the start of the daemon, because no ring formed");
    Some(check.warn(what, remedy))
}

/// Advice about different keys. A node with another key looks offline, except for these packets.
fn other_key(messaging: &Messaging) -> &'static str {
    let count = messaging.status.dropped.get("unauthentic").copied();
    match count.unwrap_or_default() {
        0 => "",
        _ => {
            "; packets encrypted with a different key have arrived: compare 'sha256sum \
             /etc/corosync/authkey' on all nodes"
        }
    }
}

/// Checks the protocol versions.
fn wires(messaging: &Messaging) -> Option<Finding> {
    let highest = messaging
        .peers
        .values()
        .filter_map(|peer| Some(peer.onwire?[1]));
    let highest: BTreeSet<u8> = highest.collect();
    (highest.len() > 1).then(|| {
        let shown = listed(&highest);
        let what = format!("nodes support different protocol versions: {shown}");
        let remedy = "bring all nodes to the same version of corosync and libknet";
        Check::new("members", "cluster").warn(what, remedy)
    })
}

/// Checks the links to the members, and their latency.
pub(super) fn links(facts: &Facts) -> Vec<Finding> {
    const CHECK: &str = "links";
    let Some(messaging) = messaging(facts) else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    for node in others(messaging).filter(|node| node.member) {
        let subject = display_name(node);
        for (number, link) in &node.links {
            findings.extend(link_trouble(&subject, *number, link, node.links.len()));
        }
    }
    let members = || others(messaging).filter(|node| node.member);
    let single = members().filter(|node| node.links.len() == 1);
    let single: Vec<String> = single.map(display_name).collect();
    if !single.is_empty() {
        let what = "only one network link: no redundancy";
        let remedy = match has_knet(facts) {
            true => "'pvecm link add' adds a second one, on a dedicated network",
            false => {
                "bond two interfaces: the transport of this cluster has one link (another transport needs a \
                 restart of corosync on all nodes at once)"
            }
        };
        findings.push(Check::new(CHECK, &single.join(", ")).warn(what, remedy));
    }
    let slowest = members().flat_map(|node| node.links.values());
    let slowest = slowest.filter_map(|link| link.latency_ms).reduce(f64::max);
    let check = Check::new(CHECK, &facts.node);
    let is_well = |it: &Finding| it.level < Level::Fail;
    if others(messaging).count() == 0 {
        findings.push(check.ok("there are no other nodes"));
    } else if members().count() > 0 && findings.iter().all(is_well) {
        findings.push(match slowest {
            Some(ms) => check.ok(format!(
                "all links to members are up, with a latency of at most {ms:.2} ms"
            )),
            None => check.unknown("latency unknown: the transport does not measure it"),
        });
    }
    findings
}

/// Whether the transport supports more than one link.
pub(super) fn has_knet(facts: &Facts) -> bool {
    let conf = facts.conf();
    let transport = conf
        .as_ref()
        .and_then(|conf| conf.setting("totem", "transport"));
    transport.is_none_or(|transport| transport == "knet")
}

/// The problems of a link to a node that has `links` links.
fn link_trouble(subject: &str, number: u8, link: &Link, links: usize) -> Vec<Finding> {
    let check = Check::new("links", subject);
    let Link { from, to, .. } = link;
    let cables = format!("check cables and switch ports between {from} and {to}");
    let remedy = match links {
        1 => "keep other traffic (storage, migration, backups) off this network",
        _ => {
            "keep other traffic (storage, migration, backups) off this network, or raise the priority of a \
             faster link with 'pvecm link set-priority'"
        }
    };
    let slow = |ms: f64, limit: f64| {
        format!("link {number} has a latency of {ms:.1} ms, the limit is {limit} ms")
    };
    let finding = |fault| match fault {
        LinkFault::Down => check.fail(
            format!("link {number} from {from} to {to} is down"),
            format!(
                "check cables, switch and firewall between {from} and {to}: {}",
                ShellCommand::new("ping").arg(to)
            ),
        ),
        LinkFault::Lossy(percent) => check.warn(
            format!("link {number} from {from} to {to} loses {percent} % of its pings"),
            &cables,
        ),
        LinkFault::Slow(ms) if ms >= LATENCY_BAD_MS => check.fail(slow(ms, LATENCY_BAD_MS), remedy),
        LinkFault::Slow(ms) => check.warn(slow(ms, LATENCY_WARN_MS), remedy),
        LinkFault::Flapping(downs) => check.warn(
            format!("link {number} went down {downs} times while the node stayed in the ring"),
            &cables,
        ),
    };
    LinkFault::find(link).into_iter().map(finding).collect()
}

/// Checks the packet sizes.
pub(super) fn packets(facts: &Facts) -> Vec<Finding> {
    const CHECK: &str = "mtu";
    let Some(messaging) = messaging(facts) else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    let mut sizes = BTreeSet::new();
    for node in others(messaging).filter(|node| node.member) {
        for (number, link) in node.links.iter().filter(|(_, link)| link.up) {
            if link.mtu != 0 {
                sizes.insert(link.mtu);
            }
            let own = facts
                .interfaces
                .iter()
                .find(|it| it.address.to_string() == link.from);
            let Some((own, mtu)) = own.and_then(|own| Some((own, own.mtu?))) else {
                continue;
            };
            let lost = match facts.lost_packets.get(&link.to) {
                Some(size) => format!("of {size} bytes"),
                None if link.mtu != 0 && link.mtu + OVERHEAD_MAX < mtu => {
                    format!("above {} bytes", link.mtu)
                }
                None => continue,
            };
            let what = format!(
                "link {number}: packets {lost} are lost, though the MTU of interface {} is {mtu}",
                own.name
            );
            let remedy = "give all interfaces and switches of this network the same MTU";
            findings.push(Check::new(CHECK, &display_name(node)).warn(what, remedy));
        }
    }
    if findings.is_empty() && !sizes.is_empty() {
        let shown: Vec<_> = sizes.iter().map(u32::to_string).collect();
        let what = format!(
            "packets with a payload of {} bytes reach all members",
            shown.join(" or ")
        );
        findings.push(Check::new(CHECK, &facts.node).ok(what));
    }
    findings
}

/// Checks that the clocks are synchronized.
pub(super) fn clocks(facts: &Facts) -> Vec<Finding> {
    const CHECK: &str = "time";
    let mut findings = Vec::new();
    let asleep = facts.health().asleep;
    let needs_no_service = |name: &str| {
        let mut daemons = facts.replication.nodes.iter().filter(|it| it.name == name);
        daemons.any(|it| asleep.contains(&it.id) || it.marks.contains(&Mark::OnlyVotes))
    };
    for (node, seen) in &facts.services {
        let seen = match seen {
            Ok(seen) => seen,
            Err(_) if needs_no_service(node) => continue,
            Err(why) => {
                let what = format!("its clock is unknown: {why}");
                findings.push(Check::new(CHECK, node).unknown(what));
                continue;
            }
        };
        findings.push(clock(node, seen.ahead));
        findings.extend(shown_certificate(facts, node, &seen.fingerprint));
    }
    let newest = facts.files.as_ref().and_then(|files| files.newest.as_ref());
    if let Some((path, time)) = newest {
        let ahead = time.as_secs_f64() - facts.now.as_secs_f64();
        if ahead >= CLOCK_WARN {
            let what = format!(
                "was changed {ahead:.0} s in the future: a node's clock is ahead, or this one's is behind"
            );
            let subject = path.display().to_string();
            let remedy = format!(
                "{CLOCK_REMEDY}; then {} gives the file the right time",
                ShellCommand::new("touch").arg(path)
            );
            findings.push(Check::new(CHECK, &subject).fail(what, remedy));
        }
    }
    findings
}

const CLOCK_REMEDY: &str =
    "synchronize the clocks of all nodes: install chrony, and see 'chronyc tracking'";

fn clock(node: &str, ahead: Option<f64>) -> Finding {
    let check = Check::new("time", node);
    let Some(ahead) = ahead else {
        return check.unknown("its API service does not report the time");
    };
    let side = if ahead < 0.0 { "behind" } else { "ahead of" };
    let off = ahead.abs();
    let what = format!("its clock is {off:.1} s {side} this one's");
    if off >= CLOCK_BAD {
        check.fail(what, CLOCK_REMEDY)
    } else if off >= CLOCK_WARN {
        check.warn(what, CLOCK_REMEDY)
    } else {
        check.ok("its clock is synchronized with this one's")
    }
}

/// Checks that a node uses the certificate that the cluster knows.
fn shown_certificate(facts: &Facts, node: &str, shown: &str) -> Option<Finding> {
    let files = facts.files.as_ref()?;
    let of_node = files
        .certificates
        .iter()
        .filter(|it| it.node.as_deref() == Some(node));
    let mut known = of_node.filter_map(|it| it.content.as_ref().ok()).peekable();
    known.peek()?;
    if known.any(|content| content.fingerprint == shown) {
        return None;
    }
    let what = format!("its service shows a certificate that the cluster does not know ({shown})");
    let remedy = "on that node: restart the service on port 8006 so that it loads its current \
                  certificate";
    Some(Check::new("certificates", node).warn(what, remedy))
}
