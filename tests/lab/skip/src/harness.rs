//! Runs tests in their own processes, and reports skipped ones as ignored.
//!
//! Rust's own harness decides at compile time what is ignored, so a skipped test would count as passed.
//! Where tests may be skipped, `libtest-mimic` therefore takes over. It has that harness run each test in
//! its own process, and reads the output.

use std::env;
use std::process::Command;
use std::thread;

use clap::Parser;
use libtest_mimic::{Arguments, Completion, Failed, Trial};

/// Set for the process of a single test.
const ALONE: &str = "PMXCFS_TEST_ALONE";

/// Makes a suite report its skipped tests as ignored.
#[macro_export]
macro_rules! report_as_ignored {
    () => {
        // SAFETY: the C library calls the functions of this section before `main`, and after the one
        // that gives Rust's library its arguments. A suite with `#[test]` cannot have its own `main`.
        #[used]
        #[unsafe(link_section = ".init_array")]
        static TAKE_OVER: extern "C" fn() = $crate::harness::take_over;
    };
}

/// Gives this test its own process; must be its first statement. A program that another test is starting has copies
/// of all open files, so in a shared process a file, lock or socket may stay open after the test has closed it.
#[macro_export]
macro_rules! own_process {
    () => {
        if !$crate::harness::is_alone() {
            return $crate::harness::repeat_alone();
        }
    };
}

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    options: Arguments,
    more_filters: Vec<String>,
}

/// Whether this process runs a single test.
#[must_use]
pub fn is_alone() -> bool {
    env::var_os(ALONE).is_some()
}

/// Runs the selected tests and exits, or returns to leave them to Rust's harness.
///
/// # Panics
/// If this program cannot start itself.
pub extern "C" fn take_over() {
    let Ok(CommandLine { mut options, .. }) = CommandLine::try_parse() else {
        return;
    };
    if crate::is_forbidden() || is_alone() || options.list || options.nocapture {
        return;
    }
    let list = this_program()
        .arg("--list")
        .args(env::args_os().skip(1))
        .output();
    let list = list.expect("a suite can start itself");
    if !list.status.success() {
        return;
    }
    let with_ignored = options.ignored || options.include_ignored;
    let trials = String::from_utf8_lossy(&list.stdout)
        .lines()
        .filter_map(|line| line.strip_suffix(": test").map(str::to_owned))
        .map(|name| Trial::ignorable_test(name.clone(), move || run_alone(&name, with_ignored)))
        .collect();
    // The list has only the selected tests.
    (options.filter, options.ignored) = (None, false);
    libtest_mimic::run(&options, trials).exit()
}

/// Runs the calling test in a new process.
///
/// # Panics
/// If it fails there.
pub fn repeat_alone() {
    let test = thread::current();
    match run_alone(test.name().expect("a test names its thread"), true) {
        Ok(Completion::Completed) => {}
        Ok(Completion::Ignored { reason }) => crate::report(&reason.unwrap_or_default()),
        Err(failed) => panic!("{}", failed.message().unwrap_or_default()),
    }
}

fn this_program() -> Command {
    let mut command = Command::new(env::current_exe().expect("a suite has a path"));
    command.env(ALONE, "1");
    command
}

fn run_alone(name: &str, with_ignored: bool) -> Result<Completion, Failed> {
    let output = this_program()
        .args(["--exact", name, "--nocapture"])
        .args(with_ignored.then_some("--include-ignored"))
        .output()?;
    let text = [output.stdout, output.stderr].join(&b'\n');
    let text = String::from_utf8_lossy(&text);
    if !output.status.success() || !text.contains("running 1 test\n") {
        return Err(format!("{text}{}", output.status).into());
    }
    let after = |prefix: &str| text.lines().find_map(|line| line.strip_prefix(prefix));
    let ignored = after(&format!("test {name} ... ignored"));
    Ok(match (after("skipped: "), ignored) {
        (Some(reason), _) => Completion::ignored_with(reason),
        (_, Some(why)) => {
            Completion::ignored_with(format!("left to --long{}", why.replacen(',', ":", 1)))
        }
        (None, None) => Completion::Completed,
    })
}
