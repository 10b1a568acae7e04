use std::sync::{Mutex, mpsc};

use pmxcfs_core::{
    access_rules::{Edits, Rule, edited},
    memdb::OBSERVED_PATHS,
};
use proptest::prelude::*;

use super::*;
use crate::test_support::{apply_all, mkdir, new_file, stamp};

/// Group and mode of a path; that of a directory ends in a slash.
fn shown(rules: &str, path: &str) -> String {
    let rules = Rules::parse(rules.as_bytes());
    let grant = rules.grant(path.as_bytes(), path.ends_with('/'));
    format!("{} {:o}", grant.group_name(), grant.mode)
}

fn tree_with(rules: &str) -> Tree {
    let mut tree = Tree::new();
    apply_all(&mut tree, stamp(1, 1), &[mkdir("priv")]);
    apply_all(&mut tree, stamp(1, 1), &new_file(RULES, rules));
    tree
}

#[test]
fn rule_covers_its_directory_only() {
    let rules = "# a comment\n\ndns dnsmasq 0640\n/etc/pve/bin/\troot  755 # too\nuser.cfg 7 644";
    for (path, wanted) in [
        ("dns/", "dnsmasq 750"),
        ("dns/a/b/", "dnsmasq 750"),
        ("/dns//1.mount", "dnsmasq 640"),
        ("bin/", "root 755"),
        ("bin/job", "root 755"),
        ("dns2/f", "www-data 640"),
        ("other/dns/f", "www-data 640"),
        ("user.cfg", "www-data 640"),
        ("priv/f", "www-data 600"),
        ("/", "www-data 755"),
    ] {
        assert_eq!(shown(rules, path), wanted, "{path}");
    }
    assert_eq!(Rules::parse(rules.as_bytes()).0.bad_lines(), []);
}

#[test]
fn released_rules_give_the_same_groups_and_modes() {
    let released = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/vectors/0.1.4");
    let (released, dir) = (std::path::Path::new(released), tempfile::tempdir().unwrap());
    let database = dir.path().join("config.db");
    std::fs::copy(released.join("config.db"), &database).unwrap();
    let rules = Rules::of(&pmxcfs_store::database::check(&database).unwrap().tree);
    assert_eq!(rules.0.bad_lines(), []);
    for line in include_str!("../../../../tests/vectors/0.1.4/modes.txt").lines() {
        let [path, kind, group, mode] = Vec::from_iter(line.split(' ')).try_into().unwrap();
        let grant = rules.grant(path.as_bytes(), kind == "d");
        let found = (grant.group_name(), format!("{:o}", grant.mode));
        assert_eq!(found, (group, mode.to_owned()), "{path}");
    }
}

#[test]
fn directories_of_proxmox_keep_their_modes() {
    let others = ["nodes/n1/pve-ssl.key", "local/x", "ceph/x"];
    for path in OBSERVED_PATHS.into_iter().chain(others) {
        let top = path.split('/').next().unwrap();
        for rule in ["root 0644", "root 0600", "bad"] {
            assert_eq!(shown(&format!("{top} {rule}"), path), shown("", path));
        }
    }
}

#[test]
fn bad_line_leaves_its_directory_to_root() {
    for line in [
        "d",
        "d g",
        "d g 0644 more",
        "d g 0660",
        "d g 0646",
        "d g 0604",
        "d g 0610",
        "d g 0650",
        "d g 0200",
        "d g 4755",
        "d g 64",
        "d g +644",
        "d g rw-r--r--",
        "d root:g 0644",
        "d 4294967295 0644",
        "d/sub g 0644",
        "\"d\" g 0644",
        "d,g,0644",
        "d = g 0644",
        "0644 g /etc/pve/d",
        "d g 0644\nd g 0640",
        "d g 0644\nd",
        "d\0 \0g\0 \x000\x006\x004\x004\0",
    ] {
        let rules = format!("e g 0644\n{line}\n").replace("e g", "e h");
        assert_eq!(shown(&rules, "d/f"), "root 600", "{line}");
        assert_eq!(shown(&rules, "e/f"), "h 644", "{line}");
        let bad = Rules::parse(rules.as_bytes()).0.bad_lines().to_vec();
        assert_eq!(bad.len(), 1, "{line}");
        assert_eq!(bad[0].number, rules.lines().count());
    }
}

#[test]
fn file_is_read_as_editors_save_it() {
    let plain = "a g 0640\nb h 0755\n";
    let wide = plain.encode_utf16().flat_map(u16::to_le_bytes);
    for text in [
        plain.replace('\n', "\r\n").into_bytes(),
        plain.replace('\n', "\r").into_bytes(),
        plain.replace(' ', "\u{a0}").into_bytes(),
        format!("\u{feff}{plain}{plain}").into_bytes(),
        [b"# B\xfcro\n", plain.trim_end().as_bytes()].concat(),
        [0xff, 0xfe].into_iter().chain(wide).collect(),
    ] {
        assert_eq!(Rules::parse(&text), Rules::parse(plain.as_bytes()));
    }
}

#[test]
fn edit_keeps_other_lines_and_comments() {
    let edited = |text: &[u8], dir: &str, rule: Option<&Rule>| {
        edited(text, &Edits::from([(dir.to_owned(), rule.cloned())]))
    };
    assert!(edited(b"a g 640\n\n", "a", None).starts_with('#'));
    let text = b"# a\na g 0640  # why\nb a 0640\n'a',bad\n";
    let rule = Rule::new("h", "755").unwrap();
    let set = edited(text, "a", Some(&rule));
    assert_eq!(set, "# a\na h 0755  # why\nb a 0640\n");
    assert_eq!(edited(text, "a", None), "# a\nb a 0640\n");
    assert_eq!(edited(b"b g 640", "a", Some(&rule)), "b g 640\na h 0755\n");
}

#[test]
fn widened_names_directories_with_new_readers() {
    let old = Rules::parse(b"a g 640\nb g 640\nc g 600\nd g 644\ne g 640\nf www-data 640");
    let new = Rules::parse(b"a g 750\nb h 640\nd h 640\ne g 644\nx root 640\ny g 640");
    for (group, wanted) in [
        ("www-data", "b c e y"),
        ("root", "b e y"),
        ("adm", "b c e f y"),
    ] {
        let groups = pmxcfs_core::access_rules::MountGroups::new(group, []);
        let widened = new.0.widened(&old.0, &groups).into_iter();
        assert_eq!(
            Vec::from_iter(widened.map(|(dir, _)| dir)).join(" "),
            wanted
        );
    }
}

#[test]
fn group_has_no_access_until_it_is_found() {
    let (answer, answers) = mpsc::channel();
    let answers = Mutex::new(answers);
    let find = move |name: &str| match name {
        "quick" => Ok(Some(7)),
        _ => Ok(answers.lock().unwrap().recv().ok()),
    };
    let access = Access::with(33, Box::new(find), Arc::default());
    access.follow(&tree_with("a slow 0640\nb quick 0640\nc slow 0755"));
    let await_id = |name| {
        while access.groups.id(name).is_none() {
            access.groups.wait(name);
        }
    };
    await_id("quick");
    assert!(access.may_read(b"b/f", false, &[7]) && !access.may_read(b"b/f", false, &[33]));
    assert!(!access.may_read(b"a/f", false, &[0, 8, 33]));
    assert!(access.may_read(b"c/f", false, &[0]));
    assert!(!access.groups.refresh("slow"), "it is waited for again");
    let before = access.changes();
    answer.send(8).unwrap();
    await_id("slow");
    assert!(access.may_read(b"a/f", false, &[8]));
    assert_ne!(access.changes(), before);
}

#[test]
fn older_daemons_are_named() {
    let node = |name, is_mounted, version: Option<&str>, keeps_rules| serde_json::json!({"name": name, "mounted": is_mounted, "version": version, "keeps_rules": keeps_rules});
    let nodes = [
        node("new", true, Some("0.1.6"), true),
        node("c", true, None, false),
        node("unknown", false, None, false),
    ];
    let report = tempfile::NamedTempFile::new().unwrap();
    serde_json::to_writer(&report, &serde_json::json!({"nodes": nodes})).unwrap();
    let [(what, _)] = &Rules::parse(b"a g 640").older_daemons(report.path())[..] else {
        panic!("not one problem");
    };
    assert!(what.starts_with("on c, Proxmox"), "{what}");
    assert_eq!(Rules::default().older_daemons(report.path()), []);
}

proptest! {
    #[test]
    fn no_text_opens_reserved_paths_or_writing(
        text in "((priv|nodes|d|/etc/pve/|\\.\\.|/|g|root|0?[0-7]{3})[ ,\t\n#]{0,2}){0,12}",
    ) {
        for path in ["priv/f", "priv/", "nodes/n1/pve-ssl.key", "d", "/"] {
            prop_assert_eq!(shown(&text, path), shown("", path));
        }
        let rules = Rules::parse(text.as_bytes());
        prop_assert_eq!(rules.grant(b"d/f", false).mode & !0o755, 0);
    }
}
