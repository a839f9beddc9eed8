//! The keys that came with the identities of tasks.

use super::{Form, Key, key};

pub(super) const IDENTITY: Key = key(
    "identity",
    Form::FlagOrTexts,
    "`true`: its tasks may submit and watch jobs in the name of its owner, as a plain user. A list gives them these of the owner's rights too: `[\"band.production\"]`. Default `false`.",
);
pub(super) const NO_LINKS: Key = key(
    "no_links",
    Form::Flag,
    "With `host`: the task does not start if the path has a symbolic link. Required in jobs that a task submits.",
);
