//! SQLite's files, read without SQLite.
//!
//! | module | task |
//! |---|---|
//! | `pages` | the pages of a database and of its write-ahead log |
//! | `btree` | the rows in a page |
//! | `salvage` | all rows that are left in a damaged database |

pub(super) mod btree;
pub(crate) mod pages;
pub(super) mod salvage;
