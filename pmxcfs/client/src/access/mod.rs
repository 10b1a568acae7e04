//! Who may read and execute the files of a tree.
//!
//! | module | task |
//! |---|---|
//! | [`modes`] | the mode of a path that no rule applies to |
//! | `rules` | gives a path its group and mode |
//! | `groups` | looks up groups |
//! | `problems` | finds rules that do not work |
//! | [`readers`] | whether a deployed path gets other readers |

mod groups;
pub mod modes;
mod problems;
pub mod readers;
mod rules;

pub use self::{
    groups::{find_group, fixed_group},
    problems::is_file_of_proxmox,
    rules::Rules,
};
