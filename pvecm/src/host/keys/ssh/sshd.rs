//! Settings of the SSH server.
//!
//! They are in the main file and the files that it includes; Debian's includes a directory at the
//! top. The first occurrence of a setting counts, in whichever file it is.

use std::fs;
use std::path::{Path, PathBuf};

use crate::error::CommandResult;
use crate::host::services::{self, Verb};
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, files};

/// Name of the setting.
const KEYWORD: &str = "PermitRootLogin";
/// Maximum depth of includes, as in OpenSSH.
const DEPTH_MAX: u32 = 16;

/// A global setting and its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Setting {
    /// Its file.
    file: PathBuf,
    /// Line number, starting at 0.
    line: usize,
    /// Its name as written.
    pub(super) name: String,
    /// Its first value.
    pub(super) value: String,
}

/// Permits root to log in, including with a password, which nodes need to join over SSH. Returns
/// whether something was changed.
///
/// # Errors
/// If a file cannot be read or written, or the server cannot be reloaded.
pub fn permit_root_login(host: &Host, transaction: &mut Transaction) -> CommandResult<bool> {
    let Some((path, changed)) = change(host)? else {
        return Ok(false);
    };
    let server = services::ssh_server();
    if let Some(unit) = server {
        // Recorded before and after the change: the rollback runs in reverse order, so it reloads
        // the server after the file is restored.
        transaction.services(Verb::Reload, &[unit], Verb::Reload)?;
    }
    transaction.rewrite(&path, &changed)?;
    server.map_or(Ok(()), |unit| {
        services::control(Verb::Reload.word(), &[unit])
    })?;
    Ok(true)
}

/// The file to change and its new content, if root cannot log in.
fn change(host: &Host) -> CommandResult<Option<(PathBuf, Vec<u8>)>> {
    let path = main_file(host);
    let Some(text) = files::read(&path)? else {
        return Ok(None);
    };
    let settings = settings(host)?;
    let mut known = settings.iter();
    let in_force = known.find(|it| it.name.eq_ignore_ascii_case(KEYWORD));
    Ok(match in_force {
        Some(setting) if setting.value.eq_ignore_ascii_case("yes") => None,
        Some(setting) if setting.file != path => {
            let text = files::read(&setting.file)?.unwrap_or_default();
            Some((setting.file.clone(), with_line(&text, setting.line)))
        }
        _ => permitted(&text).map(|changed| (path, changed)),
    })
}

fn main_file(host: &Host) -> PathBuf {
    host.paths.at("etc/ssh/sshd_config")
}

/// Global settings, in the order in which the server reads them.
///
/// # Errors
/// If a file cannot be read.
pub(super) fn settings(host: &Host) -> CommandResult<Vec<Setting>> {
    let mut found = Vec::new();
    collect(host, &main_file(host), 0, &mut found)?;
    Ok(found)
}

fn collect(host: &Host, file: &Path, depth: u32, found: &mut Vec<Setting>) -> CommandResult {
    let text = files::read(file)?.unwrap_or_default();
    for (number, line) in super::keys::lines(&text).enumerate() {
        let (name, value) = setting(line);
        // Everything from here to the end of the file only applies to some connections.
        if name.eq_ignore_ascii_case("match") {
            break;
        }
        if name.eq_ignore_ascii_case("include") {
            let text = String::from_utf8_lossy(line);
            let patterns = text.split_ascii_whitespace().skip(1);
            for pattern in patterns.take_while(|_| depth < DEPTH_MAX) {
                for file in matching(host, pattern.trim_matches('"')) {
                    collect(host, &file, depth + 1, found)?;
                }
            }
        } else if !name.is_empty() && !name.starts_with('#') {
            found.push(Setting {
                file: file.to_owned(),
                line: number,
                name,
                value,
            });
        }
    }
    Ok(())
}

/// Files that match a pattern, in order. Only the last component may have wildcards.
fn matching(host: &Host, pattern: &str) -> Vec<PathBuf> {
    let path = if pattern.starts_with('/') {
        host.paths.at(pattern)
    } else {
        host.paths.at("etc/ssh").join(pattern)
    };
    let (Some(directory), Some(last)) = (path.parent(), path.file_name()) else {
        return Vec::new();
    };
    let last = last.to_string_lossy().into_owned();
    let listed = fs::read_dir(directory).into_iter().flatten().flatten();
    let fits = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // As in a shell, wildcards do not match hidden files.
        let is_hidden = name.starts_with('.') && !last.starts_with('.');
        !is_hidden && path.is_file() && is_like(name.as_bytes(), last.as_bytes())
    };
    let mut paths: Vec<PathBuf> = listed.map(|entry| entry.path()).filter(fits).collect();
    paths.sort();
    paths
}

/// Whether a name matches a pattern with `*` and `?`.
fn is_like(name: &[u8], pattern: &[u8]) -> bool {
    match (pattern.split_first(), name.split_first()) {
        (None, None) => true,
        (Some((b'*', rest)), None) => is_like(name, rest),
        (Some((b'*', rest)), Some((_, tail))) => is_like(name, rest) || is_like(tail, pattern),
        (Some((b'?', rest)), Some((_, tail))) => is_like(tail, rest),
        (Some((one, rest)), Some((other, tail))) => one == other && is_like(tail, rest),
        _ => false,
    }
}

/// Replaces a line with the new setting.
fn with_line(text: &[u8], number: usize) -> Vec<u8> {
    let new = format!("{KEYWORD} yes");
    let mut out = Vec::new();
    for (at, line) in super::keys::lines(text).enumerate() {
        out.extend(if at == number { new.as_bytes() } else { line });
        out.push(b'\n');
    }
    out
}

/// The new settings, if a change is necessary.
pub(crate) fn permitted(text: &[u8]) -> Option<Vec<u8>> {
    let lines: Vec<&[u8]> = super::keys::lines(text).collect();
    // Everything from here on only applies to some connections.
    let end = lines
        .iter()
        .position(|line| setting(line).0.eq_ignore_ascii_case("match"));
    let end = end.unwrap_or(lines.len());
    let global = || lines.iter().take(end).map(|line| setting(line));
    let in_force = global().find(|(name, _)| name.eq_ignore_ascii_case(KEYWORD));
    if in_force.is_some_and(|(_, value)| value.eq_ignore_ascii_case("yes")) {
        return None;
    }
    let mentioned =
        global().position(|(name, _)| name.trim_start_matches('#').eq_ignore_ascii_case(KEYWORD));
    let new = format!("{KEYWORD} yes");
    let mut changed: Vec<&[u8]> = lines;
    match mentioned {
        Some(position) => changed[position] = new.as_bytes(),
        None => changed.insert(end, new.as_bytes()),
    }
    let mut out = changed.join(&b'\n');
    out.push(b'\n');
    Some(out)
}

/// Name and first value of a line; they may be separated by `=`.
fn setting(line: &[u8]) -> (String, String) {
    let text = String::from_utf8_lossy(line);
    let mut words = text.split(|c: char| c.is_ascii_whitespace() || c == '=');
    let mut next = || {
        words
            .find(|word| !word.is_empty())
            .unwrap_or_default()
            .to_owned()
    };
    (next(), next())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;
    use crate::test_support::AssertText as _;

    fn host(files: &[(&str, &str)]) -> TestNode {
        let host = TestNode::new("n1", &["etc/ssh/sshd_config.d"]);
        for (name, text) in files {
            host.write(&format!("etc/ssh/{name}"), text);
        }
        host
    }

    /// The file that sets the effective value, and the value.
    fn in_force(main: &str, drop_ins: &[(&str, &str)]) -> String {
        let host = host(&[&[("sshd_config", main)], drop_ins].concat());
        let mut found = settings(&host).unwrap().into_iter();
        let found = found
            .find(|it| it.name.eq_ignore_ascii_case(KEYWORD))
            .unwrap();
        let file = found.file.file_name().unwrap();
        format!("{}: {}", file.display(), found.value)
    }

    const MAIN: &str = "Include /etc/ssh/sshd_config.d/*.conf\nPermitRootLogin yes\n";

    #[test]
    fn first_setting_counts_in_any_file() {
        assert_eq!(in_force(MAIN, &[]), "sshd_config: yes");
        let second = ("sshd_config.d/50-cloud.conf", "# x\npermitrootlogin no\n");
        assert_eq!(in_force(MAIN, &[second]), "50-cloud.conf: no");
        let first = ("sshd_config.d/10-a.conf", "PermitRootLogin=yes\n");
        assert_eq!(in_force(MAIN, &[second, first]), "10-a.conf: yes");
        // Ignored: files with another extension, `Match` blocks, and files after the first
        // occurrence.
        let other = ("sshd_config.d/10-a.conf.bak", "PermitRootLogin no\n");
        let some = (
            "sshd_config.d/20-b.conf",
            "Match User x\nPermitRootLogin no\n",
        );
        assert_eq!(in_force(MAIN, &[other, some]), "sshd_config: yes");
        let late = "PermitRootLogin no\nInclude sshd_config.d/*\n";
        assert_eq!(in_force(late, &[first]), "sshd_config: no");
        let loops = "Include sshd_conf?g\nPermitRootLogin no\n";
        assert_eq!(in_force(loops, &[]), "sshd_config: no");
        assert!(settings(&host(&[])).unwrap().is_empty());
    }

    #[test]
    fn active_line_is_changed_in_its_file() {
        let drop_in = (
            "sshd_config.d/50-cloud.conf",
            "Port 22\nPermitRootLogin no # x\nb c\n",
        );
        let host = host(&[("sshd_config", MAIN), drop_in]);
        let (path, text) = change(&host).unwrap().unwrap();
        assert!(path.ends_with(drop_in.0));
        assert_eq!(text, b"Port 22\nPermitRootLogin yes\nb c\n");
        fs::write(&path, text).unwrap();
        assert_eq!(change(&host).unwrap(), None);
        fs::remove_file(&path).unwrap();
        assert_eq!(change(&host).unwrap(), None);
        let commented = "Include sshd_config.d/*.conf\n#PermitRootLogin no\n";
        host.write("etc/ssh/sshd_config", commented);
        let (path, text) = change(&host).unwrap().unwrap();
        assert_eq!(path, main_file(&host));
        assert_eq!(text, b"Include sshd_config.d/*.conf\nPermitRootLogin yes\n");
    }

    #[test]
    fn changed_file_keeps_owner_and_mode() {
        use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
        let host = host(&[("private", "PermitRootLogin no\n")]);
        let ssh = host.paths.at("etc/ssh");
        let (file, link) = (ssh.join("private"), ssh.join("sshd_config.d/50-a.conf"));
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        // Only root can change the owner.
        drop(chown(&file, Some(12), Some(34)));
        symlink("../private", &link).unwrap();
        let look = || {
            let found = fs::metadata(&file).unwrap();
            (found.mode(), found.uid(), found.gid())
        };
        let before = look();
        let journal = host.paths.at("journal");
        let mut transaction = Transaction::begin(&journal, "pvecm add n1").unwrap();
        transaction
            .rewrite(&link, b"PermitRootLogin yes\n")
            .unwrap();
        assert!(link.is_symlink());
        assert_eq!(fs::read(&file).unwrap(), b"PermitRootLogin yes\n");
        assert_eq!(look(), before);
        let left = transaction.rollback(&services::control_uninterrupted, &mut |_| {});
        assert_eq!(left, [""; 0]);
        assert!(link.is_symlink());
        assert_eq!(fs::read(&file).unwrap(), b"PermitRootLogin no\n");
        assert_eq!(look(), before);
    }

    #[test]
    fn first_matching_line_is_changed() {
        let after =
            |text: &str| permitted(text.as_bytes()).map(|it| String::from_utf8(it).unwrap());
        let changed = |text| after(text).unwrap();
        changed("").assert_is("PermitRootLogin yes\n");
        changed("Port 22\n").assert_is("Port 22\nPermitRootLogin yes\n");
        changed("Port 22\n#PermitRootLogin prohibit-password\nPermitRootLogin no\n")
            .assert_is("Port 22\nPermitRootLogin yes\nPermitRootLogin no\n");
        changed("permitrootlogin=no\n").assert_is("PermitRootLogin yes\n");
        changed("PermitRootLogin no\nPermitRootLogin yes\n")
            .assert_is("PermitRootLogin yes\nPermitRootLogin yes\n");
        changed("Port 22\nMatch User x\nPermitRootLogin yes\n")
            .assert_is("Port 22\nPermitRootLogin yes\nMatch User x\nPermitRootLogin yes\n");
        assert_eq!(after("PermitRootLogin yes\n"), None);
        assert_eq!(after("  permitrootlogin  YES\nPermitRootLogin no"), None);
    }
}
