//! Initial inputs for campaigns: captured traffic of Corosync and Proxmox VE's pmxcfs.

use std::fs;
use std::path::{Path, PathBuf};

/// A file or directory of captured traffic.
#[must_use]
pub(crate) fn vectors(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../vectors")
        .join(name)
}

/// Text of a captured file.
///
/// # Panics
/// If it does not exist.
#[must_use]
pub(crate) fn text(name: &str) -> String {
    let path = vectors(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Decodes hexadecimal text; other characters are skipped.
#[must_use]
pub(crate) fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text
        .chars()
        .filter_map(|digit| digit.to_digit(16))
        .filter_map(|digit| u8::try_from(digit).ok())
        .collect();
    let (pairs, _) = digits.as_chunks();
    pairs.iter().map(|[high, low]| high << 4 | low).collect()
}

/// Messages of the ring protocol.
#[must_use]
pub(crate) fn ring_messages() -> Vec<Vec<u8>> {
    text("totem/srp-packets.txt")
        .lines()
        .filter_map(|line| line.rsplit_once('|'))
        .map(|(_, hex)| unhex(hex))
        .collect()
}

/// Single decrypted datagrams of the ring protocol and the transport.
///
/// # Panics
/// If the file is invalid.
#[must_use]
pub(crate) fn datagrams() -> Vec<Vec<u8>> {
    let all: Vec<serde_json::Value> =
        serde_json::from_str(&text("totem/packets.json")).expect("a list of datagrams");
    all.iter()
        .filter_map(|entry| entry["wire"].as_str())
        .map(unhex)
        .collect()
}

/// Versions of `corosync.conf`.
///
/// # Panics
/// If the file is invalid.
#[must_use]
pub fn configurations() -> Vec<Vec<u8>> {
    let all: Vec<serde_json::Value> =
        serde_json::from_str(&text("totem/conf-cases.json")).expect("a list of cases");
    all.iter()
        .filter_map(|entry| entry["config"].as_str())
        .map(|text| text.as_bytes().to_vec())
        .collect()
}

/// Messages of local clients and their answers, selected by the first character of the captured
/// line: `>` and `*` for requests, `<` for responses, `!` for events. The first byte is the index
/// of the service in `SERVICES`.
#[must_use]
pub(crate) fn local_messages(kinds: &[&str]) -> Vec<Vec<u8>> {
    let mut messages = Vec::new();
    for (number, service) in (0..).zip(SERVICES) {
        for name in files("ipc", ".hex") {
            let name = name.display().to_string();
            if !name.contains(&format!("/cs-{service}")) {
                continue;
            }
            let frames = local_frames(Path::new(&name), kinds).into_iter();
            messages.extend(frames.map(|frame| [vec![number], frame].concat()));
        }
    }
    messages
}

/// The frames of these kinds in a capture of a local service.
pub(super) fn local_frames(path: &Path, kinds: &[&str]) -> Vec<Vec<u8>> {
    let text = fs::read_to_string(path).unwrap_or_default();
    let frames = text.lines().filter_map(|line| line.split_once(' '));
    let frames = frames.filter(|(kind, _)| kinds.contains(kind));
    frames.map(|(_, frame)| frame_bytes(frame)).collect()
}

/// Local services, as named in the files.
pub(crate) const SERVICES: [&str; 5] = ["cfg", "cmap", "cpg", "quorum", "votequorum"];

/// Decodes a frame, a length and tokens: `HH...`, `NxHH` or `Nx..`.
fn frame_bytes(frame: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for token in frame.split_ascii_whitespace().skip(1) {
        let (count, hex) = token
            .split_once('x')
            .map_or((1, token), |(count, hex)| (count.parse().unwrap_or(0), hex));
        let unit = if hex == ".." { vec![0] } else { unhex(hex) };
        bytes.extend(unit.repeat(count));
    }
    bytes
}

/// Messages between members of a pmxcfs cluster, and their states.
#[must_use]
pub(crate) fn replication_messages() -> Vec<Vec<u8>> {
    files("replication", ".hex")
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok())
        .map(|text| unhex(&text))
        .collect()
}

/// States that are stored in separate files.
#[must_use]
pub(crate) fn replication_states() -> Vec<Vec<u8>> {
    files("replication", ".bin")
        .iter()
        .filter_map(|path| fs::read(path).ok())
        .collect()
}

/// Files in a directory with this suffix, sorted.
fn files(folder: &str, ending: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(vectors(folder)).into_iter().flatten();
    let mut paths: Vec<_> = entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.to_string_lossy().ends_with(ending))
        .collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_cover_all_kinds() {
        assert!(ring_messages().len() > 5);
        assert!(datagrams().len() > 20);
        assert!(configurations().len() > 100);
        assert!(local_messages(&[">", "*"]).len() > 50);
        assert!(replication_messages().len() > 30);
        assert!(!replication_states().is_empty());
        assert_eq!(frame_bytes("5 0aFf 3x.."), [10, 255, 0, 0, 0]);
    }
}
