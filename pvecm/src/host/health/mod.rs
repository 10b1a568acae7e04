//! The one verdict on health, for `status`, `doctor`, `watch`, `metrics` and the web page.
//!
//! | module | owns |
//! |---|---|
//! | `judge` | the judgement, a pure function |
//! | [`monitor`] | repeated looks at the node |
//! | [`metrics`] | the text for Prometheus |

mod judge;
pub(crate) mod metrics;
pub(crate) mod monitor;
#[cfg(test)]
mod tests;

pub(crate) use judge::{Health, Kind, Problem, Seen, judge};
