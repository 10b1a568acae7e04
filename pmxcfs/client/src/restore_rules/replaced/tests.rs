use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use pmxcfs_core::{access_rules::MountGroups, layout::OLD_TICKET_PUBLIC_KEY};

use super::*;
use crate::restore_rules::check;

const NODE_KEY: &str = "nodes/n2/pve-ssl.key";
const NODE_CERTIFICATE: &str = "nodes/n2/pve-ssl.pem";
const OF_CA: [&str; 3] = [CA_KEY, CA_CERTIFICATE, NODE_CERTIFICATE];
const OF_TICKETS: [&str; 3] = [TICKET_KEY, TICKET_PUBLIC_KEY, OLD_TICKET_PUBLIC_KEY];
const NONE: [&str; 0] = [];

type Tree = BTreeMap<&'static str, String>;

fn block(label: &str, content: &[u8]) -> String {
    let text = STANDARD.encode(content);
    format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")
}

fn key(name: &str) -> String {
    block("PRIVATE KEY", name.as_bytes())
}

/// A certificate for the key `owner`, with only the structure of a real one.
fn certificate(owner: &str, issuer: &str, serial: &str) -> String {
    let element = |content: &[u8]| {
        let length = u16::try_from(content.len()).unwrap().to_be_bytes();
        [&[0x30, 0x82], &length, content].concat()
    };
    let name = |it: &str| match it.starts_with("ca") {
        true => format!("{it} {CA_ORGANIZATION}"),
        false => it.to_owned(),
    };
    let fields = [serial, "", &name(issuer), "", &name(owner), owner];
    let fields = fields.map(|it| element(it.as_bytes())).concat();
    block("CERTIFICATE", &element(&element(&fields)))
}

fn with_ca(mut tree: Tree, ca: &str) -> Tree {
    let texts = [key(ca), certificate(ca, ca, ""), certificate("n2", ca, "")];
    tree.extend(OF_CA.into_iter().zip(texts));
    tree
}

fn on_day(mut tree: Tree, day: u32) -> Tree {
    let texts = [day, day, day - 1].map(|it| key(&it.to_string()));
    tree.extend(OF_TICKETS.into_iter().zip(texts));
    tree
}

fn with(mut tree: Tree, path: &'static str, text: impl Into<String>) -> Tree {
    tree.insert(path, text.into());
    tree
}

fn without(mut tree: Tree, paths: &[&str]) -> Tree {
    tree.retain(|path, _| !paths.contains(path));
    tree
}

fn first() -> Tree {
    let tree = Tree::from([(CSRF_KEY, "secret".to_owned()), (NODE_KEY, key("n2"))]);
    on_day(with_ca(tree, "ca1"), 1)
}

fn announced() -> Tree {
    let both = certificate("ca1", "ca1", "") + &certificate("ca9", "ca9", "");
    with(with(first(), CA_CERTIFICATE, both), NEXT_CA_KEY, key("ca9"))
}

fn version(tree: &Tree, path: &[u8]) -> Version {
    let text = tree.get(str::from_utf8(path).unwrap());
    text.map_or(Version::Absent, |it| Version::File(it.clone().into()))
}

/// The paths that are written when `source` is applied to the last of the `trees`, as far as it differs from `base`.
fn written(
    trees: &[&Tree],
    (base, source): (&Tree, &Tree),
    adjust: impl FnOnce(Restore<'_>) -> Restore<'_>,
) -> Vec<&'static str> {
    let (current, earlier) = trees.split_last().unwrap();
    let order = [&OF_CA[..], &OF_TICKETS, &[NEXT_CA_KEY, CSRF_KEY, NODE_KEY]].concat();
    let mut paths = Vec::from_iter(
        order
            .into_iter()
            .filter(|it| base.get(it) != source.get(it)),
    );
    let change = |path: &&'static str| (Bytes::from(*path), version(source, path.as_bytes()));
    let history = |path: &[u8]| {
        let texts = earlier.iter().map(|tree| version(tree, path));
        Vec::from_iter(texts.map(|it| Bytes::copy_from_slice(it.data())))
    };
    let restore = Restore {
        way: Way::Undo,
        current: &|path| Ok(version(current, path)),
        source: &|path| Ok(version(source, path)),
        guests: &|| Ok(BTreeMap::new()),
        history: &history,
        knows_rules: true,
        groups: &MountGroups::new("root", []),
        own_node: "n1",
        named: &[],
        with_retired_keys: false,
    };
    let amendments = check(&adjust(restore), &Vec::from_iter(paths.iter().map(change))).unwrap();
    paths.retain(|path| amendments.iter().all(|it| it.path != *path));
    paths
}

fn undone(trees: &[&Tree], source: &Tree) -> Vec<&'static str> {
    let sides = (*trees.last().unwrap(), source);
    let found = written(trees, sides, |it| it);
    let way = Way::Import;
    assert_eq!(written(trees, sides, |it| Restore { way, ..it }), found);
    found
}

/// What the review lets through of the changes that a node has made since the `fork`.
fn merged(cluster: &Tree, fork: &Tree, own: &Tree) -> Vec<&'static str> {
    let way = Way::Merge;
    written(&[cluster], (fork, own), |it| Restore { way, ..it })
}

#[test]
fn replaced_keys_stay_out_without_a_record() {
    let rotated = with_ca(first(), "ca2");
    assert_eq!(undone(&[&rotated], &announced()), NONE);
    assert_eq!(undone(&[&on_day(first(), 2)], &first()), NONE);
    assert_eq!(undone(&[&with(first(), CSRF_KEY, "new")], &first()), NONE);
    // Between the two renames of a rotation.
    let half = with(first(), CA_KEY, key("ca2"));
    assert_eq!(undone(&[&half], &announced()), NONE);
    assert_eq!(undone(&[&announced()], &first()), NONE);
}

#[test]
fn admin_who_asks_gets_replaced_keys() {
    const NAMED: [&[u8]; 1] = [CA_KEY.as_bytes()];
    let (now, then) = (with_ca(first(), "ca2"), first());
    let ask = |adjust: fn(Restore<'_>) -> Restore<'_>| written(&[&now], (&now, &then), adjust);
    let found = ask(|it| Restore {
        named: &NAMED,
        ..it
    });
    assert_eq!(found, [CA_KEY]);
    let found = ask(|it| Restore {
        with_retired_keys: true,
        ..it
    });
    assert_eq!(found, OF_CA);
    let found = ask(|it| Restore {
        way: Way::Whole,
        ..it
    });
    assert_eq!(found, OF_CA);
}

#[test]
fn lost_keys_return() {
    let old = first();
    for (path, text) in &old {
        let cut = if *path == CSRF_KEY { "" } else { &text[..30] };
        for now in [without(first(), &[path]), with(first(), path, cut)] {
            assert_eq!(undone(&[&old, &now], &old), [*path]);
            assert_eq!(undone(&[&now], &old), [*path]);
        }
    }
    assert_eq!(undone(&[&old, &Tree::new()], &old).len(), old.len());
    assert_eq!(undone(&[&Tree::new()], &old).len(), old.len());
    // Neither a renewal nor an editor makes it another key.
    let text = certificate("ca1", "ca1", "2").replace('\n', "\r\n");
    let renewed = with(first(), CA_CERTIFICATE, format!("\u{feff}{text}"));
    let lost = without(renewed.clone(), &[CA_KEY]);
    assert_eq!(undone(&[&renewed, &lost], &old), [CA_KEY]);
    let lost = without(first(), &OF_CA);
    assert_eq!(undone(&[&renewed, &lost], &old), OF_CA);
}

#[test]
fn loss_of_its_successor_does_not_revive_a_key() {
    let (old, rotated) = (announced(), on_day(with_ca(first(), "ca2"), 2));
    for path in OF_CA.into_iter().chain(OF_TICKETS) {
        let lost = without(rotated.clone(), &[path]);
        assert_eq!(undone(&[&lost], &old), NONE, "{path}");
    }
    let trees = [&old, &rotated, &Tree::new(), &Tree::new()];
    assert_eq!(undone(&trees, &old), [CSRF_KEY, NODE_KEY]);
    assert_eq!(undone(&trees, &rotated).len(), rotated.len());
}

#[test]
fn certificate_of_another_issuer_outlasts_the_ca() {
    let now = without(with_ca(first(), "ca2"), &[NODE_CERTIFICATE]);
    let old = with(first(), NODE_CERTIFICATE, certificate("n2", "shop", ""));
    assert_eq!(undone(&[&now], &old), [NODE_CERTIFICATE]);
    assert_eq!(undone(&[&now], &with_ca(first(), "shop")), NONE);
}

#[test]
fn merge_brings_nothing_of_a_replaced_ca() {
    let renewed = certificate("n2", "ca1", "2");
    let own = with(announced(), NODE_CERTIFICATE, renewed);
    assert_eq!(merged(&with_ca(first(), "ca2"), &first(), &own), NONE);
    let all = [CA_CERTIFICATE, NODE_CERTIFICATE, NEXT_CA_KEY];
    assert_eq!(merged(&first(), &first(), &own), all);
}

#[test]
fn merge_brings_keys_that_were_replaced_offline() {
    assert_eq!(merged(&first(), &first(), &with_ca(first(), "ca2")), OF_CA);
    assert_eq!(merged(&first(), &first(), &on_day(first(), 3)), OF_TICKETS);
}
