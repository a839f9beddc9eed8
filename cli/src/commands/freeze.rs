//! `covey freeze` and `covey thaw`, and the note of other commands while the cell is frozen.

use wire::{Call, ChangeCall, documents::freeze::FreezeChanged};

use crate::{
    args::Verb,
    failure::Failure,
    output::{self, Output},
    session::Session,
};

/// `call` is `Freeze` or `Thaw`.
pub(super) async fn change(call: ChangeCall, session: &Session, out: &mut Output) -> Result<(), Failure> {
    out.print(&session.ask(Call::Change(call)).await?, |done: &FreezeChanged| output::freeze_changed(done))
}

/// Whether the verb's own output says that the cell is frozen.
pub(super) fn is_shown_by(verb: &Verb) -> bool {
    matches!(verb, Verb::Freeze(_) | Verb::Thaw | Verb::Top(_) | Verb::Logs(_))
}

/// If an answer has said that the cell is frozen: prints that below a view of the cell, or else on stderr, since programs may read
/// the output.
pub(super) fn note(session: &Session, out: &mut Output) {
    match session.frozen().filter(|_| !out.is_json()).map(|frozen| output::freeze_note(&frozen)) {
        Some(note) if out.has_shown_cell() => _ = out.print_text(&note),
        Some(note) => say!("{}", note.trim_end()),
        None => {}
    }
}
