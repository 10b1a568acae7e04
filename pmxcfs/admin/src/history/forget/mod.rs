//! Asks all nodes to remove a path, or the versions with a text, from their history and the files of their database.
//!
//! Invariants: the command succeeds only if something was found, every node has confirmed, and no file of the tree and no
//! backup is known to have what was to be forgotten. The text never leaves this process.

mod report;
mod requests;

use std::{
    ffi::OsStr,
    io::{self, BufRead as _, Read as _, Write},
    path::Path,
};

use anyhow::{Result, anyhow, bail, ensure};
use corosync_os::cli::Hidden;
use nix::sys::termios::{FlushArg, tcflush};
use pmxcfs_client::mount::{Mount, confirm};
use pmxcfs_core::memdb::{MAX_FILE_SIZE, printable, split};
use pmxcfs_store::{
    database::dump::BYTE_ORDER_MARK,
    history::forget::{Answer, Needle, Order, Subject, is_covered},
};

use self::requests::{Asked, Reply};
use super::{past::Past, reader::Reader};
use crate::database::Database;

/// A request to forget earlier versions on all nodes.
#[derive(Clone, Copy, Debug)]
pub struct Forget<'a> {
    /// The file or directory, as the user has typed it. Without one, a text is read from standard input, and searched for.
    pub path: Option<&'a OsStr>,
    /// Where the tree is mounted.
    pub mountpoint: &'a Path,
    /// The database of that mount, if it is not this node's.
    pub database: Option<&'a Path>,
    /// Whether the nodes only say what they would delete.
    pub is_dry: bool,
    /// Whether they delete it without a question.
    pub is_confirmed: bool,
}

/// A shorter text is a slip, and would take most versions of all files with it.
const TEXT_MIN: usize = 4;

const BY_TEXT: &str = "other files were not searched; 'pmxcfs history forget --stdin' removes a secret \
    wherever it is";

/// Asks all nodes to forget, and writes their answers.
///
/// # Errors
/// If nothing is found, a node has not confirmed, or a file or backup still has the secret.
pub fn forget(request: Forget<'_>, out: &mut dyn Write) -> Result<()> {
    let reader = Reader::open(Database::new(request.database))?;
    let path = reader.path(request.path.unwrap_or_default());
    // All of the history is read, to suggest similar paths.
    let past = reader.all()?;
    ensure!(
        !request.path.is_some_and(OsStr::is_empty),
        "cannot forget: the path is empty"
    );
    ask_nodes(
        &past,
        &path,
        &Mount::open(request.mountpoint)?,
        request,
        out,
    )
}

fn ask_nodes(
    past: &Past,
    path: &[u8],
    mount: &Mount<'_>,
    request: Forget<'_>,
    out: &mut dyn Write,
) -> Result<()> {
    mount.check_writable()?;
    let name = printable(path);
    let text = request.path.is_none().then(read_text).transpose()?;
    let (subject, what, versions) = match &text {
        Some(text) => (
            Subject::Text(Needle::new(text, getrandom::u64()?)),
            "the text".to_owned(),
            "that contain the text".to_owned(),
        ),
        None => (
            Subject::Path(path.to_vec().into()),
            format!("'{name}'"),
            format!("of '/etc/pve/{name}'"),
        ),
    };
    let is_dry = request.is_dry;
    if !request.is_confirmed && !is_dry {
        confirm(&format!(
            "This deletes all earlier versions {versions} on all nodes, permanently. Continue?"
        ))?;
    }
    let order = Order { subject, is_dry };
    let asked = Asked::new(past, mount, &order, |other| match (other, &text) {
        (Subject::Text(needle), Some(text)) => needle.is(text),
        (other, _) => *other == order.subject,
    })?;
    let missing = asked.replies.iter().filter(|reply| !reply.is_done());
    let missing: Vec<_> = missing.map(|reply| reply.node.as_str()).collect();
    // A node that has not answered may be the only one with the text.
    let is_found = asked.is_repeated
        || is_found(past, &order.subject, &asked.replies)
        || text.is_some() && !missing.is_empty();
    if is_dry || !is_found || missing.is_empty() {
        asked.withdraw(mount)?;
    }
    match &text {
        _ if is_found => {}
        Some(_) => bail!(
            "cannot forget the text: no version, file or backup contains it; check it for typing errors"
        ),
        None => return Err(unknown_path(past, path, &missing)),
    }
    report::print_results(&asked.replies, &order, out)?;
    let has_remains = report::print_findings(&asked.replies, &order, out)?;
    let has_backups = report::print_removals(&asked.replies, out)?;
    if text.is_none() {
        if past.tree.lookup(path).is_some() {
            writeln!(
                out,
                "{what} still exists; its current content is kept when it is changed or deleted"
            )?;
        }
        writeln!(io::stderr(), "{BY_TEXT}")?;
    }
    if is_dry {
        return Ok(writeln!(out, "nothing was changed")?);
    }
    check_gone(&what, &missing, has_remains, has_backups)
}

/// Fails unless every node has confirmed, and no file or backup still has the secret.
fn check_gone(what: &str, missing: &[&str], has_remains: bool, has_backups: bool) -> Result<()> {
    ensure!(
        missing.is_empty(),
        "{what} may still be on {}",
        missing.join(", ")
    );
    ensure!(
        !has_remains,
        "{what} is still in the files named above; change or delete them, then run this again"
    );
    ensure!(
        !has_backups,
        "{what} is still in the backups named above; create a new one with 'pmxcfs backup --full', and \
         delete those as shown"
    );
    Ok(())
}

fn is_found(past: &Past, subject: &Subject, replies: &[Reply]) -> bool {
    let mut answers = replies.iter().filter_map(|reply| reply.answer.as_ref());
    let is_elsewhere = |it: &Answer| !it.findings.is_empty() || !it.backups.is_empty();
    match subject {
        // Versions that were made offline are known to their own node only.
        Subject::Path(path) => {
            past.timeline.lines.keys().any(|had| is_covered(had, path))
                || answers.any(|answer| answer.records > 0 || !answer.backups.is_empty())
        }
        Subject::Text(_) => answers.any(|answer| answer.records > 0 || is_elsewhere(answer)),
    }
}

/// All of standard input, or one line from the terminal, without the blanks around it.
fn read_text() -> Result<Vec<u8>> {
    let mut input = io::stdin().lock().take(u64::from(MAX_FILE_SIZE) + 1);
    let mut text = Vec::new();
    if let Some(_hidden) = Hidden::new() {
        write!(io::stderr(), "Text to forget (one line, not shown): ")?;
        input.read_until(b'\n', &mut text)?;
        // Further lines that were pasted would go to the shell.
        tcflush(io::stdin(), FlushArg::TCIFLUSH)?;
        writeln!(io::stderr())?;
    } else {
        input.read_to_end(&mut text)?;
    }
    ensure!(
        input.limit() > 0,
        "cannot forget the text: it is longer than any file; give only the secret"
    );
    let text = text
        .strip_prefix(BYTE_ORDER_MARK)
        .unwrap_or(&text)
        .trim_ascii();
    ensure!(
        text.len() >= TEXT_MIN,
        "cannot forget the text: it is empty or has fewer than {TEXT_MIN} bytes; give more of its line"
    );
    Ok(text.to_vec())
}

/// The error for a path without versions. `missing`: the nodes that could not tell.
fn unknown_path(past: &Past, path: &[u8], missing: &[&str]) -> anyhow::Error {
    let mut known = past.timeline.lines.keys();
    let advice = match known.find(|other| split(other).1 == split(path).1) {
        Some(other) => format!("did you mean '{}'?", printable(other)),
        None => "'pmxcfs history /etc/pve' lists all paths".to_owned(),
    };
    let unasked = match missing {
        [] => String::new(),
        nodes => format!(", unless on {}", nodes.join(", ")),
    };
    anyhow!(
        "cannot forget '{}': no version of it is kept{unasked}; {advice}",
        printable(path)
    )
}
