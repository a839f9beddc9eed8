//! The copies that a principal with a stack limit may have: temporary, fully confined ones of its own stack (PROTOCOL
//! stack-limit).

use model::{
    error::Refusal,
    ids::{JobKey, Principal},
};

use crate::{
    Ledger,
    stack_copy::{CopyState, CopyStep, rehearsal_prefix},
};

/// The number of hex digits that end the name of a rehearsal.
const NAME_DIGITS: usize = 6;

fn names_rehearsal(name: &str, original: &str) -> bool {
    let digits = name.strip_prefix(&rehearsal_prefix(original));
    digits.is_some_and(|digits| digits.len() == NAME_DIGITS && digits.bytes().all(|b| b.is_ascii_hexdigit()))
}

impl Ledger {
    /// Returns the names of the running rehearsals of a stack that reach nothing but themselves.
    pub(super) fn rehearsals_of<'a>(
        &'a self,
        owner: &'a str,
        original: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        self.stacks_of(owner).filter_map(move |(key, stack)| {
            let copy =
                stack.copy.as_ref().filter(|copy| copy.original == original && copy.allow.is_empty())?;
            let is_temporary = matches!(copy.state, CopyState::Temporary { .. });
            (is_temporary && names_rehearsal(&key.name, original)).then_some(key.name.as_str())
        })
    }

    /// Checks a change of a copy against the principal's stack limit, if it has one. The principal's own stack may be a
    /// copy too, but removing that record would end its confinement.
    ///
    /// # Errors
    /// Returns `denied` unless the step makes, renews or removes a rehearsal of the principal's stack.
    pub fn authorize_rehearsal(
        &self,
        principal: &Principal,
        copy: &JobKey,
        step: &CopyStep,
    ) -> Result<(), Refusal> {
        let Some(stack) = self.stack_limit(principal) else { return Ok(()) };
        let is_running = self.rehearsals_of(&copy.owner, stack).any(|name| name == copy.name);
        // A step for a copy that has ended changes nothing.
        let has_ended = self.stack_copy(copy).is_none_or(|it| it.state == CopyState::Removing);
        let is_allowed = match step {
            CopyStep::Begin(new) => {
                let is_free = self.stack_names(&copy.owner).all(|name| name != copy.name);
                new.original == stack && new.allow.is_empty() && (is_free || is_running)
            }
            CopyStep::Renew { keep: false } | CopyStep::End => is_running || has_ended,
            _ => false,
        };
        if is_allowed && copy.owner == principal.owner() && names_rehearsal(&copy.name, stack) {
            return Ok(());
        }
        let hint = "it may only use `covey up --rehearse` for its stack, without --keep and --allow";
        Err(self.outside_limit(principal, format!("the copy {copy} in this way")).with_hint(hint))
    }
}
