//! The replayer of scripts itself.

use tests::expect::assert_contains;
use tests::or_skip;
use tests::replay::{Layout, Stage};

use crate::support::stage;

#[test]
fn script_is_played_up_to_its_first_difference() {
    let mut stage = or_skip!(stage(Layout::Unequal, false));
    let boot_id = "cat /proc/sys/kernel/random/boot_id";
    let before = stage.cluster.lab.host(2).run(boot_id);
    let script = "call 2 mkdir d = ok
        call 2 create d/f a = ok
        power-loss 2
        call 1 append d/f b = ok
        call 1 create d/f c = EEXIST
        boot 2
        stop 1
        see 2 writable d=/ d/f=ab d/g=-
        call 1 remove d/f = refused
        conflicts 2 0";
    stage.run(script).unwrap();
    assert_ne!(stage.cluster.lab.host(2).run(boot_id), before);

    let error = stage.run("call 2 remove d = ok\nstop 2").unwrap_err();
    assert_contains(&error.to_string(), "found: ENOTEMPTY");
    stage.cluster.pmxcfs(2).unwrap();
}

#[test]
fn guests_end_with_their_host_and_databases_go_back() {
    let mut stage = or_skip!(stage(Layout::Plain(2), false));
    let runs = |stage: &Stage, guest: u32| {
        let probe = format!("kill -0 $(cat /run/qemu-server/{guest}.pid)");
        stage.cluster.lab.host(2).sh_ok(&probe).is_ok()
    };
    let script = "call 1 create f old = ok
        image 2
        call 1 save f new = ok
        run 2 100
        run 2 101
        halt 2 101
        stop 1
        stop 2
        restore 2
        start 2
        stop-waiting 2
        see 2 writable f=old";
    stage.run(script).unwrap();
    assert_eq!([100, 101].map(|it| runs(&stage, it)), [true, false]);

    let script = "power-loss 2\nwipe 2\nboot 2\nstop-waiting 2\nsee 2 writable f=-";
    stage.run(script).unwrap();
    assert!(!runs(&stage, 100));
    assert_contains(
        &stage.run("wipe 2").unwrap_err().to_string(),
        "not possible",
    );
}
