use proptest::prelude::*;

use super::super::error::Problem;
use super::super::host::Host;
use super::super::keys::Value;
use super::super::syntax::Document;
use super::*;
use crate::testing::TestHost;

fn read(text: &str) -> Config {
    Config::read(text.as_bytes(), &TestHost).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

/// The verdicts of the real Corosync on a set of files.
#[test]
fn model_agrees_with_corosync() {
    let text = crate::testing::vectors::text("totem/conf-cases.json");
    let cases: serde_json::Value = serde_json::from_str(&text).unwrap();
    let (mut accepted, mut refused) = (0, 0);
    for case in cases.as_array().unwrap() {
        let field = |name: &str| case[name].as_str().unwrap();
        let (name, message) = (field("name"), field("message"));
        let exit = case["exit"].as_u64().unwrap();
        let ours = Config::read(field("config").as_bytes(), &TestHost);
        match (exit, ours) {
            // The caller finds out whether a directory exists.
            (16, ours) => assert!(ours.is_ok(), "{name}: {ours:?}"),
            // Corosync aborts here.
            (134, ours) => assert!(matches!(
                ours.unwrap_err().problem,
                Problem::NotANumber { max: u64::MAX, .. }
            )),
            (0, ours) => {
                accepted += 1;
                assert!(ours.is_ok(), "{name}: {ours:?}");
            }
            (_, Ok(_)) => panic!("{name} must be refused: {message}"),
            (_, Err(error)) => {
                refused += 1;
                assert_eq!(u64::from(error.exit_status()), exit, "{name}");
                let said = error.original_message("FILE");
                match error.problem {
                    Problem::MissingClose => assert!(said.ends_with("Missing closing brace")),
                    _ => assert_eq!(said, message, "{name}"),
                }
                assert!(error.render("FILE").contains(&error.problem.to_string()));
            }
        }
    }
    assert_eq!((accepted, refused), (34, 89));
}

/// A text with these lines in the section `totem`, and with `count` nodes.
fn with(totem: &str, count: usize) -> String {
    let node = |n| format!("node {{\nname: n{n}\nnodeid: {n}\nring0_addr: 10.77.0.{n}\n}}\n");
    let nodes: String = (1..=count).map(node).collect();
    format!("totem {{\nversion: 2\ncluster_name: spdtest\n{totem}\n}}\nnodelist {{\n{nodes}}}\n")
}

fn warned_keys(config: Config) -> Vec<String> {
    config.warnings.into_iter().map(|it| it.key).collect()
}

#[test]
fn timers_depend_on_token_and_nodes() {
    let fixed = "token: 10000\nhold: 50\nconsensus: 20000";
    for (totem, count, expected) in [
        ("", 2, (3000, 714, 561, 3600)),
        ("", 3, (3650, 869, 685, 4380)),
        ("token_coefficient: 125", 4, (3250, 773, 608, 3900)),
        (fixed, 1, (10_000, 2380, 50, 20_000)),
    ] {
        let it = read(&with(totem, count)).totem.timers;
        let timers = (it.token, it.token_retransmit, it.hold, it.consensus);
        assert_eq!(timers, expected, "{totem}");
    }
    let link = &read(&with("", 2)).links[&0];
    assert_eq!(
        (link.ping_interval, link.ping_timeout, link.port),
        (750, 1500, 5405)
    );
}

#[test]
fn multicast_address_depends_on_cluster_name() {
    let link = &read(&with("transport: udp", 2)).links[&0];
    assert_eq!(link.multicast, Some("239.192.55.197".parse().unwrap()));
}

#[test]
fn encryption_follows_settings() {
    let of = |totem: &str| read(&with(totem, 2)).totem.crypto;
    assert_eq!(of(""), None);
    for (totem, cipher, hash) in [
        ("secauth: on", Cipher::Aes256, Hash::Sha256),
        ("secauth: on\ncrypto_hash: sha1", Cipher::Aes256, Hash::Sha1),
        (
            "secauth: on\ncrypto_cipher: aes-128-cbc",
            Cipher::Aes128,
            Hash::Sha256,
        ),
        (
            "secauth: on\ncrypto_cipher: aes-192-cbc",
            Cipher::Aes192,
            Hash::Sha256,
        ),
        (
            "crypto_cipher: aes-256-cbc\ncrypto_hash: md5",
            Cipher::Aes256,
            Hash::Md5,
        ),
        ("crypto_hash: sha512", Cipher::None, Hash::Sha512),
    ] {
        let crypto = of(totem).unwrap();
        assert_eq!((crypto.cipher, crypto.hash), (cipher, hash), "{totem}");
    }
    let crypto = of("secauth: on").unwrap();
    assert_eq!(crypto.key.len(), 256);
    assert_eq!(
        format!("{crypto:?}"),
        "Crypto { cipher: Aes256, hash: Sha256, .. }"
    );
}

#[test]
fn typing_errors_are_named() {
    let node = "nodelist {\n node {\n  name: n1\n  nodeid: 1\n  ring0_addr: 10.77.0.1\n }\n";
    let text = format!(
        "top: 1\ntotem {{\n version: 2\n secauth: on\n key: {}\n tokne: 1000\n interface {{\n  \
         linknumber: 0\n  knet_link_priotiry: 5\n  knet_ping_interval: 500\n }}\n}}\n{node} node {{\n  \
         name: n1\n  nodeid: 2\n  ring0_addr: 10.77.0.1\n  quorum_vote: 1\n }}\n}}\n\
         quorun {{\n provider: x\n}}\nresources {{\n any: 1\n}}\nquorum {{\n device {{\n  model: net\n  \
         votes: 1\n  net {{\n   host: x\n  }}\n }}\n}}\nlogging {{\n to_logfile: yes\n}}\n",
        "k".repeat(128)
    );
    let expected = [
        "resources: ignored: this daemon feeds no watchdog and monitors no resources",
        "nodelist.node.1.quorum_vote: no effect: unknown key; did you mean 'quorum_votes'?",
        "top: no effect: not in a section",
        "totem.interface.knet_link_priotiry: no effect: unknown key; did you mean 'knet_link_priority'?",
        "totem.tokne: no effect: unknown key; did you mean 'token'?",
        "quorun: no effect: unknown section; did you mean 'quorum'?",
        "nodelist.node.1.name: node 1 has the same name: one of them is wrong",
        "nodelist.node.1.ring0_addr: node 1 has the same address: one of them is wrong",
        "logging.to_logfile: no effect: 'logfile' is not set",
    ];
    let warnings = read(&text).warnings;
    let said: Vec<_> = warnings.iter().map(ToString::to_string).collect();
    assert_eq!(said, expected);
}

/// A Corosync 2 file with two rings: Corosync 3 takes both for link 0.
#[test]
fn ringnumber_is_ignored_with_warning() {
    let text = "totem {\n version: 2\n secauth: on\n cluster_name: old\n config_version: 4\n \
                ip_version: ipv4\n rrp_mode: passive\n interface {\n  bindnetaddr: 10.77.0.1\n  \
                ringnumber: 0\n }\n interface {\n  bindnetaddr: 10.77.1.1\n  ringnumber: 1\n  \
                mcastport: 5500\n }\n}\nnodelist {\n node {\n  name: n1\n  nodeid: 1\n  \
                ring0_addr: 10.77.0.1\n  ring1_addr: 10.77.1.1\n }\n}\n";
    let config = read(text);
    assert_eq!(config.links.keys().copied().collect::<Vec<_>>(), [0, 1]);
    assert_eq!((config.links[&0].port, config.links[&1].port), (5500, 5406));
    assert_eq!(config.totem.config_version, 4);
    let expected = [
        "totem.interface.0.bindnetaddr",
        "totem.interface.ringnumber",
        "totem.rrp_mode",
    ];
    assert_eq!(warned_keys(config), expected);
}

#[test]
fn own_node_is_found_like_corosync() {
    struct Named(&'static str);
    impl Host for Named {
        fn name(&self) -> String {
            self.0.to_owned()
        }
        fn addresses(&self) -> Vec<IpAddr> {
            TestHost.addresses()
        }
        fn name_of(&self, address: IpAddr) -> Option<String> {
            (address.to_string() == "10.77.1.1").then(|| "storage.example.com".to_owned())
        }
        fn resolve(&self, name: &str) -> Vec<IpAddr> {
            let known = if name == "alias" { "10.77.0.1" } else { name };
            let invented = "10.99.0.1".parse();
            known.parse().or(invented).into_iter().collect()
        }
        fn read_key(&self, _: &str) -> Result<Vec<u8>, String> {
            Err(String::new())
        }
    }
    let list = |names: &[&str]| {
        let node =
            |(n, name): (usize, &&str)| format!("node {{\nnodeid: {n}\nring0_addr: {name}\n}}\n");
        let nodes: String = (1..).zip(names).map(node).collect();
        format!("totem {{\nversion: 2\n}}\nnodelist {{\n{nodes}}}\n")
    };
    let found = |host: &'static str, names: &[&str]| {
        Config::read(list(names).as_bytes(), &Named(host))
            .ok()
            .and_then(|config| config.local)
    };
    assert_eq!(found("b", &["a", "b"]), Some(1));
    assert_eq!(found("b.example.com", &["a", "b.example"]), Some(1));
    assert_eq!(found("b.example.com", &["a", "b"]), Some(1));
    assert_eq!(found("b", &["a", "b.example.com"]), Some(1));
    assert_eq!(found("x", &["a", "10.77.0.1"]), Some(1));
    assert_eq!(found("x", &["a", "storage"]), Some(1));
    assert_eq!(found("x", &["a", "alias"]), Some(1));
    assert_eq!(found("x", &["a", "b"]), None);
}

#[test]
fn ignored_settings_are_named() {
    let warned = |totem: &str, more: &str| {
        warned_keys(read(&(with(&format!("secauth: on\n{totem}"), 2) + more)))
    };
    assert_eq!(warned("", "nozzle {\nname: noz0\n}\n"), ["nozzle"]);
    assert_eq!(
        warned("block_unlisted_ips: no", ""),
        ["totem.block_unlisted_ips"]
    );
    assert_eq!(warned("ip_dscp: fast", ""), ["totem.ip_dscp"]);
    assert!(warned("ip_dscp: ef", "resources {\nwatchdog_device: off\n}\n").is_empty());
    assert_eq!(read(&with("ip_dscp: ef", 2)).dscp(), 46);
}

#[test]
fn link_priority_zero_means_one() {
    let text = with("interface {\nlinknumber: 0\nknet_link_priority: 0\n}", 2);
    assert_eq!(read(&text).links[&0].priority, 1);
}

#[test]
fn keys_have_types_expected_by_clients() {
    let text = with(
        "config_version: 7\nsecauth: on\ntoken: 4000\ninterface {\nlinknumber: 0\n\
                     knet_link_priority: 9\nmcastport: 5410\n}",
        2,
    ) + "quorum {\nprovider: corosync_votequorum\ntwo_node: 1\ndevice {\nvotes: 1\nmodel: net\n\
           net {\nhost: h\n}\n}\n}\nlogging {\nlogger_subsys {\nsubsys: CPG\ndebug: on\n}\n}\n\
           uidgid {\nuid: hacluster\ngid: 33\n}\n";
    let keys = read(&text).keys;
    let text = |text: &str| Value::Text(text.to_owned());
    for (key, value) in [
        ("totem.config_version", Value::U64(7)),
        ("totem.version", Value::U32(2)),
        ("totem.secauth", text("on")),
        ("totem.interface.0.knet_link_priority", Value::U8(9)),
        ("totem.interface.0.mcastport", Value::U16(5410)),
        ("nodelist.node.1.nodeid", Value::U32(2)),
        ("nodelist.node.1.name", text("n2")),
        ("quorum.two_node", Value::U8(1)),
        ("quorum.device.votes", Value::U32(1)),
        ("quorum.device.net.host", text("h")),
        ("logging.logger_subsys.CPG.debug", text("on")),
        ("uidgid.config.uid.189", Value::U8(1)),
        ("uidgid.config.gid.33", Value::U8(1)),
    ] {
        assert_eq!(keys.entry(key).map(|it| &it.value), Some(&value), "{key}");
    }
    assert!(keys.entry("totem.interface.0.linknumber").is_none());
}

#[test]
fn uidgid_directory_accepts_only_permissions() {
    let mut keys = Keys::default();
    let mut add = |text: &str| {
        let result = keys.read_uidgid(&Document::parse(text.as_bytes()).unwrap(), &TestHost);
        assert!(keys.entry("uidgid.config.uid.1000").is_some());
        result
    };
    add("uidgid {\nuid: 1000\n}\n").unwrap();
    let error = add("# more\ntotem {\n}\n").unwrap_err().to_string();
    assert!(error.starts_with("line 2, column 1: "), "{error}");
    assert!(error.contains("different than uidgid"), "{error}");
}

proptest! {
    /// Files made of real keys and arbitrary values are accepted or rejected without a panic.
    #[test]
    fn model_never_panics_on_values(
        lines in proptest::collection::vec(
            ("(token|version|transport|link_mode|secauth|crypto_hash|key|interface \\{|\\}|\
              linknumber|ringnumber|mcastaddr|ttl|nodelist \\{|totem \\{|node \\{|nodeid|\
              ring0_addr|ring9_addr|ring1_addr|name|quorum \\{|two_node|expected_votes)",
             "(|0|1|2|7|8|-1|on|udp|knet|10.77.0.1|::1|n1|4294967295|x)"),
            0..40,
        ),
    ) {
        let line = |(key, value): &(String, String)| {
            if key.ends_with(['{', '}']) { format!("{key}\n") } else { format!("{key}: {value}\n") }
        };
        let text: String = lines.iter().map(line).collect();
        let open = text.matches('{').count().saturating_sub(text.matches('}').count());
        drop(Config::read((text + &"}\n".repeat(open)).as_bytes(), &TestHost));
    }

    #[test]
    fn model_never_panics_on_timers(token: u32, retransmits: u32, coefficient: u32, count in 1usize..8) {
        let totem = format!(
            "token: {token}\ntoken_retransmits_before_loss_const: {retransmits}\n\
             token_coefficient: {coefficient}\ninterface {{\nknet_pong_count: {retransmits}\n}}"
        );
        drop(Config::read(with(&totem, count).as_bytes(), &TestHost));
    }
}
