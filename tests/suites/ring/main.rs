//! Tests of rings of Corosync and corosync-lite.

mod cold;
mod compression;
mod corosync_lite;
mod failover;
mod harness;
mod keys;
mod load;
mod matrix;
mod names;
mod pacemaker;
mod qdevice;
mod reload;
mod rules;
mod scripts;
mod slow;
mod support;
mod tools;

skip::report_as_ignored!();
