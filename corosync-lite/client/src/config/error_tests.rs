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

/// Slips in settings of votes and of the log.
const OPTIONS: &[Slip] = &[
    (
        VOTES,
        " provider: corosync_votequorum\n two_node: 1\n device {\n  model: net\n }\n",
        "remove two_node",
        &[" provider: corosync_votequorum\n device {\n  model: net\n }\n"],
    ),
    (
        VOTES,
        " provider: corosync_votequorum\n last_man_standing: 1\n device {\n  model: net\n }\n",
        "remove last_man_standing",
        &[" provider: corosync_votequorum\n device {\n  model: net\n }\n"],
    ),
    (
        VOTES,
        " provider: corosync_votequorum\n auto_tie_breaker: 1\n device {\n  model: net\n }\n",
        "remove auto_tie_breaker",
        &[" provider: corosync_votequorum\n device {\n  model: net\n }\n"],
    ),
    (
        VOTES,
        " provider: corosync_votequorum\n expected_votes: 3\n device {\n  model: net\n }\n",
        "remove expected_votes",
        &[" provider: corosync_votequorum\n device {\n  model: net\n }\n"],
    ),
    (
        VOTES,
        " provider: corosync_votequorum\n expected_votes: 3\n device {\n  model: net\n  votes: 3\n }\n",
        "remove expected_votes, or lower the votes",
        &[
            " provider: corosync_votequorum\n device {\n  model: net\n  votes: 3\n }\n",
            " provider: corosync_votequorum\n expected_votes: 3\n device {\n  model: net\n  votes: 1\n }\n",
        ],
    ),
    (
        "quorum {",
        "logging {\n debug: yes\n}\nquorum {",
        "write on, off or trace",
        &["logging {\n debug: trace\n}\nquorum {"],
    ),
    (
        "quorum {",
        "logging {\n timestamp: yes\n}\nquorum {",
        "write on, off or hires",
        &["logging {\n timestamp: hires\n}\nquorum {"],
    ),
    (
        "quorum {",
        "logging {\n to_syslog: true\n}\nquorum {",
        "write yes, no, on or off",
        &["logging {\n to_syslog: yes\n}\nquorum {"],
    ),
    (
        "quorum {",
        "system {\n priority: high\n}\nquorum {",
        "write max, min or a number",
        &["system {\n priority: max\n}\nquorum {"],
    ),
];

#[test]
fn advice_leads_to_valid_text() {
    let judge = |from: &str, to: &str| {
        assert!(GOOD.contains(from), "{from}");
        check_shared(GOOD.replacen(from, to, 1).as_bytes(), &TestHost)
    };
    for (from, slip, advice, fixes) in SLIPS.iter().chain(OPTIONS) {
        let Err(error) = judge(from, slip) else {
            panic!("{slip:?} is accepted");
        };
        let said = error.advice().unwrap_or_default();
        assert!(said.contains(advice), "{slip:?}: {error}: {said}");
        for fix in *fixes {
            let fixed = judge(from, fix).map(drop);
            assert_eq!(fixed, Ok(()), "{slip:?}: {said}: {fix:?}");
        }
    }
}
