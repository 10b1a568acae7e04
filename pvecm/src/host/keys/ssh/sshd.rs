//! Settings of the SSH server.
//!
//! They are in the main file and the files that it includes; Debian's includes a directory at the
//! top. The first occurrence of a setting counts, in whichever file it is.
//!
//! Invariant: trouble with the server fails no change of the cluster, which works without it.

use std::fmt;
use std::path::{Path, PathBuf};

use corosync_os::text::ShellCommand;

use crate::error::CommandResult;
use crate::host::command::program_line;
use crate::host::services;
use crate::host::terminal::output::notice;
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, files};

/// Name of the setting.
const KEYWORD: &str = "PermitRootLogin";
/// What this program adds to the main file.
const OWN_LINES: &str =
    "# Added by pvecm, for joins with --use_ssh and a password.\nPermitRootLogin yes\n";
/// A script for `sed` that removes them; a purge runs it too.
pub(crate) const REMOVAL: &str = r"/^# Added by pvecm/{N;/\nPermitRootLogin yes$/d}";
/// A script that has the server `$1` read its settings; a purge runs it too. One that has its socket from systemd does
/// not survive a reload. Open sessions outlast a restart, but the server would stay down with invalid settings.
const RELOAD: &str = r#"if systemctl --quiet is-active "${1%.service}.socket"; then sshd -t && systemctl restart "$1"; else systemctl reload-or-restart "$1"; fi"#;
/// Maximum depth of includes, as in OpenSSH.
const DEPTH_MAX: u32 = 16;

/// A setting and its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    /// Its file.
    file: PathBuf,
    /// Line number, starting at 0.
    line: usize,
    /// Its name as written.
    pub(super) name: String,
    /// Its first value.
    pub(super) value: String,
    /// Whether it is in a `Match` block, and so applies only to some connections.
    is_conditional: bool,
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (file, line) = (self.file.display(), self.line + 1);
        write!(f, "'{} {}' in {file}, line {line},", self.name, self.value)
    }
}

impl Setting {
    fn is_yes(&self) -> bool {
        self.value.eq_ignore_ascii_case("yes")
    }

    /// What does not work with this value of [`KEYWORD`].
    fn limit(&self) -> Option<&'static str> {
        Some(match self.value.to_ascii_lowercase().as_str() {
            _ if self.is_conditional => {
                "it depends on the 'Match' blocks whether other nodes can log in here"
            }
            "yes" => return None,
            "prohibit-password" | "without-password" => {
                "a node can join this one with --use_ssh only if its key is authorized here"
            }
            _ => "migrations to this node fail, and 'pvecm add --use_ssh' needs another member",
        })
    }
}

/// Who has decided how root may log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RootLogin {
    /// There is no SSH server.
    NoServer,
    /// Nobody has: root logs in with keys only.
    Default,
    /// This program, with [`OWN_LINES`]; and the admin's later line that they keep from taking effect.
    Own { overruled: Option<Setting> },
    /// The admin, with this line.
    Admin(Setting),
}

/// Finds out who has decided how root may log in.
pub(crate) fn root_login(host: &Host) -> CommandResult<RootLogin> {
    let path = main_file(host);
    let Some(text) = files::read(&path)? else {
        return Ok(RootLogin::NoServer);
    };
    let own_line =
        own_lines(&text).map(|at| text.iter().take(at).filter(|it| **it == b'\n').count() + 1);
    let is_own = |it: &Setting| it.file == path && Some(it.line) == own_line;
    let mut all = Vec::new();
    collect(host, &path, 0, false, &mut all)?;
    all.retain(|it| it.name.eq_ignore_ascii_case(KEYWORD));
    // The global line that counts comes first.
    all.sort_by_key(|it| it.is_conditional);
    let mut all = all.into_iter();
    Ok(match all.next() {
        None => RootLogin::Default,
        Some(first) if is_own(&first) => RootLogin::Own {
            overruled: all.next().filter(|it| !it.is_conditional && !it.is_yes()),
        },
        Some(first) => RootLogin::Admin(first),
    })
}

/// Permits root to log in with a password, which nodes need to join over SSH, unless the admin has
/// decided that. Says what it changes, or what will not work. Returns whether something was changed.
///
/// # Errors
/// If a file cannot be read or written.
pub(crate) fn permit_root_login(host: &Host, transaction: &mut Transaction) -> CommandResult<bool> {
    if root_login(host)? != RootLogin::Default {
        return name_limits(host).map(|()| false);
    }
    let Some(changed) = files::read(&main_file(host))?
        .as_deref()
        .and_then(permitted)
    else {
        return Ok(false);
    };
    notice(&format!(
        "adding '{KEYWORD} yes' to {}, so that nodes can join with --use_ssh and a password\n  \
         ('pvecm leave' removes it)",
        main_file(host).display()
    ));
    rewrite(host, transaction, &changed).map(|()| true)
}

/// Says what does not work under the admin's setting.
pub(crate) fn name_limits(host: &Host) -> CommandResult {
    if let RootLogin::Admin(setting) = root_login(host)?
        && let Some(limit) = setting.limit()
    {
        notice(&format!("{setting} stays as it is: {limit}"));
    }
    Ok(())
}

/// Whether the lines of [`permit_root_login`] are there, in force or not.
pub(crate) fn has_own_lines(host: &Host) -> bool {
    let text = files::read(&main_file(host)).ok().flatten();
    text.is_some_and(|text| own_lines(&text).is_some())
}

/// Undoes [`permit_root_login`]. If the admin has edited the lines, they are the admin's, and stay.
pub(crate) fn remove_own_lines(host: &Host, transaction: &mut Transaction) {
    let mut text = files::read(&main_file(host))
        .ok()
        .flatten()
        .unwrap_or_default();
    if let Some(at) = own_lines(&text) {
        text.drain(at..at + OWN_LINES.len());
        or_warn(rewrite(host, transaction, &text));
    }
}

/// Reports a failure to read or change the settings.
pub(crate) fn or_warn(done: CommandResult) {
    if let Err(failure) = done {
        notice(&format!(
            "warning: the settings of sshd stay as they are: {failure}"
        ));
    }
}

/// The offset of [`OWN_LINES`].
fn own_lines(text: &[u8]) -> Option<usize> {
    let mut windows = text.windows(OWN_LINES.len());
    windows.position(|it| it == OWN_LINES.as_bytes())
}

fn rewrite(host: &Host, transaction: &mut Transaction, text: &[u8]) -> CommandResult {
    let Some(unit) = services::ssh_server() else {
        return transaction.rewrite(&main_file(host), text);
    };
    let line = |script: &str| Vec::from(["sh", "-c", script, "sh", unit].map(str::to_owned));
    // The rollback runs in reverse order, so it reloads the server after the file is restored.
    transaction.undo_with(format!("reload {unit}"), line(&format!("{RELOAD} || true")))?;
    transaction.rewrite(&main_file(host), text)?;
    let reload =
        program_line(&line(RELOAD)).shown_as(ShellCommand::new("systemctl reload").arg(unit));
    if let Err(failure) = reload.output() {
        notice(&format!(
            "warning: sshd has not read its new settings: {failure}; check them with 'sshd -t', then run \
             'systemctl restart {unit}'"
        ));
    }
    Ok(())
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
    collect(host, &main_file(host), 0, false, &mut found)?;
    found.retain(|it| !it.is_conditional);
    Ok(found)
}

fn collect(
    host: &Host,
    file: &Path,
    depth: u32,
    mut is_conditional: bool,
    found: &mut Vec<Setting>,
) -> CommandResult {
    let text = files::read(file)?.unwrap_or_default();
    for (number, line) in super::keys::lines(&text).enumerate() {
        let (name, value) = setting(line);
        // Everything from here to the end of the file only applies to some connections.
        is_conditional |= name.eq_ignore_ascii_case("match");
        if name.eq_ignore_ascii_case("include") {
            for pattern in words(line).iter().skip(1).take_while(|_| depth < DEPTH_MAX) {
                for file in matching(host, pattern) {
                    collect(host, &file, depth + 1, is_conditional, found)?;
                }
            }
        } else if !name.is_empty() && !name.starts_with('#') {
            found.push(Setting {
                file: file.to_owned(),
                line: number,
                name,
                value,
                is_conditional,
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

/// The main file with [`OWN_LINES`], unless it has the setting. They go after all other global settings,
/// so that a line which the admin adds above them, or in an included file, takes precedence.
pub(crate) fn permitted(text: &[u8]) -> Option<Vec<u8>> {
    let mut lines: Vec<&[u8]> = text.split_inclusive(|byte| *byte == b'\n').collect();
    let is_named = |line: &[u8], name: &str| setting(line).0.eq_ignore_ascii_case(name);
    if lines.iter().any(|line| is_named(line, KEYWORD)) {
        return None;
    }
    let first_match = lines.iter().position(|line| is_named(line, "match"));
    if first_match.is_none() && text.last().is_some_and(|last| *last != b'\n') {
        lines.push(b"\n");
    }
    lines.insert(first_match.unwrap_or(lines.len()), OWN_LINES.as_bytes());
    Some(lines.concat())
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

    const DEBIAN: &str =
        "Include /etc/ssh/sshd_config.d/*.conf\n#PermitRootLogin prohibit-password\n";

    #[test]
    fn explicit_setting_is_never_changed() {
        for (text, limit) in [
            ("PermitRootLogin no\n", Some("migrations")),
            (
                "permitrootlogin=prohibit-password\n",
                Some("only if its key"),
            ),
            ("PermitRootLogin yes\n", None),
            (
                "Match Address 10.0.0.0/8\nPermitRootLogin yes\n",
                Some("depends on"),
            ),
        ] {
            let host = host(&[("sshd_config", DEBIAN), ("sshd_config.d/a.conf", text)]);
            let RootLogin::Admin(setting) = root_login(&host).unwrap() else {
                panic!("{text}");
            };
            assert_eq!(setting.limit().is_some(), limit.is_some(), "{text}");
            setting
                .limit()
                .unwrap_or_default()
                .assert_contains(limit.unwrap_or_default());
            let mut transaction = Transaction::begin(&host.paths.at("journal"), "add").unwrap();
            assert_eq!(permit_root_login(&host, &mut transaction), Ok(false));
            assert_eq!(fs::read_to_string(main_file(&host)).unwrap(), DEBIAN);
            assert_eq!(fs::read_to_string(&setting.file).unwrap(), text);
        }
    }

    #[test]
    fn own_lines_yield_to_the_admin_or_name_the_line() {
        let host = host(&[("sshd_config", DEBIAN)]);
        assert_eq!(root_login(&host), Ok(RootLogin::Default));
        let with = |before: &str, after: &str| {
            host.write(
                "etc/ssh/sshd_config",
                format!("{DEBIAN}{before}{OWN_LINES}{after}"),
            );
            root_login(&host).unwrap()
        };
        assert_eq!(with("", ""), RootLogin::Own { overruled: None });
        assert!(matches!(
            with("PermitRootLogin no\n", ""),
            RootLogin::Admin(_)
        ));
        let found = with("", "PermitRootLogin no\n");
        assert!(matches!(found, RootLogin::Own { overruled: Some(it) } if it.line == 4));
    }

    #[test]
    fn purge_script_knows_the_own_lines() {
        let script = include_str!("../../../../../systemd/packages/pvecm/postrm");
        script.assert_contains(REMOVAL);
        script.assert_contains(RELOAD);
        let host = host(&[("sshd_config", &format!("{DEBIAN}{OWN_LINES}Match all\n"))]);
        let status = std::process::Command::new("sed")
            .args(["-i", REMOVAL])
            .arg(main_file(&host))
            .status();
        assert!(status.unwrap().success());
        assert_eq!(
            fs::read_to_string(main_file(&host)).unwrap(),
            format!("{DEBIAN}Match all\n")
        );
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
    fn own_lines_end_the_global_settings() {
        let after =
            |text: &str| permitted(text.as_bytes()).map(|it| String::from_utf8(it).unwrap());
        let changed = |text| after(text).unwrap();
        changed("").assert_is(OWN_LINES);
        changed("Port 22").assert_is(&format!("Port 22\n{OWN_LINES}"));
        changed("Port 22\nMatch User x\n")
            .assert_is(&format!("Port 22\n{OWN_LINES}Match User x\n"));
        assert_eq!(after("  permitrootlogin=no\n"), None);
    }
}
