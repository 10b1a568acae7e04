//! Programs that run real clusters for long: benchmarks, the soak test, the checker of guarantees and
//! the replayer.

pub mod bench;
pub mod guarantees;
pub mod replay;
pub mod soak;

use ::lab::{self, files, ring, rng, sample, threads, wait, writers};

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
