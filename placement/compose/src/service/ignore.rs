//! `--ignore`, which leaves out what covey would otherwise refuse.

use std::collections::BTreeSet;

use super::Project;
use crate::message::{Message, Result};

/// Each hint names the keys of all refusals, so their number is limited.
const MAX_REFUSED: usize = 200;

/// Something that covey cannot provide, but without which a service may still work.
#[derive(Clone, Copy)]
pub(super) struct Ignorable<'a> {
    /// The value of `--ignore`.
    pub(super) key: &'a str,
    /// What may break without it.
    pub(super) risk: &'a str,
}

/// The error about a key that `--ignore` could leave out.
pub(crate) struct Refused {
    key: String,
    risk: String,
    error: Message,
}

impl Project<'_> {
    /// Adds a note if the user has chosen to leave the key out, and otherwise records `refusal`. The conversion goes on
    /// without the key in both cases, to find out whether `--ignore` would help. Fails only if there are too many refusals.
    pub(super) fn refuse_unless_ignored(&mut self, ignorable: Ignorable<'_>, refusal: Message) -> Result {
        let Ignorable { key, risk } = ignorable;
        if self.ignored.contains(key) {
            self.left_out.insert(key.to_owned());
            self.note(&refusal.place, format!("`{key}` is left out because of --ignore, so {risk}"));
            return Ok(());
        }
        if self.refused.len() >= MAX_REFUSED {
            return Err(refusal);
        }
        self.refused.push(Refused { key: key.to_owned(), risk: risk.to_owned(), error: refusal });
        Ok(())
    }
}

/// Returns all errors. The refusals name `--ignore` only if no other error would remain.
pub(crate) fn with_refusals(mut errors: Vec<Message>, refused: Vec<Refused>) -> Vec<Message> {
    if !errors.is_empty() {
        errors.extend(refused.into_iter().map(|refused| refused.error));
        return errors;
    }
    let keys: BTreeSet<&str> = refused.iter().map(|refused| refused.key.as_str()).collect();
    let keys = Vec::from_iter(keys).join(",");
    let with_option = |Refused { risk, error, .. }| {
        let advice = match &error.hint {
            Some(advice) if advice.ends_with('?') => format!("{advice} If not, "),
            Some(advice) => format!("{advice}; or "),
            None => String::new(),
        };
        error.hint(format!("{advice}leave it out with `covey up --ignore {keys}`, but then {risk}"))
    };
    refused.into_iter().map(with_option).collect()
}
