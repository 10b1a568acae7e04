//! Takes real turns, with copies in temporary directories, on three nodes whose systemd and cluster are fakes.
//! `tests/packages/shares.sh` checks what the fakes assume.

mod consent;
mod deploy_faults;
mod deployer;
mod deploys;
mod exclusions;
mod fake;
mod faults;
mod generated;
mod groups;
mod history;
mod idle_units;
mod moments;
mod nodes;
mod revisions;
mod rules;
mod sources;
mod states;
mod work;
