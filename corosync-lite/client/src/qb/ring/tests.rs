use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;
use crate::qb::test_client::{take, truncate};
use crate::testing::vectors::{text, unhex};

struct Pair {
    _directory: tempfile::TempDir,
    base: PathBuf,
    writer: Ring,
    reader: Ring,
}

fn pair(max: u32) -> Pair {
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    let base = directory.path().join("qb-request-test");
    Pair {
        _directory: directory,
        writer: Ring::create(&base, max, Memory::Reserved).unwrap(),
        reader: Ring::open(&base, max).unwrap(),
        base,
    }
}

/// Length of libqb's data file for messages of 1 MiB: 1,052,672 bytes with pages of 4 KiB.
fn data_len() -> usize {
    (1 << 20) + page_size()
}

fn head(ring: &Ring, offset: usize, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    ring.memory().0.read(offset, &mut bytes);
    bytes
}

/// Replays the captured use of a request and a response ring, and compares all bytes.
#[test]
fn ring_memory_matches_libqb() {
    let text = text("ipc/qb-shm-rings.hex");
    let (mut request, mut response) = (pair(1 << 20), pair(1 << 20));
    let (mut name, mut compared) = ("", 0);
    let is_data = |line: &&str| !line.is_empty() && !line.starts_with('#');
    for line in text.lines().filter(is_data) {
        let (key, value) = line.split_once(' ').unwrap();
        if key == "ring" {
            name = value;
            continue;
        }
        let pair = if name.starts_with("request") {
            &mut request
        } else {
            &mut response
        };
        let mut expected = unhex(value);
        match key {
            "hdr0" => {
                let write_index = u32::from_le_bytes(expected[..4].try_into().unwrap());
                act(pair, name, write_index);
                // The capture is from a host with pages of 4 KiB.
                if page_size() != 4096 {
                    expected[8..].copy_from_slice(&words_of(data_len()).unwrap().to_le_bytes());
                }
                assert_eq!(head(&pair.writer, 0, 12), expected, "{name}");
            }
            // Only the longer file has the last four bytes.
            "hdr8204" => assert_eq!(head(&pair.writer, 8204, 44), expected[..44], "{name}"),
            _ => {
                // A marker that libqb leaves in unused memory.
                if pair.writer.index == 0 {
                    expected[0] = 0;
                }
                let mut bytes = vec![0; expected.len()];
                pair.writer.memory().1.read(0, &mut bytes);
                // The padding in libqb's structures contains arbitrary stack data.
                if name.starts_with("response") && bytes.len() >= 24 {
                    bytes[20..24].copy_from_slice(&expected[20..24]);
                }
                assert_eq!(bytes, expected, "{name}");
                compared += 1;
            }
        }
    }
    assert_eq!(compared, 11);
}

fn act(pair: &mut Pair, name: &str, write_index: u32) {
    let json = b"{\n\"nodename\": \"n1\",\n\"version\": 0\n}\n";
    let header = |id: i32, size: i32| {
        let mut bytes = [0; 24];
        bytes[..4].copy_from_slice(&id.to_le_bytes());
        bytes[8..12].copy_from_slice(&size.to_le_bytes());
        bytes
    };
    match (name, write_index) {
        ("request-after-put", 6) => assert!(pair.writer.put(&[&header(2, 16)[..16]]).unwrap()),
        ("request-after-put", _) => assert!(pair.writer.put(&[&header(9, 16)[..16]]).unwrap()),
        ("response-filled", 0x11) => assert!(pair.writer.put(&[&header(2, 59), json]).unwrap()),
        ("response-filled", _) => assert!(pair.writer.put(&[&header(9, 24)]).unwrap()),
        ("request-consumed" | "response-after-get", _) => assert!(take(&mut pair.reader).is_some()),
        _ => {}
    }
}

#[test]
fn ring_paths_and_sizes_match_libqb() {
    let pair = pair(1 << 20);
    let (header, data) = paths(&pair.base);
    assert_eq!(std::fs::metadata(&header).unwrap().len(), 8252);
    assert_eq!(std::fs::metadata(&data).unwrap().len(), data_len() as u64);
    assert!(head(&pair.writer, 12, 4096).starts_with(header.as_os_str().as_encoded_bytes()));
    assert!(head(&pair.writer, 4108, 4096).starts_with(data.as_os_str().as_encoded_bytes()));
    assert_eq!(pair.writer.attached(), 2);
}

#[test]
fn longest_message_matches_libqb() {
    let mut pair = pair(1 << 20);
    let longest = data_len() - 12;
    assert!(!pair.writer.put(&[&vec![1; longest + 1]]).unwrap());
    assert!(pair.writer.put(&[&vec![1; longest]]).unwrap());
    assert!(!pair.writer.put(&[b"x"]).unwrap());
    assert_eq!(
        take(&mut pair.reader).map(|message| message.len()),
        Some(longest)
    );
    assert!(pair.writer.put(&[&vec![2; longest]]).unwrap());
    assert_eq!(take(&mut pair.reader), Some(vec![2; longest]));
}

#[test]
fn malformed_rings_are_rejected() {
    let mut message = Vec::new();
    // A count without a message.
    let mut empty = pair(12_328);
    let semaphore = empty.writer.memory().0.double_word(SEMAPHORE);
    semaphore.store(u64::MAX, Ordering::Relaxed);
    assert_eq!(empty.reader.take(&mut message), Err(RingError::Corrupt));
    // Lengths that exceed the ring.
    for length in [u32::MAX, 0x8000_0000, 16_384] {
        let mut long = pair(12_328);
        assert!(long.writer.put(&[b"abc"]).unwrap());
        let (_, data) = long.writer.memory();
        data.word(0).store(length, Ordering::Relaxed);
        let taken = long.reader.take(&mut message);
        assert_eq!(taken, Err(RingError::Corrupt), "{length}");
    }
    // An index past the end.
    let mut index = pair(12_328);
    let (header, _) = index.reader.memory();
    header.word(READ_INDEX).store(4096, Ordering::Relaxed);
    assert_eq!(index.writer.put(&[b"abc"]), Err(RingError::Corrupt));
}

#[test]
fn truncated_file_ends_ring() {
    for which in [0, 1] {
        let mut pair = pair(12_328);
        assert!(pair.writer.put(&[b"abc"]).unwrap());
        let paths: [PathBuf; 2] = paths(&pair.base).into();
        truncate(&paths[which]);
        let mut message = Vec::new();
        assert_eq!(pair.reader.take(&mut message), Err(RingError::Lost));
        assert_eq!(pair.writer.put(&[b"abc"]), Err(RingError::Lost));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A ring behaves like a queue, however often it wraps around.
    #[test]
    fn ring_matches_plain_queue(lengths in proptest::collection::vec((0usize..16_400, 1u8..4), 1..60)) {
        let mut pair = pair(12_328);
        let mut queue = VecDeque::new();
        for (number, (length, takes)) in lengths.into_iter().enumerate() {
            let byte = u8::try_from(number % 251).unwrap();
            let message = vec![byte; length];
            let (front, back) = message.split_at(length / 3);
            let room = 16_384 - queue.iter().map(|m: &Vec<u8>| m.len().div_ceil(4) * 4 + 8).sum::<usize>();
            match pair.writer.put(&[front, back]).unwrap() {
                true => queue.push_back(message),
                false => prop_assert!(length + 16 > room, "{length} did not fit in {room}"),
            }
            for _ in 1..takes {
                prop_assert_eq!(take(&mut pair.reader), queue.pop_front());
            }
        }
        while let Some(message) = queue.pop_front() {
            prop_assert_eq!(take(&mut pair.reader), Some(message));
        }
        prop_assert_eq!(take(&mut pair.reader), None);
        prop_assert_eq!(pair.reader.unread(), 0);
    }
}
