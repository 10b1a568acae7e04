//! Tests of what the failures of the checks mean for the verdict.

use super::*;
use crate::host::test_node::TestNode;

fn sentence(spoil: impl FnOnce(&mut Facts)) -> String {
    let mut facts = healthy();
    spoil(&mut facts);
    Report::new(&facts, examine(&facts)).health.sentence
}

#[test]
fn failure_that_costs_node_is_not_healthy() {
    let fails = |check: &str, spoil: fn(&mut Facts)| {
        sentence(spoil).assert_is(&format!("n1 is at risk: the {check} check fails"));
    };
    fails("configuration", |it| {
        set_conf(it, edited("10.77.0.3", "10.7.0.3"))
    });
    fails("configuration", |it| {
        set_conf(it, edited("version: 4", "version: 5"))
    });
    fails("configuration", |it| {
        set_conf(it, Text::Found(conf_of(1..=3, "two_node: 1").into()))
    });
    fails("configuration", |it| {
        messaging(it).status.transport = "udpu".to_owned()
    });
    fails("configuration", |it| it.local_conf = Text::Absent);
    fails("configuration", |it| files(it).conf = Text::Absent);
    fails("members", |it| peer(it, 2).config_version = Some(3));
    fails("key", |it| it.authkey = None);
    fails("key", |it| it.authkey = file(0o644, 0));
    fails("name", |it| it.addresses = Ok(vec![[10, 7, 0, 1].into()]));
    fails("database", |it| it.database = Database::Absent);
}

#[test]
fn other_failures_leave_verdict_alone() {
    let found = sentence(|facts| {
        facts.authkey = file(0o644, 256);
        content(facts).ends_in = -DAY;
    });
    found.assert_is("All 3 nodes of lab online");
    let found = sentence(|facts| {
        facts.authkey = None;
        set_conf(
            facts,
            edited("secauth: on", "secauth: on\nkeyfile: /etc/key"),
        );
    });
    found.assert_is("All 3 nodes of lab online");
}

#[test]
fn refused_addresses_get_no_advice_to_restart() {
    let text = conf()
        .replace("10.77.", "10.7.")
        .replace("version: 4", "version: 5");
    let found = after(|facts| set_conf(facts, Text::Found(text.into())));
    found.assert_one(
        "FAIL ... 10.77.0.2 for n2 on link 0 (configured: 10.7.0.2) ... restart no node",
    );
}

#[test]
fn damage_is_remembered_for_one_daemon() {
    let host = TestNode::new("n1", &["run/pve-cluster", "var/lib/pve-cluster"]);
    assert_eq!(damage::recall(&host.paths, 7), Database::Absent);
    host.write("var/lib/pve-cluster/config.db", "");
    let (mut facts, bad) = (healthy(), Database::Bad("page 2".to_owned()));
    facts.replication.pid = 7;
    for (found, is_bad) in [
        (bad.clone(), true),
        (Database::Unknown(String::new()), true),
        (healthy().database, false),
    ] {
        facts.database = found;
        damage::remember(&host.paths, &facts).unwrap();
        assert_eq!(damage::recall(&host.paths, 7) == bad, is_bad);
        assert_ne!(damage::recall(&host.paths, 8), bad);
    }
}

#[test]
fn blind_check_is_not_ok() {
    let mut facts = healthy();
    (facts.mount, facts.files) = (Mount::Hanging, None);
    facts.messaging = Err("no daemon".to_owned());
    for conf in [facts.local_conf.clone(), Text::Unreadable(String::new())] {
        facts.local_conf = conf;
        let found = examine(&facts);
        for check in [
            "networks",
            "locks",
            "certificates",
            "quorum",
            "members",
            "links",
        ] {
            let best = found
                .iter()
                .filter(|it| it.check == check)
                .map(|it| it.level)
                .min();
            assert!(best > Some(Level::Ok), "{check}: {best:?}");
        }
    }
    after(|facts| peer(facts, 2).config_version = None).assert_one("unknown members n2");
}
