//! A job, as its document describes it.

pub mod backup;
pub mod builder;
pub mod confine;
pub mod constraint;
pub mod container;
pub mod cron;
pub mod document;
pub mod domain;
pub mod eligibility;
pub mod expand;
mod field;
pub mod files;
pub mod keys;
pub mod monitoring;
pub mod name;
pub mod network;
pub mod one_off;
pub mod quantity;
pub mod scaling;
pub mod selector;
pub mod signal;
pub mod stack;
pub mod timing;
pub mod update;

use std::{
    collections::{BTreeMap, BTreeSet},
    str::FromStr,
    sync::Arc,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::{Display, IntoStaticStr};

use self::{
    container::Container,
    update::{DEFAULT_MAX_UNAVAILABLE, Share, UpdatePolicy},
};
use crate::{
    ids::BadId,
    resources::Resources,
    sizing::{Automatic, INITIAL_REQUEST},
};

pub use self::field::{DocumentError, PathSegment};

/// The default for `retries`: how many times a failed batch task is restarted.
pub(crate) const DEFAULT_BATCH_RETRIES: u32 = 3;
/// The default for `settle`: how many milliseconds a service task without health checks must run to count as
/// settled.
pub(crate) const DEFAULT_SETTLE_MS: u64 = 3_000;

/// The default for `update.watch`: how many milliseconds a task of a new version must stay ready before the
/// update continues.
pub(crate) const DEFAULT_WATCH_MS: u64 = 10_000;

/// The numbers that the ports of a private task get if the job file gives none.
const UNNUMBERED_PORTS: std::ops::Range<u16> = 20_000..30_000;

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
    /// All bands, from lowest to highest priority.
    pub const ALL: [Band; 4] = [Band::Free, Band::Batch, Band::Production, Band::Monitoring];

    /// Whether this is the production or monitoring band.
    pub fn is_prod(self) -> bool {
        self >= Band::Production
    }

    /// The lowest priority of the band. A band has 100 priorities.
    pub fn min_priority(self) -> u32 {
        self as u32 * 100
    }

    /// Returns the default priority, which is in the middle of the band.
    pub fn default_priority(self) -> u32 {
        self.min_priority() + 50
    }

    /// Returns the band's name as written in job files.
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

/// The kind of a job, which determines the life cycle of its tasks.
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
    /// A service with one task on each suitable node. Nodes treat its tasks like ordinary service tasks.
    System,
}

impl Kind {
    /// Whether this is a service or a system job.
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
    /// The command, or `None` to use the image's. `${VAR}` references are not expanded yet.
    pub command: Option<Vec<String>>,
    pub env: BTreeMap<String, String>,
    /// The written limits, and the initial requests of the automatic resources.
    pub request: Resources,
    pub automatic: Automatic,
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
    pub container: Container,
    /// Whether the node may reserve less than the task's limit, based on measured usage. Setting this to
    /// `false` needs a grant.
    pub estimate: bool,
    /// The contracts that the task provides, such as `orders/3`. `needs` lists the contracts that it requires
    /// from other jobs.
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
    /// The number of tasks. For a system job, this is 0 in the document and the number of active nodes in a
    /// `DesiredJob`. For an autoscaled service, it is the current count in a `DesiredJob`, and at least 1.
    pub count: u32,
    /// Set if the count of a service follows its load. A `DesiredJob` does not have it while the count is pinned.
    pub scaling: Option<scaling::Scaling>,
    /// Whether the tasks of a batch job start, fail and are retried together.
    pub gang: bool,
    /// The maximum number of a batch job's tasks that run at once.
    pub parallelism: Option<u32>,
    /// For batch jobs, how many times a task is restarted after a failure before it counts as failed.
    pub retries: u32,
    pub timing: timing::Timing,
    pub require: Vec<Constraint>,
    /// Placement preferences with their weights, which add up to at most 1,000.
    pub prefer: Vec<(Constraint, u32)>,
    /// The node taints that the job tolerates. `*` tolerates all of them.
    pub tolerate: Vec<String>,
    /// For each label, the maximum number of tasks on nodes that share one value of that label.
    pub max_per: BTreeMap<String, u32>,
    /// The job's labels, which are used by selectors and do not affect tasks.
    pub labels: BTreeMap<String, String>,
    /// The labels to spread tasks across, starting with the label that has the fewest values. `node` stands
    /// for the node itself. An empty list means `node`, plus `zone` and `rack` if the nodes have those
    /// labels.
    pub spread: Vec<String>,
    pub task: Template,
    /// How many tasks covey may take down at once, if the job overrides the default.
    pub max_unavailable: Option<Share>,
    pub update: UpdatePolicy,
    /// The job's alert rules.
    pub alerts: Vec<monitoring::Rule>,
    /// Jobs of the same owner that this job waits for before it starts or is updated.
    pub after: Vec<String>,
    /// Complete templates of the indexes with an `[[override]]`. Indexes beyond the count apply when the job grows.
    pub overrides: BTreeMap<u32, Arc<Template>>,
    /// The name of an alloc set of the same owner: each task runs in the alloc with its index.
    pub alloc: Option<String>,
    /// Whether tasks may be moved to restore the job's spread.
    pub rebalance: bool,
    /// The lease duration, if the job is a strict singleton.
    pub lease_ms: Option<u64>,
    pub backup: backup::BackupPolicy,
    /// Additional lower-case names under which the tasks of its stack can reach the job.
    pub aliases: Vec<String>,
    /// The ports on every node that route to the job.
    pub publish: Vec<stack::Published>,
    /// The domain routes through which the internet reaches the job.
    pub domain: Vec<domain::Route>,
    /// The owners and stacks whose tasks may connect without sharing a network with the job.
    pub allow: Vec<network::Allowed>,
    /// The name of the only cell that accepts the job.
    pub cell: Option<String>,
}

/// No digest was recorded for an image of the job.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the image `{image}` has no digest; submit the job again to resolve it")]
pub struct UnresolvedImage {
    pub image: String,
}

impl Template {
    /// Creates a template with the defaults of a job file.
    fn new(image: String) -> Template {
        Template {
            image,
            request: Resources::new(INITIAL_REQUEST.cpu_milli, INITIAL_REQUEST.memory_bytes),
            automatic: Automatic::all(),
            grace_ms: 10_000,
            settle_ms: DEFAULT_SETTLE_MS,
            estimate: true,
            ..Template::default()
        }
    }

    /// Returns the numbers on which the program listens, by port name. On the host network, a port without a
    /// number is left out, because the node allocates a free one.
    pub fn fixed_ports(&self) -> BTreeMap<String, u16> {
        let mut fixed = self.container.container_ports.clone();
        if self.container.network.is_host() {
            return fixed;
        }
        for name in &self.ports {
            if fixed.contains_key(name) {
                continue;
            }
            // The number is derived from the name, so that it stays the same when other ports are added.
            let offset = (crate::util::fnv::fnv1a(name.bytes()) % UNNUMBERED_PORTS.len() as u64) as usize;
            let derived = UNNUMBERED_PORTS.cycle().skip(offset);
            let derived = derived.filter(|number| !self.service_ports.values().any(|own| own == number));
            let mut candidates = self.service_ports.get(name).copied().into_iter().chain(derived);
            let number = candidates.find(|number| !fixed.values().any(|taken| taken == number));
            fixed.extend(number.map(|number| (name.clone(), number)));
        }
        fixed
    }

    /// Whether the template has any health check.
    pub fn is_checked(&self) -> bool {
        self.health.is_some() || self.ready.is_some()
    }
}

impl Job {
    /// Creates a service with one task and no image. Parsing starts from this value, so the ledger depends on
    /// these defaults.
    pub fn new(name: String, band: Band, limit: Resources) -> Job {
        Job {
            name,
            band,
            priority: band.default_priority(),
            count: 1,
            task: Template {
                request: limit,
                automatic: Automatic::default(),
                ..Template::new(String::new())
            },
            rebalance: true,
            ..Job::default()
        }
    }

    /// Returns this version with the job settings of `now`: what [`document::with_job_settings`] does to documents.
    pub fn with_settings_of(&self, now: &Job) -> Job {
        Job {
            cell: now.cell.clone(),
            count: now.count,
            scaling: now.scaling.clone(),
            parallelism: now.parallelism,
            labels: now.labels.clone(),
            max_unavailable: now.max_unavailable,
            update: now.update.clone(),
            alerts: now.alerts.clone(),
            after: now.after.clone(),
            rebalance: now.rebalance,
            domain: now.domain.clone(),
            allow: now.allow.clone(),
            backup: now.backup.clone(),
            aliases: now.aliases.clone(),
            publish: now.publish.clone(),
            ..self.clone()
        }
    }

    /// Returns how many of the job's tasks covey may take down at once, for any reason.
    pub fn disruption_limit(&self) -> u32 {
        self.max_unavailable.unwrap_or(DEFAULT_MAX_UNAVAILABLE).of(self.count)
    }

    /// Returns the highest count that the job can have without a user's command.
    pub fn max_count(&self) -> u32 {
        self.scaling.as_ref().map_or(self.count, |scaling| scaling.max)
    }

    /// Whether the tasks keep data in named volumes, or each in a path of its own node. Caches do not count.
    pub fn keeps_data(&self) -> bool {
        self.templates().map(|task| &task.container).any(|own| {
            own.volumes.iter().any(|volume| match &volume.source {
                container::Source::Name(name) => !own.is_cache(name),
                _ => volume.stay && own.volumes_of.is_none(),
            })
        })
    }

    /// Whether the job names a port on which its first task accepts connections. A port that is published only for UDP
    /// does not count.
    pub fn has_tcp_port(&self) -> bool {
        let task = self.template(0);
        let is_udp = |name: &String| {
            self.publish.iter().any(|port| port.udp && task.service_ports.get(name) == Some(&port.target))
        };
        let is_reached = !self.domain.is_empty() || self.publish.iter().any(|port| !port.udp);
        task.container.network != container::Network::None && (is_reached || !task.ports.iter().all(is_udp))
    }

    /// The template of an index.
    pub fn template(&self, index: u32) -> &Template {
        self.overrides.get(&index).map_or(&self.task, |task| task)
    }

    /// Returns the template of each index with an override, followed by the default template.
    pub fn templates(&self) -> impl Iterator<Item = &Template> {
        self.overrides.values().map(|task| &**task).chain([&self.task])
    }

    /// Whether clients can use this port on the job's service address.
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

// Health checks of a running task. Its node runs them.

/// A periodic check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    #[serde(flatten)]
    pub probe: Probe,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    /// Number of consecutive failures that make the task unhealthy.
    pub failures: u32,
    /// Start period: failures before the first success do not count until it has passed.
    pub start_ms: u64,
    /// The longest time between two checks during the start period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_interval_ms: Option<u64>,
}

/// The probe of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Probe {
    /// `GET http://ADDRESS:PORT/PATH`: 200 to 399 is healthy.
    Http {
        /// Path, with the leading slash.
        http: String,
        /// Name of one of the task's ports.
        port: String,
        /// The `Host` header. Defaults to `ADDRESS:PORT`.
        #[serde(skip_serializing_if = "Option::is_none")]
        host: Option<String>,
    },
    /// Healthy if the port accepts a connection.
    Tcp {
        /// Name of one of the task's ports.
        tcp: String,
    },
    /// Healthy if this command, run in the task's container, exits with 0.
    Command { command: Vec<String> },
}

impl Health {
    /// The name of the port that is checked. None for commands.
    pub fn port(&self) -> Option<&str> {
        match &self.probe {
            Probe::Http { port, .. } | Probe::Tcp { tcp: port } => Some(port),
            Probe::Command { .. } => None,
        }
    }
}

/// The kinds of health checks, all of which are optional. Each displays as its key in the job file.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Check {
    /// Liveness: the task is restarted when it fails.
    #[strum(to_string = "health")]
    Live,
    /// Readiness: while it fails, the task counts as not ready.
    Ready,
}

impl Check {
    /// Every kind of check.
    pub const ALL: [Check; 2] = [Check::Live, Check::Ready];
}
