//! Tables that fit a given width by dropping whole columns, least important first.

/// A column of a table.
pub(super) struct Column {
    pub(super) head: String,
    /// Columns with larger numbers are left out first.
    drop_order: u8,
    pub(super) right: bool,
    pub(super) cells: Vec<String>,
}

impl Column {
    /// A heading that begins with `>` aligns the column to the right.
    pub(super) fn new(spare: u8, head: &str, cells: impl Iterator<Item = String>) -> Column {
        let right = head.starts_with('>');
        let head = head.trim_start_matches('>').to_owned();
        Column { head, drop_order: spare, right, cells: cells.collect() }
    }

    pub(super) fn width(&self) -> usize {
        self.cells.iter().chain([&self.head]).map(|cell| cell.chars().count()).max().unwrap_or(0)
    }

    fn cell(&self, row: Option<usize>, width: usize) -> String {
        let text = row.map_or(&self.head, |row| &self.cells[row]);
        if self.right { format!("{text:>width$}") } else { format!("{text:<width$}") }
    }
}

/// The space between two columns.
const GAP: &str = "  ";

/// Returns the heading, and the first `rows` rows.
pub(super) fn grid(mut columns: Vec<Column>, width: usize, rows: usize) -> (String, Vec<String>) {
    let needs = |columns: &[Column]| {
        columns.iter().map(Column::width).sum::<usize>() + GAP.len() * columns.len().saturating_sub(1)
    };
    while columns.len() > 1 && needs(&columns) > width {
        let least = columns.iter().enumerate().max_by_key(|(n, column)| (column.drop_order, *n));
        let Some((least, _)) = least else { break };
        columns.remove(least);
    }
    let columns: Vec<_> = columns.iter().map(|column| (column, column.width())).collect();
    let line = |row: Option<usize>| {
        let cells: Vec<String> = columns.iter().map(|(column, width)| column.cell(row, *width)).collect();
        cut(cells.join(GAP).trim_end(), width)
    };
    let count = columns.first().map_or(0, |(column, _)| column.cells.len()).min(rows);
    (line(None), (0..count).map(|row| line(Some(row))).collect())
}

/// Cuts `text` to `width` characters.
pub(super) fn cut(text: &str, width: usize) -> String {
    text.chars().take(width).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(width: usize, rows: usize) -> Vec<String> {
        let cells = |texts: [&'static str; 2]| texts.into_iter().map(str::to_owned);
        let columns = vec![
            Column::new(0, "NAME", cells(["n1", "a-longer-one"])),
            Column::new(2, ">A", cells(["1", "100"])),
            Column::new(1, ">BB", cells(["2", "3"])),
        ];
        let (head, lines) = grid(columns, width, rows);
        [vec![head], lines].concat()
    }

    #[test]
    fn columns_are_left_out_if_the_width_is_too_small() {
        assert_eq!(shown(80, 9), ["NAME            A  BB", "n1              1   2", "a-longer-one  100   3"]);
        assert_eq!(shown(20, 9), ["NAME          BB", "n1             2", "a-longer-one   3"]);
        assert_eq!(shown(15, 1), ["NAME", "n1"]);
        assert_eq!(shown(5, 9), ["NAME", "n1", "a-lon"]);
    }
}
