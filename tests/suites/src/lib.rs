//! What the suites and commands of this package import: the [`lab`], and the programs built on it.

#[cfg(test)]
mod layers;

// Only for the features that they enable in shared dependencies; see Cargo.toml.
use proptest as _;
use stateright as _;

pub use ::bench;
pub use ::guarantees::{self, replay, soak};
pub use ::lab::{self, expect, files, or_skip, ring, rng, sample, threads, wait, writers};

/// Prints the result of a measurement as a table or as JSON.
///
/// # Errors
/// If it cannot be JSON.
pub fn print(
    result: &(impl serde::Serialize + std::fmt::Display),
    json: bool,
) -> anyhow::Result<()> {
    if json {
        println!("{}", serde_json::to_string_pretty(result)?);
    } else {
        println!("{result}");
    }
    Ok(())
}
