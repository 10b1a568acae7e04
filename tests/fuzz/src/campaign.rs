//! A limited fuzz campaign against one target.
//!
//! Inputs whose outcome has a new shape are mutated further. A failing input is minimised and
//! saved, and the campaign continues; each location in the code is reported once.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::panic;
use std::path::PathBuf;
use std::sync::Once;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::Target;
use super::mutate::mutate;
use lab::wait::{now, thread_cpu};
use rng::Rng;

/// Maximum number of inputs kept for mutation.
const POOL_MAX: usize = 4000;
/// Longer seeds slow the campaign down and find nothing more.
const SEED_LEN_MAX: usize = 16 << 10;
/// Time limit for minimising a failing input.
const MINIMISE: Duration = Duration::from_secs(10);
/// An input that uses more CPU time than this also counts as failing.
const SLOW: Duration = Duration::from_secs(2);

/// Limit of a campaign.
#[derive(Clone, Copy, Debug)]
pub enum Limit {
    /// Number of inputs.
    Inputs(u64),
    /// Duration.
    Time(Duration),
}

/// A failing input.
#[derive(Clone, Debug)]
pub struct Find {
    /// The minimised input.
    pub input: Vec<u8>,
    /// Location and message of the panic.
    pub text: String,
}

/// Result of a campaign.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// Number of inputs run.
    pub inputs: u64,
    /// Number of distinct shapes of outcomes.
    pub shapes: usize,
    /// Failing inputs.
    pub finds: Vec<Find>,
}

/// Runs an input and returns the shape of its outcome.
///
/// # Errors
/// The text of the panic, if the input fails.
pub fn attempt(target: &Target, input: &[u8]) -> Result<u64, String> {
    catch_texts();
    let start = thread_cpu();
    PANIC.set(Some(String::new()));
    let result = panic::catch_unwind(|| (target.run)(input));
    let text = PANIC.take().unwrap_or_default();
    let took = thread_cpu().saturating_sub(start);
    match result {
        Ok(_) if took > SLOW => Err(format!("takes more than {SLOW:?}")),
        Ok(shape) => Ok(shape),
        Err(_) => Err(text),
    }
}

thread_local! {
    /// Set while a target runs on this thread: receives the text of its panic.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Captures panics of targets, which are results; other panics are printed as usual.
fn catch_texts() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let others = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let is_target = PANIC.with_borrow_mut(|slot| {
                slot.as_mut().map(|text| *text = info.to_string()).is_some()
            });
            if !is_target {
                others(info);
            }
        }));
    });
}

/// Runs a campaign.
///
/// # Errors
/// If the saved inputs cannot be read.
pub fn run(target: &Target, seed: u64, limit: Limit) -> Result<Summary> {
    let mut rng = Rng::new(seed);
    let mut campaign = Campaign {
        target,
        start: now(),
        shapes: BTreeSet::new(),
        places: BTreeSet::new(),
        pool: vec![Vec::new()],
        summary: Summary::default(),
    };
    let saved = target.corpus()?.into_iter().map(|(_, input)| input);
    for input in saved.chain((target.seeds)()) {
        if input.len() <= SEED_LEN_MAX {
            campaign.run(input);
        }
    }
    while !campaign.is_over(limit) {
        let parent = rng.index(campaign.pool.len());
        let other = rng.index(campaign.pool.len());
        let (parent, other) = (&campaign.pool[parent], &campaign.pool[other]);
        let input = mutate(&mut rng, target.form, parent, other);
        campaign.run(input);
    }
    campaign.summary.shapes = campaign.shapes.len();
    Ok(campaign.summary)
}

struct Campaign<'a> {
    target: &'a Target,
    start: Instant,
    shapes: BTreeSet<u64>,
    places: BTreeSet<String>,
    pool: Vec<Vec<u8>>,
    summary: Summary,
}

impl Campaign<'_> {
    fn is_over(&self, limit: Limit) -> bool {
        match limit {
            Limit::Inputs(count) => self.summary.inputs >= count,
            Limit::Time(time) => self.start.elapsed() >= time,
        }
    }

    fn run(&mut self, input: Vec<u8>) {
        self.summary.inputs += 1;
        match attempt(self.target, &input) {
            Ok(shape) => {
                if self.shapes.insert(shape) && self.pool.len() < POOL_MAX {
                    self.pool.push(input);
                }
            }
            Err(text) => {
                if self.places.insert(place(&text)) {
                    let input = minimise(self.target, input, &place(&text));
                    self.summary.finds.push(Find { input, text });
                }
            }
        }
    }
}

/// First line of a panic: its location. The message may differ between inputs.
fn place(text: &str) -> String {
    text.lines().next().unwrap_or_default().to_owned()
}

/// Removes everything from an input that is not needed to fail at the same location.
fn minimise(target: &Target, mut input: Vec<u8>, wanted: &str) -> Vec<u8> {
    let start = now();
    let mut piece = input.len() / 2;
    while piece > 0 {
        let mut at = 0;
        while at < input.len() {
            if start.elapsed() > MINIMISE {
                return input;
            }
            let mut shorter = input.clone();
            shorter.drain(at..(at + piece).min(input.len()));
            let breaks = attempt(target, &shorter).is_err_and(|text| place(&text) == wanted);
            if breaks {
                input = shorter;
            } else {
                at += piece;
            }
        }
        piece /= 2;
    }
    input
}

/// Saves an input in the corpus of its target.
///
/// # Errors
/// If it cannot be written.
pub fn save(target: &Target, input: &[u8]) -> Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    input.hash(&mut hasher);
    let folder = target.folder();
    fs::create_dir_all(&folder)?;
    let path = folder.join(format!("{:016x}", hasher.finish()));
    fs::write(&path, input).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutate::Form;

    fn fragile(input: &[u8]) -> u64 {
        assert!(
            !(input.contains(&b'x') && input.contains(&b'y')),
            "both letters in {input:?}"
        );
        input.len() as u64
    }

    #[test]
    fn findings_are_reported_once_and_minimized() {
        let target = Target {
            name: "fragile",
            form: Form::Message,
            run: fragile,
            seeds: || vec![b"abcdefghijklmnopqrstuvwx".to_vec(), b"yza".to_vec()],
        };
        let summary = run(&target, 1, Limit::Inputs(2000)).unwrap();
        assert_eq!(summary.finds.len(), 1, "{:?}", summary.finds);
        assert_eq!(summary.finds[0].input.len(), 2);
        assert!(summary.finds[0].text.contains("both letters"));
    }
}
