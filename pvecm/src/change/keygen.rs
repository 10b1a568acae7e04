//! `keygen`: creates a key for Corosync.

use clap::Args;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use crate::change::show_plan;
use crate::error::{CommandError, CommandResult};
use crate::host::files::{self, KEY};
use crate::host::terminal::output::show;

/// `keygen`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Keygen {
    /// File for the key, which must not exist; or - for standard output
    pub filename: PathBuf,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// Size of a key in bytes, as in Corosync.
pub(crate) const KEY_SIZE: usize = 256;

/// Creates a key.
///
/// # Errors
/// If the file exists or cannot be written.
pub(crate) fn run(args: &Keygen) -> CommandResult {
    if args.filename.as_os_str() == "-" {
        return print(args.dry_run);
    }
    if args.dry_run {
        if args.filename.symlink_metadata().is_ok() {
            return Err(exists(&args.filename));
        }
        let key = args.filename.display();
        return show_plan(&[format!("write a new key to '{key}'")]);
    }
    show("Corosync Cluster Engine Authentication key generator.\n")?;
    show("Gathering 2048 bits for key from /dev/urandom.\n")?;
    write(&args.filename)?;
    show(&format!(
        "Writing corosync key to {}.\n",
        args.filename.display()
    ))
}

/// Writes a new key to standard output, and nothing else.
fn print(is_dry: bool) -> CommandResult {
    if is_dry {
        return show_plan(&["write a new key to standard output".to_owned()]);
    }
    let mut output = io::stdout().lock();
    if output.is_terminal() {
        return Err(CommandError::refused(
            "cannot write a key to the terminal; name a file, or pipe it into a program",
        ));
    }
    let written = output.write_all(&new_key()?).and_then(|()| output.flush());
    written.map_err(|error| CommandError::failed(format!("cannot write the key: {error}")))
}

pub(super) fn new_key() -> CommandResult<[u8; KEY_SIZE]> {
    let mut key = [0; KEY_SIZE];
    let source = Path::new("/dev/urandom");
    let read = File::open(source).and_then(|mut file| file.read_exact(&mut key));
    read.map_err(|error| files::failed("read", source, &error))?;
    Ok(key)
}

/// Writes a new key to `path`.
///
/// # Errors
/// If the file exists or cannot be written.
pub(crate) fn write(path: &Path) -> CommandResult {
    if let Some(directory) = path.parent() {
        files::make_directory(directory)?;
    }
    let key = new_key()?;
    let open = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(KEY)
        .open(path);
    let mut file = open.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => exists(path),
        _ => files::failed("make", path, &error),
    })?;
    let written = file.write_all(&key).and_then(|()| file.sync_all());
    written.map_err(|error| {
        // An incomplete key would block the next attempt.
        drop(fs::remove_file(path));
        files::failed("write", path, &error)
    })
}

fn exists(path: &Path) -> CommandError {
    CommandError::refused(format!("key file '{}' already exists", path.display()))
}
