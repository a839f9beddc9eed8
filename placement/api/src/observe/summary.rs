//! The cell summary, and the job and node overviews. The agent sorts and truncates their lists, so their size
//! does not depend on the number of tasks.

use std::collections::BTreeMap;

use model::{
    job::Band,
    problem::Problem,
    resources::{CPU, MEMORY, Resources},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use crate::documents::task::Condition;
use crate::{
    ReadVersion,
    documents::{
        Coverage, OpenEnum,
        job::{JobSummary, JobUpdate},
        node::Node,
        stack::StackSummary,
        task::Task,
    },
    observe::problems::ProblemCounts,
};

/// The answer to `calls::SummarizeCell`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CellSummary {
    /// When the summary was computed (RFC 3339).
    pub as_of: String,
    /// How long to wait before polling again, in milliseconds. The interval grows with the size of the cell.
    pub refresh_ms: u64,
    #[serde(flatten)]
    pub coverage: Coverage,
    /// The name of the cell.
    pub cell: String,
    /// The name of the placer's node.
    pub placer: Option<String>,
    /// The names of the voters.
    pub voters: Vec<String>,
    pub problem_counts: ProblemCounts,
    /// Up to 20 problems, most severe first.
    pub problems: Vec<Problem>,
    /// Informational items that do not count as problems, as in `Problems`.
    pub notes: Vec<Problem>,
    /// The `HOST:PORT` of up to 8 live nodes that serve the web page, by node name.
    pub pages: BTreeMap<String, String>,
    /// The tasks of all jobs that have not ended.
    pub tasks: Conditions,
    /// The total capacity of the nodes that are not gone.
    pub capacity: Amounts,
    #[serde(flatten)]
    pub sums: Sums,
    pub job_counts: JobCounts,
    /// Up to 20 jobs, worst first.
    pub jobs: Vec<JobLine>,
    /// Up to 60 stacks, starting with those that most need attention. `GET /v1/stacks` lists all.
    pub stacks: Vec<StackSummary>,
    /// The number of stacks, including those omitted from `stacks`.
    pub stack_count: u32,
    /// Up to 60 nodes without their volumes, sorted worst first and then by CPU usage.
    pub nodes: Vec<Node>,
    pub map: NodeMap,
    /// Up to 20 updates: first those waiting for a decision, then others in progress, then the most recently
    /// ended.
    pub updates: Vec<UpdateProgress>,
    /// The number of updates in progress, including those omitted from `updates`.
    pub open_updates: u32,
}

/// Numbers of tasks by `Condition`. Conditions without tasks are absent.
pub type Conditions = BTreeMap<String, u32>;

/// CPU and memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Amounts {
    pub cpu_milli: u64,
    pub memory_bytes: u64,
}

impl From<&Resources> for Amounts {
    fn from(all: &Resources) -> Amounts {
        // A linear scan is faster than a map lookup here, because equality checks skip names of a different
        // length.
        let get = |wanted| all.0.iter().find(|(name, _)| *name == wanted).map_or(0, |(_, amount)| *amount);
        Amounts { cpu_milli: get(CPU), memory_bytes: get(MEMORY) }
    }
}

impl std::ops::AddAssign for Amounts {
    fn add_assign(&mut self, other: Amounts) {
        self.cpu_milli = self.cpu_milli.saturating_add(other.cpu_milli);
        self.memory_bytes = self.memory_bytes.saturating_add(other.memory_bytes);
    }
}

/// Sums over tasks that hold resources on nodes that are not gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Sums {
    pub usage: Amounts,
    pub reservation: Amounts,
    /// The sum of the requests.
    pub limit: Amounts,
}

/// Numbers of jobs in the cell.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobCounts {
    pub all: u32,
    /// The number of jobs affected by a problem.
    pub troubled: u32,
    /// The number of jobs in each band, by band name.
    pub bands: BTreeMap<String, u32>,
}

/// An item of `covey ps`, with its tasks counted and summed.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobLine {
    #[serde(flatten)]
    pub job: JobSummary,
    pub conditions: Conditions,
    #[serde(flatten)]
    pub sums: Sums,
    /// Whether a problem affects the job.
    pub troubled: bool,
}

impl JobLine {
    /// Hides the job's domains, unless `may_read` accepts its owner.
    #[must_use]
    pub fn for_reader(mut self, may_read: &dyn Fn(&str) -> bool) -> JobLine {
        if !may_read(&self.job.owner) {
            self.job.hide_private();
        }
        self
    }
}

/// Selects jobs. All given conditions must hold.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobFilter {
    /// Selects jobs whose `OWNER/NAME` contains this text.
    pub search: Option<String>,
    pub band: Option<Band>,
    /// Selects only jobs that are affected by a problem.
    pub troubled: bool,
}

/// The answer to `calls::FindJobs`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FoundJobs {
    /// When the list was computed (RFC 3339).
    pub as_of: String,
    /// How long to wait before polling again, in milliseconds.
    pub refresh_ms: u64,
    #[serde(flatten)]
    pub coverage: Coverage,
    /// The number of jobs that match.
    pub total: u32,
    /// Up to 200 jobs, worst first.
    pub items: Vec<JobLine>,
}

/// All nodes, sorted by zone, rack and name. Each column has one entry for each node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeMap {
    /// The racks, in order. This is not a column: each rack covers the next `nodes` entries of the columns.
    pub racks: Vec<Rack>,
    pub name: Vec<String>,
    /// One letter for each node: `a` alive, `d` draining or drained, `s` suspect, `g` gone.
    pub state: String,
    /// Usage in percent of the capacity, at most 100.
    pub cpu: Vec<u8>,
    /// Usage in percent of the capacity, at most 100.
    pub memory: Vec<u8>,
    pub tasks: Vec<u32>,
}

/// The nodes with the same labels `zone` and `rack`. An absent label is empty.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Rack {
    pub zone: String,
    pub rack: String,
    pub nodes: u32,
}

/// The stage-by-stage progress of a job's current or most recent update.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UpdateProgress {
    pub job: String,
    pub owner: String,
    #[serde(flatten)]
    pub update: JobUpdate,
    /// Who submitted the new version. Only for users who may read the job.
    pub by: Option<String>,
    /// When the update started (RFC 3339).
    pub started: String,
    /// When the update last made progress or ended (RFC 3339).
    pub since: String,
    /// Whether the update is waiting for someone to decide.
    pub needs_decision: bool,
    /// What happens if nobody acts: at `until`, or indefinitely if there is no deadline. Null if the update
    /// has ended.
    pub on_deadline: Option<String>,
    /// The verbs that apply now, the most likely one first: `promote`, `resume`, `pause`, `abort`.
    pub verbs: Vec<String>,
    /// The gate's value and threshold for the task with the worst verdict. Only shown to users who may read
    /// the job.
    pub gate: Option<String>,
    /// The gate's recent values. Only shown to users who may read the job.
    pub gate_series: Option<GateSeries>,
    /// The job's stages, and one for the remaining tasks. Empty if the update has ended.
    pub progress: Vec<StageProgress>,
}

/// A gate's metric over time, in thousandths.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct GateSeries {
    /// The highest value among the new tasks in each step, oldest first. Steps without data are omitted.
    pub figures: Vec<i64>,
    pub step_ms: u64,
    /// The gate's threshold.
    pub above: u64,
    /// Whether the values and the threshold are percentages.
    pub percent: bool,
}

/// One stage of an update in progress.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StageProgress {
    /// The stage as written in the job file, or `the rest`.
    pub name: String,
    pub state: OpenEnum<StageState>,
    /// The number of tasks that the stage adds. 0 for a wait or an approval.
    pub count: u32,
    /// How many of the stage's tasks run the new version.
    pub new: u32,
    /// The stage's first 40 tasks. The ledger does not record which stage released a task, so tasks are
    /// assigned to stages by index.
    pub tasks: Vec<StageTask>,
}

/// The state of one stage of an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StageState {
    Done,
    Running,
    /// The stage is waiting for a decision.
    Waiting,
    Failed,
    Todo,
}

/// A task in a stage of an update.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StageTask {
    pub index: u32,
    pub state: OpenEnum<StageTaskState>,
}

/// A task's progress in an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StageTaskState {
    /// The task is running the new version.
    New,
    /// The task has failed on the new version.
    Failed,
    /// The task has been released, but is not ready on the new version yet.
    Changing,
    Old,
}

/// The answer to `calls::SummarizeJob`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobOverview {
    /// When the overview was computed (RFC 3339).
    pub as_of: String,
    /// How long to wait before polling again, in milliseconds.
    pub refresh_ms: u64,
    #[serde(flatten)]
    pub coverage: Coverage,
    #[serde(flatten)]
    pub job: JobLine,
    /// What a client sends back with a change (compare-and-set).
    pub read: Option<ReadVersion>,
    /// The problems that affect the job, most severe first.
    pub problems: Vec<Problem>,
    pub update: Option<UpdateProgress>,
    /// The job's schedule, if it has one, with up to 100 of its latest runs.
    pub schedule: Option<crate::documents::schedule::JobSchedule>,
    /// Up to 100 tasks, sorted worst first and then by index. `conditions` counts all tasks.
    pub tasks: Vec<Task>,
    /// The job's versions, newest first. Only shown to users who may read the job.
    pub versions: Vec<VersionLine>,
    /// The names of the environment variables, without their values. Only for users who may read the job.
    pub env: Vec<String>,
    /// Why an autoscaled service has its count. Only present for users who may read the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scaling: Option<crate::documents::job::ScalingStatus>,
}

/// A version of a job, without its job file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VersionLine {
    pub version: u64,
    pub state: OpenEnum<crate::documents::job::VersionState>,
    /// Who submitted the version.
    pub by: Option<String>,
    /// When the version was committed (RFC 3339).
    pub time: String,
    /// The changes from the previous version, without the values of environment variables.
    pub changed: String,
}

/// The answer to `calls::SummarizeNode`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeOverview {
    /// When the overview was computed (RFC 3339).
    pub as_of: String,
    /// How long to wait before polling again, in milliseconds.
    pub refresh_ms: u64,
    #[serde(flatten)]
    pub coverage: Coverage,
    pub node: Node,
    /// When the placer lost its connection to the node (RFC 3339). Null if the node is connected or the time
    /// is unknown.
    pub last_seen: Option<String>,
    /// The problems that affect the node, most severe first.
    pub problems: Vec<Problem>,
    /// Counts of all the node's tasks, by condition.
    pub conditions: Conditions,
    /// Up to 100 tasks, sorted worst first and then by memory usage.
    pub tasks: Vec<Task>,
}
