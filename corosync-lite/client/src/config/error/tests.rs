use super::super::start::check_shared;
use crate::testing::TestHost;

const GOOD: &str = "totem {\n version: 2\n cluster_name: c\n config_version: 4\n}\n\
    quorum {\n provider: corosync_votequorum\n}\nnodelist {\n node {\n  name: n1\n  nodeid: 1\n  \
    ring0_addr: 10.77.0.1\n }\n node {\n  name: n2\n  nodeid: 2\n  ring0_addr: 10.77.0.2\n }\n}\n";
const NAME: &str = " cluster_name: c\n";
const VOTES: &str = " provider: corosync_votequorum\n";
const SECOND: &str = "  ring0_addr: 10.77.0.2\n";

/// Part of [`GOOD`], what a slip makes of it, part of the advice, and what each way to follow the
/// advice makes of it.
type Slip = (
    &'static str,
    &'static str,
    &'static str,
    &'static [&'static str],
);

const SLIPS: &[Slip] = &[
    ("quorum {", "{", "put the name before '{'", &["quorum {"]),
    (
        "quorum {\n provider",
        "quorum { provider",
        "each setting on a separate line",
        &["quorum {\n provider"],
    ),
    (NAME, " cluster_name c\n", "'key: value'", &[NAME]),
    (NAME, "}\n}\n", "remove the line, or add the '{'", &[""]),
    (SECOND, "", "add ring0_addr", &[SECOND]),
    (" version: 2\n", "", "add 'version: 2'", &[" version: 2\n"]),
    (
        VOTES,
        " provider: corosync_votequorum # of Corosync\n",
        "comments need a separate line",
        &[" # of Corosync\n provider: corosync_votequorum\n"],
    ),
    (VOTES, "", "add 'provider: corosync_votequorum'", &[VOTES]),
    (
        NAME,
        " crypto_cipher: aes256\n crypto_hash: none\n",
        "add crypto_hash, for example sha256",
        &[" crypto_cipher: aes256\n crypto_hash: sha256\n"],
    ),
    (
        NAME,
        " secauth: on\n transport: udpu\n",
        "remove transport to use knet, or disable encryption",
        &[" secauth: on\n", " secauth: off\n transport: udpu\n"],
    ),
    (
        NAME,
        " secauth: yes\n",
        "write 'secauth: on'",
        &[" secauth: on\n"],
    ),
    (NAME, " window_size: 20000\n", "remove it", &[""]),
    ("nodeid: 2", "nodeid: 1", "give each node", &["nodeid: 2"]),
    (
        "  nodeid: 1\n",
        "",
        "add a nodeid to each node",
        &["  nodeid: 1\n"],
    ),
    (
        "name: n2",
        "name: n2;",
        "use letters, digits",
        &["name: n2"],
    ),
    (
        SECOND,
        "  ring0_addr: fd00::2\n",
        "use either IPv4 or IPv6",
        &[SECOND],
    ),
    (
        SECOND,
        "  ring0_addr: 10.77.0.256\n",
        "use an IP address, or add the name to DNS",
        &[SECOND, "  ring0_addr: host-two\n"],
    ),
    (
        SECOND,
        "  ring0_addr: 10.77.0.2\n  ring1_addr: 10.77.1.2\n",
        "give each node the same ringN_addr keys",
        &[SECOND],
    ),
];

/// The fields of a [`Slip`] as arguments.
fn assert_advice(from: &str, slip: &str, advice: &str, fixes: &[&str]) {
    assert!(GOOD.contains(from), "{from}");
    let judge = |to: &str| check_shared(GOOD.replacen(from, to, 1).as_bytes(), &TestHost);
    let Err(error) = judge(slip) else {
        panic!("{slip:?} is accepted");
    };
    let said = error.advice().unwrap_or_default();
    assert!(said.contains(advice), "{slip:?}: {error}: {said}");
    for fix in fixes {
        assert_eq!(judge(fix).map(drop), Ok(()), "{slip:?}: {said}: {fix:?}");
    }
}

#[test]
fn advice_leads_to_valid_text() {
    for (from, slip, advice, fixes) in SLIPS {
        assert_advice(from, slip, advice, fixes);
    }
}

#[test]
fn advice_resolves_conflicts_with_device() {
    let quorum = |option: &str, votes: &str| {
        format!("{VOTES}{option} device {{\n  model: net\n{votes} }}\n")
    };
    for (key, value) in [
        ("two_node", 1),
        ("last_man_standing", 1),
        ("auto_tie_breaker", 1),
        ("expected_votes", 3),
    ] {
        let slip = quorum(&format!(" {key}: {value}\n"), "");
        assert_advice(VOTES, &slip, &format!("remove {key}"), &[&quorum("", "")]);
    }
    let (expected, three, one) = (" expected_votes: 3\n", "  votes: 3\n", "  votes: 1\n");
    let (removed, lowered) = (quorum("", three), quorum(expected, one));
    let advice = "remove expected_votes, or lower the votes";
    assert_advice(
        VOTES,
        &quorum(expected, three),
        advice,
        &[&removed, &lowered],
    );
}

#[test]
fn advice_names_valid_values() {
    for (section, key, slip, advice, fix) in [
        ("logging", "debug", "yes", "on, off or trace", "trace"),
        ("logging", "timestamp", "yes", "on, off or hires", "hires"),
        ("logging", "to_syslog", "true", "yes, no, on or off", "yes"),
        ("system", "priority", "high", "max, min or a number", "max"),
    ] {
        let text = |value| format!("{section} {{\n {key}: {value}\n}}\nquorum {{");
        let advice = format!("write {advice}");
        assert_advice("quorum {", &text(slip), &advice, &[&text(fix)]);
    }
}
