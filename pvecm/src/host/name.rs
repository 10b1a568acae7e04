//! The name of this program in what it prints.
//!
//! Texts say `pvecm`. On Proxmox VE that is another program, which lacks most commands; this one is
//! installed next to it, and its advice must lead back to itself.

use std::borrow::Cow;
use std::path::Path;
use std::sync::OnceLock;

/// The name in the texts, with the blank before a command.
const USUAL: &str = "pvecm ";
/// The name on nodes of Proxmox VE.
pub const BESIDE: &str = "pvecm-rs";

static OWN: OnceLock<String> = OnceLock::new();

/// Takes the name from the first word of the command line.
pub fn take_from(started_as: &Path) {
    // Tasks are started through a link in /proc.
    let target = std::fs::read_link(started_as).ok();
    let path = target
        .as_deref()
        .filter(|_| started_as.starts_with("/proc"));
    let name = path.unwrap_or(started_as).file_name().unwrap_or_default();
    let name = name.to_string_lossy();
    let name = name.trim_end_matches(" (deleted)");
    if !name.is_empty() && name.chars().all(is_of_word) {
        OWN.get_or_init(|| format!("{name} "));
    }
}

/// A text whose commands have the name of this program.
#[must_use]
pub(crate) fn in_commands(text: &str) -> Cow<'_, str> {
    match OWN.get() {
        Some(own) if own != USUAL => renamed(text, own).into(),
        _ => text.into(),
    }
}

fn renamed(text: &str, own: &str) -> String {
    let mut parts = text.split(USUAL);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // Not the end of a path or a name, and not the version, which other nodes read.
        let is_command = !out.ends_with(|last| is_of_word(last) || last == '/')
            && part.starts_with(|next: char| next.is_ascii_lowercase() || "<[-".contains(next));
        out += if is_command { own } else { USUAL };
        out += part;
    }
    out
}

fn is_of_word(ch: char) -> bool {
    ch.is_ascii_alphanumeric() || "._-".contains(ch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_are_renamed() {
        let text = "pvecm leave, then 'pvecm add n1'\nUSAGE: pvecm <COMMAND>";
        assert_eq!(renamed(text, "x "), text.replace("pvecm", "x"));
        for text in [
            "pvecm 0.1.0",
            "pvecm-serve runs",
            "/usr/bin/pvecm is",
            "my-pvecm is",
        ] {
            assert_eq!(renamed(text, "x "), text);
        }
    }
}
