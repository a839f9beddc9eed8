//! Builds a container's OCI runtime spec with safe defaults. The spec only depends on the host through
//! [`HostFeatures`]. Start with [`build`].

pub mod seccomp;

use std::{
    collections::HashSet,
    fs::{self, File, Metadata},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{FileTypeExt as _, MetadataExt as _},
    },
    path::{Path, PathBuf},
};

use caps::CapSet;
use oci_spec::{
    OciSpecError,
    runtime::{
        Capability, LinuxBuilder, LinuxCapabilitiesBuilder, LinuxDevice, LinuxDeviceType,
        LinuxIdMappingBuilder, LinuxNamespace, LinuxNamespaceBuilder, LinuxNamespaceType, Mount,
        MountBuilder, PosixRlimit, PosixRlimitBuilder, PosixRlimitType, Process, ProcessBuilder, RootBuilder,
        Spec, SpecBuilder, UserBuilder,
    },
};
use sys::os::if_found;

use crate::bundle::{Bind, IdMap, bind_source, environment};

/// Limit of open files (and sockets) in a container, if the host allows as many.
const MAX_OPEN_FILES: u64 = 1_048_576;
/// The limit on open files if the agent lacks `CAP_SYS_RESOURCE`. Some sandboxes allow no more than this.
const MAX_OPEN_FILES_UNPRIVILEGED: u64 = 20_000;
/// The maximum number of pseudoterminals in a container. By default, the kernel has 3,072 for all containers together.
pub(crate) const MAX_PSEUDOTERMINALS: u32 = 256;

/// Docker's default capabilities, without `MKNOD`. Portable images do not need to create devices.
const CAPABILITIES: [Capability; 13] = [
    Capability::Chown,
    Capability::DacOverride,
    Capability::Fowner,
    Capability::Fsetid,
    Capability::Kill,
    Capability::Setgid,
    Capability::Setuid,
    Capability::Setpcap,
    Capability::Setfcap,
    Capability::NetBindService,
    Capability::NetRaw,
    Capability::SysChroot,
    Capability::AuditWrite,
];

/// Files that reveal secrets of the host or other containers.
const MASKED_PATHS: [&str; 13] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
    "/sys/kernel/debug",
];

/// Files that could change the host.
const READ_ONLY_PATHS: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// The parameters of a container.
#[derive(Clone, Debug)]
pub struct SpecInput {
    /// The program and its arguments.
    pub args: Vec<String>,
    /// Environment variables as `NAME=value`. The last value for each name wins, and `PATH` is added if it is
    /// missing.
    pub env: Vec<String>,
    /// The working directory; created if the image lacks it.
    pub cwd: PathBuf,
    /// The host name in the container.
    pub hostname: String,
    /// The id mapping for a user namespace, or `None` to stay in the host's.
    pub idmap: Option<IdMap>,
    /// The root file system is mounted read-only.
    pub read_only: bool,
    /// Added to the kernel's OOM score: processes with a higher score are killed first when the *host* is out of
    /// memory.
    pub oom_score_adj: i32,
    /// The path of the container's network namespace (see `network`), or `None` for the host's network.
    pub network: Option<PathBuf>,
    /// Read-only files of the host: their paths on the host and in the container (see `network::files`).
    pub etc: Vec<(PathBuf, PathBuf)>,
    /// Capabilities besides the default ones. Users other than root get them too.
    pub capabilities: Vec<Capability>,
    /// File systems in memory.
    pub tmpfs: Vec<Tmpfs>,
    /// The binds of the bundle, in the same order.
    pub binds: Vec<Bind>,
}

/// A file system in memory. Its content is charged to the container's memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tmpfs {
    /// The path in the container.
    pub target: PathBuf,
    /// The maximum size in bytes.
    pub bytes: u64,
}

/// Linux has no such capability.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Linux has no capability `{0}`")]
pub struct UnknownCapability(pub String);

/// Parse the name of a capability, with or without `CAP_`.
pub fn capability(name: &str) -> Result<Capability, UnknownCapability> {
    let bare = name.strip_prefix("CAP_").unwrap_or(name);
    bare.parse().map_err(|_| UnknownCapability(name.to_string()))
}

/// Features of the host that a spec depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostFeatures {
    /// The agent may raise resource limits and lower OOM scores (`CAP_SYS_RESOURCE`).
    pub sys_resource: bool,
    /// Pure cgroup v2: containers get a read-only view of their own cgroup.
    pub cgroup2: bool,
    /// The host's limit of open files.
    pub nofile: u64,
}

impl HostFeatures {
    /// Detect the features of this machine.
    pub fn detect() -> HostFeatures {
        let sys_resource = caps::has_cap(None, CapSet::Effective, caps::Capability::CAP_SYS_RESOURCE);
        let nofile = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE);
        HostFeatures {
            sys_resource: sys_resource.unwrap_or(false),
            cgroup2: Path::new("/sys/fs/cgroup/cgroup.controllers").exists(),
            nofile: nofile.map_or(1024, |(_, hard)| hard),
        }
    }
}

/// Build the spec; depends only on the arguments. It has no resource limits (the shim sets them, see `cgroup`) and no
/// resolved user (the shim looks it up in the container's own files).
pub fn build(input: &SpecInput, host: &HostFeatures) -> Result<Spec, OciSpecError> {
    let mut spec = build_without_seccomp(input, host)?;
    if let Some(linux) = spec.linux_mut() {
        linux.set_seccomp(Some(seccomp::profile(&input.capabilities)?));
    }
    Ok(spec)
}

/// Like `build`, but without a seccomp filter, for comparisons with other runtimes.
pub fn build_without_seccomp(input: &SpecInput, host: &HostFeatures) -> Result<Spec, OciSpecError> {
    let granted: HashSet<Capability> = input.capabilities.iter().copied().collect();
    let capabilities: HashSet<Capability> = granted.iter().copied().chain(CAPABILITIES).collect();
    let capabilities = LinuxCapabilitiesBuilder::default()
        .bounding(capabilities.clone())
        .effective(capabilities.clone())
        .permitted(capabilities)
        // The inheritable and ambient sets preserve the granted capabilities when a non-root user executes a
        // program.
        .inheritable(granted.clone())
        .ambient(granted)
        .build()?;
    let mut process = ProcessBuilder::default()
        .args(input.args.clone())
        .env(environment(&input.env))
        .cwd(&input.cwd)
        .user(UserBuilder::default().uid(0u32).gid(0u32).build()?)
        .capabilities(capabilities)
        .no_new_privileges(true)
        .rlimits(vec![nofile(host)?]);
    if input.oom_score_adj >= 0 || host.sys_resource {
        process = process.oom_score_adj(input.oom_score_adj);
    }

    let mut namespaces = vec![
        LinuxNamespaceType::Pid,
        LinuxNamespaceType::Mount,
        LinuxNamespaceType::Ipc,
        LinuxNamespaceType::Uts,
        LinuxNamespaceType::Cgroup,
    ];
    namespaces.extend(input.idmap.map(|_| LinuxNamespaceType::User));
    let namespaces = namespaces.into_iter().map(|kind| LinuxNamespaceBuilder::default().typ(kind).build());
    let mut namespaces = namespaces.collect::<Result<Vec<_>, _>>()?;
    if let Some(path) = &input.network {
        let network = LinuxNamespaceBuilder::default().typ(LinuxNamespaceType::Network).path(path);
        namespaces.push(network.build()?);
    }
    let mut linux = LinuxBuilder::default()
        .namespaces(namespaces)
        .masked_paths(MASKED_PATHS.map(String::from).to_vec())
        .readonly_paths(READ_ONLY_PATHS.map(String::from).to_vec());
    if let Some(IdMap { host, size }) = input.idmap {
        let ids = vec![LinuxIdMappingBuilder::default().host_id(host).container_id(0u32).size(size).build()?];
        linux = linux.uid_mappings(ids.clone()).gid_mappings(ids);
    }

    let mut spec = SpecBuilder::default()
        .version("1.0.2")
        .root(RootBuilder::default().path("rootfs").readonly(input.read_only).build()?)
        .process(process.build()?)
        .hostname(&input.hostname)
        .mounts(mounts(input, host)?)
        .linux(linux.build()?)
        .build()?;
    // The builder's defaults would request cgroups, which libcontainer must not manage.
    if let Some(linux) = spec.linux_mut() {
        linux.set_resources(None).set_cgroups_path(None).set_devices(None);
    }
    Ok(spec)
}

/// Remove a namespace from a spec, so that libcontainer does not handle it.
pub(crate) fn take_namespace(spec: &mut Spec, which: fn(&LinuxNamespace) -> bool) -> Option<LinuxNamespace> {
    let namespaces = spec.linux_mut().as_mut()?.namespaces_mut().as_mut()?;
    namespaces.iter().position(which).map(|at| namespaces.remove(at))
}

fn nofile(host: &HostFeatures) -> Result<PosixRlimit, OciSpecError> {
    let most = if host.sys_resource { MAX_OPEN_FILES } else { MAX_OPEN_FILES_UNPRIVILEGED.min(host.nofile) };
    PosixRlimitBuilder::default().typ(PosixRlimitType::RlimitNofile).soft(most).hard(most).build()
}

fn mounts(input: &SpecInput, host: &HostFeatures) -> Result<Vec<Mount>, OciSpecError> {
    let mount = |kind: &str, source: &Path, target: &Path, options: &str| {
        MountBuilder::default()
            .typ(kind)
            .source(source)
            .destination(target)
            .options(options.split(',').map(String::from).collect::<Vec<_>>())
            .build()
    };
    let fs =
        |kind: &str, target: &str, options: &str| mount(kind, Path::new(kind), Path::new(target), options);
    let pseudoterminals =
        format!("nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5,max={MAX_PSEUDOTERMINALS}");
    let mut mounts = vec![
        fs("proc", "/proc", "nosuid,noexec,nodev")?,
        fs("tmpfs", "/dev", "nosuid,strictatime,mode=755,size=65536k")?,
        fs("devpts", "/dev/pts", &pseudoterminals)?,
        fs("mqueue", "/dev/mqueue", "nosuid,noexec,nodev")?,
        fs("tmpfs", "/dev/shm", "nosuid,noexec,nodev,mode=1777,size=65536k")?,
        // A bind mount, not a new sysfs: in a user namespace only the owner of the network namespace may mount one.
        // The shim has removed the mounts below the host's.
        mount("bind", Path::new("/sys"), Path::new("/sys"), "rbind,rro,ro,nosuid,noexec,nodev")?,
    ];
    if host.cgroup2 {
        mounts.push(fs("cgroup2", "/sys/fs/cgroup", "ro,nosuid,noexec,nodev")?);
    }
    for (source, target) in &input.etc {
        mounts.push(mount("bind", source, target, "bind,ro,nosuid,noexec,nodev")?);
    }
    let mut more = Vec::new();
    for Tmpfs { target, bytes } in &input.tmpfs {
        let options = format!("nosuid,nodev,mode=1777,size={bytes}");
        more.push(mount("tmpfs", Path::new("tmpfs"), target, &options)?);
    }
    for (n, bind) in input.binds.iter().enumerate() {
        // The shim has already applied the mount's restrictions.
        more.push(mount("bind", &bind_source(n), &bind.target, "rbind")?);
    }
    // A mount below another one must come after it.
    more.sort_by_key(|mount| mount.destination().components().count());
    mounts.extend(more);
    Ok(mounts)
}

// The namespaces of a running container that a new container joins.

/// Open namespaces of another container. They must stay open until the new container runs.
///
/// The mount namespace is not joined: the shim only takes `/dev/shm` from it.
#[derive(Debug, Default)]
pub struct JoinedNamespaces {
    files: Vec<(LinuxNamespaceType, File)>,
}

impl JoinedNamespaces {
    /// Opens a namespace of a process. It refuses the host's namespaces, because using those needs a right.
    pub fn open(&mut self, pid: i32, kind: LinuxNamespaceType) -> io::Result<()> {
        let name = match kind {
            LinuxNamespaceType::Network => "net",
            LinuxNamespaceType::Pid => "pid",
            LinuxNamespaceType::Ipc => "ipc",
            LinuxNamespaceType::User => "user",
            LinuxNamespaceType::Mount => "mnt",
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        let file = File::open(format!("/proc/{pid}/ns/{name}"))?;
        if file.metadata()?.ino() == fs::metadata(format!("/proc/self/ns/{name}"))?.ino() {
            return Err(io::Error::other(format!(
                "it uses the node's {name} namespace, which each job must request for itself"
            )));
        }
        self.files.push((kind, file));
        Ok(())
    }

    /// Makes the spec use these namespaces instead of new ones.
    pub fn apply(&self, spec: &mut Spec) -> Result<(), OciSpecError> {
        let Some(linux) = spec.linux_mut() else { return Ok(()) };
        for (kind, file) in &self.files {
            let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
            let namespaces = linux.namespaces_mut().get_or_insert_with(Vec::new);
            namespaces.retain(|namespace| namespace.typ() != *kind);
            namespaces.push(LinuxNamespaceBuilder::default().typ(*kind).path(path).build()?);
            if *kind == LinuxNamespaceType::User {
                linux.set_uid_mappings(None).set_gid_mappings(None);
            }
        }
        Ok(())
    }
}

// Privileged containers, which may do whatever root may do on the host.

/// The parts of the host's `/dev` that a container does not get, mostly because it has its own.
const SKIPPED: [&str; 6] =
    ["/dev/console", "/dev/hugepages", "/dev/mqueue", "/dev/ptmx", "/dev/pts", "/dev/shm"];

/// The capabilities and devices that this host can give to a privileged container.
#[derive(Clone, Debug)]
pub struct HostPrivileges {
    capabilities: HashSet<Capability>,
    devices: Vec<LinuxDevice>,
}

/// Reads the capabilities of the calling process, which cannot pass on any others.
pub fn host_capabilities() -> io::Result<HashSet<Capability>> {
    let permitted = caps::read(None, CapSet::Permitted).map_err(io::Error::other)?;
    Ok(permitted.iter().filter_map(|held| capability(&held.to_string()).ok()).collect())
}

impl HostPrivileges {
    /// Reads the capabilities of the calling process, and lists `/dev`.
    pub fn detect() -> io::Result<HostPrivileges> {
        Ok(HostPrivileges { capabilities: host_capabilities()?, devices: host_devices()? })
    }

    /// Lifts the restrictions of a spec. The shim makes `/sys` and the v1 cgroups writable.
    fn apply(&self, spec: &mut Spec) {
        if let Some(process) = spec.process_mut()
            && let Some(mut sets) = process.capabilities().clone()
        {
            // As in Docker, the ambient set is unchanged, so only root starts with these capabilities.
            sets.set_bounding(Some(self.capabilities.clone()));
            sets.set_effective(Some(self.capabilities.clone()));
            sets.set_permitted(Some(self.capabilities.clone()));
            process.set_capabilities(Some(sets));
        }
        let mut devices = self.devices.clone();
        for mount in spec.mounts_mut().iter_mut().flatten() {
            if mount.typ().as_deref() == Some("cgroup2") {
                let mut options = mount.options().clone().unwrap_or_default();
                options.retain(|option| option != "ro");
                mount.set_options(Some(options));
            }
            // Devices are created after the mounts, and must neither collide with a mount nor end up in a volume.
            if mount.destination() != Path::new("/dev") {
                devices.retain(|device| !device.path().starts_with(mount.destination()));
            }
        }
        if let Some(linux) = spec.linux_mut() {
            linux.set_seccomp(None).set_masked_paths(None).set_readonly_paths(None);
            linux.set_devices(Some(devices));
        }
    }
}

/// Lists the devices below `/dev`, without following links. Devices may be unplugged meanwhile.
fn host_devices() -> io::Result<Vec<LinuxDevice>> {
    let mut devices = Vec::new();
    let mut directories = vec![PathBuf::from("/dev")];
    while let Some(directory) = directories.pop() {
        let Some(entries) = if_found(fs::read_dir(directory))? else { continue };
        for entry in entries {
            let path = entry?.path();
            if path.to_str().is_none_or(|text| SKIPPED.contains(&text)) {
                continue;
            }
            let Some(metadata) = if_found(fs::symlink_metadata(&path))? else { continue };
            if metadata.is_dir() {
                directories.push(path);
            } else {
                devices.extend(device(path, &metadata));
            }
        }
    }
    Ok(devices)
}

fn device(path: PathBuf, metadata: &Metadata) -> Option<LinuxDevice> {
    let kind = match metadata.file_type() {
        kind if kind.is_char_device() => LinuxDeviceType::C,
        kind if kind.is_block_device() => LinuxDeviceType::B,
        _ => return None,
    };
    let mut device = LinuxDevice::default();
    device.set_path(path);
    device.set_typ(kind);
    device.set_major(i64::from(libc::major(metadata.rdev())));
    device.set_minor(i64::from(libc::minor(metadata.rdev())));
    device.set_file_mode(Some(metadata.mode() & 0o777));
    device.set_uid(Some(metadata.uid()));
    device.set_gid(Some(metadata.gid()));
    Some(device)
}

// Changes the default restrictions of a container. They are stored in its spec, so they also apply to `exec`.

/// The annotation with the supplementary groups. Only the shim can resolve their names, in the container's files.
const GROUPS: &str = "covey.groups";
/// The annotation for [`Confinement::switches_users`]. The command line is no proof, because an image can choose it.
const SWITCHES_USERS: &str = "covey.switches-users";
/// The annotation of a privileged container.
const PRIVILEGED: &str = "covey.privileged";
/// The annotation of a container that sees all cgroups of the host.
const HOST_CGROUPS: &str = "covey.host-cgroups";
/// The annotation for [`Confinement::is_tenant`].
const TENANT: &str = "covey.tenant";

/// The maximum number of pseudoterminals in a tenant's container.
pub const MAX_TENANT_PSEUDOTERMINALS: u32 = 32;

/// How a container's restrictions differ from the defaults.
#[derive(Clone, Debug, Default)]
pub struct Confinement {
    /// The names of default capabilities to remove, or `ALL`. Granted capabilities stay.
    pub drop_capabilities: Vec<String>,
    /// Resource limits of each process.
    pub ulimits: Vec<Ulimit>,
    /// Supplementary groups, by name or number.
    pub groups: Vec<String>,
    /// Whether the program is covey's supervisor, and one of its processes has its own user.
    pub switches_users: bool,
    /// Whether setuid programs and file capabilities take effect.
    pub new_privileges: bool,
    /// Whether to omit the system call filter.
    pub no_seccomp: bool,
    /// Whether the filter lets processes create and enter namespaces of their own.
    pub nested_namespaces: bool,
    /// Restricts what the kernel counts only for the whole machine: AIO contexts and pseudoterminals.
    pub is_tenant: bool,
    /// Makes the container privileged, which overrides `drop_capabilities`. It must have no user namespace.
    pub privileged: Option<HostPrivileges>,
    /// The namespaces that the container shares with the host.
    pub host_namespaces: Vec<LinuxNamespaceType>,
}

/// A resource limit. `u64::MAX` means unlimited.
#[derive(Clone, Debug)]
pub struct Ulimit {
    /// A name such as `nofile`.
    pub name: String,
    /// The limit that the kernel enforces.
    pub soft: u64,
    /// The value up to which a process may raise the soft limit.
    pub hard: u64,
}

impl Confinement {
    /// Changes a spec from [`build`].
    pub fn apply(&self, spec: &mut Spec) -> Result<(), OciSpecError> {
        if let Some(process) = spec.process_mut() {
            process.set_no_new_privileges(Some(!self.new_privileges));
            self.remove_capabilities(process);
            self.set_ulimits(process)?;
        }
        if self.no_seccomp
            && let Some(linux) = spec.linux_mut()
        {
            linux.set_seccomp(None);
        }
        if self.nested_namespaces
            && let Some(linux) = spec.linux_mut()
        {
            linux.set_seccomp(Some(seccomp::nesting_profile()?));
        }
        if self.is_tenant {
            annotate(spec, TENANT, "true");
            if let Some(profile) = spec.linux_mut().as_mut().and_then(|linux| linux.seccomp_mut().as_mut()) {
                seccomp::remove_aio(profile);
            }
        }
        if self.switches_users {
            annotate(spec, SWITCHES_USERS, "true");
        }
        if !self.groups.is_empty() {
            annotate(spec, GROUPS, &self.groups.join(" "));
        }
        if let Some(privileges) = &self.privileged {
            privileges.apply(spec);
            annotate(spec, PRIVILEGED, "true");
        }
        for kind in &self.host_namespaces {
            share_with_host(spec, *kind);
        }
        Ok(())
    }

    fn drops(&self, which: Capability) -> bool {
        self.drop_capabilities.iter().any(|name| name == "ALL" || capability(name) == Ok(which))
    }

    fn remove_capabilities(&self, process: &mut Process) {
        let Some(mut sets) = process.capabilities().clone() else { return };
        // The ambient set contains exactly the granted capabilities.
        let mut kept: HashSet<Capability> = sets.ambient().clone().unwrap_or_default();
        kept.extend(CAPABILITIES.into_iter().filter(|which| !self.drops(*which)));
        sets.set_bounding(Some(kept.clone()));
        sets.set_effective(Some(kept.clone()));
        sets.set_permitted(Some(kept));
        process.set_capabilities(Some(sets));
    }

    fn set_ulimits(&self, process: &mut Process) -> Result<(), OciSpecError> {
        let mut limits = process.rlimits().clone().unwrap_or_default();
        for ulimit in &self.ulimits {
            let name = format!("RLIMIT_{}", ulimit.name.to_ascii_uppercase());
            let Ok(kind) = name.parse::<PosixRlimitType>() else {
                return Err(OciSpecError::Other(format!("Linux has no resource limit {name}")));
            };
            // A default limit is already the highest that a container can have.
            let default = limits.iter().find(|limit| limit.typ() == kind);
            let hard = default.map_or(ulimit.hard, |limit| limit.hard().min(ulimit.hard));
            let soft = ulimit.soft.min(hard);
            limits.retain(|limit| limit.typ() != kind);
            limits.push(PosixRlimitBuilder::default().typ(kind).soft(soft).hard(hard).build()?);
        }
        process.set_rlimits(Some(limits));
        Ok(())
    }
}

/// Returns the groups that [`Confinement::apply`] has recorded.
pub(crate) fn extra_groups(spec: &Spec) -> Vec<&str> {
    let groups = spec.annotations().as_ref().and_then(|annotations| annotations.get(GROUPS));
    groups.map(|groups| groups.split(' ').collect()).unwrap_or_default()
}

/// Whether [`Confinement::switches_users`] was set.
pub(crate) fn switches_users(spec: &Spec) -> bool {
    has_annotation(spec, SWITCHES_USERS)
}

/// Whether the container may write to `/sys` and to its cgroups.
pub(crate) fn is_privileged(spec: &Spec) -> bool {
    has_annotation(spec, PRIVILEGED)
}

/// Whether the container is in the host's cgroup namespace.
pub(crate) fn has_host_cgroups(spec: &Spec) -> bool {
    has_annotation(spec, HOST_CGROUPS)
}

/// How many pseudoterminals the container may have.
pub(crate) fn max_pseudoterminals(spec: &Spec) -> u32 {
    if has_annotation(spec, TENANT) { MAX_TENANT_PSEUDOTERMINALS } else { MAX_PSEUDOTERMINALS }
}

fn share_with_host(spec: &mut Spec, kind: LinuxNamespaceType) {
    if let Some(linux) = spec.linux_mut()
        && let Some(namespaces) = linux.namespaces_mut()
    {
        namespaces.retain(|namespace| namespace.typ() != kind);
    }
    if kind == LinuxNamespaceType::Uts {
        spec.set_hostname(None);
    }
    if kind == LinuxNamespaceType::Cgroup {
        // A new mount in the host's cgroup namespace would reset options such as `nsdelegate` for the whole
        // machine. The shim clones the host's mount instead.
        if let Some(mounts) = spec.mounts_mut() {
            mounts.retain(|mount| mount.typ().as_deref() != Some("cgroup2"));
        }
        annotate(spec, HOST_CGROUPS, "true");
    }
}

fn annotate(spec: &mut Spec, name: &str, value: &str) {
    let mut annotations = spec.annotations().clone().unwrap_or_default();
    annotations.insert(name.to_string(), value.to_string());
    spec.set_annotations(Some(annotations));
}

fn has_annotation(spec: &Spec, name: &str) -> bool {
    spec.annotations().as_ref().is_some_and(|annotations| annotations.contains_key(name))
}

#[cfg(test)]
mod tests;
