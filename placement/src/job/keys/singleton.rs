//! The keys for a node that is cut off. `document::singleton` reads them.

use super::{Form, Key, key};

pub(super) const SINGLETON: Key = key(
    "singleton",
    Form::Choice(&["strict"]),
    "Of services: an index starts only when its earlier copy has certainly ended, and gets `COVEY_FENCING_TOKEN`.",
);
pub(super) const LEASE: Key = key(
    "lease",
    Form::Time,
    "Of strict singletons: a task is killed within this time when no placer answers its node. Default `10s`.",
);
pub(super) const STOP_AFTER: Key = key(
    "stop_after",
    Form::Time,
    "A node stops its tasks of the job when no placer has answered for so long. Default: they keep running.",
);
