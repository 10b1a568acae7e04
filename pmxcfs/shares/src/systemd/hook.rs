//! Runs a check or a probe. Each is a unit of its own, and so is outside the sandbox of the watch.
//!
//! What differs from run to run is in a drop-in below `/run`. systemd unloads these units while they are idle, so it
//! usually reads the drop-in without a `daemon-reload`.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use nix::fcntl::{FallocateFlags, fallocate};

use super::{
    systemctl::{PROMPT, end_of, systemctl, systemctl_while},
    unit::Unit,
};
use crate::{files::remove, say};

/// The units end after 60 s or less, unless an admin has changed that.
const LIMIT: Duration = Duration::from_secs(600);
/// So many bytes at the end of the output are kept while the unit runs.
const TAIL: u64 = 64 * 1024;

/// The end of a hook's output, as the cause of an error. It may contain secrets.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Printed(pub(crate) String);

/// The message of an error for all users: without the output of a hook.
pub(crate) fn public_message(error: &anyhow::Error) -> String {
    let causes = error.chain().take_while(|cause| !cause.is::<Printed>());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}

#[derive(Debug)]
pub(crate) struct Hook {
    /// `check` or `probe`.
    pub(crate) kind: &'static str,
    pub(crate) instance: String,
    /// Where the service reads the shared files.
    pub(crate) files: PathBuf,
    /// A shell command that runs after those of the unit.
    pub(crate) command: Option<String>,
    /// For each of these copies, a check sees the staged files instead. No other process does.
    pub(crate) staged: BTreeMap<PathBuf, PathBuf>,
    /// For a probe, the time since the boot at which the reload began.
    pub(crate) reloaded_at: Option<Duration>,
}

impl Hook {
    fn drop_in(&self) -> String {
        let files = quoted(&format!("PMXCFS_FILES={}", self.files.to_string_lossy()));
        let mut lines = format!("[Service]\nEnvironment={files}\n");
        if let Some(time) = self.reloaded_at {
            writeln!(lines, "Environment=PMXCFS_RELOAD_MS={}", time.as_millis()).ok();
        }
        for (copy, staged) in &self.staged {
            let [staged, copy] = [staged, copy].map(|path| quoted(&path.to_string_lossy()));
            writeln!(lines, "BindReadOnlyPaths={staged}:{copy}").ok();
        }
        if let Some(command) = &self.command {
            // The colon leaves variables to the shell.
            writeln!(lines, "ExecStart=:/bin/sh -c {}", quoted(command)).ok();
        }
        lines
    }

    /// Whether the unit does anything without an added command.
    pub(crate) fn exists(kind: &str, instance: &str) -> Result<bool> {
        let unit = format!("pmxcfs-{kind}@{instance}.service");
        let shown = systemctl(&["show", "--property=ExecStart", "--", &unit], PROMPT)?;
        let mut commands = shown.lines().filter(|line| line.starts_with("ExecStart={"));
        Ok(commands.any(|line| !line.contains("argv[]=/bin/true ;")))
    }

    /// The error has the end of the output; see [`public_message`].
    pub(crate) fn run(&self) -> Result<()> {
        let Self { kind, instance, .. } = self;
        let unit = format!("pmxcfs-{kind}@{instance}.service");
        let log = format!("/run/pmxcfs-{kind}@{instance}.log");
        let drop_in = format!("/run/systemd/system/{unit}.d/zz-turn.conf");
        let (log, drop_in) = (Path::new(&log), Path::new(&drop_in));

        // Two shares may have the same unit, and going back takes no lock of the cluster.
        let output = open_alone(log).with_context(|| format!("cannot open '{}'", log.display()))?;
        let result = self.load(&unit, drop_in).and_then(|()| {
            // Unlike a start, this does not take the result of a run that began earlier.
            systemctl_while(&["restart", "--", &unit], LIMIT, || drop(trim(&output)))
        });
        let printed = tail(&output).unwrap_or_default();
        output.set_len(0).ok();
        remove(drop_in).ok();
        match result {
            Ok(_) => {
                // With these words, a hook says what it could not find out.
                if let Some((_, note)) = printed.split_once("note: ") {
                    say(note);
                }
                Ok(())
            }
            Err(error) if printed.is_empty() => bail!("the {kind} failed: {error:#}"),
            Err(_) => Err(anyhow!(Printed(printed)).context(format!("the {kind} failed"))),
        }
    }

    fn load(&self, unit: &str, drop_in: &Path) -> Result<()> {
        fs::create_dir_all(pmxcfs_client::files::directory_of(drop_in))
            .and_then(|()| fs::write(drop_in, self.drop_in()))
            .with_context(|| format!("cannot write '{}'", drop_in.display()))?;
        let is_loaded = || {
            let unit = Unit::query(unit)?;
            let is_bound = !unit.get("BindReadOnlyPaths").is_empty();
            anyhow::Ok((unit.get("NeedDaemonReload") != "yes", is_bound))
        };
        let (is_current, mut is_bound) = is_loaded()?;
        if !is_current || !self.staged.is_empty() && !is_bound {
            systemctl(&["daemon-reload"], PROMPT)?;
            (_, is_bound) = is_loaded()?;
        }
        // A check of the old files would pass.
        ensure!(
            is_bound || self.staged.is_empty(),
            "systemd ignores '{}'",
            drop_in.display()
        );
        Ok(())
    }
}

/// Opens the empty file for a unit's output, once no other watch uses it. Only root can read it.
fn open_alone(log: &Path) -> io::Result<File> {
    let mut options = File::options();
    let file = options
        .read(true)
        .write(true)
        .create(true)
        .mode(0o600)
        .open(log)?;
    file.lock()?;
    file.set_len(0)?;
    Ok(file)
}

/// Frees the memory of all output but its end.
fn trim(output: &File) -> Result<()> {
    let excess = output.metadata()?.len().saturating_sub(TAIL);
    if excess > 0 {
        let hole = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        fallocate(output, hole, 0, excess.try_into()?)?;
    }
    Ok(())
}

fn tail(mut output: &File) -> io::Result<String> {
    let mut bytes = Vec::new();
    output.seek(SeekFrom::Start(
        output.metadata()?.len().saturating_sub(TAIL),
    ))?;
    output.take(TAIL).read_to_end(&mut bytes)?;
    Ok(end_of(&bytes))
}

/// One word of a unit file.
fn quoted(text: &str) -> String {
    let mut word = String::from('"');
    for ch in text.chars() {
        match ch {
            '%' => word.push_str("%%"),
            '"' | '\\' => word.extend(['\\', ch]),
            _ if ch.is_ascii_control() => word.push_str(&format!("\\x{:02x}", u32::from(ch))),
            _ => word.push(ch),
        }
    }
    word + "\""
}

#[cfg(test)]
mod tests {
    use std::{io::Write as _, os::unix::fs::MetadataExt as _};

    use super::*;

    #[test]
    fn command_stays_one_word() {
        let word = quoted("echo \"100%\" \\\n[Unit]");
        assert_eq!(word, r#""echo \"100%%\" \\\x0a[Unit]""#);
    }

    #[test]
    fn long_output_takes_no_room() {
        let mut output = tempfile::tempfile().unwrap();
        output.write_all(&b"noise\n".repeat(500_000)).unwrap();
        output.write_all(b"the error\n").unwrap();
        trim(&output).unwrap();
        assert!(output.metadata().unwrap().blocks() * 512 <= 4 * TAIL);
        assert!(tail(&output).unwrap().ends_with("noise the error"));
    }
}
