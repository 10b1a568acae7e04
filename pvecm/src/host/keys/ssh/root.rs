//! Root's own key and SSH client settings.

use std::path::{Path, PathBuf};

use super::keys::{Key, entries};
use crate::error::{CommandError, CommandResult};
use crate::host::Host;
use crate::host::changes::Changes;
use crate::host::command::program;
use crate::host::files::{self, PUBLIC, SECRET};
use crate::host::terminal::output::progress;

/// Mode of root's SSH directory.
pub(crate) const DIRECTORY: u32 = 0o700;
/// Mode of the client settings.
const CONFIG_MODE: u32 = 0o640;
/// Ciphers with hardware support come first.
const CONFIG: &str = "Ciphers aes128-ctr,aes192-ctr,aes256-ctr,aes128-gcm@openssh.com,\
                      aes256-gcm@openssh.com,chacha20-poly1305@openssh.com\n";

/// The name under which a replaced private key is kept: hosts outside the cluster may know only that one.
pub(super) const REPLACED: &str = "id_rsa.replaced";

/// The content of root's public key file; empty if there is none. On a plain host, such a file is the admin's.
pub(crate) fn public(host: &Host) -> CommandResult<Vec<u8>> {
    host.with_ssh(|| Ok(files::read(&host.paths.ssh("id_rsa.pub"))?.unwrap_or_default()))
}

/// Gives root a new key.
pub(super) fn replace(host: &Host) -> CommandResult {
    let (private, public) = (host.paths.ssh("id_rsa"), host.paths.ssh("id_rsa.pub"));
    if private.exists() {
        files::copy(&private, &host.paths.ssh(REPLACED), SECRET)?;
    }
    make(&private, &public, &format!("root@{}", host.name), true)
}

/// Creates root's key if there is none. A file that has anything in it is never replaced.
pub(crate) fn key(changes: &mut Changes<'_>, silent: bool) -> CommandResult {
    let host = changes.host();
    let (private, public) = (host.paths.ssh("id_rsa"), host.paths.ssh("id_rsa.pub"));
    changes.directory(&host.paths.ssh(""), DIRECTORY)?;
    changes.protected(&private, SECRET)?;
    let comment = format!("root@{}", host.name);
    if is_empty(&private) || !private.exists() && !has_content(&public) {
        if changes.due(format!("make the SSH key '{}'", private.display()))? {
            make(&private, &public, &comment, silent)?;
        }
    } else if !has_content(&public) {
        if changes.due(format!("write '{}'", public.display()))? {
            let key = derived(&private).map_err(|failure| {
                failure.context("SSH between nodes needs a key of root without a passphrase")
            })?;
            files::replace(
                &public,
                format!("{} {comment}\n", key.text()).as_bytes(),
                PUBLIC,
            )?;
        }
    } else if let Some(Fault { what, remedy }) = fault(host) {
        changes.warn(format!("{what}; {remedy}"));
    }
    Ok(())
}

/// Why root cannot log in to other nodes with its key.
#[derive(Debug)]
pub(crate) struct Fault {
    pub(crate) what: String,
    pub(crate) remedy: &'static str,
}

/// Checks the files of root's key, if there are any.
pub(crate) fn fault(host: &Host) -> Option<Fault> {
    const RENEW: &str = "move /root/.ssh/id_rsa and id_rsa.pub away, and run 'pvecm updatecerts'";
    let (private, path) = (host.paths.ssh("id_rsa"), host.paths.ssh("id_rsa.pub"));
    let (what, remedy) = if is_empty(&private) {
        ("is empty", "'pvecm updatecerts' makes a new key")
    } else if !private.exists() {
        has_content(&path).then_some(("is missing", RENEW))?
    } else {
        let text = public(host).ok()?;
        match derived(&private) {
            Ok(key) if entries(&text).next().is_some_and(|it| it.key == key) => return None,
            Ok(_) => (
                "does not match id_rsa.pub",
                "delete /root/.ssh/id_rsa.pub, and run 'pvecm updatecerts'",
            ),
            Err(_) => (
                "is damaged, open to other users, or has a passphrase",
                RENEW,
            ),
        }
    };
    let what = format!("/root/.ssh/id_rsa {what}, so root cannot log in to other nodes with it");
    Some(Fault { what, remedy })
}

fn is_empty(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.len() == 0)
}

fn has_content(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.len() > 0)
}

/// The public key of a private one.
fn derived(private: &Path) -> CommandResult<Key> {
    // The empty passphrase prevents a prompt.
    let text = program(
        "ssh-keygen",
        ["-y", "-P", "", "-f", &private.to_string_lossy()],
    )
    .output()?;
    let key = entries(text.as_bytes()).next().map(|entry| entry.key);
    key.ok_or_else(|| CommandError::failed(format!("'{}' holds no key", private.display())))
}

/// Generates the key under a temporary name, so that an interruption leaves no incomplete key.
fn make(private: &Path, public: &Path, comment: &str, silent: bool) -> CommandResult {
    // Not the name through which the copy is written.
    let temporary = files::temporary(&private.with_extension("new"));
    let temporary_public = PathBuf::from({
        let mut name = temporary.as_os_str().to_owned();
        name.push(".pub");
        name
    });
    files::remove(&temporary)?;
    let path = temporary.to_string_lossy();
    let args = [
        "-t", "rsa", "-b", "4096", "-N", "", "-C", comment, "-f", &path,
    ];
    // The output is captured, as `ssh-keygen` fails if its output is closed.
    let made = program("ssh-keygen", args).output();
    let moved = made.and_then(|said| {
        if !silent {
            let named = said.replace(&*path, &private.to_string_lossy());
            progress(named.trim_end());
        }
        // An old public key must not outlast its private one. A missing one is derived.
        files::remove(public)?;
        // Copied, as that syncs them: after a power cut, a renamed file can be empty.
        files::copy(&temporary, private, SECRET)?;
        files::copy(&temporary_public, public, PUBLIC)
    });
    moved
        .and(files::remove(&temporary))
        .and(files::remove(&temporary_public))
}

/// Creates the client settings if there are none.
pub(crate) fn config(changes: &mut Changes<'_>) -> CommandResult {
    let path = changes.host().paths.ssh("config");
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    changes.file(&path, CONFIG.as_bytes(), CONFIG_MODE)
}

/// Removes the client settings, unless the admin has written or edited them.
pub(super) fn remove_config(changes: &mut Changes<'_>) -> CommandResult {
    let path = changes.host().paths.ssh("config");
    if files::read(&path)?.as_deref() != Some(CONFIG.as_bytes()) {
        return Ok(());
    }
    changes.absent(&path)
}
