//! The cell (`covey cell show`).

pub(crate) mod freeze;
pub(crate) mod recovery;
pub(crate) mod rotation;
pub(crate) mod tolerance;
pub(crate) mod upgrades;

use api::documents::cell::Cell;

use self::tolerance::{figures, lacks_placer};
use super::{joined, optional, printable};

pub(crate) fn cell(cell: &Cell) -> String {
    let mut text = format!("cell {}", optional(cell.name.as_ref()));
    if cell.changed == Some(false) {
        text.push_str(", unchanged");
    }
    text.push('\n');
    let mut line = |name: &str, value: String| text.push_str(&format!("  {name:<15} {value}\n"));
    line("id", optional(cell.id.as_ref().map(|id| &id.0)));
    if let Some(generation) = cell.generation.filter(|number| *number > 1) {
        line("generation", generation.to_string());
    }
    line("nodes", cell.nodes.to_string());
    // The ledger still names the last placer after that node has lost its quorum.
    let has_placer = !cell.tolerance.as_ref().is_some_and(lacks_placer);
    line("placer", optional(cell.placer.as_ref().filter(|_| has_placer)));
    line("voters", joined(&cell.voters, ", "));
    if let Some(tolerance) = &cell.tolerance {
        line("can lose", figures(tolerance));
        for gap in &tolerance.missing {
            line("not ready", printable(&gap.text).into_owned());
        }
    }
    if !cell.ranges.is_empty() {
        line("range", joined(&cell.ranges, ", "));
    }
    for range in &cell.retired_ranges {
        line("earlier range", format!("{range}: running tasks keep their addresses until they restart"));
    }
    if let Some(url) = &cell.page {
        line("page", printable(url).into_owned());
    }
    for (name, value) in cell.settings.as_text() {
        line(&printable(&name), printable(&value).into_owned());
    }
    text
}
