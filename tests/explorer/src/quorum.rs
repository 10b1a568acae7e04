//! Votequorum, as far as it decides who has quorum once a ring has formed.

use crate::event::Shape;

/// What the messaging daemon of one host knows.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Quorum {
    expected: u32,
    pub(crate) is_quorate: bool,
}

impl Quorum {
    /// After a boot.
    pub(crate) fn new(shape: Shape) -> Self {
        Self {
            expected: shape.listed() + u32::from(shape == Shape::QDevice),
            is_quorate: false,
        }
    }

    /// After the expected votes were set to those that are present.
    pub(crate) fn forced(present: u32) -> Self {
        Self {
            expected: present,
            is_quorate: true,
        }
    }

    /// What all hosts know after they have formed a ring with so many votes.
    pub(crate) fn of_ring(shape: Shape, hosts: &[Self], present: u32) -> Self {
        // A host that joins a quorate one takes over its expected votes.
        let highest = hosts.iter().map(|it| (it.is_quorate, it.expected)).max();
        let (was_quorate, expected) = highest.unwrap_or_default();
        let expected = expected.max(present);
        let is_quorate = match shape {
            // `wait_for_all`
            Shape::TwoNode => was_quorate || present == expected,
            _ => 2 * present > expected,
        };
        Self {
            expected,
            is_quorate,
        }
    }

    /// Whether another partition may have quorum too.
    pub(crate) fn is_forced(self, shape: Shape) -> bool {
        shape == Shape::TwoNode || self.expected < shape.listed()
    }
}
