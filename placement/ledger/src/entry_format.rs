//! The log has two names for a submission, `submit` and `submit_all`, and two for a drain, `drain` and `drain_within`.
//! A voter of covey 2.0.0 applies each name differently, so this module writes all four. `Command` reads them through aliases.

use model::ids::NodeId;
use serde::{Serialize, Serializer};

use crate::{Command, Submission};

/// The commands that are not written under the name of their variant.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum OtherName<'a> {
    Submit {
        #[serde(flatten)]
        job: &'a Submission,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        again: bool,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    DrainWithin {
        node: NodeId,
        within_ms: u64,
    },
}

pub(crate) fn serialize<S: Serializer>(command: &Command, to: S) -> Result<S::Ok, S::Error> {
    match *command {
        Command::Submit(ref new) if let Some(job) = new.job_on_its_own() => {
            OtherName::Submit { job, again: new.again, force: new.force }.serialize(to)
        }
        Command::Drain { node, within_ms: Some(within_ms), .. } => {
            OtherName::DrainWithin { node, within_ms }.serialize(to)
        }
        _ => command.serialize(to),
    }
}

/// `drain_within` has no field `on`.
pub(crate) fn drain_is_on() -> bool {
    true
}
