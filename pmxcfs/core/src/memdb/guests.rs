//! The guest list: which VMID is on which node, derived from the paths in the tree.

use std::sync::Arc;

use imbl::OrdMap;

use super::path::split;

/// Type of a guest, determined by the directory of its configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GuestKind {
    /// `qemu-server`
    Qemu,
    /// `openvz`
    Openvz,
    /// `lxc`
    Lxc,
}

impl GuestKind {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Qemu, Self::Openvz, Self::Lxc];

    /// Directory name in `nodes/NODE/`.
    #[must_use]
    pub fn folder(self) -> &'static str {
        match self {
            Self::Qemu => "qemu-server",
            Self::Openvz => "openvz",
            Self::Lxc => "lxc",
        }
    }

    /// Name in `.vmlist`.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Qemu => "qemu",
            Self::Openvz => "openvz",
            Self::Lxc => "lxc",
        }
    }
}

/// The path of a guest configuration: `nodes/NODE/KIND/ID.conf`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestPath {
    /// VMID, 1 to 4294967295.
    pub id: u32,
    /// Node name in the path; not necessarily a member of the cluster.
    pub node: Arc<str>,
    /// Type, from the directory.
    pub kind: GuestKind,
}

impl GuestPath {
    /// Parses `path`, if it is that of a guest.
    #[must_use]
    pub fn parse(path: &[u8]) -> Option<Self> {
        let (dir, base) = split(path);
        let id = parse_config_name(base)?;
        let rest = dir.strip_prefix(b"nodes/")?;
        let slash = rest.iter().position(|&byte| byte == b'/')?;
        let (node, folder) = (&rest[..slash], &rest[slash + 1..]);
        let kind = GuestKind::ALL
            .into_iter()
            .find(|kind| kind.folder().as_bytes() == folder)?;
        if !is_valid_node_name(node) {
            return None;
        }
        let node = std::str::from_utf8(node).ok()?;
        Some(Self {
            id,
            node: node.into(),
            kind,
        })
    }

    /// Whether `path` is a guest directory: `nodes/NODE/{qemu-server,openvz,lxc}`.
    #[must_use]
    pub(crate) fn is_folder(path: &[u8]) -> bool {
        let (dir, base) = split(path);
        let is_kind = GuestKind::ALL
            .iter()
            .any(|kind| kind.folder().as_bytes() == base);
        is_kind && dir.strip_prefix(b"nodes/").is_some_and(is_valid_node_name)
    }
}

/// Whether a name consists of letters, digits and inner hyphens, at least one character.
#[must_use]
pub fn is_valid_node_name(name: &[u8]) -> bool {
    let ends_ok = name.first() != Some(&b'-') && name.last() != Some(&b'-');
    !name.is_empty()
        && ends_ok
        && name
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-')
}

/// VMID in a file name `ID.conf`; it starts with 1-9 and fits in 32 bits.
pub(crate) fn parse_config_name(name: &[u8]) -> Option<u32> {
    let digits = name.strip_suffix(b".conf")?;
    let first_ok = matches!(digits.first(), Some(b'1'..=b'9'));
    if !first_ok || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// A guest in the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guest {
    /// Node that holds its configuration.
    pub node: Arc<str>,
    /// Kind of guest.
    pub kind: GuestKind,
    /// Counter of this process; changes with each registration.
    pub version: u32,
}

/// All guests, with the counters that clients watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guests {
    by_id: OrdMap<u32, Guest>,
    version: u32,
    last_guest_version: u32,
}

impl Guests {
    /// Version of the list, as in `.vmlist` and `.version`.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Looks up a guest.
    #[must_use]
    pub fn get(&self, id: u32) -> Option<&Guest> {
        self.by_id.get(&id)
    }

    /// Guests by ascending VMID.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &Guest)> {
        self.by_id.iter().map(|(id, guest)| (*id, guest))
    }

    /// Whether the VMID is in use on another node or by another type of guest.
    #[must_use]
    pub(crate) fn conflicts(&self, path: &GuestPath) -> bool {
        self.get(path.id)
            .is_some_and(|guest| guest.kind != path.kind || guest.node != path.node)
    }

    /// Adds the guest of a path to the list.
    pub fn register(&mut self, path: &GuestPath) {
        self.version = self.version.wrapping_add(1);
        self.list(path);
    }

    /// Removes a guest from the list; increments the version even if it was not listed.
    pub(crate) fn remove(&mut self, id: u32) {
        self.version = self.version.wrapping_add(1);
        self.by_id.remove(&id);
    }

    /// Adds a guest without incrementing the version, while a list is being rebuilt. False for a
    /// duplicate.
    pub(crate) fn list(&mut self, path: &GuestPath) -> bool {
        self.last_guest_version = self.last_guest_version.wrapping_add(1);
        let guest = Guest {
            node: path.node.clone(),
            kind: path.kind,
            version: self.last_guest_version,
        };
        self.by_id.insert(path.id, guest).is_none()
    }

    /// Starts rebuilding the list, continuing the counters of `self`.
    pub(crate) fn rebuild(&self, count: bool) -> Self {
        Self {
            by_id: OrdMap::new(),
            version: if count {
                self.version.wrapping_add(1)
            } else {
                self.version
            },
            last_guest_version: self.last_guest_version,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guest_paths_must_match_exactly() {
        let guest = GuestPath::parse(b"nodes/n1/qemu-server/100.conf").unwrap();
        assert_eq!(
            (guest.id, &*guest.node, guest.kind),
            (100, "n1", GuestKind::Qemu)
        );
        assert!(GuestPath::parse(b"nodes/a-b/lxc/4294967295.conf").is_some());
        for other in [
            "nodes/n1/qemu-server/0100.conf",
            "nodes/n1/qemu-server/0.conf",
            "nodes/n1/qemu-server/+1.conf",
            "nodes/n1/qemu-server/4294967296.conf",
            "nodes/n1/qemu-server/1.CONF",
            "nodes/n1/qemu-server/1.conf.tmp",
            "nodes/n1/qemu-server/1.5.conf",
            "nodes/n1/qemu-server/x/1.conf",
            "nodes/-n/qemu-server/1.conf",
            "nodes/n-/qemu-server/1.conf",
            "nodes/n.1/qemu-server/1.conf",
            "nodes/n_1/qemu-server/1.conf",
            "nodes//qemu-server/1.conf",
            "nodes/n1/kvm/1.conf",
            "/nodes/n1/lxc/1.conf",
        ] {
            assert_eq!(GuestPath::parse(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn guest_directories_are_recognized() {
        assert!(GuestPath::is_folder(b"nodes/n1/lxc"));
        assert!(!GuestPath::is_folder(b"nodes/n1/priv"));
        assert!(!GuestPath::is_folder(b"nodes/n.1/lxc"));
    }
}
