//! Tests of the HTTPS API. The server runs in this process on a loopback address, with files in a
//! temporary directory.

#![expect(
    clippy::unwrap_used,
    reason = "functions that tests share fail the test as tests do"
)]

mod calls;
mod history;
mod hostile;
mod members;
mod own;
mod support;
mod tokens;
