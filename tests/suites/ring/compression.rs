//! Corosync compresses its messages in a ring with corosync-lite.

use tests::or_skip;

use crate::reload::{reload, ring_id};
use crate::support::{C, L, can_run, lasting, start};

const SIZES: [usize; 3] = [50, 2500, 200_000];

#[test]
fn compression_can_be_configured_and_removed() {
    or_skip!(can_run());
    let mut settings = lasting(3);
    let keys = ["knet_compression_model: zlib", "knet_compression_level: 1"];
    settings.totem = keys.map(str::to_owned).into();
    let mut ring = start(&[L, C, L], settings);
    let (all, before) = (ring.nodes(), ring_id(&ring, 1));
    ring.exchange(&all, &SIZES).unwrap();
    let key = "corosync-cmapctl -m stats -g stats.knet.handle.tx_compressed_packets";
    let compressed = ring.host(2).run(key);
    assert!(!compressed.ends_with("= 0\n"), "{compressed}");
    // Corosync goes on compressing.
    ring.settings.totem.remove(0);
    reload(&mut ring, 1);
    ring.exchange(&all, &SIZES).unwrap();
    assert_eq!(ring_id(&ring, 1), before);
    ring.finish().unwrap();
}
