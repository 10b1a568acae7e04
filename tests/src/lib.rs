//! Test hosts, cluster tests, simulator and benchmarks.

pub mod bench;
pub mod expect;
pub mod files;
pub mod fuzz;
pub mod guarantees;
pub mod lab;
#[cfg(test)]
mod layers;
pub mod ring;
pub mod sample;
pub mod sim;
pub mod skip;
pub mod soak;
pub mod threads;
pub mod wait;
pub mod writers;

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
