//! What the suites and commands of this package import: the [`lab`], and the programs built on it.

#[cfg(test)]
mod layers;

pub use ::bench::{bench, guarantees, print, replay, soak};
pub use ::lab::{self, expect, files, or_skip, ring, rng, sample, threads, wait, writers};
