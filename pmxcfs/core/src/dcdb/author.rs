//! Who makes a change: the process whose request a thread is serving.

use std::{cell::Cell, fmt, fs::File, io::Read as _};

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

    /// Makes a callback serve the process that this thread is serving, wherever it runs.
    pub fn keep<T>(callback: impl FnOnce(T) + Send) -> impl FnOnce(T) + Send {
        let caller = Self::current();
        move |result| Self::serve(caller, || callback(result))
    }
}

/// Longest name of a program that the kernel keeps.
const COMMAND_MAX: usize = 15;

/// User and program that made a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Author {
    /// The user.
    pub uid: u32,
    /// Name of the program, filled up with zeros.
    command: [u8; COMMAND_MAX],
}

impl Author {
    /// An author; the name of the program is cut to 15 bytes, as the kernel does.
    #[must_use]
    pub fn new(uid: u32, command: &[u8]) -> Self {
        let mut kept = [0; COMMAND_MAX];
        for (to, from) in kept.iter_mut().zip(command) {
            *to = *from;
        }
        Self { uid, command: kept }
    }

    /// The author of an operation that this thread is about to propose. Unknown for operations that
    /// leave the content of all files as it is; a new file has none until it is written.
    #[must_use]
    pub fn of(op: &Op) -> Option<Self> {
        match op {
            Op::Mkdir { .. } | Op::Create { .. } | Op::Mtime { .. } | Op::Unlock { .. } => None,
            Op::Write { .. } | Op::Rename { .. } | Op::Delete { .. } => {
                let Caller { uid, pid } = Caller::current()?;
                Some(Self::new(uid, command(pid, &mut [0; COMMAND_MAX + 1])))
            }
        }
    }

    /// Name of the program; empty if unknown.
    #[must_use]
    pub fn command(&self) -> &[u8] {
        let end = self.command.iter().position(|byte| *byte == 0);
        &self.command[..end.unwrap_or(COMMAND_MAX)]
    }
}

impl fmt::Debug for Author {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.uid, self.command().escape_ascii())
    }
}

/// Name of the program that a process runs. The process waits for its request, so it still exists.
fn command(pid: u32, buffer: &mut [u8; COMMAND_MAX + 1]) -> &[u8] {
    let read = File::open(format!("/proc/{pid}/comm")).and_then(|mut file| file.read(buffer));
    // Without a name, the user is still known.
    buffer[..read.unwrap_or(0)].trim_ascii_end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn author_is_current_caller() {
        let delete = crate::test_support::delete("f");
        assert_eq!(Author::of(&delete), None);
        let (uid, pid) = (7, std::process::id());
        let name = std::fs::read("/proc/self/comm").unwrap();
        let author = Caller::serve(Some(Caller { uid, pid }), || Author::of(&delete)).unwrap();
        assert_eq!((author.uid, author.command()), (7, name.trim_ascii_end()));
        assert_eq!(Caller::current(), None);
        let long = Author::new(0, b"a-very-long-program");
        assert_eq!(long.command(), b"a-very-long-pro");
    }
}
