//! The library's clients of Debian's Corosync and RRDtool.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../common/mod.rs"]
mod common;
mod group_corosync;
mod rrd;

skip::report_as_ignored!();
