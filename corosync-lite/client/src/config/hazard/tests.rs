use super::*;

fn vectors() -> serde_json::Value {
    serde_json::from_str(&crate::testing::vectors::text("totem/conf-slips.json")).unwrap()
}

/// The file that `pvecm` writes, with more lines after this one.
fn with(line: &str, more: &str) -> String {
    let base = vectors()["bases"]["knet"].as_str().unwrap().to_owned();
    assert!(base.contains(line));
    base.replacen(line, &format!("{line}\n{more}"), 1)
}

/// The verdict on the first hazard, for nodes n1, n2, ... with these programs.
fn verdict(text: &str, programs: &[&str]) -> Option<Verdict> {
    let node = |(id, words): (u32, &&str)| (format!("n{id}"), Programs::parse(words));
    let nodes: Vec<_> = (1..).zip(programs).map(node).collect();
    let is_directory = |path: &Path| Some(["/", "/var/log"].map(Path::new).contains(&path));
    let found = hazards(text.as_bytes(), &is_directory);
    let mut verdicts: Vec<_> = found
        .iter()
        .filter_map(|it| it.judge("n1", &nodes))
        .collect();
    verdicts.sort_by_key(|it| !it.is_certain);
    verdicts.into_iter().next()
}

const LINK: &str = "linknumber: 0";
const TOTEM: &str = "secauth: on";
const LOGGING: &str = "debug: off";
/// Lines after this one begin with `}`, and leave a section open.
const QUORUM: &str = "provider: corosync_votequorum";

/// With which of Debian's Corosync 3.1.7, 3.1.9 and 3.1.10 each text was seen to fail (`x`) or start.
const STARTS: &[(&str, &str, &str)] = &[
    ("---", LINK, ""),
    ("-xx", LINK, "knet_ping_timeout: 199"),
    ("---", LINK, "knet_ping_timeout: 200"),
    ("---", LINK, "knet_ping_interval: 1"),
    ("---", LINK, "knet_ping_interval: 0\nknet_ping_timeout: 0"),
    ("---", LINK, "knet_pong_count: 15"),
    ("-xx", LINK, "knet_pong_count: 16"),
    ("---", LINK, "knet_pong_count: 255\nknet_ping_timeout: 1000"),
    ("-xx", LINK, "knet_pong_count: 256\nknet_ping_timeout: 1000"),
    ("---", LINK, "knet_pong_count: 257\nknet_ping_timeout: 1000"),
    ("---", LINK, "knet_pong_count: 2000"),
    ("---", LINK, "knet_pong_count: 2147483648"),
    ("--x", LINK, "member {\nfoo {\n}\n}"),
    ("-xx", TOTEM, "token: 399"),
    ("---", TOTEM, "token: 400"),
    ("---", TOTEM, "secauth: off\ntransport: udpu\ntoken: 300"),
    ("--x", TOTEM, "ip_dscp: 184"),
    ("--x", TOTEM, "ip_dscp: EF"),
    ("--x", TOTEM, "ip_dscp: 08"),
    ("---", TOTEM, "ip_dscp: 63"),
    ("---", TOTEM, "ip_dscp:"),
    ("---", TOTEM, "ip_dscp: +5"),
    ("---", TOTEM, "ip_dscp: -0"),
    (
        "xxx",
        LOGGING,
        "to_logfile: yes\nlogfile: /var/log/cluster/c.log",
    ),
    (
        "xxx",
        LOGGING,
        "to_logfile: no\nlogfile: /var/log/cluster/c.log",
    ),
    ("xxx", LOGGING, "logfile: /var/log"),
    ("xxx", LOGGING, "logfile:"),
    ("---", LOGGING, "logfile: c.log"),
    ("---", LOGGING, "logfile: /var/log/c.log"),
    (
        "xxx",
        LOGGING,
        "logger_subsys {\nsubsys: QUORUM\nlogfile: /a/c.log\n}",
    ),
    (
        "xxx",
        LOGGING,
        "logging_daemon {\nname: corosync\nlogfile: /a/c.log\n}",
    ),
    (
        "---",
        LOGGING,
        "logging_daemon {\nname: other\nlogfile: /a/c.log\n}",
    ),
    ("--x", QUORUM, "}\nuidgid {\nfoo {\n}"),
    ("xxx", QUORUM, "}\nsystem {\nstate_dir: /var/lib/missing"),
    ("xx-", "nodeid: 1", "extra {\na: b\n}"),
];

#[test]
fn verdicts_agree_with_starts_of_corosync() {
    for (fails, line, more) in STARTS {
        let text = with(line, more);
        assert!(
            Config::read(text.as_bytes(), &AnyNode::of(text.as_bytes())).is_ok(),
            "{more}"
        );
        let marks = ["3.1.7", "3.1.9", "3.1.10"].map(|version| {
            let found = verdict(&text, &[&format!("corosync={version} proxmox-ve=no")]);
            found.map_or("-", |it| if it.is_certain { "x" } else { "?" })
        });
        assert_eq!(marks.concat(), *fails, "{more}");
        assert_eq!(
            verdict(&text, &["corosync-lite proxmox-ve=no"]),
            None,
            "{more}"
        );
    }
}

/// Of the recorded slips that daemons start with, `PVE::Corosync` of release 9.1.6 was seen to die of these.
/// With the empty model it survives, but takes the brace for the value, and so loses the section `totem`.
const FATAL_IN_PERL: &[&str] = &[
    "section totem twice",
    "no blank before a brace",
    "no blank behind a colon",
    "no-break space instead of a blank",
    "interface: 0",
    "cluster_name: a cluster",
    "two_node beside a device of an empty model",
    "auto_tie_breaker_node: 1 2",
];

#[test]
fn verdicts_agree_with_parser_of_proxmox_ve() {
    let all = vectors();
    let mut fatal = Vec::new();
    for case in all["cases"].as_array().unwrap() {
        let base = case["base"].as_str().unwrap_or("knet");
        let mut text = all["bases"][base].as_str().unwrap().to_owned();
        for change in case["change"].as_array().unwrap() {
            text = text.replace(change[0].as_str().unwrap(), change[1].as_str().unwrap());
        }
        if case["exit"] == 0 && perl::fault(&text).is_some() {
            fatal.push(case["name"].as_str().unwrap());
        }
    }
    assert_eq!(fatal, FATAL_IN_PERL);
}

#[test]
fn misread_line_is_blamed() {
    for (more, line) in [
        ("token:5000", 2),
        ("a: 1 2", 2),
        ("a:\nb: 1", 2),
        ("a: 1\nb:", 3),
    ] {
        let (at, _) = perl::fault(&format!("totem {{\n{more}\n}}\n")).unwrap();
        assert_eq!(at.line, line, "{more}");
    }
}

#[test]
fn verdict_names_affected_or_unknown_nodes() {
    let said = |text: &str, programs: &[&str]| {
        let found = verdict(text, programs)?;
        Some((
            found.is_certain,
            found.what.split_once(", which ")?.1.to_owned(),
        ))
    };
    let is = |is_certain, text: &str| Some((is_certain, text.to_owned()));
    let (lite, new) = (
        "corosync-lite proxmox-ve=no",
        "corosync=3.1.10-pve2 proxmox-ve=yes",
    );
    for more in ["token: 300", "token:5000"] {
        let text = with(TOTEM, more);
        assert_eq!(said(&text, &[lite, "", new]), is(true, "affects n3"));
        assert_eq!(
            said(&text, &[lite, "", "later"]),
            is(false, "may affect n2, n3")
        );
        assert_eq!(said(&text, &[lite, lite]), None);
    }
    let text = with(LOGGING, "logfile: /var/log/cluster/c.log");
    assert_eq!(said(&text, &[lite, new]), is(false, "may affect n2"));
    let text = with(LINK, "knet_transport: sctp");
    assert_eq!(said(&text, &[new, lite]), is(true, "affects n2"));
    assert_eq!(said(&text, &[lite, lite]), is(false, "may affect n1, n2"));
}

const LITE: &str = "corosync-lite proxmox-ve=no long-cipher-names";
/// Proxmox's build of Corosync 3.2.0, and the default one.
const PROXMOX: &str = "corosync=3.2.0 proxmox-ve=yes long-cipher-names";
const UPSTREAM: &str = "corosync=3.2.0 proxmox-ve=no long-cipher-names enforces-encryption";

/// For these lines in place of `secauth`: whether a save is rejected (`x`), warned of (`?`) or fine.
fn mark(lines: &str, programs: &[&str]) -> &'static str {
    let text = with(TOTEM, "").replace(TOTEM, lines);
    let found = verdict(&text, programs);
    found.map_or("-", |it| if it.is_blocking { "x" } else { "?" })
}

#[test]
fn encryption_is_judged_for_each_program() {
    let others = [
        LITE,
        PROXMOX,
        UPSTREAM,
        "corosync=3.1.9 proxmox-ve=yes",
        // Release 0.1.7, a C daemon, and a node that is offline.
        "corosync-lite proxmox-ve=no",
        "proxmox-ve=yes",
        "",
    ];
    for (marks, lines) in [
        ("-------", "secauth: on"),
        ("-------", "crypto_cipher: aes128\ncrypto_hash: sha1"),
        ("---xx??", "secauth: on\ncrypto_cipher: aes-256-cbc"),
        ("-xxxxxx", "secauth: on\ncrypto_cipher: aes-128-cbc"),
        ("-xxxxxx", "crypto_cipher: aes-256-cbc\ncrypto_hash: sha256"),
        ("--x---?", ""),
        ("--x---?", "crypto_hash: sha256"),
        ("--x---?", "secauth: off"),
        ("--x---?", "secauth: on\ncrypto_cipher: none"),
        ("--x---?", "transport: udpu"),
    ] {
        let found = others.map(|other| mark(lines, &[LITE, other]));
        assert_eq!(found.concat(), marks, "{lines}");
    }
}

#[test]
fn enforcing_builds_agree_among_themselves() {
    assert_eq!(mark("", &[UPSTREAM, UPSTREAM]), "-");
    assert_eq!(mark("", &[UPSTREAM, ""]), "?");
    assert_eq!(mark("", &[UPSTREAM, PROXMOX]), "x");
    assert_eq!(mark("secauth: off", &[UPSTREAM, UPSTREAM]), "x");
}

#[test]
fn version_texts_name_features() {
    let corosync = |version: &str, features: &str, ciphers: &str| {
        let text = format!(
            "Corosync Cluster Engine, version '{version}'\n\nBuilt-in features: {features}\n{ciphers}"
        );
        Programs::from_version_text(&text).to_string()
    };
    let ciphers = "Available crypto ciphers: aes-256-cbc aes256\n";
    assert_eq!(corosync("3.1.9", "systemd pie", ""), "corosync=3.1.9");
    assert_eq!(
        corosync("3.2.0", "unencrypted udpu", ciphers),
        "corosync=3.2.0 long-cipher-names"
    );
    assert_eq!(
        corosync("3.2.0", "enforce_encryption without_udpu", ""),
        "corosync=3.2.0 enforces-encryption"
    );
    let lite = Programs::from_version_text("corosync-lite 0.1.7, speaks\nCiphers: aes256\n");
    assert_eq!(lite.to_string(), "corosync-lite");
}

#[test]
fn programs_survive_their_words() {
    for words in [
        "",
        "corosync-lite proxmox-ve=no",
        "corosync=3.1.10 proxmox-ve=yes",
        UPSTREAM,
    ] {
        assert_eq!(Programs::parse(words).to_string(), words);
    }
}
