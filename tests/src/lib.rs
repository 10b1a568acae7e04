//! Test hosts, cluster tests, simulator and benchmarks.

pub mod agent;
pub mod bench;
pub mod cluster;
pub mod compare;
pub mod conflicts;
pub mod corosync;
pub mod daemon;
pub mod files;
pub mod fuzz;
pub mod guarantees;
pub mod histories;
pub mod lab;
#[cfg(test)]
mod layers;
pub mod load;
pub mod member;
pub mod mixed;
pub mod process;
pub mod pve2;
pub mod quorum;
pub mod ringbench;
pub mod ringsim;
pub mod sample;
pub mod services;
pub mod sim;
pub mod soak;
pub mod tenants;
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
