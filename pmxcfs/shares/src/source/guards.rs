//! Refuses a directory that is not whole, or whose copies would give a secret away. No option overrules that.

use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    path::{Component, Path, PathBuf},
};

use anyhow::{Result, bail, ensure};
use corosync_os::text::ShellCommand;
use pmxcfs_client::files::has_private_key;

use super::{
    checkout::Checkout,
    revision::{Kind, Revision},
};
use crate::files::{
    directory::below,
    rules::{RULES_FILE, Rules},
    walk::is_ignored,
};

const LFS_STUB: &[u8] = b"version https://git-lfs.github.com/spec/v1";
/// LFS takes no longer file for a stub.
const LFS_STUB_MAX: usize = 1024;
const GIT_CRYPT: &[u8] = b"\0GITCRYPT\0";
/// The shortest private keys have 64 characters in PEM.
const KEY_MIN: usize = 60;

/// Judges the files by their contents alone.
pub(crate) fn check_contents(directory: &Path, revision: &Revision) -> Result<()> {
    for (path, member) in revision
        .0
        .iter()
        .filter(|(_, member)| member.kind == Kind::File)
    {
        let (data, shown) = (&member.data, || below(directory, path));
        ensure!(
            !(has_whole_key(data) && revision.is_public(path)),
            "all users could read the private key in '{}'; run {}, or give it the mode 0600 in {RULES_FILE}",
            shown().display(),
            ShellCommand::new("chmod o-r").arg(shown())
        );
        ensure!(
            !(data.starts_with(LFS_STUB) && data.len() < LFS_STUB_MAX),
            "'{}' is only a stub of Git LFS; run 'git lfs pull'",
            shown().display()
        );
        ensure!(
            !data.starts_with(GIT_CRYPT),
            "'{}' is encrypted; run 'git-crypt unlock'",
            shown().display()
        );
        // An export of a repository has this file, but no index.
        if path.file_name().is_some_and(|name| name == ".gitmodules") {
            for submodule in submodules(data).map(|inner| path.with_file_name(inner)) {
                if revision.0.contains_key(&submodule) {
                    check_submodule(directory, revision, &submodule)?;
                }
            }
        }
    }
    Ok(())
}

/// Whether a file has a private key, and not only its frame, as an example in a text does.
fn has_whole_key(content: &[u8]) -> bool {
    let mut lines = content.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let is_base64 = |line: &&[u8]| {
        line.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(byte))
            // A placeholder repeats one letter.
            && line.iter().any(|byte| *byte != line[0])
    };
    while lines.any(has_private_key) {
        let body = lines.clone().take_while(|line| !line.starts_with(b"-----"));
        if body.filter(is_base64).map(<[u8]>::len).sum::<usize>() >= KEY_MIN {
            return true;
        }
    }
    false
}

fn submodules(settings: &[u8]) -> impl Iterator<Item = &OsStr> {
    settings.split(|byte| *byte == b'\n').filter_map(|line| {
        let value = line
            .trim_ascii()
            .strip_prefix(b"path")?
            .trim_ascii()
            .strip_prefix(b"=")?;
        Some(OsStr::from_bytes(value.trim_ascii()))
    })
}

fn check_submodule(directory: &Path, revision: &Revision, path: &Path) -> Result<()> {
    let mut inner = revision.0.range(path.to_owned()..).skip(1);
    let shown = below(directory, path);
    ensure!(
        inner.next().is_some_and(|(next, _)| next.starts_with(path)) || shown.join(".git").exists(),
        "the submodule '{}' is not checked out; run 'git submodule update --init --recursive', or exclude it",
        shown.display()
    );
    Ok(())
}

/// Judges the files by what git knows. `checkout` is that of the subdirectory `top`.
pub(crate) fn check_checkout(
    directory: &Path,
    revision: &Revision,
    rules: &Rules,
    checkout: &Checkout,
    top: &Path,
) -> Result<()> {
    for path in checkout.ignored()?.iter().map(|path| top.join(path)) {
        let is_file = revision
            .0
            .get(&path)
            .is_some_and(|member| member.kind == Kind::File);
        ensure!(
            !is_file || !revision.is_public(&path) || rules.grant(&path, false).is_some(),
            "git ignores '{}', but all users could read it on all nodes; exclude it or give it a mode in {RULES_FILE}",
            below(directory, &path).display()
        );
    }
    for tracked in checkout.tracked()? {
        let path = top.join(&tracked.path);
        if rules.excludes(&path, tracked.is_submodule)
            || path.iter().any(|name| is_ignored(name.as_bytes()))
        {
            continue;
        }
        if tracked.is_skipped && !revision.0.contains_key(&path) {
            bail!(
                "the checkout is sparse, and lacks '{}'; run 'git sparse-checkout disable', or exclude it",
                below(directory, &path).display()
            );
        }
        if tracked.is_submodule {
            check_submodule(directory, revision, &path)?;
            let inner = Some(directory.join(&path)).filter(|inner| inner.join(".git").exists());
            if let Some(checkout) = inner.and_then(|inner| Checkout::find(&inner)) {
                check_checkout(directory, revision, rules, &checkout, &path)?;
            }
        }
    }
    Ok(())
}

/// The links that work in `directory`, which has no links in its own path, but will not in a `copy`.
pub(crate) fn doomed_links<'a>(
    directory: &Path,
    revision: &'a Revision,
    copy: &Path,
) -> Vec<&'a Path> {
    let mut doomed = Vec::new();
    for (path, link) in revision
        .0
        .iter()
        .filter(|(_, member)| member.kind == Kind::Link)
    {
        let target = Path::new(OsStr::from_bytes(&link.data));
        let in_copy = without_dots(&copy.join(path).with_file_name(target));
        let is_lost = match in_copy.strip_prefix(copy) {
            Ok(inner) => inner.iter().any(|name| is_ignored(name.as_bytes())),
            // Other nodes do not have the directory.
            Err(_) => in_copy.starts_with(directory) || !in_copy.exists(),
        };
        if is_lost && directory.join(path).exists() {
            doomed.push(&**path);
        }
    }
    doomed
}

fn without_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for step in path.components() {
        match step {
            Component::ParentDir => _ = plain.pop(),
            step => plain.push(step),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_counts_only_with_its_body() {
        let body = "MC4CAQAwBQYDK2VwBCIEIGV4YW1wbGUgb2YgYSBrZXkgdGhhdCBpcyBub25lLi4u";
        let framed = |body: &str| {
            format!("-----BEGIN PRIVATE KEY-----\r\n{body}\r\n-----END PRIVATE KEY-----\r\n")
        };
        for (text, expected) in [
            (framed(body), true),
            (format!("\u{feff}{}", framed(body)), true),
            (
                framed("...") + &framed(&format!("Proc-Type: 4,ENCRYPTED\n\n  {body}")),
                true,
            ),
            (framed("MIIEvQIBADANBg...") + body, false),
            (framed(&"X".repeat(64)), false),
        ] {
            assert_eq!(has_whole_key(text.as_bytes()), expected, "{text}");
        }
    }
}
