//! The library's clients of Debian's Corosync and RRDtool.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../common/mod.rs"]
mod common;
mod group_corosync;
mod rrd;
#[path = "../../../tests/lab/src/skip.rs"]
mod skip;
