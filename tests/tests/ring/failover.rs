//! The loss of a node in a mixed ring. `ringbench --failover` measures more cases.

use std::time::Duration;

use tests::ringbench::failover::{Case, Fault};

use crate::support::{C, L, can_run};

#[test]
fn majority_waits_for_the_timers_of_corosync() {
    if !can_run() {
        return;
    }
    let case = Case {
        name: "cut",
        nodes: 3,
        timers: (2000, 0),
        fault: Fault::Cut,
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
