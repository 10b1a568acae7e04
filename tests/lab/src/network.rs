//! The networks between hosts, and their faults.
//!
//! Each link is a bridge, to which each host is connected by a cable (a veth pair). Packets are
//! dropped where they enter the bridge, or where they leave it if they are multicast: silently, as
//! in a switch, without an error on either end. All losses are in one table of packet rules, which
//! is always replaced as a whole. The cables of a distant host end in bridges of their own, which a
//! relay connects to those of the links.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::host::Host;
use super::namespaces::{Namespaces, command, run};
use super::relay::{Relay, create_device};
use crate::wait::eventually_ok;

/// How long the kernel may take to remove the cables of a host that was powered off.
const UNPLUG_DEADLINE: Duration = Duration::from_secs(30);

/// Number of networks to which every host is connected.
pub const LINKS: usize = 2;

/// A bridge that passes everything on at once.
const BRIDGE: &str = "bridge stp_state 0 forward_delay 0 mcast_snooping 0";

/// Carrier changes reach the other end of a cable within milliseconds.
const CARRIER_DEADLINE: Duration = Duration::from_secs(5);

/// Where the capacity of a host's links is limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limited {
    /// At the host, which notices if the queue is full.
    Host,
    /// At the switch, on the way to the host: no sender notices.
    Switch,
}

/// Capacity of a host's links.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// Where the limit applies.
    pub at: Limited,
    /// Rate in kbit/s.
    pub kbit: u32,
    /// Burst size in kilobytes.
    pub burst_kb: u32,
    /// Maximum queueing delay in milliseconds; packets that would wait longer are dropped.
    pub queue_ms: u32,
}

impl Limit {
    /// A slow link, with a queue of 300 ms.
    #[must_use]
    pub fn slow(at: Limited, kbit: u32) -> Self {
        Self {
            at,
            kbit,
            burst_kb: 16,
            queue_ms: 300,
        }
    }
}

/// Address of a host on a link.
#[must_use]
pub fn address(id: usize, link: usize) -> String {
    format!("10.{}.0.{id}", 77 + link)
}

/// Bridges, cables and rules.
#[derive(Debug)]
pub(super) struct Network {
    hub: Namespaces,
    count: usize,
    /// Packet loss in percent, by sender, receiver and link.
    losses: BTreeMap<(usize, usize, usize), u8>,
    /// What delays the packets of each distant host.
    relays: BTreeMap<usize, Relay>,
}

impl Network {
    pub(super) fn new(count: usize) -> Result<Self> {
        let hub = Namespaces::new(|| Ok(()))?;
        let mut script = String::new();
        for link in 0..LINKS {
            writeln!(script, "link add br{link} type {BRIDGE}")?;
            writeln!(script, "link set br{link} up")?;
        }
        ip(&hub, &script)?;
        Ok(Self {
            hub,
            count,
            losses: BTreeMap::new(),
            relays: BTreeMap::new(),
        })
    }

    /// Connects a host after its boot.
    pub(super) fn attach(&self, id: usize, host: &Namespaces) -> Result<()> {
        self.unplug(id)?;
        let (mut outside, mut inside) = (String::new(), "link set lo up\n".to_owned());
        for link in 0..LINKS {
            let (port, pid) = (port(id, link), host.pid());
            writeln!(
                outside,
                "link add {port} type veth peer name eth{link} netns {pid}"
            )?;
            let bridge = match self.relays.contains_key(&id) {
                true => format!("far{id}-{link}"),
                false => format!("br{link}"),
            };
            writeln!(outside, "link set {port} master {bridge} up")?;
            writeln!(inside, "address add {}/24 dev eth{link}", address(id, link))?;
            writeln!(inside, "link set eth{link} up")?;
        }
        ip(&self.hub, &outside)?;
        ip(host, &inside)?;
        self.apply_losses()
    }

    /// Removes the previous cables of a host. The kernel destroys namespaces in the background, and not
    /// while one has a TCP connection whose end it cannot deliver.
    fn unplug(&self, id: usize) -> Result<()> {
        eventually_ok(UNPLUG_DEADLINE, "removal of the old cables", || {
            let ports = self.ports()?;
            let own = (0..LINKS).map(|link| port(id, link));
            let mut left = own.filter(|port| ports.contains(port));
            // This fails if the kernel is faster.
            left.try_for_each(|port| ip(&self.hub, &format!("link delete {port}\n")))
        })
    }

    pub(super) fn set_cable(&self, id: usize, link: usize, plugged: bool) -> Result<()> {
        ensure!(link < LINKS, "there is no link {link}");
        let state = if plugged { "up" } else { "down" };
        ip(&self.hub, &format!("link set {} {state}\n", port(id, link)))
    }

    /// Waits until the host has noticed its cable. The kernel reports the carrier before it enables
    /// the queue of the interface; packets only pass once the state is UP.
    pub(super) fn await_carrier(host: &Host, link: usize, plugged: bool) -> Result<()> {
        let wanted = if plugged { " state UP " } else { "NO-CARRIER" };
        eventually_ok(CARRIER_DEADLINE, "carrier change", || {
            let state = host.sh_ok(&format!("ip -oneline link show eth{link}"))?;
            ensure!(state.contains(wanted), "{state}");
            Ok(())
        })
    }

    pub(super) fn limit(&self, host: &Host, limit: Limit) -> Result<()> {
        let (kbit, burst_kb, queue_ms) = (limit.kbit, limit.burst_kb, limit.queue_ms);
        let queue = format!("tbf rate {kbit}kbit burst {burst_kb}kb latency {queue_ms}ms");
        for link in 0..LINKS {
            match limit.at {
                Limited::Host => {
                    host.sh_ok(&format!("tc qdisc replace dev eth{link} root {queue}"))?;
                }
                Limited::Switch => self.hub.inside_net(|| {
                    let mut tc = command("tc");
                    tc.args(["qdisc", "replace", "dev", &port(host.id(), link), "root"]);
                    tc.args(queue.split(' '));
                    run(tc, "")
                })?,
            }
        }
        Ok(())
    }

    /// Undoes [`Self::limit`] at the switch.
    pub(super) fn unlimit(&self, id: usize) -> Result<()> {
        let line = |link| format!("qdisc replace dev {} root noqueue\n", port(id, link));
        self.hub.inside_net(|| {
            let mut tc = command("tc");
            tc.args(["-batch", "-"]);
            run(tc, &(0..LINKS).map(line).collect::<String>())
        })
    }

    /// Adds this to each round trip of a host, in place of what was added before. Unless it is zero, the host must run.
    pub(super) fn set_distance(&mut self, id: usize, round_trip: Duration) -> Result<()> {
        if let Some(_relay) = self.relays.remove(&id) {
            let ports = self.ports()?;
            let back = |link| {
                // A host without power has no ports.
                let port = ports.iter().find(|name| **name == port(id, link));
                let reconnect = port.map(|port| format!("link set {port} master br{link}\n"));
                format!(
                    "{}link delete far{id}-{link}\nlink delete in{id}-{link}\nlink delete out{id}-{link}\n",
                    reconnect.unwrap_or_default()
                )
            };
            ip(&self.hub, &(0..LINKS).map(back).collect::<String>())?;
        }
        if round_trip.is_zero() {
            return Ok(());
        }
        let (mut devices, mut script) = (Vec::new(), String::new());
        for link in 0..LINKS {
            let far = format!("far{id}-{link}");
            writeln!(script, "link add {far} up type {BRIDGE}")?;
            for (side, bridge) in [("in", &far), ("out", &format!("br{link}"))] {
                let name = format!("{side}{id}-{link}");
                let create = || create_device(&name, libc::IFF_TAP);
                devices.push(self.hub.inside_net(create)?);
                writeln!(script, "link set {name} master {bridge} up")?;
            }
            writeln!(script, "link set {} master {far}", port(id, link))?;
        }
        let relay = Relay::start(devices, round_trip / 2, |from, _| Some(from ^ 1));
        self.relays.insert(id, relay);
        ip(&self.hub, &script)
    }

    /// Drops a percentage of the packets from each sender to its receiver, on one link or on all.
    pub(super) fn lose(
        &mut self,
        paths: impl IntoIterator<Item = (usize, usize)>,
        link: Option<usize>,
        percent: u8,
    ) -> Result<()> {
        for (from, to) in paths {
            self.set_loss(from, to, link, percent)?;
        }
        self.apply_losses()
    }

    pub(super) fn heal(&mut self) -> Result<()> {
        self.losses.clear();
        self.apply_losses()?;
        let ports = self.ports()?;
        let script: String = ports
            .iter()
            .map(|port| format!("link set {port} up\n"))
            .collect();
        ip(&self.hub, &script)
    }

    pub(super) fn power_off(&self) {
        self.hub.kill(|| {});
    }

    fn set_loss(&mut self, from: usize, to: usize, link: Option<usize>, percent: u8) -> Result<()> {
        let hosts = 1..=self.count;
        ensure!(
            hosts.contains(&from) && hosts.contains(&to),
            "no host {from} or no host {to}"
        );
        ensure!(percent <= 100, "invalid percentage {percent}");
        for link in link.map_or(0..LINKS, |link| link..link + 1) {
            ensure!(link < LINKS, "there is no link {link}");
            if percent == 0 {
                self.losses.remove(&(from, to, link));
            } else {
                self.losses.insert((from, to, link), percent);
            }
        }
        Ok(())
    }

    /// Replaces the rules in one step. Hosts that are off have no cables and get no rules.
    fn apply_losses(&self) -> Result<()> {
        let ports = self.ports()?;
        let rules = rules(&self.losses, &ports);
        self.hub
            .inside_net(|| {
                let mut nft = command("nft");
                nft.args(["-f", "-"]);
                run(nft, &rules)
            })
            .context("cannot change the packet rules")
    }

    /// Cables that currently exist.
    fn ports(&self) -> Result<Vec<String>> {
        let output = self.hub.inside_net(|| {
            Ok(command("ip")
                .args(["-oneline", "link", "show", "type", "veth"])
                .output()?)
        })?;
        let text = String::from_utf8_lossy(&output.stdout);
        let name = |line: &str| Some(line.split(": ").nth(1)?.split('@').next()?.to_owned());
        Ok(text.lines().filter_map(name).collect())
    }
}

/// Name of the cable's end at the bridge.
fn port(id: usize, link: usize) -> String {
    format!("n{id}-{link}")
}

fn rules(losses: &BTreeMap<(usize, usize, usize), u8>, ports: &[String]) -> String {
    let mut chains: BTreeMap<(String, &str), String> = BTreeMap::new();
    for ((from, to, link), percent) in losses {
        let chance = match percent {
            100 => String::new(),
            _ => format!("numgen random mod 100 < {percent} "),
        };
        let (source, target) = (address(*from, *link), address(*to, *link));
        let entering = chains.entry((port(*from, *link), "ingress")).or_default();
        *entering += &format!("  ip daddr {target} {chance}drop\n");
        let leaving = chains.entry((port(*to, *link), "egress")).or_default();
        *leaving += &format!("  ip saddr {source} ip daddr 224.0.0.0/4 {chance}drop\n");
    }
    let mut text = "table netdev loss\ndelete table netdev loss\ntable netdev loss {\n".to_owned();
    let there = |(port, _): &(String, &str)| ports.contains(port);
    for ((port, way), chain) in chains.into_iter().filter(|(key, _)| there(key)) {
        let hook = format!("type filter hook {way} device \"{port}\" priority 0;");
        text += &format!(
            " chain {}_{way} {{\n  {hook}\n{chain} }}\n",
            port.replace('-', "_")
        );
    }
    text + "}\n"
}

fn ip(namespaces: &Namespaces, script: &str) -> Result<()> {
    namespaces
        .inside_net(|| {
            let mut ip = command("ip");
            ip.args(["-batch", "-"]);
            run(ip, script)
        })
        .context("cannot change the network of the lab")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_name_only_existing_cables() {
        let losses = BTreeMap::from([((1, 2, 0), 100), ((1, 3, 0), 30), ((2, 1, 1), 100)]);
        let text = rules(&losses, &["n1-0".to_owned()]);
        assert!(text.contains("ip daddr 10.77.0.2 drop"), "{text}");
        assert!(
            text.contains("ip daddr 10.77.0.3 numgen random mod 100 < 30 drop"),
            "{text}"
        );
        assert!(!text.contains("n2-1"), "{text}");
        let text = rules(&losses, &["n2-0".to_owned()]);
        assert!(text.contains("hook egress device \"n2-0\""), "{text}");
        assert!(
            text.contains("ip saddr 10.77.0.1 ip daddr 224.0.0.0/4 drop"),
            "{text}"
        );
    }
}
