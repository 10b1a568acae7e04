//! Tests of real nodes, alone and in clusters, one module per subject.

#![expect(
    clippy::unwrap_used,
    reason = "functions that tests share fail the test as tests do"
)]

mod access;
mod acknowledged;
mod age_of_locks;
mod answered;
mod archives;
mod cluster;
mod conf;
mod copies;
mod crash;
mod daemon;
mod direct;
mod disk;
mod ending;
mod failed_disk;
mod failed_sync;
mod fallback;
mod faults;
mod flock;
mod forget;
mod forward;
mod guarantees;
mod in_turn;
mod jobs;
mod left_out;
mod mixed;
mod once;
mod open_files;
mod operations;
mod outdated;
mod recipes;
mod replacement;
mod replay;
mod returning;
mod shells;
mod sick;
mod slow;
mod splits;
mod stack;
mod stored_0_1_6;
mod support;
mod too_old;
mod undo;
mod unreported;
mod upgrade;
mod watchdog;

skip::report_as_ignored!();
