//! A message when something takes long.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// How long a command may be silent while it waits.
pub const PATIENCE: Duration = Duration::from_secs(2);

/// Says what a command waits for, unless it is dropped in time.
#[derive(Debug)]
#[must_use = "the wait ends when this is dropped"]
pub struct Waiting(Option<(Sender<()>, JoinHandle<()>)>);

impl Waiting {
    /// `what` completes the sentence "waiting for ..."; `say` gets that sentence.
    pub fn begin(what: &str, say: impl FnOnce(&str) + Send + 'static) -> Self {
        Self::after(PATIENCE, what, say)
    }

    fn after(time: Duration, what: &str, say: impl FnOnce(&str) + Send + 'static) -> Self {
        let (end, ended) = channel();
        let line = format!("waiting for {what}...");
        let thread = Builder::new().spawn(move || {
            if ended.recv_timeout(time) == Err(RecvTimeoutError::Timeout) {
                say(&line);
            }
        });
        // The work matters more than its message.
        Self(thread.ok().map(|thread| (end, thread)))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.0.take() {
            drop(end);
            // So that the message never follows the result.
            drop(thread.join());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_waits_are_reported() {
        let wait = |time| {
            let (say, said) = channel();
            let say = move |line: &str| say.send(line.to_owned()).unwrap();
            (Waiting::after(time, "n2", say), said)
        };
        let (_long, said) = wait(Duration::ZERO);
        assert_eq!(said.recv().unwrap(), "waiting for n2...");
        let (short, said) = wait(Duration::from_secs(3600));
        drop(short);
        assert!(said.recv().is_err());
    }
}
