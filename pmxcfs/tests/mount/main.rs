//! The file system on real mounts, one module per subject.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod appends;
mod basic;
mod cache;
mod callers;
#[path = "../common/mod.rs"]
mod common;
mod cost;
mod programs;
mod saves;
mod shells;
mod tools;

skip::report_as_ignored!();
