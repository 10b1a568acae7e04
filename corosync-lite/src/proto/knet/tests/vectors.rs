//! Feeds captured packets of real rings to the receiving side.

use super::super::compression::decompress;
use super::super::defrag::Fingerprint;
use super::super::receive::receive_data;
use super::super::*;
use super::base;
use crate::wire::knet::{Body, DataHeader, Packet};
use crate::wire::pg::Frame;
use crate::wire::srp::Message;
use crate::wire::vectors::capture;

type Received = Result<Option<Bytes>, Discard>;

/// The data packets of a capture: header, payload, and the result for a node that receives them all.
fn receive_all(name: &str) -> Vec<(DataHeader, Vec<u8>, Received)> {
    let mut hosts: BTreeMap<u16, Host> = BTreeMap::new();
    let mut packets = Vec::new();
    for datagram in capture(name) {
        let packet = Packet::decode(&datagram.payload).unwrap();
        if let Body::Data(header, payload) = packet.body {
            let host = hosts.entry(packet.node).or_insert_with(Host::new);
            host.reachable = true;
            let fingerprint = Fingerprint::of(&datagram.payload);
            let result = receive_data(base(), host, fingerprint, &header, payload);
            packets.push((header, payload.to_vec(), result));
        }
    }
    packets
}

/// Counts messages, duplicates and other drops.
fn receive(name: &str) -> (usize, usize, usize) {
    let (mut messages, mut duplicates, mut others) = (0, 0, 0);
    for (_, _, result) in receive_all(name) {
        match result {
            Ok(Some(_)) => messages += 1,
            Ok(None) => (),
            Err(Discard::Duplicate) => duplicates += 1,
            Err(_) => others += 1,
        }
    }
    (messages, duplicates, others)
}

#[test]
fn duplicates_on_second_link_are_dropped() {
    // 329 packets appear twice, 67 once and 14 four times; four of them form one message.
    assert_eq!(receive("knet-2link-active.pcap.gz"), (407, 371, 0));
}

#[test]
fn captured_large_message_is_reassembled() {
    let (messages, duplicates, others) = receive("knet-cpg1m.pcap.gz");
    // 961 packets, of which 736 are fragments of 16 messages.
    assert_eq!((messages, duplicates, others), (225 + 16, 0, 0));
}

const MODELS: [&str; 7] = ["zlib", "lz4", "lz4hc", "lzo2", "lzma", "bzip2", "zstd"];

/// The compressed packets in the capture of a model.
fn compressed(model: &str) -> impl Iterator<Item = (DataHeader, Vec<u8>, Received)> {
    let packets = receive_all(&format!("knet-compress-{model}.pcap.gz")).into_iter();
    packets.filter(|(header, ..)| header.compression != 0)
}

#[test]
fn captured_messages_of_all_models_are_decompressed() {
    for (number, model) in (1..).zip(MODELS) {
        let mut frames = 0;
        for (header, _, result) in compressed(model) {
            assert_eq!(header.compression, number);
            match result {
                Ok(Some(message)) => {
                    if let Message::Mcast(mcast) = Message::decode(&message).unwrap() {
                        Frame::decode(&mcast.body).unwrap();
                        frames += 1;
                    }
                }
                Ok(None) | Err(Discard::Duplicate) => {}
                Err(error) => panic!("{model}: {error}"),
            }
        }
        assert!(frames > 0, "{model}");
    }
}

#[test]
fn damaged_compressed_messages_are_survived() {
    for (number, model) in (1..).zip(MODELS) {
        let samples = compressed(model).map(|(_, payload, _)| payload);
        let sample = samples.min_by_key(Vec::len).unwrap();
        let whole = decompress(number, &sample).unwrap();
        let (half, _) = sample.split_at(sample.len() / 2);
        assert_ne!(decompress(number, half), Some(whole), "{model}");
        for at in 0..sample.len() {
            for bits in [0x01, 0xff] {
                let mut damaged = sample.clone();
                *damaged.get_mut(at).unwrap() ^= bits;
                let len = decompress(number, &damaged).map_or(0, |message| message.len());
                assert!(len <= MAX_MESSAGE_LEN, "{model}");
            }
        }
    }
}
