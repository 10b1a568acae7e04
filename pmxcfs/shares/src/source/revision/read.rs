//! Reads a directory into a revision.
//!
//! Invariant: each user can read just the same in a copy as in the directory, once the rules are applied, and its owner
//! has become root. Where a copy cannot do that, reading fails.

use std::{fs::File, io::Read as _, os::unix::ffi::OsStringExt as _, path::Path};

use anyhow::{Context as _, Result, bail, ensure};
use nix::unistd::{Group, User};
use rustix::fs::{FileType, Stat};

use super::{
    Kind, Revision, RevisionEntry,
    archive::{BLOCK, too_large},
    owners::{Owners, ROOT},
};
use crate::files::{
    SIZE_MAX,
    access::{Access, SHARED_WRITE, acl_of, is_own},
    directory::{Directory, kind_of},
    rules::{RULES_FILE, Rules},
    walk::{Scope, if_present, walk},
};

/// The tags of the entries in an ACL that the mode does not show.
const ACL_USER: u16 = 2;
const ACL_OWNING_GROUP: u16 = 4;
const ACL_GROUP: u16 = 8;

fn open(path: &Path) -> Result<(Directory, Stat)> {
    let top = Directory::open(path).with_context(|| format!("cannot read '{}'", path.display()))?;
    let found = top.stat("".as_ref())?;
    ensure!(
        kind_of(&found) == FileType::Directory,
        "'{}' is not a directory",
        path.display()
    );
    Ok((top, found))
}

/// The rules for a deploy of this directory.
pub(crate) fn read_rules(directory: &Path) -> Result<Rules> {
    let ((top, _), path) = (open(directory)?, Path::new(RULES_FILE));
    let shown = top.shown(path);
    let Some(found) = if_present(top.stat(path), &shown)? else {
        return Rules::parse(b"");
    };
    let size = usize::try_from(found.st_size)?;
    ensure!(
        kind_of(&found) == FileType::RegularFile,
        "'{}' must be a regular file",
        shown.display()
    );
    ensure!(size <= SIZE_MAX, too_large());
    Rules::parse(
        &top.read(path, size)
            .with_context(|| format!("cannot read '{}'", shown.display()))?,
    )
}

pub(crate) fn read(path: &Path, rules: &Rules) -> Result<Revision> {
    let (top, found) = open(path)?;
    let own_group = || Some(User::from_uid(found.st_uid.into()).ok()??.gid.as_raw());
    let mut reader = Reader {
        top: &top,
        rules,
        owners: Owners::default(),
        // The user of a build may have no name.
        author: (!is_own(found.st_uid))
            .then(|| (found.st_uid, own_group().unwrap_or(found.st_gid))),
        size: 0,
    };
    let mut members = Vec::new();
    walk(&top, Scope::Source(rules), |path, found| {
        let member = reader.member(path, found);
        let member = member.with_context(|| format!("cannot take '{}'", top.shown(path).display()));
        members.push((path.to_owned(), member?));
        Ok(())
    })?;
    let mut revision = Revision(members.into_iter().collect());
    // The nodes must get the very rules that were applied here.
    if let Some(text) = rules.text().filter(|text| !text.is_empty()) {
        let file = revision
            .0
            .entry(RULES_FILE.into())
            .or_insert_with(|| of_root(Kind::File, 0o644));
        file.data = text.into();
    }
    Ok(revision)
}

fn of_root(kind: Kind, mode: u32) -> RevisionEntry {
    RevisionEntry {
        kind,
        mode,
        user: ROOT.to_owned(),
        group: ROOT.to_owned(),
        data: Vec::new(),
    }
}

struct Reader<'a> {
    top: &'a Directory,
    rules: &'a Rules,
    owners: Owners,
    /// The owner of the top directory and that user's own group, which become root. They say nothing about the service.
    author: Option<(u32, u32)>,
    /// That of the archive so far, or a little less.
    size: usize,
}

impl Reader<'_> {
    fn member(&mut self, path: &Path, found: &Stat) -> Result<RevisionEntry> {
        self.count(BLOCK)?;
        let access = Access::of(found);
        let kind = match kind_of(found) {
            FileType::Directory => Kind::Directory,
            FileType::RegularFile => Kind::File,
            FileType::Symlink => {
                let data = self.top.read_link(path)?.into_os_string().into_vec();
                // The mode means nothing, but with another one, the link would differ from that in a stored revision.
                return Ok(RevisionEntry {
                    data,
                    ..of_root(Kind::Link, access.mode & !SHARED_WRITE)
                });
            }
            _ => bail!(
                "it is a device, a socket or a pipe; exclude it, or move it out of the directory"
            ),
        };
        let (file, is_directory) = (self.top.file(path)?, kind == Kind::Directory);
        let grant = self.rules.grant(path, is_directory);
        let mode = match grant {
            Some(grant) => grant.mode(is_directory),
            None => self.mode_without_acl(&file, access, is_directory)?,
        };
        let mut member = of_root(kind, mode & !SHARED_WRITE);
        (member.user, member.group) = match grant.and_then(|grant| grant.owner.clone()) {
            Some(names) => names,
            None => self.names(access)?,
        };
        if is_directory {
            check_open_to_owner(&member)?;
            ROOT.clone_into(&mut member.user);
        } else {
            let size = usize::try_from(found.st_size)?;
            self.count(size)?;
            member.data.reserve_exact(size + 1);
            file.take(SIZE_MAX as u64 + 1)
                .read_to_end(&mut member.data)?;
        }
        Ok(member)
    }

    fn becomes_root(&self, user: u32) -> bool {
        is_own(user) || self.author.is_some_and(|(author, _)| author == user)
    }

    fn names(&mut self, access: Access) -> Result<(String, String)> {
        let user = match self.becomes_root(access.user) {
            true => ROOT.to_owned(),
            false => self.owners.user_name(access.user)?,
        };
        let group = match self.author {
            Some((_, own)) if own == access.group => ROOT.to_owned(),
            _ => self.owners.group_name(access.group)?,
        };
        Ok((user, group))
    }

    /// The mode that admits the same readers as the file's ACL. Fails if there is none.
    fn mode_without_acl(&self, file: &File, access: Access, is_directory: bool) -> Result<u32> {
        // With an ACL, the group's bits are its mask. The kernel ignores an ACL whose mask is empty.
        let mask = access.mode >> 3 & 7;
        let Some(acl) = acl_of(file)?.filter(|_| mask != 0) else {
            return Ok(access.mode);
        };
        let entries = acl.get(4..).unwrap_or_default().as_chunks::<8>().0.iter();
        let entries = entries.map(|&[tag, high, bits, _, id @ ..]| {
            (
                u16::from_le_bytes([tag, high]),
                u32::from(bits) & mask,
                u32::from_le_bytes(id),
            )
        });
        let group = entries.clone().find(|(tag, ..)| *tag == ACL_OWNING_GROUP);
        let (group, reading) = (
            group.map_or(0, |(_, bits, _)| bits),
            if is_directory { 5 } else { 4 },
        );
        for (tag, bits, id) in entries {
            let is_named =
                tag == ACL_GROUP || tag == ACL_USER && id != access.user && !self.becomes_root(id);
            ensure!(
                !is_named
                    || [group, access.mode]
                        .iter()
                        .all(|without| without & reading == bits & reading),
                "its ACL says who can read it, and a copy has no ACLs; give it a mode and a group in {RULES_FILE}, or \
                 remove the ACL with 'setfacl -b'"
            );
        }
        Ok(access.mode & !0o070 | group << 3)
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

/// In a copy, each directory belongs to root. Fails if that changes what its owner can read.
fn check_open_to_owner(directory: &RevisionEntry) -> Result<()> {
    let RevisionEntry {
        user, group, mode, ..
    } = directory;
    let [of_owner, of_group, of_others] = [6, 3, 0].map(|shift| mode >> shift & 5);
    let is_own_group =
        || Some(User::from_name(user).ok()??.gid == Group::from_name(group).ok()??.gid);
    ensure!(
        user == ROOT
            || of_group == of_owner && (of_others == of_owner || is_own_group() == Some(true)),
        "its owner {user} could not read it as before, since the directories of a copy belong to root; give it a group \
         of that user and a mode such as 0750, or exclude it"
    );
    Ok(())
}
