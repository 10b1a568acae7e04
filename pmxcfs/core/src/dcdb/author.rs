//! Who makes a change: the process whose request a thread is serving.

use std::{
    cell::Cell,
    fmt,
    fs::{self, File},
    io::Read as _,
};

use crate::memdb::Op;

thread_local! {
    static CALLER: Cell<Option<Caller>> = const { Cell::new(None) };
}

/// A process that sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Its user.
    pub uid: u32,
    /// ID of the process or of its thread; 0 if it is in another PID namespace.
    pub pid: u32,
}

impl Caller {
    /// The process whose request this thread is serving, if it is known.
    #[must_use]
    pub fn current() -> Option<Self> {
        CALLER.get()
    }

    /// Serves a request of `caller`; changes that it proposes are attributed to that process.
    pub fn serve<T>(caller: Option<Self>, request: impl FnOnce() -> T) -> T {
        let before = CALLER.replace(caller);
        let result = request();
        CALLER.set(before);
        result
    }

    /// Wraps a callback so that the changes it proposes are attributed to the current caller, on
    /// whichever thread it runs.
    pub fn keep<T>(callback: impl FnOnce(T) + Send) -> impl FnOnce(T) + Send {
        let caller = Self::current();
        move |result| Self::serve(caller, || callback(result))
    }
}

/// Longest name of a program that the kernel keeps.
const COMMAND_MAX: usize = 15;
/// Most bytes of a command and the user of its task together.
const TEXT_MAX: usize = 60;
/// Proxmox VE gives the process of a task this title, followed by the rest of its ID.
const TASK: &[u8] = b"task UPID:";
/// The title of the process that serves Proxmox VE's API, which is too long for the kernel.
const API_WORKER: &[u8] = b"pvedaemon worker";

/// User and program that made a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Author {
    /// The user.
    pub uid: u32,
    /// The command; for a task, a zero and its user follow. Padded with zeros.
    text: [u8; TEXT_MAX],
}

impl Author {
    /// An author; the name of the program is cut to 15 bytes, as the kernel does.
    #[must_use]
    pub fn new(uid: u32, command: &[u8]) -> Self {
        Self::from_stored(uid, &command[..command.len().min(COMMAND_MAX)])
    }

    /// The inverse of [`Author::stored`].
    #[must_use]
    pub fn from_stored(uid: u32, stored: &[u8]) -> Self {
        let text = std::array::from_fn(|at| stored.get(at).copied().unwrap_or(0));
        Self { uid, text }
    }

    /// The command and the task's user, separated by a zero byte. Earlier releases read only up to that byte.
    #[must_use]
    pub fn stored(&self) -> &[u8] {
        let last = self.text.iter().rposition(|byte| *byte != 0);
        &self.text[..last.map_or(0, |last| last + 1)]
    }

    /// Looks the caller up in `/proc`. The process is waiting for its request, so it still exists.
    fn of_process(Caller { uid, pid }: Caller) -> Self {
        let mut buffer = [0; COMMAND_MAX + 1];
        let read =
            File::open(format!("/proc/{pid}/comm")).and_then(|mut file| file.read(&mut buffer));
        // Without a name, the user is still known.
        let name = buffer[..read.unwrap_or(0)].trim_ascii_end();
        // Reading `cmdline` locks the memory of the process, so it is read only for a task.
        let title = || fs::read(format!("/proc/{pid}/cmdline")).ok();
        match name
            .starts_with(TASK)
            .then(title)
            .flatten()
            .and_then(|title| task(&title))
        {
            Some(task) => Self::from_stored(uid, &task),
            None if name == &API_WORKER[..COMMAND_MAX] => Self::from_stored(uid, API_WORKER),
            None => Self::new(uid, name),
        }
    }

    /// The author of an operation that this thread is about to propose. Unknown for operations that
    /// leave the content of all files as it is; a new file has none until it is written.
    #[must_use]
    pub fn of(op: &Op) -> Option<Self> {
        match op {
            Op::Mkdir { .. } | Op::Create { .. } | Op::Mtime { .. } | Op::Unlock { .. } => None,
            Op::Write { .. } | Op::Rename { .. } | Op::Save { .. } | Op::Delete { .. } => {
                Caller::current().map(Self::of_process)
            }
        }
    }

    /// Name of the program, or type of the task of Proxmox VE; empty if unknown.
    #[must_use]
    pub fn command(&self) -> &[u8] {
        let mut parts = self.text.split(|byte| *byte == 0);
        parts.next().unwrap_or_default()
    }

    /// The user of Proxmox VE who started the task, such as `alice@pve`.
    #[must_use]
    pub fn task_user(&self) -> Option<&[u8]> {
        self.stored().split(|byte| *byte == 0).nth(1)
    }
}

impl fmt::Debug for Author {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.uid, self.stored().escape_ascii())
    }
}

/// Type and user of a task, as they are stored. Its title is `task UPID:NODE:PID:TICK:TIME:TYPE:ID:USER:`.
fn task(title: &[u8]) -> Option<Vec<u8>> {
    let fields: Vec<_> = title
        .strip_prefix(TASK)?
        .split(|byte| *byte == b':')
        .collect();
    let [_, _, _, _, kind, _, user, _, ..] = fields[..] else {
        return None;
    };
    Some([kind, b"\0", user].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn author_is_current_caller() {
        let delete = crate::test_support::delete("f");
        assert_eq!(Author::of(&delete), None);
        let (uid, pid) = (7, std::process::id());
        let name = fs::read("/proc/self/comm").unwrap();
        let author = Caller::serve(Some(Caller { uid, pid }), || Author::of(&delete)).unwrap();
        assert_eq!((author.uid, author.command()), (7, name.trim_ascii_end()));
        assert_eq!(Caller::current(), None);
        let long = Author::new(0, b"a-very-long-program");
        assert_eq!(long.command(), b"a-very-long-pro");
    }
}
