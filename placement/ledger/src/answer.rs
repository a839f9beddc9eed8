//! The ledger's response to an entry.

use model::ids::{Activation, Principal, RequestId, Uid, Version};
use serde::{Deserialize, Serialize};

use crate::{Rejection, Role};

/// The result of an entry.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The entry was applied. `job` is the uid and current version of the affected job, if any. `changed` is
    /// false if the entry had no effect.
    Done {
        job: Option<(Uid, Version)>,
        /// The node or principal that got access.
        access: Option<Access>,
        changed: bool,
    },
    Refused(Rejection),
}

/// The result of using a token. A certificate may be issued for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Access {
    /// A node joined. `admitted` is the index of the entry that admitted it. `promise` is the activation in force at
    /// that time, with which the node's promise begins (PROTOCOL agent-promise).
    Node { admitted: u64, promise: Activation },
    /// A user or an admin logged in.
    Principal { principal: Principal, role: Role },
}

/// A completed request, remembered so that a retry has no further effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnsweredRequest {
    #[serde(deserialize_with = "RequestId::deserialize_bounded")]
    pub id: RequestId,
    /// The index of the request's entry.
    pub index: u64,
    pub answer: Answer,
}

impl Answer {
    /// The response to an entry that is not about a single job.
    pub(crate) const fn done(changed: bool) -> Answer {
        Answer::Done { job: None, access: None, changed }
    }
}

pub(crate) const CHANGED: Answer = Answer::done(true);

pub(crate) const UNCHANGED: Answer = Answer::done(false);

/// Replaces a part of the ledger and reports whether it changed. An equal value is left in place, because
/// clones may share it.
pub(crate) fn store<T: PartialEq>(place: &mut T, new: T) -> Answer {
    if *place == new {
        return UNCHANGED;
    }
    *place = new;
    CHANGED
}
