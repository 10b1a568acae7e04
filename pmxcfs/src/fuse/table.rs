//! Reads a mount table of the kernel.

use std::{
    ffi::OsString,
    fs, io,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
};

/// The table of this process.
pub(super) const OWN: &str = "/proc/self/mountinfo";

#[derive(Debug)]
pub(super) struct Mount {
    pub(super) id: u64,
    pub(super) parent: u64,
    /// `major:minor`.
    pub(super) device: String,
    /// What is mounted, as a path in its file system.
    pub(super) root: PathBuf,
    pub(super) at: PathBuf,
}

pub(super) fn read(table: &Path) -> io::Result<Vec<Mount>> {
    let table = fs::read(table)?;
    let mounts = table.split(|byte| *byte == b'\n').filter_map(|line| {
        let mut fields = line.split(|byte| *byte == b' ');
        let mut text = || str::from_utf8(fields.next()?).ok();
        Some(Mount {
            id: text()?.parse().ok()?,
            parent: text()?.parse().ok()?,
            device: text()?.to_owned(),
            root: unescape(fields.next()?),
            at: unescape(fields.next()?),
        })
    });
    Ok(mounts.collect())
}

pub(super) fn path_of(bytes: Vec<u8>) -> PathBuf {
    PathBuf::from(OsString::from_vec(bytes))
}

/// Decodes spaces, tabs, newlines and backslashes, which are written as three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(field.len());
    let mut rest = field;
    while let [first, tail @ ..] = rest {
        let octal = tail.get(..3).filter(|_| *first == b'\\');
        let byte = octal.and_then(|octal| u8::from_str_radix(str::from_utf8(octal).ok()?, 8).ok());
        bytes.push(byte.unwrap_or(*first));
        rest = if byte.is_some() { &tail[3..] } else { tail };
    }
    path_of(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_table_paths_are_unescaped() {
        assert_eq!(unescape(br"/a\040b\134c"), PathBuf::from(r"/a b\c"));
        assert_eq!(unescape(br"/a\04"), PathBuf::from(r"/a\04"));
    }
}
