//! Root's own key and SSH client settings.

use std::fs;
use std::path::PathBuf;

use super::keys::entries;
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::changes::Changes;
use crate::host::command::program;
use crate::host::files::{self, PUBLIC, SECRET, failed};
use crate::host::terminal::output::progress;

/// Mode of root's SSH directory.
pub const DIRECTORY: u32 = 0o700;
/// Mode of the client settings.
const CONFIG_MODE: u32 = 0o640;
/// Ciphers with hardware support come first.
const CONFIG: &str = "Ciphers aes128-ctr,aes192-ctr,aes256-ctr,aes128-gcm@openssh.com,\
                      aes256-gcm@openssh.com,chacha20-poly1305@openssh.com\n";

/// The name under which a replaced private key is kept: hosts outside the cluster may know only that one.
pub(super) const REPLACED: &str = "id_rsa.replaced";

/// The content of root's public key file; empty if there is none.
pub(super) fn public(host: &Host) -> CommandResult<Vec<u8>> {
    Ok(files::read(&host.paths.ssh("id_rsa.pub"))?.unwrap_or_default())
}

/// Gives root a new key.
pub(super) fn replace(host: &Host) -> CommandResult {
    let (private, public) = (host.paths.ssh("id_rsa"), host.paths.ssh("id_rsa.pub"));
    if private.exists() {
        files::copy(&private, &host.paths.ssh(REPLACED), SECRET)?;
    }
    make(&private, &public, &format!("root@{}", host.name), true)
}

/// Creates root's key if there is none. An existing private or public key is never replaced.
pub fn key(changes: &mut Changes<'_>, silent: bool) -> CommandResult {
    let paths = &changes.host().paths;
    let (private, public) = (paths.ssh("id_rsa"), paths.ssh("id_rsa.pub"));
    changes.directory(&paths.ssh(""), DIRECTORY)?;
    changes.protected(&private, SECRET)?;
    if public.exists() {
        return Ok(());
    }
    let comment = format!("root@{}", changes.host().name);
    if private.exists() {
        if changes.due(format!("write '{}'", public.display()))? {
            let key = private.to_string_lossy();
            // The empty passphrase prevents a prompt.
            let text = program("ssh-keygen", ["-y", "-P", "", "-f", &key]).output();
            let text = text.map_err(|failure| {
                failure.context("SSH between nodes needs a key of root without a passphrase")
            })?;
            let words = entries(text.as_bytes())
                .next()
                .map(|entry| entry.key.text());
            let words = words.unwrap_or_default();
            files::replace(&public, format!("{words} {comment}\n").as_bytes(), PUBLIC)?;
        }
        return Ok(());
    }
    if changes.due(format!("make the SSH key '{}'", private.display()))? {
        make(&private, &public, &comment, silent)?;
    }
    Ok(())
}

/// Generates the key under a temporary name, so that an interruption leaves no incomplete key.
fn make(private: &PathBuf, public: &PathBuf, comment: &str, silent: bool) -> CommandResult {
    let temporary = files::temporary(private);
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
        fs::rename(&temporary, private).map_err(|error| failed("make", private, &error))?;
        fs::rename(&temporary_public, public).map_err(|error| failed("make", public, &error))
    });
    if moved.is_err() {
        drop(files::remove(&temporary));
        drop(files::remove(&temporary_public));
    }
    moved
}

/// Creates the client settings if there are none.
pub fn config(changes: &mut Changes<'_>) -> CommandResult {
    let path = changes.host().paths.ssh("config");
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    changes.file(&path, CONFIG.as_bytes(), CONFIG_MODE)
}
