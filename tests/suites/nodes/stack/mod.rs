//! The Perl modules of Proxmox VE on this daemon: programs that use them as the services do, and
//! what they print.
//!
//! The expected output was printed on the C daemon; `PMXCFS_BIN` selects the daemon to test.

mod alone;
mod cluster;
mod cost;
mod high_availability;
mod outage;
mod support;
