//! The way to skip a test that cannot run on this machine.

/// What a test needs, or the answer to whether it can run.
pub trait Setup {
    /// What the test goes on with.
    type Ready;

    /// `None` if the test is skipped.
    fn ready(self) -> Option<Self::Ready>;
}

impl Setup for bool {
    type Ready = ();

    fn ready(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> Setup for Option<T> {
    type Ready = T;

    fn ready(self) -> Self {
        self
    }
}

/// Ends the test if its [`Setup`] is `false` or `None`. That setup has said why.
#[macro_export]
macro_rules! or_skip {
    ($setup:expr) => {
        match $crate::skip::Setup::ready($setup) {
            Some(ready) => ready,
            None => return,
        }
    };
}
