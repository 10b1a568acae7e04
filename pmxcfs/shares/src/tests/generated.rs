//! Deploys seeded sources to hosts with edits. The kernel, `find` and `chmod` say what is right, not this crate.
//!
//! `PMXCFS_SEEDS=FIRST..END` chooses other seeds. Only root can give files away, so the test needs root.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use nix::unistd::geteuid;
use rand_core::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64;
use rustix::fs::{XattrFlags, setxattr};
use serde_json::Value;

use super::{
    deployer::{GIT, set_mode, sh},
    nodes::Nodes,
};
use crate::options::{DeployOptions, Reason};

const FILES: [&str; 5] = ["a", "b.key", "sub/c", "sub/local", "sub/deep/d"];
const DIRECTORIES: [&str; 3] = [".", "sub", "sub/deep"];
/// Each with what it means in the shell.
const RULES: [(&str, &str); 4] = [
    ("*.key 0600", "chmod 600 b.key"),
    (
        "/sub/c 0640 root:www-data",
        "chown root:www-data sub/c; chmod 640 sub/c",
    ),
    (
        "deep/ 0750 root:daemon",
        "chown root:daemon sub/deep; chmod 750 sub/deep",
    ),
    ("local exclude", "rm sub/local"),
];
/// The user, and all groups. The first three are daemon, www-data and nobody.
const READERS: [(u32, &str); 5] = [
    (1, "1"),
    (33, "33"),
    (65534, "65534"),
    (2, "2,33"),
    (3, "1,3"),
];

/// The content of each path, and its mode and owners.
type Disk = BTreeMap<String, (String, String)>;

fn read_disk(top: &Path) -> Disk {
    let (mut disk, mut waiting) = (Disk::new(), vec![top.to_owned()]);
    while let Some(path) = waiting.pop() {
        let found = path.symlink_metadata().unwrap();
        let content = if found.is_dir() {
            waiting.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            "/".to_owned()
        } else {
            fs::read_link(&path).map_or_else(
                |_| fs::read_to_string(&path).unwrap(),
                |to| format!("{to:?}"),
            )
        };
        let access = format!("{:o} {}:{}", found.mode() & 0o777, found.uid(), found.gid());
        disk.insert(
            path.strip_prefix(top).unwrap().display().to_string(),
            (content, access),
        );
    }
    disk
}

/// What each of the readers can read and enter of these paths.
fn readable(top: &Path, paths: &str) -> String {
    let tests = format!(
        "for p in {paths}; do test -h $p && continue; test -r $p && echo r $p; test -x $p/. && echo x $p; done; true"
    );
    let of_reader = |(user, groups): (u32, &str)| {
        format!(
            "echo {user}; setpriv --reuid {user} --regid {user} --groups {groups} sh -c '{tests}'\n"
        )
    };
    sh(top, &READERS.map(of_reader).concat())
}

struct Generator {
    random: Pcg64,
    /// Other users can reach it, as git has to.
    home: tempfile::TempDir,
    /// The number of the next content.
    mark: u32,
}

impl Generator {
    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.random.next_u32() as usize % among.len()]
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.random.next_u32().is_multiple_of(count)
    }

    /// A change that an admin or a package could make.
    fn change(&mut self) -> String {
        self.mark += 1;
        let (file, directory, mark) = (self.pick(&FILES), self.pick(&DIRECTORIES), self.mark);
        let change = match self.pick(&[0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8]) {
            0 => format!("echo {mark} >{file}"),
            1 => format!("rm {file}"),
            2 => format!(
                "chmod {} {file}",
                self.pick(&["600", "640", "644", "755", "604"])
            ),
            3 => format!(
                "chown {} {file}",
                self.pick(&["daemon", ":www-data", "www-data:daemon"])
            ),
            4 => format!("ln -s {file} link-{mark}"),
            5 => format!("echo {mark} >{file}~"),
            6 => format!(
                "chmod {} {directory}",
                self.pick(&["700", "750", "755", "751"])
            ),
            7 => "rm -r sub/deep".to_owned(),
            _ => format!(
                "chown {} sub/deep",
                self.pick(&["daemon", "daemon:", ":www-data"])
            ),
        };
        format!("({change}) || true\n")
    }

    /// Returns a new source that is based on a copy, and the shell commands that apply its rules.
    fn source(&mut self, copy: &Path, has_rules: &mut [bool; 4]) -> (PathBuf, String) {
        let (home, source) = (self.home.path().to_owned(), self.home.path().join("source"));
        let mut script = format!(
            "rm -rf *; cp -a '{}' source; cd source; rm -f .pmxcfs-deploy\n",
            copy.display()
        );
        script += &self.change();
        let mut applied = String::new();
        for ((line, meaning), has) in RULES.iter().zip(has_rules) {
            *has ^= self.one_in(6);
            if *has {
                script += &format!("echo '{line}' >>.pmxcfs-deploy\n");
                applied += &format!("({meaning}) || true\n");
            }
        }
        let umask = self.pick(&["022", "022", "022", "002", "027", "077"]);
        let checkout = match self.pick(&[0, 0, 0, 1, 2, 3, 4]) {
            0 => None,
            1 => Some("cp -a . ../source".to_owned()),
            2 => Some("git clone -q . ../source".to_owned()),
            3 => Some("git clone -q --depth 1 file://$PWD ../source".to_owned()),
            _ => Some("git worktree add -q --detach ../source".to_owned()),
        };
        if let Some(checkout) = checkout {
            // The directory may belong to anybody.
            script += &format!(
                "cd ..; mv source origin; cd origin; chown root .; git init -q; git add -A; {GIT} commit -qm 1 --allow-empty
                 umask {umask}; {checkout}; cd ../source\n"
            );
        }
        if let Some(owner) = self.pick(&[None, None, Some("games:games"), Some("4321:4321")]) {
            let (user, group) = owner.split_once(':').unwrap();
            script += &format!(
                "chown -Rh --from root {user} ../*; chown -Rh --from :root :{group} ../*\n"
            );
            applied = format!(
                "chown -Rh --from {user} root .; chown -Rh --from :{group} :root .\n{applied}"
            );
        }
        sh(&home, &script);
        if self.one_in(2) {
            self.add_acl(&source);
        }
        (source, applied)
    }

    /// On a path that no rule names.
    fn add_acl(&mut self, source: &Path) {
        let path = source.join(self.pick(&["a", "sub", "sub/deep/d"]));
        let Ok(mode) = path.metadata().map(|found| found.mode()) else {
            return;
        };
        let (named, tag) = (self.pick(&[0, 5, 7]), self.pick(&[2, 8]));
        let group = self.pick(&[0, mode >> 3 & 7, mode >> 3 & 7]);
        let mut entries = [
            (1, mode >> 6 & 7, !0),
            (tag, named, 33),
            (4, group, !0),
            (16, named | group, !0),
            (32, mode & 7, !0),
        ];
        entries.sort_unstable();
        let entries = entries
            .iter()
            .flat_map(|(tag, bits, id): &(u32, u32, u32)| [tag | bits << 16, *id]);
        let acl = Vec::from_iter([2].into_iter().chain(entries).flat_map(u32::to_le_bytes));
        setxattr(&path, "system.posix_acl_access", &acl, XattrFlags::empty()).unwrap();
    }
}

/// The paths of a node that a plan says will change.
fn announced(plan: &Value, node: &str) -> BTreeSet<String> {
    let edits = plan["edits"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|edit| edit["node"] == node);
    let (mut paths, path) = (BTreeSet::new(), |entry: &Value| {
        let path = entry["path"].as_str().unwrap();
        path.trim_start_matches("./")
            .trim_end_matches('/')
            .to_owned()
    });
    for entry in plan["changes"].as_array().unwrap().iter().chain(edits) {
        match entry["change"].as_str().unwrap() {
            "exclude" | "keep" => paths.remove(&path(entry)),
            _ => paths.insert(path(entry)),
        };
    }
    paths
}

fn differences(one: &Disk, other: &Disk) -> BTreeSet<String> {
    let paths = one.keys().chain(other.keys());
    paths
        .filter(|path| one.get(*path) != other.get(*path))
        .cloned()
        .collect()
}

/// `disks` are those after the last deploy, before this one, and after it.
fn check_node(plan: &Value, node: &str, [clean, before, after]: [&Disk; 3], has_consent: bool) {
    let (edited, changed, said) = (
        differences(clean, before),
        differences(before, after),
        announced(plan, node),
    );
    assert!(
        changed.is_subset(&said),
        "{node}: {changed:?} changed, but {plan}"
    );
    // Only a node that has a path in the new way already, by an edit or as its own, does not change it.
    let is_explained =
        |path: &String| edited.contains(path) || path == "sub/local" || path == "sub";
    assert!(
        said.difference(&changed).all(is_explained),
        "{node}: only {changed:?} changed, but {plan}"
    );
    for path in edited.iter().filter(|_| !has_consent) {
        let (Some(edit), clean, after) = (before.get(path), clean.get(path), after.get(path))
        else {
            continue;
        };
        let has_content =
            clean.is_some_and(|it| it.0 == edit.0) || after.is_some_and(|it| it.0 == edit.0);
        let has_access =
            clean.is_some_and(|it| it.1 == edit.1) || after.is_none_or(|it| it.1 == edit.1);
        assert!(
            has_content && has_access,
            "{node} has lost the edit of '{path}': {plan}"
        );
    }
}

fn check_readers(nodes: &Nodes, source: &Path, applied: &str) {
    let script =
        format!("cp -a source meant; cd meant; rm -rf .git; find . -name '*~' -delete\n{applied}");
    sh(source.parent().unwrap(), &script);
    let meant = source.with_file_name("meant");
    let paths = Vec::from_iter(
        read_disk(&meant)
            .into_keys()
            .map(|path| format!("./{path}")),
    )
    .join(" ");
    let expected = readable(&meant, &paths);
    assert_eq!(readable(&nodes.copy(0, "web"), &paths), expected);
    // With the same modes and owners, the others have the same readers.
    let [first, others @ ..] = [0, 1, 2].map(|id| read_disk(&nodes.copy(id, "web")));
    for path in read_disk(&meant).keys() {
        assert!(
            others
                .iter()
                .all(|other| other.get(path) == first.get(path)),
            "{path}"
        );
    }
}

fn run(seed: u64, counts: &mut BTreeMap<String, u32>) {
    let home = tempfile::tempdir_in("/dev/shm").unwrap();
    set_mode(home.path(), 0o755);
    let mut generator = Generator {
        random: Pcg64::seed_from_u64(seed),
        home,
        mark: 0,
    };
    let (mut nodes, mut has_rules) = (Nodes::deployed(), [false; 4]);
    let first = nodes.files("first");
    sh(
        &first.directory,
        &format!("mkdir -p sub/deep; echo 0 | tee {}", FILES.join(" ")),
    );
    nodes.roll_out(&first);
    let read_disks = |nodes: &Nodes| [0, 1, 2].map(|id| read_disk(&nodes.copy(id, "web")));
    let mut clean = read_disks(&nodes);
    for _ in 0..6 {
        if generator.one_in(2) {
            sh(
                &nodes.copy(generator.pick(&[0, 0, 1, 2]), "web"),
                &generator.change(),
            );
        }
        let (source, applied) = generator.source(&nodes.copy(0, "web"), &mut has_rules);
        let mut options = DeployOptions {
            json: true,
            dry_run: true,
            force: true,
            ..nodes.options(source.clone())
        };
        let plan: Value = match nodes.command(&options) {
            Ok((_, said)) => serde_json::from_str(&said).unwrap(),
            Err(error) => {
                let why = format!("{error:#}");
                assert!(
                    why.contains("its ACL") || why.contains("could not read it as before"),
                    "{why}"
                );
                *counts.entry("impossible".to_owned()).or_default() += 1;
                continue;
            }
        };
        let (before, reasons) = (read_disks(&nodes), nodes.reasons(&options));
        (options.dry_run, options.force, options.allow) = (false, false, reasons.clone());
        // The watches of these nodes do not hear of a survey.
        nodes.world().now += std::time::Duration::from_secs(60);
        nodes.settle();
        nodes.roll_out(&options);
        let after = read_disks(&nodes);
        for (id, node) in ["n1", "n2", "n3"].iter().enumerate() {
            check_node(
                &plan,
                node,
                [&clean[id], &before[id], &after[id]],
                reasons.contains(&Reason::Edits),
            );
        }
        check_readers(&nodes, &source, &applied);
        let kinds = reasons
            .iter()
            .map(|reason| reason.name())
            .chain(reasons.is_empty().then_some("unasked"));
        kinds.for_each(|kind| *counts.entry(kind.to_owned()).or_default() += 1);
        clean = after;
    }
}

#[test]
fn deploy_does_what_it_has_shown() {
    if !geteuid().is_root() {
        return;
    }
    let seeds = env::var("PMXCFS_SEEDS").unwrap_or("0..5".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    let mut counts = BTreeMap::new();
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        println!("seed {seed}");
        run(seed, &mut counts);
    }
    println!("{counts:?}");
    for kind in ["unasked", "edits", "readers", "impossible"] {
        assert!(counts.contains_key(kind), "{counts:?}");
    }
}
