//! The subcommands of `pmxcfs` for shared services.

mod adopt;
pub(crate) mod consent;
pub(crate) mod deploy;
pub(crate) mod deploys;
pub(crate) mod installation;
pub(crate) mod retention;
pub(crate) mod rollout;
pub(crate) mod share;
pub(crate) mod shares;

use corosync_os::text::one_line;

/// Aligns the columns of some rows.
fn table<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: [usize; COLUMNS] = std::array::from_fn(|column| width(column).unwrap_or(0));
    let line = |row: &[String; COLUMNS]| {
        let cells = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"));
        format!(
            "{}\n",
            one_line(Vec::from_iter(cells).join("  ").trim_end())
        )
    };
    rows.iter().map(line).collect()
}
