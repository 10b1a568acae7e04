//! The stored form of a revision: a tar archive, without times or the numbers of users.
//!
//! It begins with a global pax header, whose comment is `pmxcfs revision 1 SALT`. The hash of the archive is in the
//! pointer, which more users than root may read. Without the salt, it would let them test guesses of a private file.

use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    io::{self, Read as _},
    os::unix::ffi::OsStrExt as _,
    path::{Component, Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use tar::{Archive, Builder, EntryType, Header};

use super::{Kind, Revision, RevisionEntry, Salt};
use crate::files::{SIZE_MAX, walk::is_ignored};

/// Each member takes one for its header, and whole ones for its bytes.
pub(super) const BLOCK: usize = 512;
const FORMAT: &str = "comment=pmxcfs revision 1 ";

pub(super) fn too_large() -> String {
    format!(
        "the directory is larger than {} MiB, with up to 1 KiB more for each file; leave large files out",
        SIZE_MAX >> 20
    )
}

/// The same files and salt give the same bytes.
pub(super) fn pack(revision: &Revision, salt: Salt) -> Result<Vec<u8>> {
    let mut archive = Builder::new(Vec::new());
    // The length of a record includes its own two digits.
    let record = format!(" {FORMAT}{salt:032x}\n");
    let record = format!("{}{record}", record.len() + 2);
    let mut first = header(Header::new_ustar(), EntryType::XGlobalHeader, 0o600);
    first.set_size(record.len() as u64);
    archive.append_data(&mut first, "pax_global_header", record.as_bytes())?;
    for (path, member) in &revision.0 {
        append(&mut archive, path, member)
            .with_context(|| format!("cannot store '{}'", path.display()))?;
    }
    let bytes = archive.into_inner()?;
    ensure!(bytes.len() <= SIZE_MAX, too_large());
    Ok(bytes)
}

fn header(mut header: Header, kind: EntryType, mode: u32) -> Header {
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header
}

fn append(archive: &mut Builder<Vec<u8>>, path: &Path, member: &RevisionEntry) -> io::Result<()> {
    let kind = match member.kind {
        Kind::Directory => EntryType::Directory,
        Kind::File => EntryType::Regular,
        Kind::Link => EntryType::Symlink,
    };
    let mut header = header(Header::new_gnu(), kind, member.mode);
    header.set_username(&member.user)?;
    header.set_groupname(&member.group)?;
    let (path, data) = (Path::new(".").join(path), &member.data[..]);
    match member.kind {
        // `append_link` would tidy a target that fits into the header.
        Kind::Link if header.set_link_name_literal(data).is_ok() => {
            archive.append_data(&mut header, path, io::empty())
        }
        Kind::Link => archive.append_link(&mut header, path, OsStr::from_bytes(data)),
        Kind::Directory | Kind::File => {
            header.set_size(data.len() as u64);
            archive.append_data(&mut header, path, data)
        }
    }
}

pub(super) fn unpack(bytes: &[u8]) -> Result<(Revision, Salt)> {
    let mut archive = Archive::new(bytes);
    let mut entries = archive.entries()?;
    let mut first = String::new();
    entries
        .next()
        .context("it is empty")??
        .read_to_string(&mut first)?;
    let salt = first.trim_end().split_once(FORMAT);
    let salt = salt.and_then(|(_, salt)| Salt::from_str_radix(salt, 16).ok());
    let salt = salt.context("this release does not know its format")?;

    // Looking each path up in the revision would take longer than all else.
    let (mut members, mut kinds) = (Vec::new(), Kinds::new());
    for entry in entries {
        let mut entry = entry?;
        let path = place(&kinds, &entry.path()?)?;
        let (kind, mut data) = match (entry.header().entry_type(), entry.link_name_bytes()) {
            (EntryType::Directory, _) => (Kind::Directory, Vec::new()),
            (EntryType::Regular, _) => (Kind::File, Vec::new()),
            (EntryType::Symlink, Some(target)) => (Kind::Link, target.into_owned()),
            _ => bail!("'{}' is no file, directory or link", path.display()),
        };
        if kind == Kind::File {
            data.reserve_exact(bytes.len().min(entry.size().try_into()?));
            entry.read_to_end(&mut data)?;
        }
        let header = entry.header();
        let member = RevisionEntry {
            kind,
            mode: header.mode()?,
            user: header.username()?.unwrap_or_default().to_owned(),
            group: header.groupname()?.unwrap_or_default().to_owned(),
            data,
        };
        kinds.insert(path.clone().into(), kind);
        members.push((path, member));
    }
    ensure!(is_directory(&kinds, "".as_ref()), "it has no directory");
    Ok((Revision(members.into_iter().collect()), salt))
}

/// Those of the members so far, by path.
type Kinds = HashMap<OsString, Kind>;

/// The path of the next member. Fails unless that is new, and in a directory of the earlier ones.
fn place(earlier: &Kinds, stored: &Path) -> Result<PathBuf> {
    let path = PathBuf::from_iter(
        stored
            .components()
            .filter(|step| *step != Component::CurDir),
    );
    let is_name = |step| matches!(step, Component::Normal(name) if !is_ignored(name.as_bytes()));
    ensure!(
        path.components().all(is_name)
            && path
                .parent()
                .is_none_or(|parent| is_directory(earlier, parent))
            && !earlier.contains_key(path.as_os_str()),
        "'{}' has no place in a copy",
        stored.display()
    );
    Ok(path)
}

fn is_directory(kinds: &Kinds, path: &Path) -> bool {
    kinds.get(path.as_os_str()) == Some(&Kind::Directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(members: &[(&[u8], Kind, &[u8])]) -> Revision {
        let member = |(path, kind, data): &(&[u8], Kind, &[u8])| {
            let member = RevisionEntry {
                kind: *kind,
                mode: 0o640,
                user: "bind".to_owned(),
                group: "www-data".to_owned(),
                data: data.to_vec(),
            };
            (OsStr::from_bytes(path).into(), member)
        };
        Revision(members.iter().map(member).collect())
    }

    #[test]
    fn odd_names_and_targets_come_back_as_they_are() {
        let long = "ä".repeat(120);
        let (below, target) = (format!("{long}/{long}"), format!("/../{long}//x/"));
        let packed = revision(&[
            (b"", Kind::Directory, b""),
            (b"\xff \n", Kind::File, b"\0"),
            (b"empty", Kind::File, b""),
            (b"pax_global_header", Kind::File, b"text"),
            (b"untidy", Kind::Link, b".//a/./b/"),
            (long.as_bytes(), Kind::Directory, b""),
            (below.as_bytes(), Kind::Link, target.as_bytes()),
        ]);
        assert_eq!(unpack(&pack(&packed, 7).unwrap()).unwrap(), (packed, 7));
    }

    #[test]
    fn no_name_leaves_the_copy_or_leads_through_a_link() {
        let start = revision(&[(b"", Kind::Directory, b""), (b"link", Kind::Link, b"/etc")]);
        for name in [
            "../up",
            "/absolute",
            "link/below",
            "missing/file",
            "link",
            ".#revision",
        ] {
            let mut bytes = pack(&start, 0).unwrap();
            bytes.truncate(bytes.len() - 2 * BLOCK);
            // The library would refuse to write some of these names.
            let mut last = header(Header::new_gnu(), EntryType::Regular, 0o644);
            last.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            last.set_cksum();
            bytes.extend(last.as_bytes());
            let error = unpack(&bytes).unwrap_err().to_string();
            assert_eq!(error, format!("'{name}' has no place in a copy"));
        }
    }
}
