//! Recognizes temporary and backup copies of a file by their names.

use pmxcfs_core::{
    layout::CONFLICTS,
    memdb::{GuestPath, inside, join, split},
    merge::{
        paths::is_temporary,
        record::{DATA_SUFFIX, is_part},
    },
};

/// Whether `path` is `wanted`, below it, or the same guest on another node.
pub fn is_covered(path: &[u8], wanted: &[u8]) -> bool {
    let guest = |path| GuestPath::parse(path).map(|guest| (guest.id, guest.kind));
    inside(path, wanted).is_some() || guest(wanted).is_some_and(|same| guest(path) == Some(same))
}

/// The file of which `path` is a working copy. Only names that nothing but editors and Proxmox VE use are recognized.
pub fn original(path: &[u8]) -> Option<Vec<u8>> {
    let (dir, name) = split(path);
    let dot = name.iter().rposition(|byte| *byte == b'.');
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    let original = match (name, extension) {
        // The swap and undo files of Vim; nano names its lock file alike.
        ([b'.', ..], [b'.', b's', b'w', b'a'..=b'z'] | b".un~") => stem.get(1..)?,
        // The backup of Vim, Emacs and nano, and the auto-save file of Emacs.
        ([original @ .., b'~'] | [b'#', original @ .., b'#'], _) => original,
        // What nano saves when it is killed.
        (_, b".save") => stem,
        _ if is_temporary(name) => stem.strip_suffix(b".tmp")?,
        _ => return None,
    };
    (!original.is_empty()).then(|| join(dir, original))
}

/// Whether a name looks like one that a program picks for a file that it is about to rename. A user may
/// have picked it as well, so this alone does not make the file a copy.
pub(super) fn is_scratch(path: &[u8]) -> bool {
    let name = split(path).1;
    let before_random = |count: usize| {
        let (start, random) = name.split_at_checked(name.len().checked_sub(count)?)?;
        let is_random = random.iter().all(u8::is_ascii_alphanumeric);
        is_random.then_some(start)
    };
    // sed -i, perl -i, GNOME's editors and rsync; then mktemp.
    matches!(
        before_random(6),
        Some(b"sed" | b"XX" | b".goutputstream-" | [b'.', .., b'.'])
    ) || before_random(10) == Some(b"tmp.")
        || is_temporary(name)
}

/// The paths of the two files of the conflict to which `path` belongs: its description and its content.
pub(super) fn conflict_files(path: &[u8]) -> Option<[Vec<u8>; 2]> {
    let id = conflict_id(path)?;
    let description = join(CONFLICTS.as_bytes(), id);
    let data = [&description[..], DATA_SUFFIX.as_bytes()].concat();
    Some([description, data])
}

pub(super) fn conflict_id(path: &[u8]) -> Option<&[u8]> {
    let name = split(path).1;
    is_part(path).then(|| name.strip_suffix(DATA_SUFFIX.as_bytes()).unwrap_or(name))
}
