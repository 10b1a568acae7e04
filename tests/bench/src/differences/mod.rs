//! Runs the same work on Proxmox VE's own programs and on ours, and prints where the results differ.
//!
//! The work is in the Perl programs of `tests/proxmox/perl`. Nothing is recorded: what upstream prints in this run
//! is the standard, and the programs take their lists from the modules and the daemon that they find.
//!
//! | module | owns |
//! |---|---|
//! | `parts` | which programs run, on which nodes |
//! | `side` | the test hosts with upstream's programs, or with ours |
//! | `results` | what the programs print, and where two sides differ |
//! | `accepted` | the differences that `compatibility.md` lists |

mod accepted;
mod parts;
mod results;
mod side;

use anyhow::{Result, ensure};
use clap::ValueEnum as _;
use lab::threads::in_parallel;

use accepted::Accepted;
pub use parts::{Part, Plan};
use results::Results;
use side::{Programs, Side};

/// Compares these parts, or all if there are none, and prints the differences. Returns how many of them are not listed.
///
/// # Errors
/// If a program is missing, or a part fails on upstream's programs. The other parts are still compared then.
pub fn compare(parts: &[Part], plan: Plan, prints_all: bool) -> Result<usize> {
    let parts = match parts {
        [] => Part::value_variants(),
        named => named,
    };
    lab::require(&lab::needs::MOUNTS)?;
    let programs = Programs::find()?;
    let accepted = Accepted::read()?;
    println!("{}, with the seed {}", programs.describe()?, plan.seed);
    let (mut total, mut failed) = (Tally::default(), Vec::new());
    for &part in parts {
        let run = |is_original| {
            let mut side = Side::new(&programs, is_original);
            let ended = part.run(&mut side, plan);
            (side.into_results(), ended)
        };
        let mut sides = in_parallel([true, false], run);
        let ((ours, our_end), (original, original_end)) = (sides.remove(1), sides.remove(0));
        if let Err(error) = original_end {
            println!("{part}: not compared, since it failed on upstream's programs: {error:#}");
            failed.push(part.to_string());
            continue;
        }
        let mut tally = print(part, &original, &ours, &accepted, prints_all);
        if let Err(error) = our_end {
            println!("DIFFERENT {part}: it failed only on ours: {error:#}");
            tally.unlisted += 1;
        }
        println!("{part}: {tally}");
        total.equal += tally.equal;
        total.listed += tally.listed;
        total.unlisted += tally.unlisted;
    }
    println!("in all: {total}");
    ensure!(failed.is_empty(), "not compared: {}", failed.join(", "));
    Ok(total.unlisted)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tally {
    equal: usize,
    listed: usize,
    unlisted: usize,
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} equal, {} different and listed, {} different and not listed",
            self.equal, self.listed, self.unlisted
        )
    }
}

fn print(part: Part, original: &Results, ours: &Results, accepted: &Accepted, all: bool) -> Tally {
    let mut tally = Tally::default();
    for pair in original.pair_with(ours) {
        if pair.original == pair.ours {
            tally.equal += 1;
            if all {
                println!("equal {part}: {}: {}", pair.what, pair.excerpts().0);
            }
            continue;
        }
        let row = accepted.row_of(&pair);
        let (verdict, count) = match row {
            Some(_) => ("listed", &mut tally.listed),
            None => ("DIFFERENT", &mut tally.unlisted),
        };
        *count += 1;
        let (original, ours) = pair.excerpts();
        println!("{verdict} {part}: {}", pair.what);
        println!("    original  {original}\n    ours      {ours}");
        if let Some(row) = row {
            println!("    row       {row}");
        }
    }
    tally
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_with_a_row_are_listed() {
        let accepted = Accepted::parse("row: a\nresult: mode\noriginal: 1\nours: 2\n", "| a | b |");
        let original = Results::of("size\t1\nmode\t1\nowner\t1\ngone\t1\n");
        let ours = Results::of("size\t1\nmode\t2\nowner\t2\n");
        let tally = print(Part::Files, &original, &ours, &accepted.unwrap(), false);
        assert_eq!((tally.equal, tally.listed, tally.unlisted), (1, 1, 2));
    }
}
