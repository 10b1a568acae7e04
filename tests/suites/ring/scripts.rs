//! The scripts that run the tests.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::json;
use tempfile::TempDir;
use tests::expect::assert_contains;

/// Answers as a test program does. It notes each test that it runs, with the variable `RING`.
const SUITE: &str = r#"#!/bin/sh
if [ "$1" = --list ]; then
    for name in bad good lacking slow; do
        case ${2:-$name} in
            --ignored) [ $name != slow ] || echo "$name: test" ;;
            "$name") echo "$name: test" ;;
        esac
    done
    exit
fi
echo "$1${RING:+ on $RING}" >>ran
echo "running 1 test"
case $* in *--test-threads=2*) ;; *) printf 'test %s ... ' "$1" ;; esac
case $* in
    bad*) echo "skipped: one part"; exit 101 ;;
    lacking*) echo "skipped: no disk"; echo "skipped: no disk" ;;
    slow*--ignored) ;;
    slow*) echo "test slow ... ignored, takes minutes" ;;
esac
"#;

/// Runs a script in the repository. Returns its exit code, and both outputs in one.
fn run(script: &str) -> (i32, String) {
    let output = Command::new("sh")
        .args(["-c", &format!("exec 2>&1; {script}")])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    (output.status.code().unwrap(), text)
}

/// A build whose only suite is `fake`.
struct Build(TempDir);

impl Build {
    fn new() -> Self {
        let build = Self(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
        let dir = build.0.path();
        let message = json!({
            "executable": dir.join("fake"),
            "manifest_path": dir.join("Cargo.toml"),
            "profile": {"test": true},
            "target": {"name": "fake", "kind": ["test"]},
        });
        fs::write(dir.join("messages"), message.to_string()).unwrap();
        build.compile(SUITE);
        build
    }

    fn compile(&self, suite: &str) {
        let path = self.0.path().join("fake");
        tests::files::unshared(|| fs::write(&path, suite)).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Runs a plan, which finds the directory of the build in `$DIR`.
    fn run(&self, variables: &str, options: &str, plan: &str) -> (i32, String) {
        fs::write(self.0.path().join("plan"), plan).unwrap();
        run(&format!(
            "export DIR='{}' {variables}; tests/scripts/runner.py \"$DIR/messages\" {options} <\"$DIR/plan\"",
            self.0.path().display()
        ))
    }

    /// The tests that have run since the last call.
    fn take_ran(&self) -> Vec<String> {
        let path = self.0.path().join("ran");
        let text = fs::read_to_string(&path).unwrap_or_default();
        fs::write(path, "").unwrap();
        text.lines().map(str::to_owned).collect()
    }
}

#[test]
fn skipped_tests_are_counted_with_their_reason_and_failed_ones_are_named() {
    let plan =
        "cores fake\n# A comment.\nhosts WORD=second -- sh -c 'echo $WORD; exit 3'\nhosts -- true";
    let (code, said) = Build::new().run("", "", plan);
    assert_eq!(code, 1, "{said}");
    assert_contains(&said, "exit code 3\nsecond\n");
    assert_eq!(
        said.split_once("=== counts\n").unwrap().1,
        "   1 skipped: left to --long: takes minutes\n   1 skipped: no disk\n\
         tests: 2 passed, 2 failed, 2 skipped\nfailed: fake: bad (exit code 101)\n\
         failed: sh -c echo $WORD; exit 3 WORD=second (exit code 3)\n"
    );
}

#[test]
fn plan_runs_each_test_once_for_each_setting() {
    let build = Build::new();
    let plan = "alone RING=a fake good\nalone RING=b fake good\nalone RING=a fake good\n\
                alone fake --ignored\nalone *";
    build.run("", "", plan);
    let wanted = ["good on a", "good on b", "slow", "bad", "lacking"];
    assert_eq!(build.take_ran(), wanted);
    let (code, said) = build.run("", "", "cores fake good\ncores fake typo");
    assert_contains(&said, "selects no test: cores fake typo");
    assert_eq!((code, build.take_ran().len()), (1, 0));
}

#[test]
fn test_that_hangs_is_killed_and_named() {
    let plan = "alone -- sleep infinity\nalone -- true";
    let (code, said) = Build::new().run("PMXCFS_SILENCE_SECONDS=1", "", plan);
    assert_eq!(code, 1, "{said}");
    let named = "failed: sleep infinity (killed, since no test has ended for 1 s)";
    assert_contains(&said, named);
    assert_contains(&said, "1 skipped: an earlier test has hung");
}

#[test]
fn pools_run_side_by_side_within_their_places() {
    // The first two wait for each other. Each of the others needs the whole pool.
    let only = r#"hosts:99 -- sh -ec 'mkdir "$DIR/only"; sync "$DIR"; rmdir "$DIR/only"'"#;
    let plan = format!(
        "alone -- sh -c 'mkfifo \"$DIR/pipe\"'\n\
         cores -- sh -c 'echo >\"$DIR/pipe\"'\nrings -- sh -c 'cat \"$DIR/pipe\"'\n{}",
        Vec::from_iter((0..10).map(|number| format!("{only} {number}"))).join("\n")
    );
    let (code, said) = Build::new().run("PMXCFS_SILENCE_SECONDS=120", "", &plan);
    assert_eq!(code, 0, "{said}");
    assert_contains(&said, "tests: 13 passed");
}

#[test]
fn only_the_same_program_that_has_passed_is_not_repeated() {
    let build = Build::new();
    let count = |options| {
        let said = build.run("", options, "cores fake").1;
        (build.take_ran().len(), said.contains("has passed before"))
    };
    assert_eq!(
        [count("--once fake"), count("--once fake")],
        [(4, false); 2]
    );
    let fixed = SUITE.replace("exit 101", "");
    build.compile(&fixed);
    assert_eq!(count("--once fake"), (4, false));
    assert_eq!(count("--once fake"), (0, true));
    assert_eq!(count(""), (4, false));
    build.compile(&format!("{fixed}\n"));
    assert_eq!(count("--once fake"), (4, false));
}

#[test]
fn unknown_part_of_the_long_run_is_refused() {
    let (code, said) = run("tests/all.sh --long soak typo");
    assert_eq!(code, 2, "{said}");
    assert_contains(&said, "no part 'typo'; choose among: timed ");
}

#[test]
fn download_that_stalls_ends_with_the_next_step() {
    let (code, said) =
        run("PMXCFS_DOWNLOAD_SECONDS=1; . tests/scripts/setup.sh; download tools sleep infinity");
    assert_eq!(code, 1, "{said}");
    assert_contains(
        &said,
        "downloading tools took more than 1 s; check the network",
    );
}
