//! Helpers for the tests in this directory.

use std::path::Path;
use std::time::Duration;

use tests::lab::corosync::{Messaging, Settings, Transport};
use tests::lab::{available, needs};
use tests::ring::Ring;

pub(crate) use Messaging::{Corosync as C, Lite as L};
pub(crate) use tests::ring::DEADLINE;

/// Returns whether this machine can run rings.
pub(crate) fn can_run() -> bool {
    available(&needs::RING)
}

/// Returns the program that contains the client.
pub(crate) fn client() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_bench"))
}

/// Encrypted knet over two links.
pub(crate) fn encrypted(count: usize) -> Settings {
    let mut settings = Settings::new(count);
    // libknet reports packets that it cannot decode only in debug messages.
    let knet = "logger_subsys {\n    subsys: KNET\n    debug: on\n  }";
    settings.logging.push(knet.to_owned());
    settings
}

/// The same for rings that must last, also when this machine pauses for a second.
pub(crate) fn lasting(count: usize) -> Settings {
    let mut settings = encrypted(count);
    settings.token = Duration::from_secs(2);
    settings
}

/// Unencrypted knet over two links.
pub(crate) fn clear(count: usize) -> Settings {
    let mut settings = encrypted(count);
    settings.encrypted = false;
    settings
}

/// UDP unicast.
pub(crate) fn udpu(count: usize) -> Settings {
    let mut settings = Settings::new(count);
    settings.encrypted = false;
    settings.transport = Transport::Udpu;
    settings.links = 1;
    settings
}

/// UDP multicast.
pub(crate) fn multicast(count: usize) -> Settings {
    let mut settings = udpu(count);
    settings.transport = Transport::Udp;
    settings
}

/// Starts a ring over encrypted knet and waits until it has formed.
pub(crate) fn ring(kinds: &[Messaging]) -> Ring {
    start(kinds, encrypted(kinds.len()))
}

/// Starts a ring and waits until it has formed.
pub(crate) fn start(kinds: &[Messaging], settings: Settings) -> Ring {
    Ring::start(kinds, settings, client()).unwrap()
}
