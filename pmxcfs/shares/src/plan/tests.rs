//! Examples for each reason of a plan, in both directions.

use super::*;
use crate::source::revision::Kind;

/// Each member is written as `PATH MODE USER:GROUP [CONTENT]`, and is a directory if it has no content.
fn revision(members: &[&str]) -> Revision {
    let member = |text: &&str| {
        let words = Vec::from_iter(text.split(' '));
        let (user, group) = words[2].split_once(':').unwrap();
        let member = RevisionEntry {
            kind: if words.len() > 3 {
                Kind::File
            } else {
                Kind::Directory
            },
            mode: u32::from_str_radix(words[1], 8).unwrap(),
            user: user.to_owned(),
            group: group.to_owned(),
            data: words[3..].concat().into(),
        };
        (words[0].trim_start_matches('.').into(), member)
    };
    Revision(
        [". 755 root:root", "other 644 root:root x"]
            .iter()
            .chain(members)
            .map(member)
            .collect(),
    )
}

fn reasons(old: &[&str], new: &[&str], rules: &str, lineage: &Lineage) -> Vec<Reason> {
    let facts = Facts {
        old: &revision(old),
        new: &revision(new),
        rules: &Rules::parse(rules.as_bytes()).unwrap(),
        findings: &BTreeMap::new(),
        lineage,
        are_rules_meant: true,
        with_diff: false,
    };
    plan(&facts).objections.into_keys().collect()
}

#[test]
fn only_unnamed_changes_of_readers_need_consent() {
    for (old, new, rules, asks) in [
        ("a 640 root:www x", "a 644 root:root y", "", true),
        ("a 640 root:www x", "a 640 root:adm x", "", true),
        ("a 600 root:root x", "a 600 www:root x", "", true),
        ("a 604 root:www x", "a 604 root:adm x", "", true),
        (". 755 root:root", ". 700 root:root", "", true),
        ("d 750 root:www", "d 751 root:www", "", true),
        ("d 755 root:root", "d 750 root:root", "other 0644", true),
        ("a 644 root:root x", "a 600 root:root x", "", false),
        ("a 644 root:root x", "a 640 www:www x", "", false),
        ("a 644 root:www x", "a 755 root:root x", "", false),
        ("d 755 root:www", "d 755 root:root", "", false),
        ("a 600 root:root x", "a 644 root:root x", "a 0644", false),
        (". 755 root:root", ". 700 root:root", ". 0700", false),
        ("a 600 root:root x", "b 644 root:root x", "", false),
    ] {
        let expected = Vec::from_iter(asks.then_some(Reason::Readers));
        assert_eq!(
            reasons(&[old], &[new], rules, &Lineage::Includes),
            expected,
            "{old} -> {new}"
        );
    }
}

#[test]
fn closed_directory_keeps_new_readers_out() {
    for (directory, asks) in [("d 750 root:www", false), ("d 750 root:adm", true)] {
        let (old, new) = (
            [directory, "d/a 640 root:www x"],
            [directory, "d/a 644 root:root x"],
        );
        assert_eq!(
            !reasons(&old, &new, "", &Lineage::Includes).is_empty(),
            asks,
            "{directory}"
        );
    }
}

#[test]
fn source_is_outdated_if_it_returns_a_path() {
    let [first, second, third, closed] = [
        "a 644 root:root 1",
        "a 644 root:root 2",
        "a 644 root:root 3",
        "a 600 root:root 1",
    ];
    let none = ". 755 root:root";
    for (earlier, old, new, asks) in [
        (&[first][..], second, first, true),
        (&[first], second, closed, true),
        (&[none], first, none, true),
        (&[first], none, first, true),
        (&[second, first], third, first, true),
        (&[first], second, second, false),
        (&[first], second, third, false),
        (&[first], second, none, false),
        (&[first], none, second, false),
        (&[second, first], second, first, false),
        (&[], second, first, false),
    ] {
        let earlier = earlier.iter().map(|member| revision(&[member])).collect();
        let lineage = Lineage::Unknown {
            last: String::new(),
            earlier,
        };
        let expected = Vec::from_iter(asks.then_some(Reason::Outdated));
        assert_eq!(
            reasons(&[old], &[new, "b 644 root:root x"], "", &lineage),
            expected,
            "{old} -> {new}"
        );
    }
}
