//! Modes by path, where no access rule applies. Nothing is stored: the owner is root, the group is www-data, and the
//! mode depends on the path and on whether the tree is writable.

use pmxcfs_core::{layout::CLUSTER_ID, memdb::components};

/// Name suffixes of OpenVZ scripts.
const SCRIPT_SUFFIXES: [&[u8]; 6] = [
    b"mount",
    b"umount",
    b"start",
    b"stop",
    b"premount",
    b"postumount",
];

/// Whether only root may access a path: `priv`, `nodes/X/priv`, and everything in them.
#[must_use]
pub fn is_private(path: &[u8]) -> bool {
    let mut parts = components(path);
    match parts.next() {
        Some(b"priv") => true,
        Some(b"nodes") => parts.nth(1) == Some(b"priv"),
        _ => false,
    }
}

/// Whether a file of that name is executable for its owner: `vps.S` or `ID.S`.
#[must_use]
pub(crate) fn is_script(name: &[u8]) -> bool {
    let Some(dot) = name.iter().position(|&byte| byte == b'.') else {
        return false;
    };
    let (stem, suffix) = (&name[..dot], &name[dot + 1..]);
    let is_id = matches!(stem.first(), Some(b'1'..=b'9')) && stem.iter().all(u8::is_ascii_digit);
    (stem == b"vps" || is_id) && SCRIPT_SUFFIXES.contains(&suffix)
}

/// Mode bits of a directory; the root (an empty path) always keeps all of its bits.
#[must_use]
pub fn dir_mode(path: &[u8], writable: bool) -> u16 {
    let mode = if is_private(path) { 0o700 } else { 0o755 };
    masked(mode, writable || path.is_empty())
}

/// Mode bits of a file.
#[must_use]
pub fn file_mode(path: &[u8], writable: bool) -> u16 {
    let mode = if is_private(path) { 0o600 } else { 0o640 };
    let (_, name) = pmxcfs_core::memdb::split(path);
    let script = if is_script(name) { 0o100 } else { 0 };
    masked(mode | script, writable && path != CLUSTER_ID.as_bytes())
}

/// Mode bits of the links in the root. Clients use them to find out whether the node has quorum.
#[must_use]
pub fn link_mode(writable: bool) -> u16 {
    masked(0o755, writable)
}

/// A mode as the mount shows it: nobody may write while the tree is read-only.
pub fn masked(mode: u16, writable: bool) -> u16 {
    if writable { mode } else { mode & !0o222 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_paths_match_whole_components() {
        for path in ["priv", "priv/x", "nodes/n1/priv", "nodes/n1/priv/a/b"] {
            assert!(is_private(path.as_bytes()), "{path}");
        }
        for path in [
            "private",
            "sub/priv",
            "nodes/n1/privy",
            "nodes/n1/y/priv",
            "nodes/priv",
            "",
        ] {
            assert!(!is_private(path.as_bytes()), "{path}");
        }
    }

    #[test]
    fn scripts_are_recognized_by_name() {
        for name in ["vps.mount", "101.postumount", "1.start"] {
            assert!(is_script(name.as_bytes()), "{name}");
        }
        for name in ["0101.mount", "x.mount", "101.conf", "101.mount.x", ".mount"] {
            assert!(!is_script(name.as_bytes()), "{name}");
        }
    }

    #[test]
    fn modes_without_quorum_are_read_only() {
        let dir = |path: &[u8]| [true, false].map(|quorate| dir_mode(path, quorate));
        assert_eq!(dir(b""), [0o755, 0o755]);
        assert_eq!(dir(b"a"), [0o755, 0o555]);
        assert_eq!(dir(b"priv"), [0o700, 0o500]);
        let file = |path: &[u8]| [true, false].map(|quorate| file_mode(path, quorate));
        assert_eq!(file(b"a"), [0o640, 0o440]);
        assert_eq!(file(b"priv/a"), [0o600, 0o400]);
        assert_eq!(file(b"x/1.stop"), [0o740, 0o540]);
        assert_eq!([link_mode(true), link_mode(false)], [0o755, 0o555]);
    }
}
