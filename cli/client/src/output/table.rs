//! Tables without borders.

use anstyle::{AnsiColor, Style};
use api::documents::{OpenEnum, job::JobState, node::NodeState, task::Condition};
use comfy_table::{CellAlignment, ContentArrangement, TableStyle};

use super::grid::Column;
use crate::prose;

/// The colour of a row on a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowStyle {
    Plain,
    /// A change is in progress.
    InProgress,
    /// Something is wrong.
    Error,
    /// Finished, or only a summary.
    Done,
}

impl RowStyle {
    pub(super) fn of_job(state: &OpenEnum<JobState>) -> Self {
        match state.known() {
            Some(JobState::Starting | JobState::Updating | JobState::Waiting | JobState::Paused) => {
                RowStyle::InProgress
            }
            Some(
                JobState::Failed
                | JobState::Failing
                | JobState::Unhealthy
                | JobState::Blocked
                | JobState::Halted,
            ) => RowStyle::Error,
            Some(JobState::Succeeded | JobState::Finished | JobState::Stopped) => RowStyle::Done,
            Some(JobState::Running | JobState::Sleeping) | None => RowStyle::Plain,
        }
    }

    pub(super) fn of_task(condition: &OpenEnum<Condition>) -> Self {
        use Condition::*;
        match condition.known() {
            Some(Pending | Starting | Stopping | Unknown) => RowStyle::InProgress,
            Some(Failing | Failed | Unhealthy | Lost) => RowStyle::Error,
            Some(Succeeded | Stopped) => RowStyle::Done,
            Some(Running | Sleeping) | None => RowStyle::Plain,
        }
    }

    pub(super) fn of_node(state: &OpenEnum<NodeState>) -> Self {
        match state.known() {
            Some(NodeState::Suspect) => RowStyle::InProgress,
            Some(NodeState::Gone) => RowStyle::Error,
            Some(NodeState::Alive) | None => RowStyle::Plain,
        }
    }

    /// Colours a word. `Output` removes the colour where it is not wanted.
    pub(super) fn paint(self, word: &str) -> String {
        let style = self.style();
        format!("{style}{word}{style:#}")
    }

    fn style(self) -> Style {
        match self {
            RowStyle::Plain => Style::new(),
            RowStyle::InProgress => AnsiColor::Yellow.on_default(),
            RowStyle::Error => AnsiColor::Red.on_default(),
            RowStyle::Done => Style::new().dimmed(),
        }
    }
}

/// The target width, in characters, for the tables of the most common commands.
pub(super) const WIDTH: usize = 100;
/// The last column is not cut below this width, however wide the others are.
const MIN_LAST: usize = 24;
const GAP: u16 = 2;

/// A table with a heading, and a row for each item.
pub(super) struct Table<T> {
    items: Vec<T>,
    styles: Vec<RowStyle>,
    columns: Vec<Column>,
    /// Whether the last column is truncated so that the table fits `WIDTH`.
    narrow: bool,
}

impl<T: Copy> Table<T> {
    pub(super) fn new(items: impl IntoIterator<Item = T>) -> Self {
        Table::fitting(items, true)
    }

    /// Creates a table. Unless `wide` is set, text in the last column may be truncated with `…`.
    pub(super) fn fitting(items: impl IntoIterator<Item = T>, wide: bool) -> Self {
        let items = Vec::from_iter(items);
        Table { styles: vec![RowStyle::Plain; items.len()], items, columns: Vec::new(), narrow: !wide }
    }

    pub(super) fn style(self, style: impl Fn(T) -> RowStyle) -> Self {
        Table { styles: self.items.iter().copied().map(style).collect(), ..self }
    }

    /// Adds a column. If its heading begins with `>`, it is aligned to the right.
    pub(super) fn column(self, head: &str, cell: impl Fn(T) -> String) -> Self {
        self.column_if(true, head, cell)
    }

    pub(super) fn column_if(mut self, is_shown: bool, head: &str, cell: impl Fn(T) -> String) -> Self {
        self.columns.extend(is_shown.then(|| Column::new(0, head, self.items.iter().copied().map(cell))));
        self
    }

    /// Returns the width of the table in characters.
    pub(super) fn width(&self) -> usize {
        let padded: usize = self.columns.iter().map(|column| column.width() + usize::from(GAP)).sum();
        padded.saturating_sub(usize::from(GAP))
    }

    /// The text of the table, or `none` if it has no rows.
    pub(super) fn render(self, none: &str) -> String {
        if self.items.is_empty() {
            format!("{none}\n")
        } else {
            lay_out(self.columns, &self.styles, self.narrow)
        }
    }
}

fn lay_out(mut columns: Vec<Column>, styles: &[RowStyle], narrow: bool) -> String {
    if narrow && let Some((last, others)) = columns.split_last_mut() {
        let taken = others.iter().map(|column| column.width() + usize::from(GAP)).sum();
        let most = WIDTH.saturating_sub(taken).max(MIN_LAST);
        last.cells.iter_mut().for_each(|cell| *cell = truncate_at_clause(cell, most));
    }
    let mut inner = comfy_table::Table::new();
    inner.load_style(TableStyle::new()).set_content_arrangement(ContentArrangement::Disabled);
    inner.set_header(columns.iter().map(|column| &column.head));
    for (column, given) in inner.column_iter_mut().zip(&columns) {
        column.set_padding((0, GAP));
        if given.right {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    inner.add_rows((0..styles.len()).map(|row| columns.iter().map(move |column| &column.cells[row])));
    let styles = std::iter::once(Style::new().bold()).chain(styles.iter().map(|look| look.style()));
    inner.lines().zip(styles).map(|(line, style)| format!("{style}{}{style:#}\n", line.trim_end())).collect()
}

/// Cuts a text to `most` characters, if possible at the end of a clause or word. `…` marks that there is more.
fn truncate_at_clause(text: &str, most: usize) -> String {
    if text.chars().count() <= most {
        return text.to_owned();
    }
    let fits: String = text.chars().take(most.saturating_sub(1)).collect();
    let at = fits.find("; ").or_else(|| fits.rfind(' ').filter(|space| *space > fits.len() / 2));
    format!("{}…", fits[..at.unwrap_or(fits.len())].trim_end_matches([',', ':', ' ']))
}

/// Breaks a sentence into lines that fit `WIDTH` and the terminal, and makes its times relative. All lines but
/// the first are indented.
pub(super) fn paragraph(sentence: &str) -> String {
    let width = prose::terminal_width(&std::io::stdout()).map_or(WIDTH, |columns| columns.min(WIDTH));
    prose::wrap_line(&prose::relative_times(sentence.trim_start()), width) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_is_cut_with_a_sign() {
        assert_eq!(truncate_at_clause("short", 5), "short");
        assert_eq!(
            truncate_at_clause("memory: needs 64 GiB; disk: needs 1 TiB", 30),
            "memory: needs 64 GiB…"
        );
        assert_eq!(truncate_at_clause("memory: needs 64 GiB, 3 free on n1", 24), "memory: needs 64 GiB…");
        assert_eq!(truncate_at_clause("ääääääääää", 4), "äää…");
        assert_eq!(truncate_at_clause("ab", 0), "…");
    }
}
