//! The `pvecm` command.

use std::process::ExitCode;

use pvecm::cli;
use pvecm::host::name;

fn main() -> ExitCode {
    let mut words = std::env::args_os();
    name::take_from(words.next().unwrap_or_default().as_ref());
    let words: Vec<String> = words
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    cli::main(&words).into()
}
