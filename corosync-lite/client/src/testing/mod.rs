//! Fixtures for the tests of this crate and of those that use it.
#![allow(
    clippy::missing_panics_doc,
    clippy::unwrap_used,
    reason = "only tests call this"
)]

mod host;
pub mod vectors;

pub use host::TestHost;
