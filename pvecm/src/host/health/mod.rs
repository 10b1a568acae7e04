//! The one verdict on health, for `status`, `doctor`, `watch`, `metrics` and the web page.
//!
//! | module | owns |
//! |---|---|
//! | `judge` | the judgement, a pure function |
//! | `guests` | the words for guests that run on the wrong node |
//! | [`disk`] | the space for the database |

pub(crate) mod disk;
mod guests;
mod judge;
#[cfg(test)]
mod tests;

pub(crate) use disk::free_space;
pub(crate) use judge::{AWAKE, Health, Kind, Level, Problem, Seen, UNCHECKED, judge, name_of};
