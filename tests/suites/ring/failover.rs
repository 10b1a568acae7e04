//! The loss of a node in a mixed ring. `bench ring --failover` measures more cases.

use std::time::Duration;

use tests::bench::failover::{Case, Fault};
use tests::or_skip;

use crate::support::{C, L, can_run};

#[test]
fn majority_waits_for_the_timers_of_corosync() {
    or_skip!(can_run());
    let case = Case {
        name: "cut",
        nodes: 3,
        timers: (2000, 0),
        fault: Fault::Cut,
        tenant: None,
    };
    let outcome = case
        .run(&L.binary().unwrap(), &C.binary().unwrap())
        .unwrap();
    assert!(outcome.stepped_down.is_some(), "{outcome:?}");
    // `token` and `consensus` make 4.4 s from the last token on. A busy machine only adds to that.
    assert!(
        outcome.went_on > Some(Duration::from_secs(3)),
        "{outcome:?}"
    );
}

#[test]
fn node_behind_a_rejecting_firewall_does_not_wait_for_its_timers() {
    or_skip!(can_run());
    let case = Case {
        name: "filtered",
        nodes: 3,
        timers: (3000, 650),
        fault: Fault::Filtered,
        tenant: None,
    };
    let lite = L.binary().unwrap();
    let outcome = case.run(&lite, &lite).unwrap();
    assert!(
        outcome.went_on.is_some() && outcome.saw_firewall,
        "{outcome:?}"
    );
}
