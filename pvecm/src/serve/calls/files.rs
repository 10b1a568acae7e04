//! Reads, changes, creates, renames and removes files in `/etc/pve`.
//!
//! Invariants: paths lead nowhere else; keys and other secrets are neither returned nor replaced; a
//! file that has changed since it was read is not overwritten; of the cluster's own files, only
//! `corosync.conf` is changed, since it alone is checked.

use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};
use std::time::UNIX_EPOCH;

use corosync_os::text::hex;
use openssl::sha::sha256;
use pmxcfs_client::access::Rules;
use pmxcfs_client::restore_rules::is_own_state;
use pmxcfs_core::layout::CONF;
use pmxcfs_core::memdb::VIRTUAL_NAMES;
use serde_json::{Value, json};

use super::super::answer::ApiError;
use super::super::auth::Caller;
use super::super::params::Params;
use super::deploys::check_no_pointer;
use crate::host::files::{self, PUBLIC};
use crate::host::keys::updatecerts::is_placeholder;
use crate::host::lock::LockGuard;
use crate::host::{Host, clusterconf, pve};

/// Maximum size of a file to return.
pub(super) const SIZE_MAX: usize = 256 * 1024;
/// Maximum length of a path.
pub(super) const PATH_MAX: usize = 1024;

/// A file or directory in `/etc/pve`.
struct Found {
    /// Its path there, without symbolic links.
    inner: PathBuf,
    path: PathBuf,
    metadata: Metadata,
}

pub(crate) fn show(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let path = params.text("path", PATH_MAX).unwrap_or_default();
    params.finish()?;
    let found = locate(host, &path)?;
    if found.metadata.is_dir() {
        return listing(host, &found);
    }
    let content = read(&found)?;
    let digest = digest(&content);
    let text = String::from_utf8(content).map_err(|_| {
        ApiError::new(
            415,
            format!("cannot show '{path}': it is not a text file in UTF-8"),
        )
    })?;
    let is_pointer = check_no_pointer(host, &found.inner).is_err();
    Ok(json!({
        "type": "file",
        "content": text,
        "digest": digest,
        "editable": check_editable(&found.inner).is_ok() && !is_pointer,
        "removable": !is_own(&found.inner) && !is_pointer,
    }))
}

pub(crate) fn change(host: &Host, caller: &Caller, mut params: Params) -> Result<Value, ApiError> {
    let path = params.needed("path", PATH_MAX);
    let content = params.needed("content", usize::MAX);
    let opened = params.needed("digest", 64);
    let is_dry = params.boolean("dry-run");
    params.finish()?;
    pve::need_quorum(&host.paths)?;
    let found = locate(host, &path)?;
    check_editable(&found.inner)?;
    check_no_pointer(host, &found.inner)?;
    let _lock = lock(host, &found.inner)?;
    if digest(&read(&found)?) != opened {
        let text = format!(
            "cannot write '{path}': it has changed since it was opened; open it again and repeat \
             your change"
        );
        return Err(ApiError::new(409, text));
    }
    let content = content.as_bytes();
    if content.len() > SIZE_MAX {
        let text =
            format!("cannot write more than {SIZE_MAX} bytes to '{path}': use a shell on the node");
        return Err(ApiError::new(413, text));
    }
    let is_conf = found.path == host.paths.cluster_conf();
    if is_dry {
        let effects = is_conf.then(|| pmxcfs_admin::preview_conf(&host.paths.pve(""), content));
        let refused = |error| ApiError::new(400, format!("cannot write '{path}': {error:#}"));
        return Ok(json!({"text": effects.transpose().map_err(refused)?.unwrap_or_default()}));
    }
    if is_conf {
        clusterconf::write(host, content)?;
    } else {
        files::replace(&found.path, content, PUBLIC)?;
    }
    tracing::info!("{} has changed '{}'", caller.name(), found.inner.display());
    Ok(json!({"digest": digest(content)}))
}

pub(super) fn create(host: &Host, caller: &Caller, mut params: Params) -> Result<Value, ApiError> {
    let path = params.needed("path", PATH_MAX);
    let kind = params.text("type", 16);
    params.finish()?;
    pve::need_quorum(&host.paths)?;
    let new = place(host, &path)?;
    let created = match kind.as_deref() {
        None | Some("file") => fs::File::create_new(&new).map(drop),
        Some("directory") => fs::create_dir(&new),
        Some(_) => return Err(ApiError::parameter("type", "must be 'file' or 'directory'")),
    };
    created.map_err(|error| refused("create", &path, &error))?;
    tracing::info!("{} has created {path:?}", caller.name());
    Ok(match kind.as_deref() {
        Some("directory") => Value::Null,
        _ => json!({"digest": digest(b"")}),
    })
}

pub(super) fn rename(host: &Host, caller: &Caller, mut params: Params) -> Result<Value, ApiError> {
    let path = params.needed("path", PATH_MAX);
    let to = params.needed("to", PATH_MAX);
    params.finish()?;
    pve::need_quorum(&host.paths)?;
    let (old, new) = (place(host, &path)?, place(host, &to)?);
    let _lock = lock(host, &locate(host, &path)?.inner)?;
    if new.symlink_metadata().is_ok() {
        return Err(refused("create", &to, &ErrorKind::AlreadyExists.into()));
    }
    fs::rename(old, new).map_err(|error| refused("rename", &path, &error))?;
    tracing::info!("{} has renamed {path:?} to {to:?}", caller.name());
    Ok(Value::Null)
}

pub(super) fn remove(host: &Host, caller: &Caller, mut params: Params) -> Result<Value, ApiError> {
    let path = params.needed("path", PATH_MAX);
    params.finish()?;
    pve::need_quorum(&host.paths)?;
    let (old, found) = (place(host, &path)?, locate(host, &path)?);
    let _lock = lock(host, &found.inner)?;
    let removed = match found.metadata.is_dir() {
        true => fs::remove_dir(old),
        false => fs::remove_file(old),
    };
    removed.map_err(|error| refused("delete", &path, &error))?;
    tracing::info!("{} has deleted {path:?}", caller.name());
    Ok(Value::Null)
}

/// Where a name may be created or removed.
fn place(host: &Host, path: &str) -> Result<PathBuf, ApiError> {
    check_path(&pve::access_rules(&host.paths)?, path)?;
    let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
    let dir = locate(host, dir)?;
    let (place, inner) = (dir.path.join(name), dir.inner.join(name));
    let why = if matches!(name, "" | ".") {
        "it does not end in a name"
    } else if inner == Path::new(CONF) {
        "'pvecm create' and 'pvecm leave' create and remove it"
    } else if place.is_symlink() {
        "it is a link"
    } else {
        check_no_pointer(host, &inner)?;
        return check_editable(&inner).map(|()| place);
    };
    Err(ApiError::new(400, format!("cannot change '{path}': {why}")))
}

/// Whether the daemon computes a file, or it is the state of the cluster or of a node.
fn is_own(inner: &Path) -> bool {
    is_virtual(inner) || is_own_state(inner.as_os_str().as_encoded_bytes())
}

fn is_virtual(inner: &Path) -> bool {
    VIRTUAL_NAMES.contains(&inner.as_os_str().as_encoded_bytes())
}

/// Rejects another content for one of the cluster's own files: in `authkey.pub`, it would lock everybody out.
pub(super) fn check_editable(inner: &Path) -> Result<(), ApiError> {
    if is_own(inner) && inner != Path::new(CONF) {
        let name = inner.display();
        let text = format!(
            "cannot change '{name}': the cluster maintains this file; use a shell on the node"
        );
        return Err(ApiError::new(400, text));
    }
    Ok(())
}

/// Like [`check_editable`] for a path from a client. A file that is missing may come back.
pub(super) fn check_replaceable(host: &Host, path: &str) -> Result<(), ApiError> {
    match locate(host, path) {
        Ok(found) if !found.metadata.is_dir() => {
            check_editable(&found.inner).and_then(|()| check_no_pointer(host, &found.inner))
        }
        Err(error) if error.status != 404 => Err(error),
        _ => Ok(()),
    }
}

fn refused(verb: &str, path: &str, error: &std::io::Error) -> ApiError {
    let (status, why) = match error.kind() {
        ErrorKind::AlreadyExists => (409, "the name, or the VMID, is in use".to_owned()),
        ErrorKind::DirectoryNotEmpty => (409, "move or delete what is in it first".to_owned()),
        ErrorKind::NotFound | ErrorKind::NotADirectory => (404, error.to_string()),
        _ => (500, error.to_string()),
    };
    ApiError::new(status, format!("cannot {verb} '{path}': {why}"))
}

/// Takes the lock that Proxmox VE's services take for a file.
pub(super) fn lock(host: &Host, inner: &Path) -> Result<LockGuard, ApiError> {
    Ok(LockGuard::take(&host.paths.locks(), &lock_name(inner))?)
}

/// Rejects a path that leads out of `/etc/pve` or names a secret, whether it exists or not.
pub(super) fn check_path(rules: &Rules, path: &str) -> Result<(), ApiError> {
    let is_plain = |part| matches!(part, Component::Normal(_));
    if path.contains('\0') || !Path::new(path).components().all(is_plain) {
        return Err(outside(path));
    }
    check_public(rules, path, Path::new(path))
}

fn outside(path: &str) -> ApiError {
    ApiError::new(400, format!("'{path}' is not a path in /etc/pve"))
}

fn check_public(rules: &Rules, path: &str, inner: &Path) -> Result<(), ApiError> {
    if is_secret(rules, inner) {
        let text = format!("'{path}' is secret: use a shell on the node");
        return Err(ApiError::new(403, text));
    }
    Ok(())
}

/// The entries of a directory, without the files that the daemon computes. Names that no call can take are counted.
fn listing(host: &Host, directory: &Found) -> Result<Value, ApiError> {
    let rules = pve::access_rules(&host.paths)?;
    let all = files::names(&directory.path)?;
    let names = Vec::from_iter(all.iter().filter_map(|name| name.to_str()));
    let is_plain = host.is_plain();
    let is_hidden = |name: &&str| {
        let inner = directory.inner.join(name);
        name.starts_with('.') && is_virtual(&inner)
            || is_plain && is_placeholder(&host.paths, &inner)
    };
    // A directory that looks empty must be empty.
    let shows_all = names.iter().all(is_hidden);
    let visible = names.iter().filter(|name| shows_all || !is_hidden(name));
    let entry = |name: &str| {
        // It may be gone by now.
        let metadata = fs::metadata(directory.path.join(name)).ok()?;
        let modified = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(json!({
            "name": name,
            "type": if metadata.is_dir() { "directory" } else { "file" },
            "size": metadata.len(),
            "modified": modified.as_secs(),
            "secret": is_secret(&rules, &directory.inner.join(name)),
        }))
    };
    Ok(json!({
        "type": "directory",
        "entries": Vec::from_iter(visible.copied().filter_map(entry)),
        "unlisted": all.len() - names.len(),
    }))
}

fn locate(host: &Host, path: &str) -> Result<Found, ApiError> {
    let failed = |error: std::io::Error| {
        let status = match error.kind() {
            ErrorKind::NotFound | ErrorKind::NotADirectory => 404,
            _ => 500,
        };
        ApiError::new(status, format!("cannot open '{path}': {error}"))
    };
    let rules = pve::access_rules(&host.paths)?;
    check_path(&rules, path)?;
    let root = fs::canonicalize(host.paths.pve("")).map_err(failed)?;
    let found = fs::canonicalize(root.join(path)).map_err(failed)?;
    let inner = found.strip_prefix(&root).map_err(|_| outside(path))?;
    check_public(&rules, path, inner)?;
    Ok(Found {
        inner: inner.to_owned(),
        path: host.paths.pve("").join(inner),
        metadata: found.metadata().map_err(failed)?,
    })
}

/// What only root can read is secret, and so are keys, with their temporary files and copies.
pub(super) fn is_secret(rules: &Rules, inner: &Path) -> bool {
    let is_private = |part: Component<'_>| part.as_os_str() == "priv";
    let name = inner.file_name().unwrap_or_default().to_string_lossy();
    let mut extensions = name.trim_end_matches(['~', '#']).split('.').skip(1);
    rules.is_private(inner.as_os_str().as_encoded_bytes())
        || inner.components().any(is_private)
        || extensions.any(|kind| kind == "key")
}

fn read(found: &Found) -> Result<Vec<u8>, ApiError> {
    let name = found.inner.display();
    if found.metadata.len() > SIZE_MAX as u64 {
        let text = format!("'{name}' is larger than {SIZE_MAX} bytes: use a shell on the node");
        return Err(ApiError::new(413, text));
    }
    let content = files::read(&found.path)?;
    content.ok_or_else(|| ApiError::new(404, format!("'{name}' was removed")))
}

pub(super) fn digest(content: &[u8]) -> String {
    hex(&sha256(content))
}

/// The name that Proxmox VE uses for the lock of a file, such as `file-storage_cfg`.
fn lock_name(inner: &Path) -> String {
    let name = inner.to_string_lossy();
    format!("file-{}", name.replace(['/', '.'], "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_private_directories_are_hidden() {
        for path in [
            "priv",
            "priv/x",
            "nodes/n1/priv/y",
            "nodes/n1/pve-ssl.key",
            "a.key.tmp.7",
            "a.key~",
            ".a.key.swp",
            "#a.key#",
        ] {
            assert!(is_secret(&Rules::default(), Path::new(path)), "{path}");
        }
        for path in ["", "private", "authkey.pub", "nodes/n1/pve-ssl.pem"] {
            assert!(!is_secret(&Rules::default(), Path::new(path)), "{path}");
        }
    }

    #[test]
    fn lock_names_match_proxmox() {
        assert_eq!(lock_name(Path::new("storage.cfg")), "file-storage_cfg");
        assert_eq!(lock_name(Path::new("ha/rules.cfg")), "file-ha_rules_cfg");
    }
}
