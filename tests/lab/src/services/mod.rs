//! Services on test hosts, which do not run systemd.
//!
//! A small program replaces `systemctl` on a host. It reads unit files (a subset of the systemd
//! format) and runs services as systemd does: it honors `Before=`, `Requires=` and conditions, waits for
//! readiness notifications and writes output to a log. It does not supervise services or restart
//! them.
//!
//! | module | owns |
//! |---|---|
//! | `unit` | unit files |
//! | `manager` | starting and stopping services; the program `lab-systemctl` |
//! | `oneshot` | the checks and probes of shared services |
//! | `lab` | hosts with services, in the state of nodes before they join a cluster |

mod lab;
mod manager;
mod oneshot;
mod unit;

pub use lab::PveLab;
pub use manager::{LOGS, systemctl};
