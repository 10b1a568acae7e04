//! Keeps the [`Answers`](super::answers::Answers) of an inode up to date where that takes a call to the kernel.

use std::sync::MutexGuard;

use super::{Fs, known::Known};

impl Fs {
    /// Forgets the answers of earlier rounds, up to the first whose thread is running. To be called before the answer
    /// to `asking` is sent.
    pub(super) fn collect_answers<'a>(
        &'a self,
        mut known: MutexGuard<'a, Known>,
        ino: u64,
        asking: u32,
    ) {
        while let Some(answer) = known.get_mut(ino).and_then(|it| it.answers.next_outdated()) {
            let kernel = known.kernel();
            // To look at a process can mean to wait for it, while it waits for the mount.
            drop(known);
            if kernel.is_some_and(|kernel| kernel.is_running(answer.thread)) {
                return;
            }
            known = self.known();
            if let Some(it) = known.get_mut(ino) {
                it.answers.finish(answer, asking);
            }
        }
    }

    /// Runs `send`, which disturbs the kernel's size of an inode at a moment that only it knows: with a
    /// notification, or with an answer to the thread `asking` that no notification cancels.
    pub(crate) fn disturbing(&self, ino: u64, asking: Option<u32>, send: impl FnOnce()) {
        if let Some(it) = self.known().get_mut(ino) {
            it.answers.disturbances += 1;
        }
        send();
        let mut known = self.known();
        if let Some(it) = known.get_mut(ino) {
            it.answers.disturbances = it.answers.disturbances.saturating_sub(1);
        }
        if let Some(thread) = asking {
            known.note_answer(ino, thread);
        }
        known.cancel_answers(ino);
    }
}
