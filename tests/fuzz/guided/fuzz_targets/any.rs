//! The libFuzzer entry point of all targets; the environment variable `FUZZ_TARGET` selects one.
//!
//! It needs a nightly compiler and cargo-fuzz, and starts from the inputs that `fuzz --write-seeds DIR` writes:
//!
//! ```text
//! cd tests/fuzz/guided && cp ../../../Cargo.lock .
//! FUZZ_TARGET=ring-history cargo +nightly fuzz run --fuzz-dir . any DIR/ring-history
//! ```

#![no_main]

use std::sync::OnceLock;

use libfuzzer_sys::fuzz_target;
use fuzz::{Target, find};

static TARGET: OnceLock<&'static Target> = OnceLock::new();

fuzz_target!(
    init: {
        let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
        match find(&name) {
            Ok(target) => drop(TARGET.set(target)),
            Err(error) => {
                eprintln!("FUZZ_TARGET: {error}");
                std::process::exit(1);
            }
        }
    },
    |input: &[u8]| {
        if let Some(target) = TARGET.get() {
            (target.run)(input);
        }
    }
);
