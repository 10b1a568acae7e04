use super::super::host::AnyNode;
use super::*;
use crate::testing::TestHost;

/// A text with one mistake, and Corosync's exit status when started with it.
struct Case {
    name: String,
    text: String,
    exit: u64,
}

/// Recorded with `cargo run -p tests --bin bench -- conf-verdicts`.
fn cases() -> Vec<Case> {
    let text = crate::testing::vectors::text("totem/conf-slips.json");
    let all: serde_json::Value = serde_json::from_str(&text).unwrap();
    let case = |case: &serde_json::Value| {
        let base = case["base"].as_str().unwrap_or("knet");
        let mut text = all["bases"][base].as_str().unwrap().to_owned();
        for change in case["change"].as_array().unwrap() {
            text = text.replace(change[0].as_str().unwrap(), change[1].as_str().unwrap());
        }
        Case {
            name: case["name"].as_str().unwrap().to_owned(),
            text,
            exit: case["exit"].as_u64().unwrap(),
        }
    };
    all["cases"].as_array().unwrap().iter().map(case).collect()
}

/// Supported by Corosync but not by corosync-lite; a cluster may run either on any node.
const UNSUPPORTED: &[&str] = &["provider: corosync_ykd"];

#[test]
fn check_agrees_with_start_of_corosync() {
    for case in cases() {
        // The caller finds out whether a directory exists.
        let is_unsupported = UNSUPPORTED.contains(&case.name.as_str());
        let starts = matches!(case.exit, 0 | 16) && !is_unsupported;
        let ours = check(case.text.as_bytes(), &TestHost);
        let name = case.name.escape_debug();
        assert_eq!(ours.is_ok(), starts, "{name}: {:?}", ours.map(|_| ()));
        // Corosync aborts for some numbers.
        if let Err(error) = ours
            && case.exit != 134
            && !is_unsupported
        {
            assert_eq!(u64::from(error.exit_status()), case.exit, "{name}: {error}");
        }
    }
}

#[test]
fn any_node_checks_like_real_host() {
    let of_machine = [
        "own node missing",
        "section nodelist twice",
        "address that is a name nobody knows",
        "uidgid with an unknown user",
        "keyfile: /nonexistent/authkey",
    ];
    for case in cases() {
        let text = case.text.as_bytes();
        let here = check(text, &TestHost).is_ok() || of_machine.contains(&case.name.as_str());
        let anywhere = check(text, &AnyNode::of(text)).map(drop);
        assert_eq!(anywhere.is_ok(), here, "{:?}: {anywhere:?}", case.name);
    }
}

/// Corosync starts with these, but they harm the cluster.
const HARMFUL: &[&str] = &[
    "secauth: yes",
    "secauth: On",
    "secauth: of",
    "comment behind secauth: on",
    "comment behind name: n1",
    "comment behind name: n2",
    "two nodes with one name",
    "two nodes with one address",
    "semicolon behind a value",
    "quotes around a name",
    "no-break space instead of a blank",
    "no-break space behind a value",
    "no-break space behind a name",
    "zero-width space behind on",
    "Cyrillic o in a value",
    "typographic dash in an address",
    "section quorum missing",
    "provider missing",
    "address missing on another node",
    "ring0_adr for ring0_addr",
    "ring_addr for ring0_addr",
    "section quorum misspelt",
];

#[test]
fn shared_text_is_rejected_only_if_harmful() {
    let refused = |case: &Case| {
        let text = case.text.as_bytes();
        check(text, &TestHost).is_ok() && check_shared(text, &TestHost).is_err()
    };
    let refused = cases().into_iter().filter(refused);
    let names: Vec<_> = refused.map(|case| case.name).collect();
    assert_eq!(names, HARMFUL);
}

#[test]
fn change_passes_with_previous_problem() {
    let text = |version: u32, totem: &str| {
        format!(
            "totem {{\n version: 2\n config_version: {version}\n {totem}\n}}\nquorum {{\n provider: \
             corosync_votequorum\n}}\nnodelist {{\n node {{\n  name: n1\n  nodeid: 1\n  ring0_addr: \
             10.77.0.1\n }}\n}}\n"
        )
    };
    let change = |new: &str, old: Option<&str>| {
        check_change(new.as_bytes(), old.map(str::as_bytes), AnyNode::of)
    };
    let bad = text(4, "token: 20");
    assert!(change(&bad, None).is_err());
    assert!(change(&bad, Some(&text(3, "token: 5000"))).is_err());
    assert!(change(&bad, Some(&text(3, "token: 20"))).is_ok());
    // One problem does not hide another.
    let unencrypted = text(3, "secauth: yes");
    let both = unencrypted.replace("provider: corosync_votequorum", "");
    let error = change(&both, Some(&unencrypted)).unwrap_err();
    assert_eq!(error.problem, Problem::NoProvider);
    assert!(change(&both.replace("secauth: yes", ""), Some(&both)).is_ok());
    // Nor does it become another one in another line.
    let twin = " node {\n  name: n1\n  nodeid: 2\n  ring0_addr: 10.77.0.2\n }\n node {";
    let twins = text(3, "").replace(" node {", twin);
    assert!(change(&twins, None).is_err());
    assert!(change(&format!("# moved\n{twins}"), Some(&twins)).is_ok());
}

#[test]
fn change_that_ends_encryption_must_say_so() {
    const ON: &str = "secauth: on";
    const NAMED: &str = "crypto_cipher: aes128\ncrypto_hash: sha1";
    const SIGNED: &str = "crypto_hash: sha1";
    let ended = |old: &str, new: &str| {
        let [old, new] = [old, new].map(|totem| {
            format!(
                "totem {{\nversion: 2\n{totem}\n}}\nquorum {{\nprovider: corosync_votequorum\n}}\n\
                 nodelist {{\nnode {{\nname: n1\nnodeid: 1\nring0_addr: 10.77.0.1\n}}\n}}\n"
            )
        });
        let checked = check_change(new.as_bytes(), Some(old.as_bytes()), AnyNode::of);
        checked.err().map(|error| error.problem)
    };
    for (old, new, what) in [
        (ON, "", "encrypting"),
        (ON, "secuath: on", "encrypting"),
        (ON, "# secauth: on", "encrypting"),
        (ON, "interface {\nsecauth: on\n}", "encrypting"),
        (ON, "secauth: on\ncrypto_cipher: none", "encrypting"),
        (ON, "transport: udpu", "encrypting"),
        (NAMED, SIGNED, "encrypting"),
        (
            NAMED,
            "crypto_cipher: none\ncrypto_hash: none",
            "encrypting",
        ),
        (SIGNED, "", "authenticating"),
        ("secauth: on\ntoken: 20", "token: 20", "encrypting"),
    ] {
        assert_eq!(
            ended(old, new),
            Some(Problem::EndsProtection(what)),
            "{new}"
        );
    }
    for (old, new) in [
        (ON, "secauth: off"),
        (ON, "secauth: off\ntransport: udpu"),
        (ON, NAMED),
        (NAMED, ON),
        (SIGNED, "crypto_hash: sha256"),
        ("secauth: off", ""),
        ("", "token: 5000"),
        ("", ON),
    ] {
        assert_eq!(ended(old, new), None, "{old} to {new}");
    }
}

#[test]
fn long_file_is_rejected_quickly() {
    let keys = |count: usize| -> String {
        let lines: String = (0..count).map(|n| format!(" tokne{n}: 5\n")).collect();
        format!("totem {{\n version: 2\n{lines}}}\n")
    };
    let error = check(keys(80_000).as_bytes(), &TestHost).unwrap_err();
    assert_eq!(error.problem, Problem::TooLarge);
    let text = keys(10_000)
        + "nodelist {\n node {\n  name: n1\n  nodeid: 1\n  ring0_addr: 10.77.0.1\n }\n}\n";
    let config = check(text.as_bytes(), &TestHost).unwrap();
    assert!(config.warnings.len() < 200, "{}", config.warnings.len());
}
