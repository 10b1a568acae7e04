//! Tables without borders, for terminals and for `awk`.

use comfy_table::{CellAlignment, Table, presets::NOTHING};

use super::one_line;

/// The rows as lines of text, with two spaces between the columns. `right_aligned` has the indexes of the columns
/// that hold numbers.
pub fn table(
    rows: impl IntoIterator<Item = impl IntoIterator<Item = impl AsRef<str>>>,
    right_aligned: &[usize],
) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING);
    for row in rows {
        let cells = row.into_iter().map(|it| one_line(it.as_ref()).into_owned());
        table.add_row(cells);
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
        if right_aligned.contains(&column.index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    let lines = table.lines();
    lines.map(|line| format!("{}\n", line.trim_end())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_widest_cell() {
        let rows = [["size", "name", ""], ["7", "Größe", "new"], ["", "a", ""]];
        assert_eq!(table(rows, &[0]), "size  name\n   7  Größe  new\n      a\n");
    }

    #[test]
    fn cell_cannot_start_a_line() {
        assert_eq!(table([["a\nb", "c"]], &[]), "a\\nb  c\n");
    }
}
