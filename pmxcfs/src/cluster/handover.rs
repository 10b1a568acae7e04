//! The file that tells a daemon with which nodes its predecessor was writable, if that one kept no record of it.
//!
//! Whoever replaces the C daemon copies `.members` there just before the restart. Without that, the survivor of two nodes
//! could not know that it has worked last, and would wait for the other.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use pmxcfs_client::clock;
use serde::Deserialize;

/// Name of the file in the runtime directory.
const HANDOVER_FILE: &str = "last-members";
/// An older copy was not made for this start. The C daemon may have lost quorum since.
const AGE_MAX: Duration = Duration::from_secs(120);

#[derive(Deserialize)]
struct Members {
    nodename: String,
    cluster: Cluster,
    nodelist: BTreeMap<String, Node>,
}

#[derive(Deserialize)]
struct Cluster {
    quorate: u8,
}

#[derive(Deserialize)]
struct Node {
    id: u32,
    online: u8,
}

/// Removes the file. Returns the other nodes that were online, if this one had quorum.
pub(crate) fn take_handover(runtime_dir: &Path) -> Option<Vec<u32>> {
    let path = runtime_dir.join(HANDOVER_FILE);
    let modified = fs::metadata(&path).and_then(|it| it.modified()).ok()?;
    let text = fs::read(&path).unwrap_or_default();
    let warn = |error: &_| tracing::warn!("cannot remove '{}': {error}", path.display());
    fs::remove_file(&path).inspect_err(warn).ok()?;
    let copied = modified.duration_since(std::time::UNIX_EPOCH).ok()?;
    let is_recent = clock::unix_seconds().abs_diff(copied.as_secs()) <= AGE_MAX.as_secs();
    companions(&text).filter(|_| is_recent)
}

fn companions(text: &[u8]) -> Option<Vec<u32>> {
    let mut members: Members = serde_json::from_slice(text).ok()?;
    let own = members.nodelist.remove(&members.nodename)?;
    let online = members.nodelist.values().filter(|node| node.online == 1);
    let mut others = Vec::from_iter(online.map(|node| node.id));
    others.sort_unstable();
    // A daemon that is not in its group sees no node as online.
    (members.cluster.quorate == 1 && own.online == 1).then_some(others)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(quorate: u8, online: [u8; 3]) -> String {
        let [first, second, third] = online;
        format!(
            r#"{{"nodename": "n1", "version": 7, "cluster": {{"name": "c", "quorate": {quorate}}}, "nodelist": {{
            "n1": {{"id": 1, "online": {first}}}, "n2": {{"id": 2, "online": {second}}},
            "n3": {{"id": 3, "online": {third}}}}}}}"#
        )
    }

    #[test]
    fn only_a_member_with_quorum_hands_over() {
        let of = |text: &str| companions(text.as_bytes());
        assert_eq!(of(&members(1, [1, 0, 0])), Some(vec![]));
        assert_eq!(of(&members(1, [1, 0, 1])), Some(vec![3]));
        assert_eq!(of(&members(0, [1, 0, 0])), None);
        assert_eq!(of(&members(1, [0, 0, 0])), None);
        assert_eq!(of(r#"{"nodename": "n1", "version": 0}"#), None);
        assert_eq!(of(""), None);
    }

    #[test]
    fn copy_counts_once_and_only_while_it_is_recent() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(HANDOVER_FILE);
        for (age, expected) in [(Duration::ZERO, Some(vec![])), (2 * AGE_MAX, None)] {
            fs::write(&path, members(1, [1, 0, 0])).unwrap();
            let file = fs::File::open(&path).unwrap();
            let modified = file.metadata().unwrap().modified().unwrap();
            file.set_modified(modified - age).unwrap();
            assert_eq!(take_handover(dir.path()), expected);
            assert!(!path.exists());
        }
    }
}
