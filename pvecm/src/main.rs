//! The `pvecm` command.

use std::process::ExitCode;

use corosync_os::text;
use pvecm::cli;
use pvecm::error::code;
use pvecm::host::name;
use pvecm::host::terminal::output::{notice, prompt};

fn main() -> ExitCode {
    let mut words = std::env::args_os();
    name::take_from(words.next().unwrap_or_default().as_ref());
    let words: Vec<String> = words
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let parsed = match cli::parse(&words) {
        Ok(parsed) => parsed,
        Err(stop) => {
            // If this fails, there is no way to report it.
            match stop.code {
                code::OK => drop(text::write(
                    &mut std::io::stdout(),
                    &name::in_commands(&stop.text),
                )),
                _ => prompt(&stop.text),
            }
            return stop.code.into();
        }
    };
    for warning in &parsed.warnings {
        notice(warning);
    }
    match cli::run(&parsed.cli) {
        Ok(()) => code::OK.into(),
        Err(failure) => {
            let text = failure.to_string();
            if !text.is_empty() {
                notice(&text);
            }
            failure.code().into()
        }
    }
}
