//! Passes packets between TUN or TAP devices after a delay, since the kernel may lack `netem`.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};

use crate::wait::now;

/// An idle relay notices its end after this long.
const IDLE: Duration = Duration::from_millis(20);
/// Enough for any packet on a device with the usual MTU.
const PACKET_MAX: usize = 2048;

/// A running relay. Its devices disappear when it is dropped.
#[derive(Debug)]
pub(super) struct Relay {
    is_closed: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Relay {
    /// `route` gets each packet with the index of its device, and returns that of the device on which it
    /// leaves, unless it is lost.
    pub(super) fn start(
        devices: Vec<File>,
        delay: Duration,
        route: impl FnMut(usize, &[u8]) -> Option<usize> + Send + 'static,
    ) -> Self {
        let is_closed = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&is_closed);
        let thread = Some(thread::spawn(move || {
            carry(&devices, delay, route, &shared)
        }));
        Self { is_closed, thread }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// Creates a device in the network of this thread. `kind` is `IFF_TUN` or `IFF_TAP`.
#[expect(unsafe_code, reason = "the ioctl has no safe form")]
pub(super) fn create_device(name: &str, kind: i32) -> Result<File> {
    let mut options = File::options();
    options
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK);
    let device = options
        .open("/dev/net/tun")
        .context("cannot open /dev/net/tun")?;
    // A `struct ifreq`: the name, then the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    let flags = i16::try_from(kind | libc::IFF_NO_PI)?;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the descriptor is open, and the kernel reads and writes no more than a `struct ifreq`.
    let result = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    Errno::result(result).with_context(|| format!("cannot create the device {name}"))?;
    Ok(device)
}

fn carry(
    devices: &[File],
    delay: Duration,
    mut route: impl FnMut(usize, &[u8]) -> Option<usize>,
    is_closed: &AtomicBool,
) {
    let mut under_way: VecDeque<(Instant, usize, Vec<u8>)> = VecDeque::new();
    let mut buffer = [0; PACKET_MAX];
    while !is_closed.load(Ordering::Relaxed) {
        let next = under_way.front().map(|(due, ..)| *due);
        let wait = next.map_or(IDLE, |due| due.saturating_duration_since(now()));
        let readable = devices
            .iter()
            .map(|device| PollFd::new(device.as_fd(), PollFlags::POLLIN));
        // After an interruption, the devices are read in vain.
        ppoll(&mut readable.collect::<Vec<_>>(), Some(wait.into()), None).ok();
        for (from, mut device) in devices.iter().enumerate() {
            while let Ok(len) = device.read(&mut buffer) {
                let packet = &buffer[..len];
                under_way.extend(route(from, packet).map(|to| (now() + delay, to, packet.into())));
            }
        }
        while under_way.front().is_some_and(|(due, ..)| *due <= now())
            && let Some((_, to, packet)) = under_way.pop_front()
        {
            if let Some(mut device) = devices.get(to) {
                // What the device does not take is lost.
                device.write_all(&packet).ok();
            }
        }
    }
}
