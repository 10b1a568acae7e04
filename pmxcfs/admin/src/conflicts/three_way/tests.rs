//! Examples, and seeded edits against two oracles: maps of sections and keys, and `git merge-file`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    process::Command,
};

use rand_core::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;

use super::*;

const GUEST: &str = "nodes/n1/qemu-server/100.conf";
const FIREWALL: &str = "firewall/100.fw";
const STORAGE: &str = "storage.cfg";
const COROSYNC: &str = "corosync.conf";

/// The result, or the reason why there is none.
fn merged(path: &str, texts: [&str; 3]) -> Result<String, String> {
    match merge(path.as_bytes(), texts.map(str::as_bytes)) {
        Ok(text) => Ok(String::from_utf8(text).unwrap()),
        Err(why) => Err(format!("{why:#}")),
    }
}

#[track_caller]
fn assert_clash(path: &str, texts: [&str; 3], reason: &str) {
    let why = merged(path, texts).unwrap_err();
    assert!(why.contains(reason), "{why}");
}

#[test]
fn new_files_have_typed_sections() {
    let base = "wwid: a\n\talias one\n\tnodes n1\n";
    let texts = [base, &base.replace("one", "two"), &base.replace("n1", "n2")];
    for path in ["multipath.cfg", "future.cfg", "ha/future.cfg"] {
        let wanted = "wwid: a\n\talias two\n\tnodes n2\n";
        assert_eq!(merged(path, texts).unwrap(), wanted, "{path}");
    }
    assert_clash("future.txt", texts, SAME_LINES);
    let texts = texts.map(|text| text.replace("wwid:", "backend"));
    let texts = texts.each_ref().map(String::as_str);
    assert_clash("haproxy.cfg", texts, SAME_LINES);
}

#[test]
fn snapshot_hides_neither_edit_nor_clash() {
    let base = "cores: 2\nmemory: 2048\n";
    let cluster = format!("cores: 4\nmemory: 2048\nparent: s\n\n[s]\n{base}");
    assert_eq!(
        merged(GUEST, [base, &cluster, "cores: 2\nmemory: 4096\n"]).unwrap(),
        cluster.replacen("2048", "4096", 1)
    );
    let texts = [base, &cluster, "cores: 8\nmemory: 2048\n"];
    assert_clash(GUEST, texts, "'cores' in the main section");
}

#[test]
fn new_sections_arrive_unless_names_clash() {
    let base = "dir: local\n\tpath /a";
    let with = |more: &str| format!("{base}\n\n{more}\n\tpath /b\n");
    let wanted = with("dir: x") + "\nnfs: y\n\tpath /b\n";
    let texts = [base, &with("dir: x"), &with("nfs: y")];
    assert_eq!(merged(STORAGE, texts).unwrap(), wanted);
    assert_clash(STORAGE, [base, &with("dir: x"), &with("nfs: x")], ": x'");
    let texts = ["", "vm: 100\n", "ct: 101\n"];
    let both = merged("ha/resources.cfg", texts);
    assert_eq!(both.unwrap(), "vm: 100\n\nct: 101\n");
}

/// A file that Proxmox VE's modules have written.
fn of_proxmox_ve(directory: &str, path: &str) -> String {
    let all = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/vectors/proxmox");
    fs::read_to_string(format!("{all}/{directory}/{path}")).unwrap()
}

#[test]
fn shuffled_lists_of_proxmox_ve_are_no_edit() {
    for (path, saves) in [
        (STORAGE, 2..6),
        ("ha/groups.cfg", 2..4),
        ("sdn/zones.cfg", 2..4),
    ] {
        let base = of_proxmox_ve("tree", path);
        let saves = Vec::from_iter(saves.map(|it| of_proxmox_ve(&format!("saves/{it}"), path)));
        for ours in &saves {
            assert!(!ours.starts_with(&base), "{path} is not shuffled");
            for theirs in saves.iter().filter(|theirs| *theirs != ours) {
                let (_, added) = theirs.trim_end().rsplit_once("\n\n").unwrap();
                let found = merged(path, [&base, ours, theirs]);
                assert_eq!(found, Ok(format!("{ours}{added}\n\n")));
            }
        }
    }
}

#[test]
fn sets_are_merged_by_member() {
    let file = |line: &str| format!("dir: a\n\t{line}\n");
    for (lines, wanted) in [
        (
            ["nodes a,b", "nodes b,c,a", "nodes d,a"],
            Some("nodes a,c,d"),
        ),
        (
            ["nodes a:1,b", "nodes b,a:2", "nodes a:1"],
            Some("nodes a:2"),
        ),
        (["nodes a:1,b", "nodes b,a:2", "nodes b"], None),
        (["nodes a,b", "nodes a", "nodes b"], None),
        (["content iso", "content none", "content backup,iso"], None),
        (["monhost a,b", "monhost b,a", "monhost a,b,c"], None),
    ] {
        let found = merged(STORAGE, lines.map(file).each_ref().map(String::as_str));
        assert_eq!(found.ok(), wanted.map(file), "{lines:?}");
    }
    let texts = ["dir: a\n\tnodes a,b\n", "", "dir: a\n\tnodes b,a\n"];
    assert_eq!(merged(STORAGE, texts).unwrap(), "");
}

#[test]
fn line_ends_and_trailing_blanks_are_no_edit() {
    for (path, [one, new_one], [other, new_other]) in [
        (STORAGE, ["pool rbd", "pool fast"], ["krbd 0", "krbd 1"]),
        (
            STORAGE,
            ["pool rbd", "pool fast"],
            ["\tshared 1\n", "\tshared 1\n\ndir: x\n"],
        ),
        ("datacenter.cfg", ["static", "basic"], ["300", "400"]),
        ("ceph.conf", ["10.4.0.1", "10.5.0.1"], ["5e0c", "6e0c"]),
        (
            "nodes/pve/qemu-server/100.conf",
            ["web", "db"],
            ["hook.sh", "b.sh"],
        ),
    ] {
        let base = of_proxmox_ve("tree", path);
        let (ours, theirs) = (base.replace(one, new_one), base.replace(other, new_other));
        let wanted = ours.replace(other, new_other);
        for end in ["\r\n", " \n", "\t\r\n"] {
            let saved = |text: &str| text.replace('\n', end);
            for texts in [
                [&*base, &ours, &saved(&theirs)],
                [&saved(&base), &ours, &theirs],
            ] {
                let found = merged(path, texts).unwrap();
                let lines = found.split_terminator('\n').zip(wanted.lines());
                // Only the offline edit may have its trailing blank.
                let differing = Vec::from_iter(lines.filter(|(found, wanted)| found != wanted));
                assert!(differing.len() <= 1 && !found.contains('\r'), "{found:?}");
                assert_eq!(found.replace(" \n", "\n").replace("\t\n", "\n"), wanted);
            }
            let found = merged(path, [&base, &saved(&ours), &theirs]).unwrap();
            assert_eq!(found.contains('\r'), end.contains('\r'));
            assert!(
                found.lines().map(str::trim_end).eq(wanted.lines()),
                "{found:?}"
            );
        }
    }
    // In a file of another program, other line ends are kept as an edit.
    let texts = ["a\r\nb\r\nc\r\n", "A\r\nb\r\nc\r\n", "a\nb\nC\n"];
    assert_eq!(merged("f", texts).unwrap(), "A\nb\nC\n");
    let texts = ["a\nb\nc\n", "A\r\nb\r\nc\r\n", "a\nb\nC\n"];
    assert_eq!(merged("f", texts).unwrap(), "A\r\nb\r\nC\r\n");
    let texts = ["a\r\nb\r\n", "a\r\nb\r\nc\n", "A\r\nb\r\n"];
    assert_eq!(merged("f", texts).unwrap(), "A\r\nb\r\nc\n");
}

#[test]
fn rules_and_comments_keep_their_order() {
    let rules = |text: &str| format!("[RULES]\n\n{text}\n");
    let base = rules("IN a\nIN b\n# c\n");
    let (first, last) = (
        rules("IN 0\nIN a\nIN b\n# c\n"),
        rules("IN a\nIN b\n# c\nIN d\n"),
    );
    assert_eq!(
        merged(FIREWALL, [&base, &first, &last]).unwrap(),
        rules("IN 0\nIN a\nIN b\n# c\nIN d\n")
    );
    let other = last.replace("IN d", "IN e");
    assert_clash(FIREWALL, [&base, &other, &last], "in '[RULES]'");
    let texts = ["#old\nb: 1\n", "#old\na: 1\nb: 1\n", "#new\n#more\nb: 1\n"];
    assert_eq!(merged(GUEST, texts).unwrap(), "#new\n#more\na: 1\nb: 1\n");
    let texts = ["a: 1\n", "lxc.deny: a\na: 1\n", "a: 1\nlxc.allow: c\n"];
    assert_clash(GUEST, texts, "'lxc.*'");
}

#[test]
fn setting_is_never_given_twice() {
    let texts = ["a: 1\n", "b: 1\na: 1\n", "a: 1\nb: 2\n"];
    assert_clash("datacenter.cfg", texts, "'b'");
}

#[test]
fn unrecognized_text_has_no_proposal() {
    let texts = ["dir: a\n", "dir: b\n", "dir: a\n\n\tpath /a\n"];
    assert_clash(STORAGE, texts, "offline version: unrecognized line 3");
    assert_clash(COROSYNC, ["a {\n", "", ""], "'a {' is not closed");
    let deep = "a {\n".repeat(100_000);
    assert_clash(COROSYNC, [&deep, "", ""], "unrecognized line 17");
}

#[test]
fn other_files_need_line_between_edits() {
    // Each character is a line.
    let lines = |text: &str| String::from_iter(text.chars().flat_map(|line| [line, '\n']));
    for (base, one, other, wanted) in [
        ("abc", "Abc", "abC", Some("AbC")),
        ("abc", "Abc", "AbC", Some("AbC")),
        ("abc", "bc", "abcd", Some("bcd")),
        ("abc", "Abc", "aBc", None),
        ("abc", "abC", "abcd", None),
        ("abc", "aXc", "aYc", None),
        ("abc", "abcd", "abce", None),
        // Either line may have moved.
        ("abc", "bac", "abC", None),
        ("", "a", "b", None),
    ] {
        for texts in [[base, one, other], [base, other, one]] {
            let found = merged("f", texts.map(lines).each_ref().map(String::as_str));
            assert_eq!(found.ok(), wanted.map(lines), "{texts:?}");
        }
    }
    assert!(merged("f", ["a\nb\n", "a\nB", "a\nb\nc\n"]).is_err());
}

struct Random(Pcg64Mcg);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0.next_u32() as usize % limit
    }
}

/// Values by key, by section. With few of each, lines repeat and edits meet.
type Model = BTreeMap<usize, BTreeMap<usize, usize>>;

fn edited(base: &Model, edits: usize, random: &mut Random) -> Model {
    let mut model = base.clone();
    for _ in 0..edits {
        let (section, key) = (random.below(5), random.below(6));
        match random.below(8) {
            // Section 0 is a guest's main one.
            0 if section > 0 => drop(model.remove(&section)),
            // As a snapshot does.
            1 => drop(model.insert(section, model[&0].clone())),
            2 => drop(model.get_mut(&section).map(|keys| keys.remove(&key))),
            _ => drop(
                model
                    .entry(section)
                    .or_default()
                    .insert(key, random.below(3)),
            ),
        }
    }
    model
}

fn text_of(path: &str, model: &Model) -> String {
    let section = |(name, keys): (&usize, &BTreeMap<usize, usize>)| {
        let lines = |start: &str, colon: &str| {
            String::from_iter(
                keys.iter()
                    .map(|(key, value)| format!("{start}k{key}{colon} v{value}\n")),
            )
        };
        match (path, name) {
            (GUEST, 0) => lines("", ":"),
            (GUEST, _) => format!("\n[s{name}]\n{}", lines("", ":")),
            (FIREWALL, 0) => format!("[OPTIONS]\n\n{}\n", lines("", ":")),
            (FIREWALL, _) => format!("[ALIASES]\n\n{}\n", lines("", "")),
            (STORAGE, _) => format!("dir: s{name}\n{}\n", lines("\t", "")),
            _ => format!(
                "  node {{\n    nodeid: s{name}\n{}  }}\n",
                lines("    ", ":")
            ),
        }
    };
    let text = String::from_iter(model.iter().map(section));
    match path {
        COROSYNC => format!("nodelist {{\n{text}}}\n"),
        _ => text,
    }
}

/// Reads what [`text_of`] writes, in any order. Fails if something is there twice.
fn model_of(path: &str, text: &str) -> Model {
    let (mut model, mut section) = (Model::new(), 0);
    model.extend((path == GUEST).then(|| (0, BTreeMap::new())));
    let mut previous = "";
    for line in text.lines() {
        let words: Vec<_> = line.split([' ', '\t', ':', '[', ']']).collect();
        let number = |letter| {
            words
                .iter()
                .find_map(|it| it.strip_prefix(letter)?.parse().ok())
        };
        let fixed = ["[OPTIONS]", "[ALIASES]"].iter().position(|it| *it == line);
        if let Some(name) = number('s').or(fixed) {
            assert!(path != STORAGE || previous.is_empty(), "{text}");
            assert!(model.insert(name, BTreeMap::new()).is_none(), "{text}");
            section = name;
        } else if let Some((key, value)) = number('k').zip(number('v')) {
            assert!(path != STORAGE || !previous.is_empty(), "{text}");
            let keys = model.get_mut(&section).unwrap();
            assert!(keys.insert(key, value).is_none(), "{text}");
        }
        previous = line;
    }
    model
}

/// Merges maps; `both` gets the values that both sides have changed.
fn merged_map<T: Clone + PartialEq>(
    sides: [&BTreeMap<usize, T>; 3],
    both: impl Fn([&T; 3]) -> Option<T>,
) -> Option<BTreeMap<usize, T>> {
    let mut map = BTreeMap::new();
    for key in BTreeSet::from_iter(sides.iter().flat_map(|side| side.keys())) {
        let value = match sides.map(|side| side.get(key)) {
            [old, own, other] if other == old || other == own => own.cloned(),
            [old, own, other] if own == old => other.cloned(),
            [old, own, other] => Some(both([old?, own?, other?])?),
        };
        map.extend(value.map(|value| (*key, value)));
    }
    Some(map)
}

fn compare_with_maps(seeds: u64) {
    let mut proposals = 0;
    for seed in 0..seeds {
        let random = &mut Random(Pcg64Mcg::seed_from_u64(seed));
        let path = [GUEST, FIREWALL, STORAGE, COROSYNC][random.below(4)];
        let base = edited(&Model::from([(0, BTreeMap::new())]), 20, random);
        let [ours, theirs] = [(); 2].map(|()| edited(&base, 1 + random.below(4), random));
        let mut sides = [base, ours, theirs];
        for side in sides.iter_mut().filter(|_| path == FIREWALL) {
            side.retain(|section, _| *section < 2);
        }
        let wanted = merged_map(sides.each_ref(), |keys| merged_map(keys, |_| None));
        let texts = sides.each_ref().map(|side| text_of(path, side));
        let found = merged(path, texts.each_ref().map(String::as_str)).ok();
        let model = found.as_ref().map(|text| model_of(path, text));
        assert_eq!(model, wanted, "seed {seed}: {texts:#?}");
        if let Some(text) = found {
            let names = section_names(path.as_bytes(), text.as_bytes()).unwrap();
            assert_eq!(names.len(), text.lines().count(), "seed {seed}");
            proposals += 1;
        }
        let unchanged = merged(path, [&texts[0], &texts[1], &texts[0]]);
        assert_eq!(unchanged.as_ref(), Ok(&texts[1]), "seed {seed}");
    }
    println!("{proposals} proposals for {seeds} pairs of edits");
    assert!(proposals > seeds / 2 && proposals < seeds);
}

fn compare_with_git(seeds: u64) {
    let (dir, mut proposals, mut of_git) = (tempfile::tempdir().unwrap(), 0, 0);
    for seed in 0..seeds {
        let random = &mut Random(Pcg64Mcg::seed_from_u64(seed));
        let kinds = [4, 12, 1000][random.below(3)];
        let mut edited = |lines: &[usize], edits: usize| {
            let mut lines = lines.to_vec();
            for _ in 0..=edits {
                let at = random.below(lines.len() + 1);
                let end = lines.len().min(at + random.below(3));
                let new = Vec::from_iter((0..random.below(4)).map(|_| random.below(kinds)));
                lines.splice(at..end, new);
            }
            lines
        };
        let base = edited(&[], 25);
        let texts = [base.clone(), edited(&base, 1), edited(&base, 0)]
            .map(|lines| String::from_iter(lines.iter().map(|line| format!("{line}\n"))));
        for (name, text) in ["base", "ours", "theirs"].iter().zip(&texts) {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let mut git = Command::new("git");
        let git = git.args(["merge-file", "-p", "ours", "base", "theirs"]);
        let Ok(git) = git.current_dir(&dir).output() else {
            return skip::report("git is not installed");
        };
        of_git += u64::from(git.status.success());
        if let Ok(text) = merged("f", texts.each_ref().map(String::as_str)) {
            assert!(git.status.success(), "seed {seed}: {texts:?}");
            assert_eq!(text.as_bytes(), git.stdout, "seed {seed}: {texts:?}");
            proposals += 1;
        }
    }
    println!("{proposals} proposals for {seeds} pairs of edits; git makes {of_git}");
    assert!(proposals > of_git / 2);
}

#[test]
fn sections_agree_with_maps() {
    compare_with_maps(2000);
}

#[test]
fn lines_agree_with_git() {
    compare_with_git(100);
}

#[test]
#[ignore = "takes minutes"]
fn many_edits_agree_with_oracles() {
    compare_with_maps(50_000);
    compare_with_git(10_000);
}
