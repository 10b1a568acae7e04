//! Reads a directory into a revision.

use std::{
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::fs::{FileType, Stat};

use super::{
    Kind, Member, Revision,
    archive::{BLOCK, too_large},
    owners::{Owners, ROOT},
};
use crate::files::{
    SIZE_MAX,
    access::{Access, is_own},
    directory::{Directory, kind_of},
    walk::walk,
};

/// What a directory had.
pub(crate) struct Found {
    pub(crate) revision: Revision,
    /// The files whose modes or owners no copy can have.
    pub(crate) sealed: Vec<PathBuf>,
}

/// Owners and groups count only if the directory belongs to root. Those of a user's checkout say nothing about the
/// service.
pub(crate) fn read(path: &Path) -> Result<Found> {
    let top = Directory::open(path).with_context(|| format!("cannot read '{}'", path.display()))?;
    let found = top.stat("".as_ref())?;
    ensure!(
        kind_of(&found) == FileType::Directory,
        "'{}' is not a directory",
        path.display()
    );
    let mut reader = Reader {
        top: &top,
        owners: is_own(found.st_uid).then(Owners::default),
        size: 0,
        sealed: Vec::new(),
    };
    let mut revision = Revision::default();
    walk(&top, |path, found| {
        let member = reader.member(path, found);
        let member = member.with_context(|| format!("cannot take '{}'", top.shown(path).display()));
        revision.0.insert(path.to_owned(), member?);
        Ok(())
    })?;
    reader.sealed.sort();
    let sealed = reader.sealed;
    Ok(Found { revision, sealed })
}

struct Reader<'a> {
    top: &'a Directory,
    /// Missing if everything is to be root's.
    owners: Option<Owners>,
    /// That of the archive so far, or a little less.
    size: usize,
    sealed: Vec<PathBuf>,
}

impl Reader<'_> {
    fn member(&mut self, path: &Path, found: &Stat) -> Result<Member> {
        let (kind, data) = match kind_of(found) {
            FileType::Directory => (Kind::Directory, Vec::new()),
            FileType::Symlink => (
                Kind::Link,
                self.top.read_link(path)?.into_os_string().into_vec(),
            ),
            FileType::RegularFile => {
                let size = usize::try_from(found.st_size)?;
                self.count(size)?;
                (Kind::File, self.top.read(path, size)?)
            }
            _ => bail!("it is a device, a socket or a pipe; move it out of the directory"),
        };
        self.count(BLOCK)?;
        let access = Access::of(found).sealed(kind == Kind::Directory);
        let mut member = Member {
            kind,
            mode: access.mode,
            user: ROOT.to_owned(),
            group: ROOT.to_owned(),
            data,
        };
        if kind == Kind::Link {
            return Ok(member);
        }
        let mut is_sealed = access.mode != found.st_mode & 0o7777;
        if let Some(owners) = &mut self.owners {
            member.user = owners.user_name(access.user)?;
            member.group = owners.group_name(access.group)?;
            is_sealed |= access.user != found.st_uid;
        }
        self.sealed.extend(is_sealed.then(|| path.to_owned()));
        Ok(member)
    }

    /// Stops before a huge directory fills the memory.
    fn count(&mut self, bytes: usize) -> Result<()> {
        self.size = self
            .size
            .saturating_add(bytes.div_ceil(BLOCK).saturating_mul(BLOCK));
        ensure!(self.size <= SIZE_MAX, too_large());
        Ok(())
    }
}
