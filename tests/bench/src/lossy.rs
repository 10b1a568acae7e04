//! A benchmark of links that lose packets: transfers through a tunnel, and writes while one of two links
//! loses half of its packets.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::report::{Report, Sheet};
use super::slow::SlowRing;
use super::{Side, millis};
use lab::ring::Ring;
use lab::ring::protocol::{Event, Order};
use lab::tunnel::Tunnel;
use lab::wait::machine_clock;

const NODES: usize = 3;
const TOKEN: Duration = Duration::from_secs(3);
/// Probabilities of loss in the tunnel, in thousandths.
const LOSSES: [u16; 3] = [1, 10, 50];
/// A transfer consists of so many messages of this size.
const MESSAGES: u64 = 2;
const SIZE: usize = 1_000_000;
const TRANSFER_DEADLINE: Duration = Duration::from_secs(60);
/// Number of transfers through each tunnel.
const TRANSFERS: usize = 5;

/// A ring of three hosts in a tunnel.
#[derive(Debug)]
pub struct TunnelRing {
    ring: Ring,
    _tunnel: Tunnel,
    run: u32,
}

impl TunnelRing {
    /// Forms the ring; then the tunnel starts to lose so many of a thousand packets.
    ///
    /// # Errors
    /// If the tunnel cannot be created, or the ring does not form.
    pub fn start(side: &Side, client: &Path, loss: u16) -> Result<Self> {
        let mut ring = Ring::for_measurements(&side.binary, NODES, TOKEN, client)?;
        let tunnel = Tunnel::open(&ring.lab)?;
        ring.form()?;
        ring.is_steady = true;
        tunnel.set_loss(loss.into());
        Ok(Self {
            ring,
            _tunnel: tunnel,
            run: 0,
        })
    }

    /// Lets the first node send 2 MB. Returns the time until all nodes had them.
    ///
    /// # Errors
    /// If they do not arrive, or the ring breaks.
    pub fn transfer(&mut self) -> Result<Duration> {
        self.run += 1;
        let (run, nodes, start) = (self.run, self.ring.nodes(), machine_clock());
        let total = MESSAGES;
        self.ring
            .clients
            .order(&nodes, &Order::Expect { run, total })?;
        let send = Order::Ping {
            run,
            count: total,
            size: SIZE,
            pause: Duration::ZERO,
        };
        self.ring.clients.order(&nodes[..1], &send)?;
        let done = |event| match event {
            Event::Complete { run: told, at, .. } if told == run => Some(at),
            _ => None,
        };
        let times = self.ring.collect(&nodes, TRANSFER_DEADLINE, "2 MB", done)?;
        let last = times.into_values().max().unwrap_or(0);
        Ok(Duration::from_nanos(last).saturating_sub(start))
    }
}

/// Measures both daemons; the writes last for `time`.
///
/// # Errors
/// If the path of the running program cannot be determined.
pub fn compare(sides: &[Side; 2], time: Duration, mut log: impl FnMut(&str)) -> Result<Report> {
    let client = std::env::current_exe().context("cannot find this program")?;
    let mut report = Report::new(sides.clone().map(|side| side.name));
    let mut sheets = <[Sheet; 2]>::default();
    for loss in LOSSES.map(Some).into_iter().chain([None]) {
        let what = loss.map_or("half-lossy link".to_owned(), |loss| {
            format!("tunnel, {} % loss", f64::from(loss) / 10.0)
        });
        for (side, sheet) in sides.iter().zip(&mut sheets) {
            let mut note = |name: &str, time: Duration| {
                sheet.cost(&format!("{what}: {name}"), "ms", millis(time));
            };
            let result = match loss {
                Some(loss) => TunnelRing::start(side, &client, loss).and_then(|mut ring| {
                    (0..TRANSFERS).try_for_each(|_| ring.transfer().map(|time| note("2 MB", time)))
                }),
                None => SlowRing::half_lossy(side, &client, TOKEN, time).and_then(|mut ring| {
                    let written = ring.write_small()?;
                    note("median write", written.median);
                    note("slowest write", written.slowest);
                    Ok(())
                }),
            };
            log(&format!("{what}, {}", side.name));
            if let Err(error) = result {
                report.fail(format!("{what}, {}: {error:#}", side.name));
            }
        }
    }
    report.add(NODES, &sheets);
    Ok(report)
}
