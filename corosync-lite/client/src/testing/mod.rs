//! Fixtures for the tests of this crate and of those that use it.
#![allow(
    clippy::missing_panics_doc,
    clippy::unwrap_used,
    reason = "only tests call this"
)]

pub mod answers;
mod host;
pub mod vectors;

pub use host::TestHost;

use crate::config::{Document, Keys};

/// The keys of a valid configuration text on [`TestHost`].
pub fn keys(text: &str) -> Keys {
    Keys::read(&Document::parse(text.as_bytes()).unwrap(), &TestHost).unwrap()
}
