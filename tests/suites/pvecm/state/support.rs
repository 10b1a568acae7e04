//! Helpers for the tests in this directory.

use std::time::Duration;

use serde_json::Value;
use tests::lab::corosync::Settings;
use tests::lab::daemon::built;
use tests::lab::{Host, available, needs};

/// Time limit for a ring change to reach all nodes, even on a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);
/// Both Corosync implementations, as named in the settings.
pub(crate) const KINDS: [&str; 2] = ["corosync", "corosync-lite"];

/// Returns whether this machine can run rings.
pub(crate) fn can_run() -> bool {
    available(&needs::RING)
}

/// Returns whether this machine can run clusters.
pub(crate) fn can_run_clusters() -> bool {
    available(&needs::CLUSTER)
}

/// Returns settings for `count` nodes with one of [`KINDS`].
pub(crate) fn settings(count: usize, kind: &str) -> Settings {
    Settings::new(count).with_messaging(kind)
}

/// Runs a command on a host. Returns its output, its error output and its exit code.
pub(crate) fn said(host: &Host, command: &str) -> (String, String, i32) {
    let output = host.sh(command).unwrap();
    (output.stdout, output.stderr, output.status.code().unwrap())
}

/// The same for `pvecm`.
pub(crate) fn pvecm(host: &Host, args: &str) -> (String, String, i32) {
    let program = built("pvecm", "PVECM_BIN").unwrap();
    said(host, &format!("{} {args}", program.display()))
}

/// Returns the JSON document that a command prints.
pub(crate) fn document(host: &Host, args: &str) -> Value {
    let output = pvecm(host, &format!("{args} --output-format json"));
    serde_json::from_str(&output.0).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// Makes `/etc/pve` look mounted, quorate and equipped with the host's configuration, without
/// pmxcfs. For tests that only need Corosync.
pub(crate) fn pretend_mount(host: &Host) {
    let script = "ln -sfn nodes/$(hostname) /etc/pve/local && touch /var/lib/pve-cluster/config.db && \
                  cp /etc/corosync/corosync.conf /etc/pve/corosync.conf";
    host.run(script);
}
