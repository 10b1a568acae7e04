//! What the command lines of all programs have in common.
//!
//! | module | owns |
//! |---|---|
//! | [`colour`] | colours on a terminal |
//! | `hidden` | input of secrets |
//! | `options` | the two spellings of the option for JSON; empty arguments; suggestions after a typo |
//! | `question` | questions that are answered with yes or no |
//! | `waiting` | a message when something takes long |

pub mod colour;
mod hidden;
mod options;
mod question;
mod waiting;

pub use hidden::Hidden;
pub use options::{JSON, nearest, reject_empty, with_both_spellings};
pub use question::{ask, is_yes};
pub use waiting::{PATIENCE, Waiting};
