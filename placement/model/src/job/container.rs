//! Container settings other than image, command, environment and resource limits.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv6Addr,
    sync::Arc,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    files::Files,
    monitoring::{Endpoint, Metrics},
    network::Destination,
    signal::Signal,
    stack::Condition,
};
use crate::{
    ids::JobKey,
    mirror::DEFAULT_VOLUME_BYTES,
    volume::{STAY_VOLUME, VolumeKey},
};

/// The settings of a container. `Container::default()` leaves them all unset.
#[serde_with::apply(Vec => #[serde(skip_serializing_if = "Vec::is_empty")])]
#[serde_with::apply(BTreeSet => #[serde(skip_serializing_if = "BTreeSet::is_empty")])]
#[serde_with::skip_serializing_none]
#[serde_with::apply(BTreeMap => #[serde(skip_serializing_if = "BTreeMap::is_empty")])]
#[serde_with::apply(bool => #[serde(skip_serializing_if = "std::ops::Not::not")])]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Container {
    /// `USER[:GROUP]`, by name or number. Defaults to the image's user.
    pub user: Option<String>,
    /// The absolute path of the working directory. Defaults to the image's.
    pub workdir: Option<String>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub network: Network,
    /// The job's `networks` as they are written. Empty stands for the default network.
    pub networks: BTreeSet<String>,
    /// Whether the task is cut off from everything outside the cell.
    pub internal: bool,
    /// If the task belongs to a confined copy of a stack, the name of the original.
    pub copy_of: Option<String>,
    /// What the task of a copy may reach besides the jobs of its stack.
    pub copy_allow: BTreeSet<Destination>,
    /// Whether the task builds images. It may create namespaces, and reaches only what is outside the cell.
    pub builder: bool,
    /// The addresses of DNS servers that replace the node's.
    pub dns_servers: Vec<String>,
    /// Search domains that replace the node's.
    pub dns_search: Vec<String>,
    /// Resolver options that replace the node's, such as `ndots:2`.
    pub dns_options: Vec<String>,
    /// Supplementary groups of the user, by name or number.
    pub groups: Vec<String>,
    /// Default capabilities that the container does not get, without the `CAP_` prefix, or `ALL`.
    pub drop_capabilities: Vec<String>,
    /// Resource limits of each process, by names such as `nofile`.
    pub ulimits: BTreeMap<String, Ulimit>,
    /// The numbers on which the program listens, by port name. A template has those of the job file, and a
    /// task's specification has the result of `Template::fixed_ports`.
    pub container_ports: BTreeMap<String, u16>,
    /// Whether a service's task is finished once it exits with 0 by itself (`restart = "on-failure"`).
    pub may_finish: bool,
    /// Maximum number of processes and threads.
    pub pids: Option<u64>,
    #[serde(skip_serializing_if = "Io::is_unlimited")]
    pub io: Io,
    /// The latency class. The default depends on the band.
    pub class: Option<Class>,
    /// A health signal that protects the task from lower bands. Only production jobs may have one.
    pub signal: Option<Signal>,
    /// Where the node scrapes the task's metrics.
    pub metrics: Option<Arc<Metrics>>,
    /// Maximum disk space for each of the stdout and stderr logs, in bytes.
    pub log_bytes: Option<u64>,
    pub volumes: Vec<Volume>,
    #[serde(skip_serializing_if = "Files::is_empty")]
    pub files: Files,
    /// Processes beside the main one, in the order of the job file.
    pub processes: Vec<Process>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub privileges: Privileges,
    /// The rights listed in the job's `identity`, or `None` if it has no identity.
    pub identity: Option<BTreeSet<String>>,
    /// The arguments for the command or the image's entry point. Defaults to the image's arguments, unless a
    /// command is set.
    pub args: Option<Vec<String>>,
    /// The host name. Defaults to `JOB-INDEX`.
    pub hostname: Option<String>,
    /// Extra `/etc/hosts` entries. Each maps a name to an address, `self` or `node`.
    pub hosts: BTreeMap<String, String>,
    /// Sysctls for the container's own network, such as `net.core.somaxconn`.
    pub sysctls: BTreeMap<String, String>,
    /// The signal that stops the container. Defaults to the image's.
    pub stop_signal: Option<String>,
    /// Whether to run covey's init as the first process, which forwards signals and reaps orphans.
    pub init: bool,
    /// Whether the main process runs in a terminal.
    pub tty: bool,
    /// Whether the standard input of the main process stays open.
    pub stdin_open: bool,
    /// Whether the root file system is read-only.
    pub read_only: bool,
    /// If set, the task uses the named volumes of index 0 of this job, which has the same owner.
    pub volumes_of: Option<String>,
    /// If set, the task is a volume shell, and never runs at the same time as the task that this names.
    pub shell: Option<Shell>,
    /// If set, the task runs beside index 0 of this job, its *main task*. The job has the same owner.
    pub sidecar_of: Option<String>,
    /// The namespaces of the main task that a sidecar joins.
    pub share: BTreeSet<SharedNamespace>,
    /// The stack whose aliases the task can resolve.
    pub stack: Option<String>,
    /// Jobs of the same owner that the task waits for each time it starts.
    pub depends_on: BTreeMap<String, Condition>,
}

/// The task whose volumes a volume shell opens (PROTOCOL volume-shell).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Shell {
    /// A job of the same owner.
    pub job: String,
    pub index: u32,
    /// The index in the job `volumes_of` to which the volumes belong.
    pub volume_index: u32,
}

impl Container {
    /// Returns where a gate or a signal reads its metric: at its `own` endpoint, or else at that of `metrics`.
    pub fn metrics_endpoint(&self, own: Option<&Endpoint>) -> Option<Endpoint> {
        let of_task = || {
            let metrics = self.metrics.as_ref()?;
            Some(Endpoint { http: metrics.http.clone(), port: metrics.port.clone() })
        };
        own.cloned().or_else(of_task)
    }

    /// The job of a sidecar's main task. `job` is the sidecar's own job.
    pub fn main_job(&self, job: &JobKey) -> Option<JobKey> {
        self.sidecar_of.as_ref().map(|name| JobKey { owner: job.owner.clone(), name: name.clone() })
    }

    /// The job and index to which the named volumes of this task belong.
    pub fn volume_holder(&self, job: &JobKey, index: u32) -> (JobKey, u32) {
        match &self.volumes_of {
            Some(name) => {
                let borrowed = self.shell.as_ref().map_or(0, |shell| shell.volume_index);
                (JobKey { owner: job.owner.clone(), name: name.clone() }, borrowed)
            }
            None => (job.base(), index),
        }
    }

    /// Returns the holder of the task's named volumes as a `VolumeKey`.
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

    /// Whether the task has volumes of its stack that its replicas can mount too.
    pub fn has_shareable_volumes(&self) -> bool {
        self.stack_volumes().next().is_some()
            && !self.volumes.iter().any(|volume| volume.per_task || volume.mirrored)
    }

    /// Returns the task's stack if any of its volumes belongs to the stack or is a host path with `stay`.
    pub fn stack_of_volumes(&self) -> Option<&String> {
        self.stack.as_ref().filter(|_| self.volumes.iter().any(|volume| volume.of_stack || volume.stay))
    }

    /// The size of the disk image that holds all named volumes of the task, if any of them has `copies = 2`.
    /// A task with `volumes_of` has no disk image of its own.
    pub fn mirror_bytes(&self) -> Option<u64> {
        self.mirror_sizes().into_values().reduce(u64::saturating_add)
    }

    /// What each named volume adds to [`Container::mirror_bytes`]. Empty if the task has no disk image.
    pub fn mirror_sizes(&self) -> BTreeMap<&str, u64> {
        if self.volumes_of.is_some() || !self.volumes.iter().any(|volume| volume.mirrored) {
            return BTreeMap::new();
        }
        let sizes = self.volumes.iter().filter_map(|volume| match &volume.source {
            Source::Name(name) => Some((name.as_str(), volume.size.unwrap_or(DEFAULT_VOLUME_BYTES))),
            _ => None,
        });
        sizes.collect()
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

    /// Returns the images that are mounted as volumes, each with its digest.
    pub fn images(&self) -> impl Iterator<Item = (&str, &str)> {
        self.volumes.iter().filter_map(|volume| match &volume.source {
            Source::Image(image) => Some((image.as_str(), image.rsplit_once('@')?.1)),
            _ => None,
        })
    }

    /// Returns the name of the volume that the image fills, if the task mounts the image as a seed.
    pub fn seeded_volume(&self, image: &str) -> Option<&str> {
        let mount =
            self.volumes.iter().find(|it| matches!(&it.source, Source::Image(name) if name == image))?;
        mount.path.strip_prefix("/.covey/fill/").filter(|_| crate::image::folder::is_seed(image))
    }

    /// Returns the names of the volumes that tie a task to its node. A host path with `stay` is represented
    /// by the empty `STAY_VOLUME`.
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
    /// The node's network.
    Host,
    /// Its own network namespace, with an address in the cell's network.
    #[default]
    Private,
    /// Only a loopback interface.
    None,
}

impl Network {
    pub fn is_host(&self) -> bool {
        *self == Network::Host
    }
}

/// A namespace that a sidecar can share with its main task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SharedNamespace {
    Network,
    Pid,
    Ipc,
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
#[serde_with::skip_serializing_none]
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "std::ops::Not::not")])]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Volume {
    /// Mount point, an absolute path.
    pub path: String,
    #[serde(flatten)]
    pub source: Source,
    /// Whether the task may write to a host path. This needs a grant.
    pub write: bool,
    /// Whether a host path ties the task to the node where it first started, even while that node is gone.
    pub stay: bool,
    /// Whether a read-only host path has the node's user IDs, as a writable one has. This needs the grant for writing.
    pub as_root: bool,
    /// Whether a host path must be free of symbolic links.
    pub no_links: bool,
    /// Whether a named volume or an NFS share is mounted read-only.
    pub read_only: bool,
    /// What the task does when the node with a named volume is lost.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub on_node_loss: OnNodeLoss,
    /// Whether a named volume belongs to the stack, so that all its jobs share one volume with this name.
    pub of_stack: bool,
    /// Whether each replica of a Compose service has its own instance of a volume of the stack.
    pub per_task: bool,
    /// The directory in a named volume that is mounted instead of the whole volume.
    pub subpath: Option<String>,
    /// Whether an empty named volume stays empty, instead of getting the image's files.
    pub no_copy: bool,
    /// The most that a named volume may hold, in bytes.
    pub size: Option<u64>,
    /// Whether a named volume has `copies = 2`. That mirrors the task's other named volumes too.
    pub mirrored: bool,
}

/// What a task does while the node with its volume is away.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnNodeLoss {
    /// The task waits for the node to return.
    #[default]
    Wait,
    /// The task starts on another node with an empty volume, provided that all its volumes allow this.
    Empty,
}

/// What is mounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// A named volume: a directory on the node that belongs to (job, index) and outlives the task.
    Name(String),
    /// A tmpfs of this size in bytes, which counts towards the task's memory.
    Tmpfs(u64),
    /// A path on the node, mounted read-only unless `write` is set. This needs a grant.
    Host(String),
    /// A directory that is shared by all tasks in the alloc that use this name. It is deleted with the
    /// alloc's copy.
    Shared(String),
    /// A read-only mount of what the last layer of an image (`NAME@sha256:…`) contains at the volume's path.
    Image(String),
    /// A directory of an NFS server. This needs a grant.
    Nfs(NfsShare),
}

/// A directory that an NFS server exports. It is displayed as `SERVER:/PATH`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, derive_more::Display)]
#[display("{server}:{export}")]
pub struct NfsShare {
    /// A host name, an IPv4 address, or an IPv6 address in brackets.
    pub server: String,
    /// The absolute path on the server.
    pub export: String,
    /// Mount options, each `NAME` or `NAME=VALUE`.
    pub options: Vec<String>,
    /// Whether two copies of a task may write at once.
    pub many_writers: bool,
}

impl NfsShare {
    /// The longest value that fsconfig(2) accepts.
    const MAX_BYTES: usize = 255;
    const DEFAULT_PORT: u16 = 2049;

    /// Parses `SERVER:/PATH`, and normalises the path.
    pub fn parse(text: &str) -> Option<NfsShare> {
        let (server, path) = text.split_once(":/")?;
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
        let is_valid = text.len() <= Self::MAX_BYTES
            && Self::is_server(server)
            && !parts.contains(&"..")
            && !path.contains(char::is_control);
        is_valid.then(|| NfsShare {
            server: server.into(),
            export: format!("/{}", parts.join("/")),
            options: Vec::new(),
            many_writers: false,
        })
    }

    /// Whether `text` can name a server.
    pub fn is_server(text: &str) -> bool {
        if let Some(address) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            return address.parse::<Ipv6Addr>().is_ok();
        }
        super::name::is_plain(text)
    }

    /// The TCP port of the server.
    pub fn port(&self) -> u16 {
        let written =
            self.options.iter().rev().find_map(|option| option.strip_prefix("port=")?.parse::<u16>().ok());
        written.filter(|port| *port != 0).unwrap_or(Self::DEFAULT_PORT)
    }
}

/// An additional process of a task.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Process {
    pub name: String,
    pub kind: ProcessKind,
    pub command: Vec<String>,
    /// Variables in addition to the task's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// `USER[:GROUP]`, by name or number. Defaults to the task's user.
    pub user: Option<String>,
    /// The working directory. Defaults to the task's.
    pub workdir: Option<String>,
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
    /// Once, as soon as the main process has started.
    PostStart,
    /// Before the main process gets its stop signal.
    PreStop,
}

/// A resource limit of a process (setrlimit(2)). `u64::MAX` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ulimit {
    pub soft: u64,
    pub hard: u64,
}

/// Privileges that containers do not have by default. All but `new_privileges` need a grant.
#[serde_with::apply(Vec => #[serde(skip_serializing_if = "Vec::is_empty")])]
#[serde_with::apply(bool => #[serde(skip_serializing_if = "std::ops::Not::not")])]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Privileges {
    /// Capability names in upper case and without the `CAP_` prefix, such as `NET_ADMIN`, or `ALL`.
    pub capabilities: Vec<String>,
    /// Devices of the node, each as `SOURCE[:TARGET][:PERMISSIONS]`.
    pub devices: Vec<String>,
    /// Run without a user namespace: root in the container is root on the node.
    pub host_users: bool,
    /// Let setuid programs such as `sudo` gain privileges, up to those of the container's root.
    pub new_privileges: bool,
    /// Run without a system call filter.
    pub no_seccomp: bool,
    /// Run as the node's root, with all capabilities and devices, and without a system call filter.
    pub privileged: bool,
    /// The namespaces that the container shares with its node.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub host_namespaces: BTreeSet<HostNamespace>,
}

impl Privileges {
    /// Whether the container uses this namespace of its node.
    pub fn shares(&self, namespace: HostNamespace) -> bool {
        self.host_namespaces.contains(&namespace)
    }

    /// Whether the container runs without a user namespace. Inside one, the kernel would refuse to mount the
    /// node's processes or message queues.
    pub fn has_host_users(&self) -> bool {
        self.host_users
            || self.privileged
            || self.shares(HostNamespace::Pid)
            || self.shares(HostNamespace::Ipc)
    }

    /// The parsed entries of `devices`.
    pub fn device_mappings(&self) -> impl Iterator<Item = DeviceMapping<'_>> {
        self.devices.iter().map(|text| DeviceMapping::parse(text))
    }
}

/// A namespace that a container can share with its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HostNamespace {
    Pid,
    Ipc,
    Uts,
    Cgroup,
}

/// A device of the node, or a directory of devices, as a container gets it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeviceMapping<'a> {
    /// The path on the node.
    pub source: &'a str,
    /// The path in the container.
    pub target: &'a str,
    /// Some of the letters `r` (read), `w` (write) and `m` (mknod).
    pub permissions: &'a str,
}

impl<'a> DeviceMapping<'a> {
    /// Splits `SOURCE[:TARGET][:PERMISSIONS]`. Other colons belong to a path, as in `/dev/disk/by-path`.
    pub fn parse(text: &'a str) -> Self {
        let (paths, permissions) = match text.rsplit_once(':') {
            Some((paths, last)) if !last.is_empty() && last.chars().all(|c| "rwm".contains(c)) => {
                (paths, last)
            }
            _ => (text, "rwm"),
        };
        match paths.find(":/") {
            Some(colon) => {
                DeviceMapping { source: &paths[..colon], target: &paths[colon + 1..], permissions }
            }
            None => DeviceMapping { source: paths, target: paths, permissions },
        }
    }
}
