//! The note that commands print while the cell is frozen.

use crate::{
    args::{
        Verb,
        nouns::{Cell, Report},
    },
    output,
    session::Session,
};

/// Whether the verb's own output says that the cell is frozen.
pub(crate) fn is_shown_by(verb: &Verb) -> bool {
    matches!(verb, Verb::Cell(Cell::Freeze(_) | Cell::Thaw) | Verb::Report(Report::Top(_)) | Verb::Logs(_))
}

/// Prints a note if a response said that the cell is frozen. The note goes to stdout after a view of the
/// cell, and otherwise to stderr, since programs may be parsing the output.
pub(crate) fn note(session: &Session) {
    match session.frozen().filter(|_| !session.out.is_json()).map(|frozen| output::freeze_note(&frozen)) {
        Some(note) if session.out.has_shown_cell() => _ = session.out.print_text(&note),
        Some(note) => say!("{}", note.trim_end()),
        None => {}
    }
}
