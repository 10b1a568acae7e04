//! Loads captured messages for tests.

use std::path::PathBuf;

use bytes::Bytes;

use super::{dfsm::Message, index::UpdateEntry};

/// Directory of the captured messages.
fn folder() -> PathBuf {
    PathBuf::from(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/vectors/replication"
    ))
}

/// Loads a text file.
pub(crate) fn text(name: &str) -> String {
    std::fs::read_to_string(folder().join(name)).unwrap()
}

/// Loads a message from a `.hex` file.
pub(crate) fn hex(name: &str) -> Bytes {
    unhex(text(name).trim())
}

/// Loads a message of the configuration group from a `.hex` file.
pub(crate) fn message(name: &str) -> Message {
    Message::decode(1, hex(name)).unwrap()
}

/// Loads the entry of an update from a `.hex` file.
pub(crate) fn update(name: &str) -> UpdateEntry {
    let Message::Update { payload, .. } = message(name) else {
        panic!("{name} is not an update");
    };
    UpdateEntry::decode(payload).unwrap()
}

/// Subtype and payload of a message; `None` unless it is a normal one.
pub(crate) fn normal(version: u32, message: Bytes) -> Option<(u16, Bytes)> {
    match Message::decode(version, message).unwrap() {
        Message::Normal {
            subtype, payload, ..
        } => Some((subtype, payload)),
        _ => None,
    }
}

/// Loads the bytes of a `.bin` file.
pub(crate) fn bin(name: &str) -> Bytes {
    std::fs::read(folder().join(name)).unwrap().into()
}

/// Names of all files with this prefix and suffix, sorted.
pub(crate) fn names(prefix: &str, suffix: &str) -> Vec<String> {
    let mut names: Vec<String> = std::fs::read_dir(folder())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.starts_with(prefix) && name.ends_with(suffix))
        .collect();
    names.sort();
    assert!(!names.is_empty(), "no {prefix}*{suffix}");
    names
}

/// All messages that a trace records as received.
pub(crate) fn trace_received(name: &str) -> Vec<Bytes> {
    let received = |line: &str| match line.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        [_, "recv", _, message, ..] => Some(unhex(message)),
        _ => None,
    };
    text(name).lines().filter_map(received).collect()
}

/// Decodes hexadecimal digits; `-` stands for none.
pub(crate) fn unhex(text: &str) -> Bytes {
    let text = if text == "-" { "" } else { text };
    corosync_client::testing::vectors::unhex(text).into()
}
