//! Direct notes, the datagrams that daemons send each other outside the ring: faults, and a check that
//! they are used.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::daemon::MOUNT_POINT;
use super::{Host, LINKS};
use crate::wait::eventually_ok;

/// Time limit for a daemon to find a path, after a longer time without one.
const DEADLINE: Duration = Duration::from_secs(60);

/// The UDP ports that they use.
const PORTS: [u16; 2] = [5404, 5412];

/// What happens to those of one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// 30 % are lost, in both directions.
    Lossy,
    /// None arrive, as behind a firewall.
    Blocked,
    /// They leave through a narrow queue, up to a few seconds late. The kernel may lack `netem`.
    Delayed,
}

impl Fault {
    /// Begins the fault on a host.
    ///
    /// # Errors
    /// If `nft` or `tc` fails.
    pub fn begin(self, host: &Host) -> Result<()> {
        let chain = |hook: &str, chance: &str| {
            let rule = |port| format!("udp dport {port} {chance} counter drop;");
            let rules = PORTS.map(rule).concat();
            format!("chain {hook} {{ type filter hook {hook} priority 0; {rules} }};")
        };
        let table = |chains: &str| format!("nft 'table inet direct {{ {chains} }}'");
        let script = match self {
            Self::Lossy => {
                let chains = ["input", "output"].map(|it| chain(it, "numgen random mod 100 < 30"));
                table(&chains.concat())
            }
            Self::Blocked => table(&chain("input", "")),
            Self::Delayed => on_links(&format!(
                "tc qdisc add dev $dev root handle 1: htb
                 tc class add dev $dev parent 1: classid 1:1 htb rate 24kbit burst 1 cburst 1
                 tc qdisc add dev $dev parent 1:1 pfifo limit 50
                 for port in {}; do
                     tc filter add dev $dev parent 1: protocol ip u32 \
                         match ip protocol 17 0xff match ip dport $port 0xffff flowid 1:1
                 done",
                PORTS.map(|port| port.to_string()).join(" ")
            )),
        };
        host.sh_ok(&script).map(drop)
    }

    /// Ends the fault, and returns how many datagrams it has hit.
    ///
    /// # Errors
    /// If `nft` or `tc` fails.
    pub fn end(self, host: &Host) -> Result<usize> {
        let (script, before_count) = match self {
            Self::Delayed => (
                on_links("tc -s class show dev $dev | grep Sent; tc qdisc del dev $dev root"),
                "bytes",
            ),
            _ => (
                "nft list table inet direct && nft delete table inet direct".to_owned(),
                "packets",
            ),
        };
        let text = host.sh_ok(&script)?;
        Ok(sum_after(before_count, &text))
    }
}

/// Changes a file on a host until reports about that have arrived there. `filter`: what `nft` is to match
/// besides their length.
///
/// # Errors
/// If a change fails, or too few arrive in time.
pub fn await_reports(host: &Host, filter: &str) -> Result<()> {
    host.sh_ok(&format!(
        "nft 'table inet reports {{ chain input {{ type filter hook input priority 1; \
         {filter} udp length 89 counter; }}; }}'"
    ))?;
    let path = host.path(MOUNT_POINT).join("reported");
    eventually_ok(DEADLINE, &format!("reports with {filter}"), || {
        (0..5).try_for_each(|count| fs::write(&path, count.to_string()))?;
        let count = sum_after("packets", &host.sh_ok("nft list table inet reports")?);
        ensure!(count >= 20, "{count} have arrived");
        Ok(())
    })?;
    host.sh_ok("nft delete table inet reports").map(drop)
}

/// The sum of the numbers that follow this word.
fn sum_after(word: &str, text: &str) -> usize {
    let count = |rest: &str| rest.split_whitespace().next()?.parse::<usize>().ok();
    text.split(word).skip(1).filter_map(count).sum()
}

/// Runs a script for each link, with its device in `dev`.
fn on_links(script: &str) -> String {
    format!(
        "set -e; for dev in eth{{0..{}}}; do {script}; done",
        LINKS - 1
    )
}
