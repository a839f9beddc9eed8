//! What is wrong in a cell. Every check produces a [`Problem`], whether it runs on a node or on the placer, and
//! whether `covey why` or `covey cell doctor` shows it.

pub(crate) mod report;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use crate::{fix::Fix, problem_kind::ProblemKind};
use crate::{
    fix::{Action, CellVerb},
    ids::{JobKey, NodeId},
    job::Band,
    util::open_enum::OpenEnum,
};

/// One cause, with all tasks and nodes that it affects.
// It is serialized as an item of `covey why --json`. The skipped fields appear in the two other formats, which are
// a node's report (see `report`) and `api::documents::doctor::Finding`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Problem {
    #[schemars(with = "OpenEnum<Severity>")]
    pub severity: Severity,
    /// `covey why` gives the kind `finding` to each problem whose own kind an alert rule cannot name.
    #[schemars(with = "OpenEnum<ProblemKind>")]
    pub kind: ProblemKind,
    /// A short, human-readable name such as `web`, `h3`, `rack r07` or `voters`.
    pub subject: String,
    /// The name of the job, if the subject is one.
    pub job: Option<String>,
    /// The owner of the affected job, or the tenant who has reached a limit.
    pub owner: Option<String>,
    /// The index of the job's first affected task.
    pub index: Option<u32>,
    /// The band of the affected job.
    pub band: Option<OpenEnum<Band>>,
    /// The names of the affected nodes. `covey why` lists at most 8.
    pub nodes: Vec<String>,
    /// The number of affected nodes.
    pub node_count: u32,
    /// The number of affected tasks.
    pub tasks: u32,
    /// What is wrong, and why. Begins in lower case and has no full stop.
    pub cause: String,
    /// The earliest time at which the problem is known to have existed, RFC 3339.
    pub since: Option<String>,
    /// The last line of output of the task's last failed run. Only for users who may read the job's logs.
    pub last_line: Option<String>,
    /// Commands that help, most useful first. Never empty in `covey why`.
    pub fixes: Vec<Fix>,
    /// The consequence of the problem.
    #[serde(skip)]
    pub effect: String,
    /// What the operator should do, if `fixes` does not say that.
    #[serde(skip)]
    pub hint: String,
    /// The time from which `since` is formatted, in milliseconds since 1970.
    #[serde(skip)]
    pub since_ms: Option<u64>,
    /// The node that the reporting node cannot reach, or reaches only through a relay.
    #[serde(skip)]
    pub peer: Option<NodeId>,
    /// The job whose readers alone may see the texts of a finding, which can name its routes, secrets or volumes.
    #[serde(skip)]
    pub private_to: Option<Box<JobKey>>,
    /// What the problem is about, if a node can have several of this kind: a job, a resource or a warning. `covey why`
    /// merges the problems of different nodes that have the same kind and topic.
    #[serde(skip)]
    pub topic: Option<String>,
}

impl Problem {
    /// Marks the texts as private to the readers of `job`.
    #[must_use]
    pub fn of_job(self, job: &JobKey) -> Problem {
        Problem { private_to: Some(Box::new(job.clone())), ..self }
    }

    /// Replaces the texts if they are private to a job that `may_read` rejects.
    #[must_use]
    pub fn for_reader(self, may_read: impl Fn(&JobKey) -> bool) -> Problem {
        let Some(job) = self.private_to.as_deref().filter(|job| !may_read(job)) else { return self };
        let cause = format!("{job} has a problem whose details you may not read");
        let hint = "its owner or an admin can see them with `covey cell doctor`".to_owned();
        let fixes = vec![Fix::new(CellVerb::Doctor, "shows them to its owner or an admin")];
        Problem { cause, effect: "it affects only that job".into(), hint, fixes, ..self }
    }

    /// Creates a problem that has no subject and no fix yet.
    pub fn new(severity: Severity, kind: ProblemKind, cause: String) -> Problem {
        Problem { severity, kind, cause, ..Problem::default() }
    }

    /// Adds a command that helps. `text` says what it does, or when to use it.
    pub fn with_fix(mut self, action: impl Into<Action>, text: impl Into<String>) -> Problem {
        self.fixes.push(Fix::new(action, text));
        self
    }
}

/// How serious a problem is, from most to least severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[derive(strum::Display)]
#[strum(serialize_all = "snake_case")]
pub enum Severity {
    /// Something has failed, or cannot run until somebody acts.
    #[default]
    Broken,
    /// Something waits for resources, for time or for a decision, or is at risk.
    Waiting,
    /// Worth knowing.
    Note,
    /// A possible improvement.
    #[serde(other)]
    Hint,
}

impl Severity {
    /// Whether somebody should act. Notes and hints only inform.
    pub fn is_problem(self) -> bool {
        self < Severity::Note
    }
}

/// A severity as `covey cell doctor --json` and the reports of nodes spell it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SeverityWord {
    /// A problem that requires action.
    #[default]
    Wrong,
    /// Worth knowing.
    Note,
    /// A possible improvement.
    #[serde(other)]
    Hint,
}

impl From<Severity> for SeverityWord {
    fn from(severity: Severity) -> SeverityWord {
        match severity {
            Severity::Broken | Severity::Waiting => SeverityWord::Wrong,
            Severity::Note => SeverityWord::Note,
            Severity::Hint => SeverityWord::Hint,
        }
    }
}

impl From<SeverityWord> for Severity {
    fn from(word: SeverityWord) -> Severity {
        match word {
            SeverityWord::Wrong => Severity::Broken,
            SeverityWord::Note => Severity::Note,
            SeverityWord::Hint => Severity::Hint,
        }
    }
}
