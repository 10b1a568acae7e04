//! A tunnel between all hosts of a lab, with the delay, the loss and the MTU of a VPN between sites.
//!
//! The kernel may lack `netem`, so each host routes the packets for the others into a TUN device, and a
//! thread of this process passes them on.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};

use crate::rng::Rng;
use crate::wait::now;
use crate::{Host, LINKS, Lab};

const DEVICE: &str = "tunnel";
const MTU: usize = 1280;
/// The time that a packet takes.
const DELAY: Duration = Duration::from_millis(20);
/// Position of the last byte of the destination in an IPv4 header: the number of the host.
const HOST_BYTE: usize = 19;

/// What the thread shares with the owner of the tunnel.
#[derive(Debug, Default)]
struct Controls {
    loss_per_mille: AtomicU64,
    is_closed: AtomicBool,
}

/// A running tunnel; it closes when it is dropped.
#[derive(Debug)]
pub struct Tunnel {
    controls: Arc<Controls>,
    thread: Option<JoinHandle<()>>,
}

impl Tunnel {
    /// Routes all links through a new tunnel, which loses nothing yet.
    pub fn open(lab: &Lab) -> Result<Self> {
        let ends = lab.hosts().iter().map(|host| connect(lab, host));
        let ends = ends.collect::<Result<Vec<_>>>()?;
        let controls = Arc::new(Controls::default());
        let shared = Arc::clone(&controls);
        let thread = Some(thread::spawn(move || carry(&ends, &shared)));
        Ok(Self { controls, thread })
    }

    /// Sets the probability that a packet is lost, in thousandths.
    pub fn set_loss(&self, per_mille: u64) {
        self.controls
            .loss_per_mille
            .store(per_mille, Ordering::Relaxed);
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.controls.is_closed.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn connect(lab: &Lab, host: &Host) -> Result<File> {
    let end = host.inside(create_device)?;
    let mut script = format!("ip link set {DEVICE} mtu {MTU} txqueuelen 10000 up");
    for other in lab.hosts().iter().filter(|other| other.id() != host.id()) {
        for link in 0..LINKS {
            script += &format!(" && ip route add {}/32 dev {DEVICE}", other.address(link));
        }
    }
    host.sh_ok(&script)?;
    Ok(end)
}

#[expect(unsafe_code, reason = "the ioctl has no safe form")]
fn create_device() -> Result<File> {
    let mut options = File::options();
    options
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK);
    let end = options
        .open("/dev/net/tun")
        .context("cannot open /dev/net/tun")?;
    // A `struct ifreq`: the name, then the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    let flags = i16::try_from(libc::IFF_TUN | libc::IFF_NO_PI)?;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the descriptor is open, and the kernel reads and writes no more than a `struct ifreq`.
    let result = unsafe { libc::ioctl(end.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    Errno::result(result).context("cannot create a TUN device")?;
    Ok(end)
}

/// Passes packets on until the tunnel is closed.
fn carry(ends: &[File], controls: &Controls) {
    let mut rng = Rng::new(1);
    let mut under_way: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut buffer = [0; MTU];
    while !controls.is_closed.load(Ordering::Relaxed) {
        let next = under_way.front().map(|(due, _)| *due);
        let wait = next.map_or(DELAY, |due| due.saturating_duration_since(now()));
        let readable = ends
            .iter()
            .map(|end| PollFd::new(end.as_fd(), PollFlags::POLLIN));
        // After an interruption, the ends are read in vain.
        ppoll(&mut readable.collect::<Vec<_>>(), Some(wait.into()), None).ok();
        for mut end in ends {
            while let Ok(len) = end.read(&mut buffer) {
                if !rng.chance(controls.loss_per_mille.load(Ordering::Relaxed)) {
                    under_way.push_back((now() + DELAY, buffer[..len].to_vec()));
                }
            }
        }
        while under_way.front().is_some_and(|(due, _)| *due <= now())
            && let Some((_, packet)) = under_way.pop_front()
        {
            let host = packet.get(HOST_BYTE).filter(|_| packet[0] >> 4 == 4);
            let end = host.and_then(|host| ends.get(usize::from(*host).checked_sub(1)?));
            if let Some(mut end) = end {
                // What the host does not take is lost.
                end.write_all(&packet).ok();
            }
        }
    }
}
