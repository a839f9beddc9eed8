//! Tables without borders.

/// A table with a heading, and a row for each item.
pub(super) struct Table<T> {
    items: Vec<T>,
    /// The heading, and then a line for each item.
    lines: Vec<String>,
}

impl<T: Copy> Table<T> {
    pub(super) fn new(items: impl IntoIterator<Item = T>) -> Self {
        let items = Vec::from_iter(items);
        Table { lines: vec![String::new(); items.len() + 1], items }
    }

    /// Adds a column. If its heading begins with `>`, it is aligned to the right.
    pub(super) fn column(mut self, head: &str, cell: impl Fn(T) -> String) -> Self {
        let is_right = head.starts_with('>');
        let mut cells = vec![head.trim_start_matches('>').to_owned()];
        cells.extend(self.items.iter().copied().map(cell));
        let width = cells.iter().map(|text| text.chars().count()).max().unwrap_or_default();
        for (line, text) in self.lines.iter_mut().zip(cells) {
            let padded = if is_right { format!("{text:>width$}  ") } else { format!("{text:<width$}  ") };
            line.push_str(&padded);
        }
        self
    }

    /// The text of the table, or `none` if it has no rows.
    pub(super) fn render(self, none: &str) -> String {
        if self.items.is_empty() {
            return format!("{none}\n");
        }
        self.lines.iter().map(|line| line.trim_end().to_owned() + "\n").collect()
    }
}
