//! Checks that the modules of a crate only use those below them: none of a lower layer uses a higher
//! one, and those of a directory do not depend on each other in a circle. Tests may use everything.
//! Also checks the borders between the crates of `pmxcfs`, and between the committer and its parts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

/// The modules of `pvecm`, layer by layer from the top.
const PVECM: [&[&str]; 7] = [
    &["fuzzing"],
    &["cli"],
    &["serve"],
    &["change"],
    &["doctor"],
    &["host"],
    &["cluster", "error"],
];

/// Path of a module in the crate.
type Module = Vec<String>;

/// All modules of the crate, with their code.
fn modules(directory: &Path, parent: &[String], found: &mut BTreeMap<Module, String>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        let module = [parent, &[name.to_owned()]].concat();
        match name {
            _ if name == "tests" || name.starts_with("test_") => {}
            _ if path.is_dir() => modules(&path, &module, found),
            _ if path.extension().is_none_or(|extension| extension != "rs") => {}
            "mod" | "lib" | "main" => drop(found.insert(parent.to_vec(), code(&path))),
            _ => drop(found.insert(module, code(&path))),
        }
    }
}

/// A file without its comments and unit tests.
fn code(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap();
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = text.lines().filter(|line| !line.trim().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

/// The paths in a `use` declaration, or a single path.
fn paths(tree: &str) -> Vec<String> {
    let Some((head, rest)) = tree.split_once('{') else {
        return vec![tree.trim().to_owned()];
    };
    let (mut depth, mut start, mut found) = (0, 0, Vec::new());
    for (at, ch) in rest.char_indices() {
        match ch {
            '{' => depth += 1,
            ',' | '}' if depth == 0 => {
                let inner = paths(&rest[start..at]);
                found.extend(inner.iter().map(|path| format!("{}{path}", head.trim())));
                start = at + 1;
            }
            '}' => depth -= 1,
            _ => {}
        }
    }
    found
}

/// The modules that a module uses.
fn used(module: &Module, code: &str, all: &BTreeMap<Module, String>) -> BTreeSet<Module> {
    let resolve = |path: &str| {
        let mut place = module.clone();
        for part in path.split("::").map(str::trim) {
            match part {
                "crate" => place.clear(),
                "super" => drop(place.pop()),
                "self" => {}
                part => place.push(part.to_owned()),
            }
        }
        while !all.contains_key(&place) {
            place.pop();
        }
        place
    };
    let starts = ["crate::", "super::", "self::"];
    let of_start = |start| code.match_indices(start).map(|(at, _)| &code[at..]);
    let trees = starts.into_iter().flat_map(of_start).map(|rest| {
        let end = |ch: char| !(ch.is_alphanumeric() || "_:".contains(ch));
        let path = rest.split(end).next().unwrap();
        match rest[path.len()..].starts_with('{') {
            true => rest.split(';').next().unwrap(),
            false => path,
        }
    });
    trees.flat_map(paths).map(|path| resolve(&path)).collect()
}

/// Checks the crate in a directory of the workspace; `layers` are its top modules, if they have an
/// order. Returns the number of dependencies found.
fn check(name: &str, layers: &[&[&str]]) -> usize {
    let mut all = BTreeMap::new();
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    modules(&workspace.join(name).join("src"), &[], &mut all);
    let layer_of = |module: &Module| {
        let name = module.first()?;
        layers.iter().position(|all| all.contains(&name.as_str()))
    };
    let (mut checked, mut wrong) = (0, Vec::new());
    // What each module uses of the same folder.
    let mut beside: BTreeMap<Module, BTreeSet<Module>> = BTreeMap::new();
    for (module, code) in &all {
        for other in used(module, code, &all) {
            checked += 1;
            if layer_of(module) > layer_of(&other) && layer_of(&other).is_some() {
                wrong.push(format!("{} uses {}", module.join("::"), other.join("::")));
            }
            let same = module.iter().zip(&other).take_while(|(a, b)| a == b);
            let folder = same.count();
            if folder < module.len().min(other.len()) {
                let other = other[..=folder].to_vec();
                let module = module[..=folder].to_vec();
                beside.entry(module).or_default().insert(other);
            }
        }
    }
    // Modules that use nothing are taken away until only circles are left.
    while let Some(last) = beside.iter().find_map(|(module, uses)| {
        let is_last = uses.iter().all(|other| !beside.contains_key(other));
        is_last.then(|| module.clone())
    }) {
        beside.remove(&last);
    }
    assert_eq!(wrong, Vec::<String>::new());
    assert!(beside.is_empty(), "circles: {beside:#?}");
    checked
}

#[test]
fn pvecm_modules_use_only_layers_below() {
    assert!(check("pvecm", &PVECM) > 300);
}

#[test]
fn pmxcfs_modules_form_no_circle() {
    assert!(check("pmxcfs", &[]) > 100);
    for name in ["admin", "client", "shares", "store"] {
        assert!(check(&format!("pmxcfs/{name}"), &[]) > 20, "{name}");
    }
    assert!(check("pmxcfs/core", &[]) > 100);
}

#[test]
fn corosync_lite_modules_form_no_circle() {
    assert!(check("corosync-lite", &[]) > 200);
    assert!(check("corosync-lite/client", &[]) > 100);
    assert!(check("corosync-lite/os", &[]) > 2);
}

/// The other modules are parts: they decide, and change only what their signatures name.
#[test]
fn only_committer_changes_local_member() {
    let mut all = BTreeMap::new();
    let core = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../pmxcfs/core/src");
    modules(&core, &[], &mut all);
    assert!(all.values().any(|it| it.contains("struct LocalMember ")));
    let acts = |code: &str| code.contains("impl Committer") || code.contains("mut LocalMember");
    let acting = all.iter().filter(|(_, code)| acts(code));
    let acting = Vec::from_iter(acting.map(|(module, _)| module.join("::")));
    let own = ["", "::events", "::inputs", "::steps"].map(|it| format!("dcdb::commit{it}"));
    assert_eq!(acting, own);
}

/// The packages that are compiled into one of the workspace, including itself, each with its features.
fn linked(package: &str) -> BTreeMap<String, String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.current_dir(env!("CARGO_MANIFEST_DIR"));
    tree.args(["tree", "--frozen", "--edges", "normal", "--prefix", "none"]);
    tree.args(["--format", "{p} {f}", "--package", package]);
    let output = tree.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let lines = text.lines().map(|line| line.trim_end_matches(" (*)"));
    let entry = |line: &str| {
        let (name, features) = (line.split_once(' ')?.0, line.rsplit_once(' ')?.1);
        Some((name.to_owned(), features.to_owned()))
    };
    lines.filter_map(entry).collect()
}

#[test]
fn programs_contain_no_test_support() {
    let with_support = |package| {
        let mut linked = linked(package);
        linked.retain(|_, features| features.split(',').any(|it| it == "testing"));
        Vec::from_iter(linked.into_keys())
    };
    assert!(with_support("fuzz").contains(&"pmxcfs-core".to_owned()));
    // It links all three programs, and the packages are built together with it.
    assert_eq!(with_support("pages"), Vec::<String>::new());
}

#[test]
fn crates_link_only_what_is_below_them() {
    let daemon = ["pmxcfs", "fuser"];
    let storage = ["pmxcfs-admin", "pmxcfs-store", "rusqlite"];
    for (package, others) in [
        ("pvecm", &[][..]),
        ("pmxcfs-admin", &["pmxcfs-shares"]),
        ("pmxcfs-store", &["pmxcfs-admin", "pmxcfs-shares"]),
        ("pmxcfs-shares", &storage),
        ("pmxcfs-client", &storage),
        ("pmxcfs-core", &storage),
    ] {
        let linked = linked(package);
        assert!(linked.contains_key("pmxcfs-core"), "{package}: {linked:?}");
        for name in daemon.iter().chain(others) {
            assert!(!linked.contains_key(*name), "{package} links {name}");
        }
    }
}

/// These crates reach `clap` through the helpers of `corosync-os`, so only their manifests can tell.
#[test]
fn libraries_of_pmxcfs_parse_no_command_line() {
    let pmxcfs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../pmxcfs");
    for name in ["admin", "client", "core", "shares", "store"] {
        let manifest = fs::read_to_string(pmxcfs.join(name).join("Cargo.toml")).unwrap();
        assert!(!manifest.contains("clap"), "{name}");
    }
}
