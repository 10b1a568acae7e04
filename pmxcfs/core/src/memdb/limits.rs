//! Limits of the tree.

/// The lowest VMID that Proxmox VE gives a guest.
pub const VMID_MIN: u32 = 100;
/// Largest file size in bytes. A write beyond it fails with `EFBIG` on every node.
pub const MAX_FILE_SIZE: u32 = 1 << 20;

/// Maximum total size of all files in bytes. Checked only by the submitting node, `ENOSPC`.
pub const MAX_TOTAL_BYTES: u64 = 128 << 20;

/// Maximum number of entries, including the root. Checked only by the submitting node, `ENOSPC`.
pub const MAX_ENTRIES: u64 = 262_144;
