//! `pmxcfs watch`: prints changes, or runs a command after them.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, BufWriter, ErrorKind, Write},
    os::unix::{ffi::OsStrExt as _, fs::FileExt as _},
    process::{Command, ExitStatus},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use corosync_os::text::{self, ShellCommand};
use nix::{
    errno::Errno,
    sys::memfd::{MFdFlags, memfd_create},
    unistd::{AccessFlags, access, geteuid},
};
use serde_json::json;

use super::paths::tree_path;
use crate::{
    address::node_name,
    clock,
    daemon::WatchOptions,
    fs::is_private,
    memdb::{VIRTUAL_NAMES, components, printable},
    watch::{Event, Kind, REQUEST_MAX, SOCKET, Watch},
};

/// A burst ends with a pause of this length.
const PAUSE: Duration = Duration::from_millis(100);
/// A command is not put off for longer.
const BURST_MAX: Duration = Duration::from_secs(1);

/// Watches until the process is ended.
pub(super) fn run(options: &WatchOptions, out: &mut dyn Write) -> Result<()> {
    let (mut watch, present) = begin(options)?;
    let mut report = |events: &[Event]| match options.command.split_first() {
        Some((program, args)) => run_command(options, program, args, events),
        None => Ok(write(options, events, out)?),
    };
    if options.initial {
        report(&present)?;
    }
    drop(present);
    loop {
        let events = match options.command.is_empty() {
            true => watch.changes(None),
            false => burst(&mut watch),
        };
        report(&events)?;
    }
}

fn begin(options: &WatchOptions) -> Result<(Watch, Vec<Event>)> {
    let node = node_name()?;
    let exists = |path: &[u8]| {
        options
            .mount
            .mountpoint
            .join(OsStr::from_bytes(path))
            .exists()
    };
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
        let top = options.mount.mountpoint.join(OsStr::from_bytes(top));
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
    let socket = options.runtime_dir.join(SOCKET);
    Watch::begin(socket.clone(), &paths).map_err(|error| {
        let advice = match error.kind() {
            ErrorKind::PermissionDenied => "run this as root, or in the group that owns /etc/pve",
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
                "start or restart the daemon with 'systemctl restart pve-cluster'"
            }
            _ => "the daemon is stopping, or has too many watchers",
        };
        anyhow!(
            "cannot watch through '{}': {error}; {advice}",
            socket.display()
        )
    })
}

/// The last event of each path in the next burst of changes.
fn burst(watch: &mut Watch) -> Vec<Event> {
    let mut events = watch.changes(None);
    let end = clock::monotonic() + BURST_MAX;
    let mut last = BTreeMap::new();
    while !events.is_empty() {
        last.extend(events.drain(..).map(|event| (event.path.clone(), event)));
        if clock::monotonic() < end {
            events = watch.changes(Some(PAUSE));
        }
    }
    last.into_values().collect()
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

/// Runs a command with `input` as its standard input, and waits for it.
///
/// # Errors
/// If it cannot be started.
pub fn run_with_input(command: &mut Command, input: &[u8]) -> io::Result<ExitStatus> {
    // Unlike a pipe, a file does not make this wait for a command that ignores its input.
    let file = File::from(memfd_create("changes", MFdFlags::MFD_CLOEXEC)?);
    file.write_all_at(input, 0)?;
    command.stdin(file).status()
}

fn write(options: &WatchOptions, events: &[Event], out: &mut dyn Write) -> io::Result<()> {
    let mut out = BufWriter::new(out);
    for Event { kind, path, is_dir } in events {
        let path = options.mount.mountpoint.join(OsStr::from_bytes(path));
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
