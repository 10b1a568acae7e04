//! What reaches the logs, and with which priority.

use tests::expect::assert_contains;
use tests::lab::corosync::Messaging::Lite;
use tests::or_skip;

use crate::support::{await_text, fresh};

/// Runs `pvecm` with the signs by which systemd says that standard error, here a file, leads to the journal.
const UNDER_JOURNAL: &str =
    "mkdir -p /run/systemd/journal && touch /run/systemd/journal/socket /run/stream
JOURNAL_STREAM=$(stat -c %d:%i /run/stream) exec pvecm \"$@\" 2>>/run/stream
";

#[test]
fn journal_gets_priorities_of_service() {
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    std::fs::write(host.path("/run/pvecm"), UNDER_JOURNAL).unwrap();
    nodes.pvecm(1, "updatecerts");
    let unit = "[Service]\nExecStart=/bin/sh /run/pvecm serve\n";
    nodes.install_unit(1, "page", unit).unwrap();
    host.run("systemctl start page");
    await_text(&nodes, &[1], "/run/stream", "<6>listening on");
    host.run("curl -sk -d username=root@pam -d password=mistyped https://127.0.0.1:8006/api2/json/access/ticket");
    let log = host.run("! sh /run/pvecm serve && cat /run/stream");
    assert_contains(&log, "\n<4>authentication failure");
    assert_contains(&log, "\n<3>cannot listen on");
}
