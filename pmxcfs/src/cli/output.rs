//! Standard output, and a reader of it that leaves early.

use std::io;

/// Standard output. If its reader leaves early, as `head` does, the command still finishes, and its exit
/// code tells the result.
pub(super) struct Output {
    stdout: io::StdoutLock<'static>,
    /// Whether the command ends with its reader.
    needs_reader: bool,
}

impl Output {
    pub(super) fn new(needs_reader: bool) -> Self {
        Self {
            stdout: io::stdout().lock(),
            needs_reader,
        }
    }

    fn or_discarded<T>(&self, result: io::Result<T>, discarded: T) -> io::Result<T> {
        match result {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe && !self.needs_reader => {
                Ok(discarded)
            }
            result => result,
        }
    }
}

impl io::Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.stdout.write(bytes);
        self.or_discarded(written, bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let flushed = self.stdout.flush();
        self.or_discarded(flushed, ())
    }
}

/// Whether the reader of the output has closed the pipe.
pub(super) fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let cause = error.root_cause().downcast_ref::<io::Error>();
    cause.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}
