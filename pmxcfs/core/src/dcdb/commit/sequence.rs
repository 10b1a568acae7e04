//! Numbers the states of this node's database.

/// Grows with everything that has to be stored. The default precedes all states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sequence(u64);

impl Sequence {
    /// The state in which the daemon has found the database.
    pub(super) const LOADED: Self = Self(1);

    pub(super) fn advance(&mut self) {
        self.0 += 1;
    }

    /// How many states follow an `earlier` one, up to this one.
    pub(super) fn since(self, earlier: Self) -> u64 {
        self.0 - earlier.0
    }
}
