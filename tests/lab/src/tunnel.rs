//! A tunnel between all hosts of a lab, with the delay, the loss and the MTU of a VPN between sites.
//!
//! Each host routes the packets for the others into a TUN device, and a relay passes them on.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;

use super::relay::{Relay, create_device};
use crate::rng::Rng;
use crate::{Host, LINKS, Lab};

const DEVICE: &str = "tunnel";
const MTU: usize = 1280;
/// The time that a packet takes.
const DELAY: Duration = Duration::from_millis(20);
/// Position of the last byte of the destination in an IPv4 header: the number of the host.
const HOST_BYTE: usize = 19;

/// A running tunnel; it closes when it is dropped.
#[derive(Debug)]
pub struct Tunnel {
    loss_per_mille: Arc<AtomicU64>,
    _relay: Relay,
}

impl Tunnel {
    /// Routes all links through a new tunnel, which loses nothing yet.
    pub fn open(lab: &Lab) -> Result<Self> {
        let ends = lab.hosts().iter().map(|host| connect(lab, host));
        let ends = ends.collect::<Result<Vec<_>>>()?;
        let loss_per_mille = Arc::new(AtomicU64::new(0));
        let (loss, mut random) = (Arc::clone(&loss_per_mille), Rng::new(1));
        let route = move |_, packet: &[u8]| {
            let is_lost = random.chance(loss.load(Ordering::Relaxed));
            let is_passed = !is_lost && packet.first()? >> 4 == 4;
            usize::from(*packet.get(HOST_BYTE).filter(|_| is_passed)?).checked_sub(1)
        };
        Ok(Self {
            loss_per_mille,
            _relay: Relay::start(ends, DELAY, route),
        })
    }

    /// Sets the probability that a packet is lost, in thousandths.
    pub fn set_loss(&self, per_mille: u64) {
        self.loss_per_mille.store(per_mille, Ordering::Relaxed);
    }
}

fn connect(lab: &Lab, host: &Host) -> Result<File> {
    let end = host.inside(|| create_device(DEVICE, libc::IFF_TUN))?;
    let mut script = format!("ip link set {DEVICE} mtu {MTU} txqueuelen 10000 up");
    for other in lab.hosts().iter().filter(|other| other.id() != host.id()) {
        for link in 0..LINKS {
            script += &format!(" && ip route add {}/32 dev {DEVICE}", other.address(link));
        }
    }
    host.sh_ok(&script)?;
    Ok(end)
}
