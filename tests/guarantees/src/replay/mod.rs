//! Plays scripts of events on real daemons, and compares the results with those in the script.
//!
//! The module `script` describes the language. As in the simulator, the cluster comes to rest after
//! each event.

mod calls;
mod disks;
mod rest;
mod script;
mod stage;

pub use script::{Layout, Line, Script, parse};
pub use stage::{Difference, Mounts, Options, Stage};
