//! Results as JSON, and in colour.

use serde_json::{Value, json};

use super::{Daemon, bad, good};

#[test]
fn commands_that_show_something_print_json() {
    let daemon = Daemon::start();
    daemon.in_mount("echo old >motd; echo new >motd; printf '\\377' >binary");
    daemon.await_history();
    let database = daemon.database();
    let shown = |args: &[&str]| -> Value {
        serde_json::from_str(&good(&database, &[args, &["--json"]].concat())).unwrap()
    };
    let checked = shown(&["check"]);
    assert_eq!(
        [&checked["usable"], &checked["errors"]],
        [&json!(true), &json!([])]
    );
    let listed = &shown(&["ls", "motd"])[0];
    assert_eq!(
        [&listed["path"], &listed["size"]],
        [&json!("motd"), &json!(4)]
    );
    assert_eq!(shown(&["cat", "motd"]), json!({"content": "new\n"}));
    bad(&database, &["cat", "binary", "--json"], "not UTF-8");
    let diff = shown(&["history", "diff", "motd"]);
    assert!(diff["diff"].as_str().unwrap().ends_with("-old\n+new\n"));
}

#[test]
fn diff_has_colours_only_on_terminal() {
    let daemon = Daemon::start();
    daemon.in_mount("echo old >motd; echo new >motd");
    daemon.await_history();
    let diff = "$pmxcfs history diff motd --database db";
    let on_terminal =
        |env: &str| daemon.sh(&format!("TERM=xterm {env} script -qec '{diff}' /dev/null"));
    assert!(on_terminal("NO_COLOR=").contains("\u{1b}[32m+new\u{1b}[0m"));
    for plain in [on_terminal("NO_COLOR=1"), daemon.sh(diff)] {
        assert!(
            plain.contains("+new") && !plain.contains('\u{1b}'),
            "{plain}"
        );
    }
}

#[test]
fn diff_shows_escape_bytes_as_text_on_terminal() {
    let daemon = Daemon::start();
    daemon.in_mount(r"echo old >motd; printf '\033[2Jnew\n' >motd");
    daemon.await_history();
    let diff = "$pmxcfs history diff motd --database db";
    for env in ["NO_COLOR=", "NO_COLOR=1"] {
        let shown = daemon.sh(&format!("TERM=xterm {env} script -qec '{diff}' /dev/null"));
        assert!(shown.contains("[2Jnew"), "{shown:?}");
        assert!(!shown.contains("\u{1b}[2J"), "{shown:?}");
    }
    assert!(daemon.sh(diff).contains("+\u{1b}[2Jnew"));
}
