//! The summary of a cell, and the overviews of a job and of a node. The agent sorts and cuts their lists, so their size does not
//! depend on the number of tasks.

use std::collections::BTreeMap;

use placement::{
    job::Band,
    resources::{CPU, MEMORY, Resources},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ReadVersion,
    documents::{
        Coverage, OpenEnum,
        job::{JobSummary, JobUpdate},
        node::Node,
        task::Task,
    },
    problems::{Problem, ProblemCounts},
};

/// The answer to `calls::SummarizeCell`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CellSummary {
    /// When it was computed, RFC 3339.
    pub as_of: String,
    /// How long a reader should wait before it asks again, in milliseconds. It grows with the cell.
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
    /// Worst first, at most 20.
    pub problems: Vec<Problem>,
    /// As in `Problems`.
    pub notes: Vec<Problem>,
    /// By the names of live nodes that serve the page: their `HOST:PORT`. At most 8.
    pub pages: BTreeMap<String, String>,
    /// The tasks of all jobs that have not ended.
    pub tasks: Conditions,
    /// Of the nodes that are not gone.
    pub capacity: Amounts,
    #[serde(flatten)]
    pub sums: Sums,
    pub job_counts: JobCounts,
    /// Worst first, at most 20.
    pub jobs: Vec<JobLine>,
    /// Worst first, then by CPU usage, at most 60. Without their volumes.
    pub nodes: Vec<Node>,
    pub map: NodeMap,
    /// Those that wait for a decision, then other open ones, then the latest that have ended. At most 20.
    pub updates: Vec<UpdateProgress>,
    /// The number of open updates, including those that `updates` leaves out.
    pub open_updates: u32,
}

/// The state of a task together with its health. Worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// It fails repeatedly, and is started again.
    Failing,
    Failed,
    Lost,
    Unknown,
    /// It runs, and a health check fails.
    Unhealthy,
    Pending,
    /// It is being started, or runs and has not passed its checks yet.
    Starting,
    Stopping,
    Running,
    Succeeded,
    /// A user has stopped it.
    Stopped,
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
        // A comparison for equality reads only the names of the same length, so this is faster than a search.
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
    pub limit: Amounts,
}

/// Numbers of jobs in the cell.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobCounts {
    pub all: u32,
    /// Those that a problem affects.
    pub troubled: u32,
    /// By the name of the band.
    pub bands: BTreeMap<String, u32>,
}

/// An item of `covey jobs`, with its tasks counted and summed.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobLine {
    #[serde(flatten)]
    pub job: JobSummary,
    pub conditions: Conditions,
    #[serde(flatten)]
    pub sums: Sums,
    /// A problem affects it.
    pub troubled: bool,
}

/// Selects jobs. All given conditions must hold.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobFilter {
    /// `OWNER/NAME` contains this text.
    pub search: Option<String>,
    pub band: Option<Band>,
    /// A problem affects the job.
    pub troubled: bool,
}

/// The answer to `calls::FindJobs`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FoundJobs {
    /// When it was computed, RFC 3339.
    pub as_of: String,
    /// As in `CellSummary`.
    pub refresh_ms: u64,
    #[serde(flatten)]
    pub coverage: Coverage,
    /// The number of jobs that match.
    pub total: u32,
    /// Worst first, at most 200.
    pub items: Vec<JobLine>,
}

/// All nodes, sorted by zone, rack and name. Each column has one entry for each node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeMap {
    /// Not a column: each rack has the next `nodes` entries of the columns.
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

/// The open or last update of a job, by stages.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UpdateProgress {
    pub job: String,
    pub owner: String,
    #[serde(flatten)]
    pub update: JobUpdate,
    /// Who submitted the new version. Only for users who may read the job.
    pub by: Option<String>,
    /// RFC 3339.
    pub started: String,
    /// Its last progress, or its end, RFC 3339.
    pub since: String,
    /// It does not go on until somebody decides.
    pub needs_decision: bool,
    /// What happens at `until`, or for ever if that is absent, unless somebody acts. None: it has ended.
    pub on_deadline: Option<String>,
    /// The verbs that apply now, the most likely one first: `promote`, `resume`, `pause`, `abort`.
    pub verbs: Vec<String>,
    /// The gate's figure and limit, from the task with the worst verdict. Only for users who may read the job.
    pub gate: Option<String>,
    /// The gate's recent figures. Only for users who may read the job.
    pub gate_series: Option<GateSeries>,
    /// The job's stages, and one for the remaining tasks. Empty if the update has ended.
    pub progress: Vec<StageProgress>,
}

/// The figure of a gate over time, in thousandths.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct GateSeries {
    /// The highest figure of all new tasks in each step, oldest first. Steps without a figure are left out.
    pub figures: Vec<i64>,
    pub step_ms: u64,
    /// The limit.
    pub above: u64,
    /// The figures and the limit are percentages.
    pub percent: bool,
}

/// One stage of an open update.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StageProgress {
    /// As in the job file, or `the rest`.
    pub name: String,
    pub state: OpenEnum<StageState>,
    /// The number of tasks that the stage adds. 0 for a wait or an approval.
    pub count: u32,
    /// How many of them run the new version.
    pub new: u32,
    /// The first 40 of them. The ledger does not record which stage released a task, so they are assigned by index.
    pub tasks: Vec<StageTask>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StageState {
    Done,
    Running,
    /// It waits for a decision.
    Waiting,
    Failed,
    Todo,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StageTask {
    pub index: u32,
    pub state: OpenEnum<StageTaskState>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StageTaskState {
    /// It runs the new version.
    New,
    /// It has failed in the new version.
    Failed,
    /// It is released, and is not ready in the new version yet.
    Changing,
    Old,
}

/// An item of `covey tasks`, with its condition.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TaskLine {
    #[serde(flatten)]
    pub task: Task,
    pub condition: OpenEnum<Condition>,
}

/// The answer to `calls::SummarizeJob`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobOverview {
    /// When it was computed, RFC 3339.
    pub as_of: String,
    /// As in `CellSummary`.
    pub refresh_ms: u64,
    #[serde(flatten)]
    pub coverage: Coverage,
    #[serde(flatten)]
    pub job: JobLine,
    /// What a client sends back with a change (compare-and-set).
    pub read: Option<ReadVersion>,
    /// Those that affect the job, worst first.
    pub problems: Vec<Problem>,
    pub update: Option<UpdateProgress>,
    /// Of a job with a schedule, with at most its last 100 runs.
    pub schedule: Option<crate::documents::schedule::JobSchedule>,
    /// Worst first, then by index, at most 100. `conditions` counts all.
    pub tasks: Vec<TaskLine>,
    /// Newest first. Only for users who may read the job.
    pub versions: Vec<VersionLine>,
    /// The names of the environment variables, without their values. Only for users who may read the job.
    pub env: Vec<String>,
}

/// A version of a job, without its job file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VersionLine {
    pub version: u64,
    pub state: OpenEnum<crate::documents::job::VersionState>,
    /// Who submitted it.
    pub by: Option<String>,
    /// When it was committed, RFC 3339.
    pub time: String,
    /// What it changes of the version before, without the values of environment variables.
    pub changed: String,
}

/// The answer to `calls::SummarizeNode`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeOverview {
    /// When it was computed, RFC 3339.
    pub as_of: String,
    /// As in `CellSummary`.
    pub refresh_ms: u64,
    #[serde(flatten)]
    pub coverage: Coverage,
    pub node: Node,
    /// When the placer lost its connection to the node, RFC 3339. None: it is connected, or the time is not known.
    pub last_seen: Option<String>,
    /// Those that affect the node, worst first.
    pub problems: Vec<Problem>,
    /// Of all its tasks.
    pub conditions: Conditions,
    /// Worst first, then by memory usage, at most 100.
    pub tasks: Vec<TaskLine>,
}
