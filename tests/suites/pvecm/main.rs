//! Clusters of test hosts that are created, changed and dissolved with `pvecm` only.

mod accidents;
mod ceph;
mod certificates;
mod closed;
mod conflicts;
mod create;
mod dependents;
mod deploys;
mod five;
mod hardened;
mod health;
mod install;
mod join;
mod joining;
mod key_lines;
mod link;
mod locks;
mod logs;
mod nodes;
mod outages;
mod page;
mod plain;
mod qdevice;
mod remedies;
mod restore;
mod root_keys;
mod rotation;
mod serve;
mod stand_in;
mod state;
mod stored_0_1_5;
mod stored_0_1_6;
mod support;
mod watch;

skip::report_as_ignored!();
