//! Writes over a slow network. `bench slow` measures the same at more bandwidths.

use std::path::Path;
use std::time::Duration;

use tests::bench::Side;
use tests::bench::lossy::TunnelRing;
use tests::bench::slow::{Situation, SlowRing};
use tests::lab::{Limited, available, needs};
use tests::or_skip;

use crate::support::L;

/// How long all nodes write, not including the wait for pending messages.
const TIME: Duration = Duration::from_secs(2);

fn side() -> Side {
    Side {
        name: "corosync-lite".to_owned(),
        binary: L.binary().unwrap(),
    }
}

fn client() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_bench"))
}

fn all_writes_arrive(at: Limited) {
    or_skip!(available(&needs::HOSTS));
    let situation = Situation::slow(at, 1000);
    let mut ring = SlowRing::start(&side(), client(), situation, TIME).unwrap();
    println!("{:?}", ring.write_long().unwrap());
    // Each node gets its own last message only after all previous ones.
    println!("{:?}", ring.write_small().unwrap());
}

#[test]
fn slow_interface_delivers_everything() {
    all_writes_arrive(Limited::Host);
}

#[test]
fn slow_switch_port_delivers_everything() {
    all_writes_arrive(Limited::Switch);
}

#[test]
fn writes_may_end_before_lost_node_returns() {
    if available(&needs::HOSTS) {
        let situation = Situation::slow(Limited::Host, 100_000);
        let ring = SlowRing::start(&side(), client(), situation, TIME / 20).unwrap();
        println!("{:?}", ring.write_and_lose_a_node().unwrap());
    }
}

#[test]
fn lossy_tunnel_delivers_everything() {
    if available(&needs::HOSTS) {
        let mut ring = TunnelRing::start(&side(), client(), 10).unwrap();
        println!("{:?}", ring.transfer().unwrap());
    }
}
