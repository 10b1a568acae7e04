//! `pmxcfs watch`: prints changes, or runs a command after them.

use std::path::PathBuf;
use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    io::{self, BufWriter, Write},
    mem,
    os::unix::ffi::OsStrExt as _,
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use corosync_os::{
    clock::since_1970,
    text::{self, ShellCommand},
};
use nix::{
    errno::Errno,
    unistd::{AccessFlags, access, geteuid},
};
use pmxcfs_client::watch::{burst, connect, run_with_input};
use pmxcfs_client::{
    access::modes::is_private,
    address::node_name,
    typed_paths::tree_path,
    watch::{Event, Kind, REQUEST_MAX, TreeWatch},
};
use pmxcfs_core::memdb::{VIRTUAL_NAMES, components, printable};
use serde_json::json;

/// What to watch, and what to do with the changes.
#[derive(Clone, Debug)]
pub struct WatchOptions {
    /// Files or directories, as the user has typed them.
    pub paths: Vec<OsString>,
    /// Whether each change is a JSON object.
    pub json: bool,
    /// Whether the files that are present are reported first.
    pub initial: bool,
    /// Where the tree is mounted.
    pub mountpoint: PathBuf,
    /// The run-time directory of the daemon.
    pub runtime_dir: PathBuf,
    /// The program that gets the changes, and its arguments; without one, they are printed.
    pub command: Vec<OsString>,
}

/// Watches until the process is ended.
///
/// # Errors
/// If a path cannot be watched, the output is closed, or the command cannot be started.
pub fn run(options: &WatchOptions, out: &mut dyn Write) -> Result<()> {
    let (mut watch, present) = begin(options)?;
    let mut report = |events: &[Event]| match options.command.split_first() {
        Some((program, args)) => run_command(options, program, args, events),
        None => Ok(write(options, events, out)?),
    };
    if options.initial {
        report(&present)?;
    }
    drop(present);
    while options.command.is_empty() {
        report(&watch.changes(None))?;
    }
    let mut repeat = Repeat::default();
    loop {
        let (events, saved) = burst(&mut watch, repeat.timeout(since_1970()));
        let events = repeat.next(events, saved, since_1970());
        if !events.is_empty() {
            report(&events)?;
        }
    }
}

/// Times of files have whole seconds. So a command that runs in the second of a save cannot tell that save from the
/// next, and runs again when the second has passed.
#[derive(Debug, Default)]
struct Repeat {
    /// The second of the last save.
    saved: u64,
    /// The events that the command has got within that second.
    owed: BTreeMap<Vec<u8>, Event>,
}

impl Repeat {
    fn timeout(&self, now: Duration) -> Option<Duration> {
        let left = Duration::from_secs(self.saved + 1).saturating_sub(now);
        (!self.owed.is_empty()).then_some(left.min(Duration::from_secs(1)))
    }

    /// The events for the next run. `saved` is the second of the last of `events`.
    fn next(&mut self, events: Vec<Event>, saved: u64, now: Duration) -> Vec<Event> {
        if !events.is_empty() {
            self.saved = saved;
        }
        let by_path = events.iter().map(|it| (it.path.clone(), it.clone()));
        self.owed.extend(by_path);
        match now.as_secs() == self.saved {
            true => events,
            false => mem::take(&mut self.owed).into_values().collect(),
        }
    }
}

fn begin(options: &WatchOptions) -> Result<(TreeWatch, Vec<Event>)> {
    let node = node_name()?;
    let exists = |path: &[u8]| options.mountpoint.join(OsStr::from_bytes(path)).exists();
    let mut paths = Vec::new();
    for typed in &options.paths {
        let path = tree_path(typed, &node, exists);
        let shown = printable(typed.as_bytes());
        ensure!(
            !VIRTUAL_NAMES.contains(&path.as_slice()),
            "cannot watch '{shown}': it is a virtual file; 'pvecm watch' reports changes of the cluster"
        );
        ensure!(
            geteuid().is_root() || !is_private(&path),
            "cannot watch '{shown}': only root can read it"
        );
        let top = components(&path).next().unwrap_or_default();
        let top = options.mountpoint.join(OsStr::from_bytes(top));
        ensure!(
            geteuid().is_root()
                || !top.is_dir()
                || access(&top, AccessFlags::R_OK) != Err(Errno::EACCES),
            "cannot watch '{shown}': this user cannot read it; root can change that with 'pmxcfs access set'"
        );
        paths.push(path);
    }
    ensure!(
        paths.iter().map(|path| path.len() + 1).sum::<usize>() <= REQUEST_MAX,
        "the paths are longer than {REQUEST_MAX} bytes together: watch their directory instead"
    );
    connect(&options.runtime_dir, &paths)
}

fn run_command(
    options: &WatchOptions,
    program: &OsStr,
    args: &[OsString],
    events: &[Event],
) -> Result<()> {
    let mut input = Vec::new();
    write(options, events, &mut input)?;
    let shown = printable(program.as_bytes());
    let mut command = Command::new(program);
    let status = run_with_input(command.args(args).env_remove("NOTIFY_SOCKET"), &input);
    let status = status.with_context(|| format!("cannot run '{shown}'"))?;
    let mut failure = String::new();
    if !status.success() {
        let line = args
            .iter()
            .fold(ShellCommand::program(&shown), ShellCommand::arg);
        failure = format!("{line} failed after the last change ({status})");
        let warning =
            format!("pmxcfs: '{shown}' failed ({status}); it runs again after the next change\n");
        // The watch matters more than its warning.
        text::write(&mut io::stderr(), &warning).ok();
    }
    // For `systemctl status` and `pvecm doctor`.
    sd_notify::notify(&[sd_notify::NotifyState::Status(&failure)]).ok();
    Ok(())
}

fn write(options: &WatchOptions, events: &[Event], out: &mut dyn Write) -> io::Result<()> {
    let mut out = BufWriter::new(out);
    for Event { kind, path, is_dir } in events {
        let path = options.mountpoint.join(OsStr::from_bytes(path));
        let bytes = path.as_os_str().as_bytes();
        let event = match kind {
            Kind::Present => "present",
            Kind::Created => "created",
            Kind::Changed => "changed",
            Kind::Removed => "removed",
        };
        if options.json {
            let kind = if *is_dir { "directory" } else { "file" };
            let path = path
                .to_str()
                .map_or_else(|| printable(bytes), str::to_owned);
            writeln!(
                out,
                "{}",
                json!({"event": event, "path": path, "type": kind})
            )?;
        } else if options.command.is_empty() {
            writeln!(
                out,
                "{event} {}{}",
                printable(bytes),
                if *is_dir { "/" } else { "" }
            )?;
        } else {
            out.write_all(&[bytes, b"\0"].concat())?;
        }
    }
    out.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(paths: &[&str]) -> Vec<Event> {
        let event = |path: &&str| Event {
            kind: Kind::Changed,
            path: path.as_bytes().to_vec(),
            is_dir: false,
        };
        paths.iter().map(event).collect()
    }

    #[test]
    fn run_within_second_of_save_is_repeated() {
        let (mut repeat, at) = (Repeat::default(), Duration::from_millis);
        assert_eq!(repeat.next(changed(&["a"]), 7, at(7200)), changed(&["a"]));
        assert_eq!(repeat.next(changed(&["b"]), 7, at(7600)), changed(&["b"]));
        assert_eq!(repeat.timeout(at(7700)), Some(at(300)));
        assert_eq!(repeat.next(Vec::new(), 0, at(7800)), []);
        assert_eq!(repeat.next(Vec::new(), 0, at(8000)), changed(&["a", "b"]));
        assert_eq!(repeat.timeout(at(8100)), None);

        assert_eq!(repeat.next(changed(&["c"]), 8, at(9050)), changed(&["c"]));
        assert_eq!(repeat.timeout(at(9100)), None);
    }
}
