//! Calls about copies of stacks.

use super::{
    declaration::calls,
    route::{Change, Direct},
};
use crate::{
    JobName,
    access::{Audited, Need, Verb},
    bounds::LABELS,
    documents::copies::{CopyRemoved, CopyRenewed, StackCopied},
};

calls! {
    /// Calls about copies of stacks.
    pub enum CopiesCall;

    /// Creates a stack as a confined copy of another one, with its variables, secrets and data. A failure leaves nothing behind.
    pub struct CopyStack {
        /// The new stack. It must have the same owner as the original.
        stack: JobName,
        /// The original.
        from: JobName,
        /// Copies straight from the volumes, even if they have backups.
        #[serde(default)]
        live: bool,
        /// What the copy may reach besides its own services.
        #[serde(default)]
        allow: Vec<String> [LABELS],
        /// The cell removes the copy unless `RenewCopy` arrives at least once a minute after this call has ended.
        #[serde(default)]
        is_temporary: bool,
        /// Also submits the original's current release under the new name. The call does not wait for that release.
        /// Data outside volumes is then an error.
        #[serde(default)]
        at_current_release: bool,
    } -> StackCopied {
        route: Direct,
        verb: Verb::new("up --data-from", Need::Change, Audited::AtStart),
        action: |call, action| {
            let action = action.on_owned(&call.stack).with("from").with(&call.from);
            action.flag("--live", call.live).each("--allow ", &call.allow).flag("(temporary)", call.is_temporary)
        },
    }

    /// Records a temporary copy with the original's variables and secrets, as the first step of [`CopyStack`].
    pub struct BeginCopy {
        stack: JobName,
        from: JobName,
        #[serde(default)]
        allow: Vec<String> [LABELS],
        /// The original's steps that had succeeded by this time, in milliseconds since 1970, do not run again.
        steps_until_ms: Option<u64>,
    } -> CopyRenewed {
        route: Change,
        verb: RenewCopy::VERB,
        action: |call, action| action.on_owned(&call.stack).with("from").with(&call.from),
        uses_sealed_values: true,
    }

    /// Postpones the removal of a temporary copy.
    pub struct RenewCopy {
        stack: JobName,
        /// Makes the copy permanent.
        #[serde(default)]
        keep: bool,
    } -> CopyRenewed {
        route: Change,
        verb: Verb::new("up --rehearse", Need::Change, Audited::AtEnd),
        action: |call, action| action.on_owned(&call.stack).flag("--keep", call.keep),
    }

    /// Deletes a copy with its jobs, secrets, variables and volumes. Rejected for a stack that is not a copy.
    pub struct RemoveCopy {
        stack: JobName,
    } -> CopyRemoved {
        route: Change,
        verb: Verb::new("up --rehearse (remove)", Need::Change, Audited::AtEnd),
        action: |call, action| action.on_owned(&call.stack),
    }
}
