//! Redirections of shells, which get no error from `close`.

use pmxcfs_core::dcdb::ProposeError;

use crate::common::Mounted;

#[test]
fn only_a_redirection_waits_for_a_round() {
    let mounted = Mounted::new();
    let forking = "python3 -c 'import os, subprocess
with open(\"f\", \"a\") as file:
    for line in \"ab\": subprocess.run(\"true\"); print(line, file=file, flush=True)'";
    for (script, name, rounds, writes) in [
        ("{ echo a; echo b; } > f", "f", 1, &["a\nb\n"][..]),
        ("{ echo a; echo b; } >> f", "f", 0, &["a\n", "b\n"]),
        (
            "exec 3>> f; echo a >&3; echo b >&3",
            "f",
            0,
            &["a\n", "b\n"],
        ),
        (
            "{ echo a; echo b; } >> corosync.conf",
            "corosync.conf",
            1,
            &["a\nb\n"],
        ),
        ("echo c | tee f", "f", 0, &["c\n"]),
        ("cp f g", "g", 0, &["c\n"]),
        (forking, "f", 0, &["a\n", "b\n"]),
    ] {
        mounted.sh(script);
        assert_eq!(mounted.writes_of(name), writes, "{script}");
        assert_eq!(mounted.backend.take_rounds(), rounds, "{script}");
    }
}

#[test]
fn log_continues_after_a_line_that_fails() {
    let mounted = Mounted::new();
    mounted.sh("echo one > log");
    mounted.backend.fail_next(ProposeError::Busy);
    mounted.sh("{ ! echo two && echo three; } >> log");
    assert_eq!(mounted.backend.content("log").unwrap(), "one\nthree\n");
    mounted.await_content("log", "one\nthree\n");
}
