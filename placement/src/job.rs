//! A job, as its document describes it.

pub mod backup;
pub mod constraint;
pub mod container;
pub mod cron;
pub mod document;
pub mod domain;
pub mod expand;
mod field;
pub mod files;
mod health;
pub mod keys;
pub mod monitoring;
pub mod name;
pub mod quantity;
pub mod selector;
pub mod signal;
pub mod stack;
pub mod timing;
pub mod update;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    sync::Arc,
    vec::Vec,
};
use core::str::FromStr;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::{Display, IntoStaticStr};

pub use field::{DocumentError, PathSegment};
pub use health::{Check, Health, Probe};

use self::{
    container::Container,
    update::{DEFAULT_MAX_UNAVAILABLE, Share, UpdatePolicy},
};
use crate::{ids::BadId, resources::Resources};

/// How often an index of a batch job is restarted after a failure. Default of `retries`.
pub(crate) const DEFAULT_BATCH_RETRIES: u32 = 3;
/// How long a service's task without health checks must run before it counts as settled, in milliseconds. Default of
/// `settle`.
pub(crate) const DEFAULT_SETTLE_MS: u64 = 3_000;

/// How long a task of a new version must be ready before an update goes on, in milliseconds. Default of `update.watch`.
pub(crate) const DEFAULT_WATCH_MS: u64 = 10_000;

/// Priority bands as in Borg, lowest first. The two highest are called *prod*.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[derive(Default, Display, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Band {
    Free,
    #[default]
    Batch,
    Production,
    Monitoring,
}

impl Band {
    pub const ALL: [Band; 4] = [Band::Free, Band::Batch, Band::Production, Band::Monitoring];

    pub fn is_prod(self) -> bool {
        self >= Band::Production
    }

    /// The lowest priority of the band. A band has 100 priorities.
    pub fn min_priority(self) -> u32 {
        self as u32 * 100
    }

    /// The middle of the band.
    pub fn default_priority(self) -> u32 {
        self.min_priority() + 50
    }

    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl FromStr for Band {
    type Err = BadId;
    fn from_str(s: &str) -> Result<Self, BadId> {
        let unknown = || BadId::new(s, "a band: free, batch, production or monitoring");
        Band::ALL.into_iter().find(|b| b.as_str() == s).ok_or_else(unknown)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[derive(Default, Display)]
#[strum(serialize_all = "snake_case")]
pub enum Kind {
    /// Tasks run until they are stopped.
    #[default]
    Service,
    /// Each task runs until it succeeds once.
    Batch,
    /// Each task is an alloc: it has no process, and holds resources for tasks of other jobs.
    Alloc,
    /// A service with one task on each node that fits. To their nodes, its tasks are those of a service.
    System,
}

impl Kind {
    /// Whether it is a service or a system job.
    pub fn is_service(self) -> bool {
        matches!(self, Kind::Service | Kind::System)
    }
}

/// The operator of a `require` or `prefer`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    Eq,
    Ne,
    In,
    Lt,
    Le,
    Gt,
    Ge,
}

/// `label OP value`, for instance `arch=x86_64`, `disk in (ssd,nvme)`, `kernel>=5.19`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Constraint {
    pub label: String,
    pub op: Op,
    /// One value, or several for `in`.
    pub values: Vec<String>,
}

/// What one index runs: the `[task]` table with its `[[override]]` applied.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Template {
    pub image: String,
    /// None: the image's command. `${VAR}` is not expanded yet.
    pub command: Option<Vec<String>>,
    pub env: BTreeMap<String, String>,
    pub limit: Resources,
    pub ports: Vec<String>,
    /// The numbers that clients use with the job's service address, by port name. Ports without a number are found by
    /// their name (SRV).
    pub service_ports: BTreeMap<String, u16>,
    pub grace_ms: u64,
    /// How long a service's task without health checks must run before it counts as settled.
    pub settle_ms: u64,
    /// Liveness check: the task is restarted when it fails.
    pub health: Option<Health>,
    /// Readiness check: while it fails, the task counts as not ready.
    pub ready: Option<Health>,
    /// Startup check: until it succeeds once, the other checks do not count.
    pub startup: Option<Health>,
    pub container: Container,
    /// Whether the node may reserve less than the limit for it, by its measured usage. `false` needs a grant.
    pub estimate: bool,
    /// Contracts such as `orders/3` that it fulfils, and those that it needs of other jobs.
    pub provides: Vec<String>,
    pub needs: Vec<String>,
}

/// A parsed job document. The document itself is what is stored and forwarded.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Job {
    pub name: String,
    pub kind: Kind,
    pub band: Band,
    pub priority: u32,
    /// Of a system job: 0 in its document, and the number of its active nodes in a `DesiredJob`.
    pub count: u32,
    /// How often an index is restarted after a failure before it counts as failed. Of batch jobs.
    pub retries: u32,
    pub timing: timing::Timing,
    pub require: Vec<Constraint>,
    /// With their weights, whose sum is at most 1,000.
    pub prefer: Vec<(Constraint, u32)>,
    /// The taints of nodes that it accepts. `*`: all.
    pub tolerate: Vec<String>,
    /// By label: the most tasks on the nodes that have one value of it.
    pub max_per: BTreeMap<String, u32>,
    /// For selectors. They have no effect on tasks.
    pub labels: BTreeMap<String, String>,
    /// Labels over whose values the tasks are spread, those with the fewest values first. `node` is the node itself.
    /// Empty: `node`, and `zone` and `rack` if the nodes have these labels.
    pub spread: Vec<String>,
    pub task: Template,
    /// How many tasks covey may take down at a time. None: the default.
    pub max_unavailable: Option<Share>,
    pub update: UpdatePolicy,
    /// The rules of alerts about it.
    pub alerts: Vec<monitoring::Rule>,
    /// Names of jobs of the same owner: this one starts, and is updated, after them.
    pub after: Vec<String>,
    /// Complete templates of the indexes with an `[[override]]`. Indexes beyond the count apply when the job grows.
    pub overrides: BTreeMap<u32, Arc<Template>>,
    /// The name of an alloc set of the same owner: each task runs in the alloc with its index.
    pub alloc: Option<String>,
    /// Whether its tasks may be moved to restore its spread.
    pub rebalance: bool,
    /// The length of the lease of a strict singleton. None: it is not one.
    pub lease_ms: Option<u64>,
    /// A node stops its tasks when no placer has answered for so long. None: they keep running.
    pub stop_after_ms: Option<u64>,
    pub backup: backup::BackupPolicy,
    /// Its further names for the tasks of its stack, in lower case.
    pub aliases: Vec<String>,
    /// The ports of all nodes that lead to it.
    pub publish: Vec<stack::Published>,
    /// Where the internet reaches it.
    pub domain: Vec<domain::Route>,
    /// Whether the ports of its tasks answer clients outside the cell. None: [`crate::ledger::JobRecord::is_closed`] decides.
    pub public: Option<bool>,
}

/// No digest was recorded for an image of the job.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the image `{image}` has no digest; submit the job again to resolve it")]
pub struct UnresolvedImage {
    pub image: String,
}

impl Template {
    /// With the defaults of a job file.
    fn new(image: String) -> Template {
        Template {
            image,
            limit: Resources::new(100, 128 << 20),
            grace_ms: 10_000,
            settle_ms: DEFAULT_SETTLE_MS,
            estimate: true,
            ..Template::default()
        }
    }

    /// Whether it has any health check.
    pub fn is_checked(&self) -> bool {
        self.health.is_some() || self.ready.is_some() || self.startup.is_some()
    }
}

impl Job {
    /// A service of one task without an image. Documents are read into it, so the ledger depends on these defaults.
    pub fn new(name: String, band: Band, limit: Resources) -> Job {
        Job {
            name,
            band,
            priority: band.default_priority(),
            count: 1,
            task: Template { limit, ..Template::new(String::new()) },
            rebalance: true,
            ..Job::default()
        }
    }

    /// How many of its tasks covey may take down at a time, whatever for.
    pub fn disruption_limit(&self) -> u32 {
        self.max_unavailable.unwrap_or(DEFAULT_MAX_UNAVAILABLE).of(self.count)
    }

    /// The template of an index.
    pub fn template(&self, index: u32) -> &Template {
        self.overrides.get(&index).map_or(&self.task, |task| task)
    }

    /// The template of each index with an override, and then that of all others.
    pub fn templates(&self) -> impl Iterator<Item = &Template> {
        self.overrides.values().map(|task| &**task).chain([&self.task])
    }

    /// Whether clients can use this port of its service address.
    pub fn has_port(&self, number: u16) -> bool {
        self.task.service_ports.values().any(|port| *port == number)
    }

    /// Whether the task of this index is latency-sensitive.
    pub fn is_latency_sensitive(&self, index: u32) -> bool {
        self.template(index).container.is_latency_sensitive(self.band)
    }

    /// The images of all indexes, including overrides beyond the count.
    pub fn images(&self) -> BTreeSet<&str> {
        let images = self
            .templates()
            .flat_map(|task| task.container.images().map(|(name, _)| name).chain([&*task.image]));
        images.filter(|_| self.kind != Kind::Alloc).collect()
    }
}
