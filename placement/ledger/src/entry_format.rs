//! The log has two names for a submission: `submit` for a job on its own, and `submit_all`. Voters apply them differently, and
//! only the name tells them apart. `Command` reads both through an alias.

use serde::{Serialize, Serializer};

use crate::{Command, Submission, Submissions};

/// The command that is not written under the name of its variant.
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
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        keeps_stopped: bool,
    },
}

pub(crate) fn serialize<S: Serializer>(command: &Command, to: S) -> Result<S::Ok, S::Error> {
    match command {
        Command::Submit(new) if let Some(job) = new.job_on_its_own() => {
            let Submissions { again, force, keeps_stopped, .. } = *new;
            OtherName::Submit { job, again, force, keeps_stopped }.serialize(to)
        }
        _ => command.serialize(to),
    }
}

/// Stored entries with the name `drain_within` have no field `on`.
pub(crate) fn drain_is_on() -> bool {
    true
}
