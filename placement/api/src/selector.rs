//! `-l team=shop,tier!=db`: selects jobs by their labels.

use std::{fmt, str::FromStr};

use model::job::{Constraint, constraint::BadConstraint, eligibility::satisfies};

use crate::documents::job::JobSummary;

/// Conditions as in `require`, all of which must hold.
#[derive(Debug, Clone)]
pub struct Selector(Vec<Constraint>);

impl Selector {
    /// Whether `job`, an item of `covey ps`, satisfies all conditions.
    pub fn matches(&self, job: &JobSummary) -> bool {
        self.0.iter().all(|condition| {
            let value = match condition.label.as_str() {
                "owner" => Some(job.owner.clone()),
                "kind" => Some(job.kind.to_string()),
                "band" => Some(job.band.to_string()),
                "state" => Some(job.state.to_string()),
                label => job.labels.get(label).cloned(),
            };
            satisfies(condition, value.as_deref())
        })
    }

    /// Whether a condition is about the owner.
    pub fn names_owner(&self) -> bool {
        self.0.iter().any(|condition| condition.label == "owner")
    }
}

impl FromStr for Selector {
    type Err = BadConstraint;
    fn from_str(text: &str) -> Result<Self, BadConstraint> {
        let mut in_list = false;
        let parts = text.split(|c| {
            in_list = c == '(' || in_list && c != ')';
            c == ',' && !in_list
        });
        parts.map(str::parse).collect::<Result<_, _>>().map(Selector)
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
    }
}
