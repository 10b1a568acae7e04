//! Asks the services of the daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::{Link, Node, Quorum, Ring, Status, Votes, render};
use crate::client::cfg::Cfg;
use crate::client::cmap::Map;
use crate::client::quorum::Quorum as QuorumClient;
use crate::client::votequorum::Votequorum;
use crate::client::{self, Error};
use crate::config::votes::PROVIDER;
use crate::service::Status as Code;
use crate::service::cmap::Raw;
use crate::service::votequorum::{self, Info};

/// How long one answer may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Below these are counters by reason.
const DROPPED: &str = "stats.knet.handle.dropped.";
/// Numbers of links are below this one.
const LINKS: u8 = 8;
/// More pings than this are not answered late: their timeout is a few intervals.
const HELD_MAX: usize = 16;
/// A latency that is good enough for any cluster, in microseconds.
const NEGLIGIBLE_US: u64 = 2000;

/// Asks the daemon of this host for everything.
///
/// # Errors
/// When there is none, or it does not answer.
pub fn ask() -> Result<Status, Error> {
    let keys = Keys::read()?;
    let (is_quorate, partition) = ask_quorum()?;
    let mut service = Cfg::connect(RESPONSE_TIMEOUT)?;
    let (node, links) = ask_links(&mut service, &keys)?;
    let (seq, members) = partition.map_or((0, Vec::new()), |it| (it.ring_seq, it.members));
    let provider = keys.text("quorum.provider").map(str::to_owned);
    let (votes, of_nodes) = match provider.as_deref() {
        Some(PROVIDER) => ask_votes(&keys, &members)?,
        _ => (None, BTreeMap::new()),
    };
    let mut nodes = nodes(&keys, node, &members, links, of_nodes);
    for node in &mut nodes {
        node.address = Some(ask_address(&mut service, node.id)?);
    }
    let lowest = members.first().copied().unwrap_or(node);
    let words = render::quorum(is_quorate, votes.as_ref(), &nodes);
    Ok(Status {
        node,
        cluster: keys.text("totem.cluster_name").map(str::to_owned),
        config_version: keys.number("totem.config_version"),
        transport: keys.text("totem.transport").unwrap_or("knet").to_owned(),
        ring: Ring {
            id: format!("{lowest:x}.{seq:x}"),
            seq,
            members,
        },
        quorum: Quorum {
            quorate: is_quorate,
            provider,
            votes,
            words,
        },
        nodes,
        settings: keys.below("runtime.config.totem."),
        counters: keys.below("stats.srp."),
        dropped: keys.below(DROPPED),
    })
}

/// What both maps say.
#[derive(Debug, Default)]
struct Keys(BTreeMap<String, Raw>);

impl Keys {
    fn read() -> Result<Self, Error> {
        let mut map = Map::configuration(RESPONSE_TIMEOUT)?;
        let mut keys = Self::default();
        for prefix in ["totem.", "nodelist.", "quorum.", "runtime.config.totem."] {
            keys.0.extend(map.entries(prefix, |_| true)?);
        }
        let mut map = match Map::statistics(RESPONSE_TIMEOUT) {
            Ok(map) => map,
            // A daemon without statistics.
            Err(error) if error.status().is_some() => return Ok(keys),
            Err(error) => return Err(error),
        };
        keys.0.extend(map.entries("stats.srp.", |_| true)?);
        let shown = [
            "latency_ave",
            "latency_max",
            "latency_samples",
            "up_count",
            "down_count",
            "ping_loss",
        ];
        let of_links = map.entries("stats.knet.", |key| {
            let last = key.rsplit('.').next().unwrap_or_default();
            key.starts_with(DROPPED) || shown.contains(&last)
        })?;
        keys.0.extend(of_links);
        Ok(keys)
    }

    fn text(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.as_text()
    }

    fn number(&self, key: &str) -> Option<u64> {
        self.0.get(key)?.number()
    }

    /// All numbers below a prefix, by the rest of their keys.
    fn below<N: TryFrom<u64>>(&self, prefix: &str) -> BTreeMap<String, N> {
        let entries = self.0.range(prefix.to_owned()..);
        let here = entries.take_while(|(key, _)| key.starts_with(prefix));
        here.filter_map(|(key, raw)| {
            let name = key.strip_prefix(prefix)?.to_owned();
            Some((name, N::try_from(raw.number()?).ok()?))
        })
        .collect()
    }
}

type LinksOfNodes = BTreeMap<u32, (bool, BTreeMap<u8, Link>)>;

/// This node, and the links to all others.
fn ask_links(service: &mut Cfg, keys: &Keys) -> Result<(u32, LinksOfNodes), Error> {
    let own = service.local_node()?;
    let mut all = LinksOfNodes::new();
    for nodeid in configured(keys).into_keys().filter(|id| *id != own) {
        let status = match service.node_status(nodeid) {
            Ok(status) => status,
            Err(error) => match error.status() {
                // It has no address.
                Some(Code::FAILED_OPERATION) => {
                    all.insert(nodeid, (false, BTreeMap::new()));
                    continue;
                }
                Some(_) => continue,
                None => return Err(error),
            },
        };
        let enabled = (0..).zip(status.links).filter(|(_, link)| link.enabled);
        let links = enabled.map(|(number, link): (u8, _)| {
            let statistic =
                |name: &str| keys.number(&format!("stats.knet.node{nodeid}.link{number}.{name}"));
            let interval = keys.number(&format!(
                "runtime.config.totem.interface.{number}.knet_ping_interval"
            ));
            let latency = usual_latency(
                statistic("latency_ave").unwrap_or(0),
                statistic("latency_max").unwrap_or(0),
                statistic("latency_samples").unwrap_or(0),
                interval.map_or(u64::MAX, |ms| ms.saturating_mul(1000)),
            );
            let link = Link {
                up: link.connected,
                from: link.source,
                to: link.destination,
                mtu: link.mtu,
                latency_ms: latency
                    .filter(|_| link.connected)
                    .and_then(|us| u32::try_from(us).ok())
                    .map(|us| f64::from(us) / 1e3),
                ups: statistic("up_count"),
                downs: statistic("down_count"),
                loss_percent: statistic("ping_loss"),
            };
            (number, link)
        });
        all.insert(nodeid, (status.reachable, links.collect()));
    }
    Ok((own, all))
}

/// The average without the longest hold-up: it would count for minutes, even if a node was only busy for
/// a moment, or pings waited for ARP. `None` if nothing else was measured. Times are in microseconds.
fn usual_latency(average: u64, slowest: u64, count: u64, interval: u64) -> Option<u64> {
    let total = average.saturating_mul(count);
    // The link may have come up after the slowest answer.
    if slowest <= average || total <= slowest {
        return (average != 0).then_some(average);
    }
    // Each ping that was sent during the hold-up has waited for its rest.
    let next = |wait: &u64| wait.checked_sub(interval).filter(|rest| *rest > 0);
    let waits: Vec<u64> = std::iter::successors(Some(slowest), next)
        .take(HELD_MAX)
        .collect();
    let rest = total.saturating_sub(waits.iter().copied().fold(0, u64::saturating_add));
    match rest.checked_div(count.saturating_sub(waits.len() as u64)) {
        // The hold-up explains the whole average, which is then only an upper limit.
        None | Some(0) => (average <= NEGLIGIBLE_US).then_some(average),
        usual => usual,
    }
}

/// The address of a node on its first link.
fn ask_address(service: &mut Cfg, id: u32) -> Result<Result<IpAddr, Code>, Error> {
    match service.node_addresses(id) {
        Ok(addresses) => Ok(addresses.first().copied().ok_or(Code::NOT_EXIST)),
        Err(error) => error.status().map(Err).ok_or(error),
    }
}

/// Whether this node is quorate, and its partition; the latter is known only with a provider.
fn ask_quorum() -> Result<(bool, Option<client::quorum::Partition>), Error> {
    let mut service = QuorumClient::connect(RESPONSE_TIMEOUT)?;
    let is_quorate = service.is_quorate()?;
    Ok((is_quorate, service.partition()?))
}

/// The counting, and what is known about the votes of each node.
fn ask_votes(keys: &Keys, members: &[u32]) -> Result<(Option<Votes>, BTreeMap<u32, Info>), Error> {
    let mut service = Votequorum::connect(RESPONSE_TIMEOUT)?;
    let own = service.info(0)?;
    let ids: BTreeSet<u32> = configured(keys)
        .into_keys()
        .chain(members.iter().copied())
        .collect();
    let mut of_nodes = BTreeMap::new();
    for id in ids {
        if let Some(info) = service.info(id)? {
            of_nodes.insert(id, info);
        }
    }
    let votes = own.map(|info| Votes {
        expected: info.expected_votes,
        present: info.total_votes,
        needed: info.quorum,
        options: options(info.flags),
        device: (!info.device_name.is_empty()).then_some((info.device_name, info.device_votes)),
    });
    Ok((votes, of_nodes))
}

fn options(flags: u32) -> Vec<&'static str> {
    use votequorum::flags;
    let names = [
        (flags::TWO_NODE, "two_node"),
        (flags::WAIT_FOR_ALL, "wait_for_all"),
        (flags::LAST_MAN_STANDING, "last_man_standing"),
        (flags::AUTO_TIE_BREAKER, "auto_tie_breaker"),
        (flags::ALLOW_DOWNSCALE, "allow_downscale"),
        (flags::DEVICE_REGISTERED, "device_registered"),
        (flags::DEVICE_ALIVE, "device_alive"),
        (flags::DEVICE_CAST_VOTE, "device_votes"),
        (flags::DEVICE_MASTER_WINS, "device_master_wins"),
    ];
    let set = names.into_iter().filter(|(flag, _)| flags & flag != 0);
    set.map(|(_, name)| name).collect()
}

/// Numbers and names of the nodes in the list.
fn configured(keys: &Keys) -> BTreeMap<u32, Option<String>> {
    let positions = (0..).map_while(|position: usize| {
        let prefix = format!("nodelist.node.{position}.");
        let id = keys.number(&format!("{prefix}nodeid"))?;
        let name = keys.text(&format!("{prefix}name")).map(str::to_owned);
        Some((u32::try_from(id).ok()?, name))
    });
    positions.collect()
}

/// Names of a node that have no address yet, by link. Corosync has no such keys.
fn unresolved(keys: &Keys, id: u32) -> BTreeMap<u8, String> {
    let is_it = |position: &usize| {
        let key = format!("nodelist.node.{position}.nodeid");
        keys.number(&key) == Some(id.into())
    };
    let Some(position) = (0..configured(keys).len()).find(is_it) else {
        return BTreeMap::new();
    };
    let name = |link: u8| {
        let name = keys.text(&format!("nodelist.node.{position}.ring{link}_unresolved"))?;
        Some((link, name.to_owned()))
    };
    (0..LINKS).filter_map(name).collect()
}

fn nodes(
    keys: &Keys,
    own: u32,
    members: &[u32],
    mut links: LinksOfNodes,
    mut votes: BTreeMap<u32, Info>,
) -> Vec<Node> {
    let mut names = configured(keys);
    for id in members.iter().chain([&own]) {
        names.entry(*id).or_default();
    }
    let node = |(id, name): (u32, Option<String>)| {
        let (reachable, links) = links.remove(&id).unzip();
        let counted = votes.remove(&id);
        Node {
            id,
            name,
            votes: counted.as_ref().map(|info| info.votes),
            counted,
            address: None,
            member: members.contains(&id),
            reachable,
            unresolved: unresolved(keys, id),
            links: links.unwrap_or_default(),
        }
    };
    names.into_iter().map(node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_slow_answer_is_left_out() {
        // 400 ms once, otherwise 0.2 ms.
        let usual_latency =
            |average, slowest, count| usual_latency(average, slowest, count, 900_000);
        // Two pings have waited for ARP, for 1.6 and 0.7 s.
        assert_eq!(usual_latency(23_196, 1_600_000, 100), Some(200));
        assert_eq!(usual_latency(22_000, 1_600_000, 100), None);
        assert_eq!(usual_latency(1000, 1_600_000, 2048), Some(1000));
        assert_eq!(usual_latency(5531, 400_000, 75), Some(200));
        assert_eq!(usual_latency(12_000, 13_000, 75), Some(11_986));
        // Measured before the link last came up.
        assert_eq!(usual_latency(200, 400_000, 75), Some(200));
        assert_eq!(usual_latency(250, 250, 1), Some(250));
        assert_eq!(usual_latency(0, 0, 0), None);
    }

    #[test]
    fn status_is_read_from_maps() {
        let mut keys = Keys::default();
        let mut put = |key: &str, raw| keys.0.insert(key.to_owned(), raw);
        put("nodelist.node.0.nodeid", Raw::u32(4));
        put("nodelist.node.0.name", Raw::text("n4"));
        put("nodelist.node.1.nodeid", Raw::u32(2));
        put("nodelist.node.1.ring0_unresolved", Raw::text("host2"));
        put("stats.srp.mcast_tx", Raw::u64(7));
        put("stats.srp.procname", Raw::text("x"));
        put("stats.srq", Raw::u64(8));
        assert_eq!(
            keys.below::<u64>("stats.srp."),
            BTreeMap::from([("mcast_tx".to_owned(), 7)])
        );
        let list = configured(&keys);
        assert_eq!(
            list,
            BTreeMap::from([(2, None), (4, Some("n4".to_owned()))])
        );
        let link = BTreeMap::from([(1, Link::default())]);
        let links = LinksOfNodes::from([(2, (true, link))]);
        let info = Info {
            votes: 1,
            ..Info::default()
        };
        let nodes = nodes(&keys, 4, &[4, 9], links, BTreeMap::from([(4, info)]));
        let shown: Vec<_> = nodes
            .iter()
            .map(|it| (it.id, it.member, it.reachable, it.votes))
            .collect();
        let expected = [
            (2, false, Some(true), None),
            (4, true, None, Some(1)),
            (9, true, None, None),
        ];
        assert_eq!(shown, expected);
        let names: Vec<_> = nodes.iter().map(|node| node.unresolved.clone()).collect();
        let open = BTreeMap::from([(0, "host2".to_owned())]);
        assert_eq!(names, [open, BTreeMap::new(), BTreeMap::new()]);
    }
}
