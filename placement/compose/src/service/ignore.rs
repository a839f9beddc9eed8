//! `--ignore`, which leaves out what covey would otherwise refuse.

use super::Project;
use crate::message::{Message, Result};

/// Something that covey cannot provide, but without which a service may still work.
#[derive(Clone, Copy)]
pub(super) struct Ignorable<'a> {
    /// The value of `--ignore`.
    pub(super) key: &'a str,
    /// What may break without it.
    pub(super) risk: &'a str,
}

impl Project<'_> {
    /// Adds a note if the user has chosen to leave the key out. Otherwise fails with `refusal`, and names the option.
    pub(super) fn refuse_unless_ignored(&mut self, ignorable: Ignorable<'_>, refusal: Message) -> Result {
        let Ignorable { key, risk } = ignorable;
        if self.ignored.contains(key) {
            self.left_out.insert(key.to_owned());
            self.note(&refusal.place, format!("`{key}` is left out because of --ignore, so {risk}"));
            return Ok(());
        }
        let advice =
            refusal
                .hint
                .as_ref()
                .map(|advice| {
                    if advice.ends_with('?') {
                        format!("{advice} If not, ")
                    } else {
                        format!("{advice}; or ")
                    }
                })
                .unwrap_or_default();
        Err(refusal.hint(format!("{advice}leave it out with `covey up --ignore {key}`, but then {risk}")))
    }
}
