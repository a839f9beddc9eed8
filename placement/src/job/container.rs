//! Container settings other than image, command, environment and resource limits.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    sync::Arc,
    vec::Vec,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::stack::Condition;
use super::{files::Files, monitoring::Metrics, signal::Signal};
use crate::{ids::JobKey, ledger::VolumeKey};

/// The empty volume that marks the node of a task with `stay`.
pub const STAY_VOLUME: &str = "host-paths";

/// The settings of a container. `Container::default()` has none.
#[serde_with::skip_serializing_none]
#[serde_with::apply(BTreeMap => #[serde(skip_serializing_if = "BTreeMap::is_empty")])]
#[serde_with::apply(bool => #[serde(skip_serializing_if = "core::ops::Not::not")])]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Container {
    /// `USER[:GROUP]`, by name or number. None: the image's user.
    pub user: Option<String>,
    /// An absolute path. None: the image's working directory.
    pub workdir: Option<String>,
    #[serde(skip_serializing_if = "Network::is_host")]
    pub network: Network,
    /// Use the DNS servers of the node, without the names of jobs.
    pub host_dns: bool,
    /// Port numbers inside a private network, by port name. A port that is not listed has the node's number there, too.
    pub container_ports: BTreeMap<String, u16>,
    /// Maximum number of processes and threads.
    pub pids: Option<u64>,
    #[serde(skip_serializing_if = "Io::is_unlimited")]
    pub io: Io,
    /// None: depends on the band.
    pub class: Option<Class>,
    /// Only production jobs may have one.
    pub signal: Option<Signal>,
    /// Where its node reads its metrics.
    pub metrics: Option<Arc<Metrics>>,
    /// Disk space for the log of stdout, and the same for stderr, in bytes.
    pub log_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Volume>,
    #[serde(skip_serializing_if = "Files::is_empty")]
    pub files: Files,
    /// Processes beside the main one, in the order of the job file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub processes: Vec<Process>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub privileges: Privileges,
    /// The rights that the job's `identity` lists. None: it has no identity.
    pub identity: Option<BTreeSet<String>>,
    /// The arguments after the command, or after the image's entry point. None: those of the image, unless there is a command.
    pub args: Option<Vec<String>>,
    /// None: `JOB-INDEX`.
    pub hostname: Option<String>,
    /// Further lines of `/etc/hosts`, by name: an address, `self` or `node`.
    pub hosts: BTreeMap<String, String>,
    /// Settings of its own network, such as `net.core.somaxconn`.
    pub sysctls: BTreeMap<String, String>,
    /// None: that of the image.
    pub stop_signal: Option<String>,
    /// Its first process is covey's, which forwards signals and reaps orphans.
    pub init: bool,
    /// Its root file system is read-only.
    pub read_only: bool,
    /// Its named volumes are those of index 0 of this job of the same owner.
    pub volumes_of: Option<String>,
    /// The stack whose aliases it can look up.
    pub stack: Option<String>,
    /// Jobs of the same owner for which each start waits.
    pub depends_on: BTreeMap<String, Condition>,
}

impl Container {
    /// The job and index to which the named volumes of this task belong.
    pub fn volume_holder(&self, job: &JobKey, index: u32) -> (JobKey, u32) {
        match &self.volumes_of {
            Some(name) => (JobKey { owner: job.owner.clone(), name: name.clone() }, 0),
            None => (job.base(), index),
        }
    }

    /// The same as a key.
    pub fn volume_key(&self, job: &JobKey, index: u32) -> VolumeKey {
        let (job, index) = self.volume_holder(job, index);
        VolumeKey { job, index }
    }

    /// The named volumes that belong to the task's stack, and not only to its job.
    pub fn stack_volumes(&self) -> impl Iterator<Item = &str> {
        self.volumes.iter().filter_map(|volume| match &volume.source {
            Source::Name(name) if volume.of_stack => Some(name.as_str()),
            _ => None,
        })
    }

    /// The task's stack, if any of its volumes belongs to that, or it stays with a path of the node.
    pub fn stack_of_volumes(&self) -> Option<&String> {
        self.stack.as_ref().filter(|_| self.volumes.iter().any(|volume| volume.of_stack || volume.stay))
    }

    /// Whether the task has data without which it must not start.
    pub fn waits_for_node(&self) -> bool {
        self.kept_volumes().any(|name| !self.is_cache(name))
    }

    /// Whether the task mounts a volume of this name, and may start without its data.
    pub fn is_cache(&self, name: &str) -> bool {
        self.volumes.iter().any(|volume| {
            volume.on_node_loss == OnNodeLoss::Empty
                && matches!(&volume.source, Source::Name(own) if own == name)
        })
    }

    /// The images of its volumes, each with its digest.
    pub fn images(&self) -> impl Iterator<Item = (&str, &str)> {
        self.volumes.iter().filter_map(|volume| match &volume.source {
            Source::Image(image) => Some((image.as_str(), image.rsplit_once('@')?.1)),
            _ => None,
        })
    }

    /// The volumes that keep a task on its node. A path of the node does so by an empty one.
    pub fn kept_volumes(&self) -> impl Iterator<Item = &str> {
        self.volumes.iter().filter_map(|volume| match &volume.source {
            Source::Name(name) => Some(name.as_str()),
            _ => volume.stay.then_some(STAY_VOLUME),
        })
    }

    /// Whether a task in this band is latency-sensitive: production and monitoring are, unless their class is `batch`.
    pub fn is_latency_sensitive(&self, band: super::Band) -> bool {
        band.is_prod() && self.class != Some(Class::Batch)
    }
}

/// Latency class. It only matters among production tasks, since all other bands yield to production anyway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Class {
    /// Gets the CPU immediately. Production's default.
    Latency,
    /// Gets the CPU time that latency-sensitive tasks of its band leave.
    Batch,
}

/// The network namespace of a task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Network {
    /// The node's network. The node assigns its ports.
    #[default]
    Host,
    /// Its own network, with its ports published on the node.
    Private,
    /// Only a loopback interface.
    None,
}

impl Network {
    pub fn is_host(&self) -> bool {
        *self == Network::Host
    }
}

/// Limits of block IO, for reads and for writes separately.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Io {
    /// Operations per second.
    pub iops: Option<u64>,
    /// Bytes per second.
    pub bandwidth: Option<u64>,
}

impl Io {
    pub fn is_unlimited(&self) -> bool {
        *self == Io::default()
    }
}

/// A mount in the container.
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "core::ops::Not::not")])]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Volume {
    /// Mount point, an absolute path.
    pub path: String,
    #[serde(flatten)]
    pub source: Source,
    /// Of a path of the node: the task may change it. Needs a grant.
    pub write: bool,
    /// Of a path of the node: the task stays on the node of its first start, also while that is gone.
    pub stay: bool,
    /// Of a path of the node: it must not have a symbolic link.
    pub no_links: bool,
    /// Of a named volume.
    pub read_only: bool,
    /// Of a named volume.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub on_node_loss: OnNodeLoss,
    /// Of a named volume: the stack has only one volume of this name, whichever of its jobs mounts it.
    pub of_stack: bool,
}

/// What a task does while the node with its volume is away.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnNodeLoss {
    /// It waits for the node.
    #[default]
    Wait,
    /// It starts on another node with an empty volume, if all its volumes allow that.
    Empty,
}

/// What is mounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// A named volume: a directory on the node that belongs to (job, index) and outlives the task.
    Name(String),
    /// Memory of this size in bytes. It counts as the task's memory.
    Tmpfs(u64),
    /// A path of the node, mounted read-only unless the volume says `write`. Needs a grant.
    Host(String),
    /// A directory of the task's alloc. All its tasks that use this name see the same one. It ends with the alloc's copy.
    Shared(String),
    /// `NAME@sha256:…`: what the last layer of this image has at the volume's path, read-only.
    Image(String),
}

/// An additional process of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Process {
    pub name: String,
    pub kind: ProcessKind,
    pub command: Vec<String>,
}

/// When a process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProcessKind {
    /// Before the main process, one after the other. Each must succeed.
    Init,
    /// Beside the main process. Restarted when it ends.
    Side,
    /// After the main process has ended, however it ended.
    Final,
}

/// Privileges that containers do not have by default. Each needs a grant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Privileges {
    /// In upper case, without the prefix `CAP_`: `NET_ADMIN`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub capabilities: Vec<String>,
    /// Device paths below `/dev`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
    /// Run without a user namespace: root in the container is root on the node.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub host_users: bool,
}
