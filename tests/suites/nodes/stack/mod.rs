//! The services of Proxmox VE on this daemon, above all its HA manager. `tests/compare.sh` compares the rest of its
//! Perl modules on both daemons.

mod cost;
mod high_availability;
mod outage;
mod support;
