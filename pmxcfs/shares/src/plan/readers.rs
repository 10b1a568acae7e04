//! Whether a new mode, owner or group changes who can read a member of a revision.

use std::path::Path;

use pmxcfs_client::access::readers::{self, Permissions, Shift};

use crate::source::revision::{Kind, Revision, RevisionEntry};

/// `old` is what the path was before. The directories above it count as they will be.
pub(super) fn shift(revision: &Revision, path: &Path, old: &RevisionEntry) -> Option<Shift> {
    let new = revision.0.get(path)?;
    if old.kind != new.kind || new.kind == Kind::Link {
        return None;
    }
    let above = path.ancestors().skip(1);
    let above = above.filter_map(|above| revision.0.get(above).map(permissions));
    readers::shift(
        above,
        permissions(old),
        permissions(new),
        new.is_directory(),
    )
}

fn permissions(member: &RevisionEntry) -> Permissions<'_> {
    Permissions {
        mode: member.mode,
        user: &member.user,
        group: &member.group,
    }
}
