//! Settings of the SSH server.
//!
//! They are in the main file and the files that it includes; Debian's includes a directory at the
//! top. The first occurrence of a setting counts, in whichever file it is.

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
            for pattern in words(line).iter().skip(1).take_while(|_| depth < DEPTH_MAX) {
                for file in matching(host, pattern) {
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

/// Files that match a pattern, in order.
fn matching(host: &Host, pattern: &str) -> Vec<PathBuf> {
    let start = if pattern.starts_with('/') {
        ""
    } else {
        "etc/ssh"
    };
    let start = glob::Pattern::escape(&host.paths.at(start).to_string_lossy());
    // To the C library, `**` is nothing special.
    let mut pattern = format!("{start}/{pattern}");
    while pattern.contains("**") {
        pattern = pattern.replace("**", "*");
    }
    let options = glob::MatchOptions {
        require_literal_leading_dot: true,
        ..glob::MatchOptions::new()
    };
    let found = glob::glob_with(&pattern.replace("[^", "[!"), options);
    let paths = found.into_iter().flatten().flatten();
    paths.filter(|path| path.is_file()).collect()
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

/// Name and first value of a line.
fn setting(line: &[u8]) -> (String, String) {
    let mut words = words(line).into_iter();
    let mut next = || words.next().unwrap_or_default();
    (next(), next())
}

/// The name in a line, and after spaces or `=` its values, which may be quoted.
fn words(line: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(line);
    let is_separator = |c: char| c.is_ascii_whitespace() || c == '=';
    let text = text.trim_start();
    let (name, rest) = text.split_once(is_separator).unwrap_or((text, ""));
    let (mut words, mut word, mut quote) = (vec![name.to_owned()], String::new(), None);
    for c in rest.trim_start_matches(is_separator).chars().chain([' ']) {
        match (quote, c) {
            (None, '#') if word.is_empty() => break,
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), _) if c == open => quote = None,
            (None, _) if c.is_ascii_whitespace() => {
                words.extend(Some(std::mem::take(&mut word)).filter(|it| !it.is_empty()));
            }
            _ => word.push(c),
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use std::fs;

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
    fn includes_are_followed_however_they_are_written() {
        let files = [
            ("sshd_config.d/.hidden.conf", "PermitRootLogin yes\n"),
            ("sshd_config.d/50 a.conf", "PermitRootLogin \"no\"\n"),
        ];
        for include in [
            "Include=/etc/ssh/sshd_config.d/*.conf",
            "include = none sshd_config.d/[0-9]*.conf",
            "Include sshd_*.d/[!a-z]?[^x]**",
            "Include \"sshd_config.d/50 a.conf\"",
        ] {
            let main = format!("{include}\nPermitRootLogin yes\n");
            assert_eq!(in_force(&main, &files), "50 a.conf: no", "{include}");
        }
        let commented = "Include none # sshd_config.d/*\nPermitRootLogin yes\n";
        assert_eq!(in_force(commented, &files), "sshd_config: yes");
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
