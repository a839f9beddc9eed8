//! Prepares a run: makes a bundle from the core's start command and spawns the shim.

use std::{
    io::PipeReader,
    net::{Ipv4Addr, TcpListener},
    path::PathBuf,
    sync::Arc,
};

use agent_core::event::{Fault, StartRun};
use agent_member::dir::store::MAX_OWNERS;
use host::lanes::Lanes;
use model::{
    job::container::{Class, Container, HostNamespace, Network, ProcessKind},
    network::{block_of, node_address, range_of},
    resources::{CPU, DISK, MEMORY},
    task::{TaskSpec, symptom::SymptomKind},
};
use oci::{
    bundle::{Bind, BindKind, Bundle, BundleConfig, IdMap},
    cgroup::{Disk, IoLimits, Limits},
    spec::{self, Confinement, HostPrivileges, SpecInput, Ulimit},
    storage::quota::Quotas,
    supervisor,
};
use oci_image::digest::Digest;
use oci_network::{
    Namespace,
    files::{EtcFiles, NetworkMode, host_resolv_conf, override_resolv_conf},
};
use oci_spec::runtime::LinuxNamespaceType;

use super::{
    Containers,
    arguments::{self, environment, supervised},
    devices,
    network::Wired,
    sidecar,
};
use crate::{
    health::first_start, machine::cgroup_band, network::task_dns::forwardable_servers, storage::logs,
};

/// The reason why a run was not started.
pub(super) struct Failure {
    pub(super) why: String,
    pub(super) fault: Fault,
    pub(super) symptom: Option<SymptomKind>,
}

/// The first user ID for job owners. It is above the range that systemd assigns to its own containers.
const FIRST_UID: u32 = 0x7000_0000;
/// Number of user IDs per owner.
const UIDS_PER_OWNER: u32 = 0x1_0000;
/// The user IDs of all tasks with an NFS share, after the ranges of owners. NFS has no ID-mapped mounts, so the server
/// stores these IDs, and they must be the same on every node and in every release (docs/volumes.md).
const NFS_IDS: IdMap = IdMap { host: 0x7fff_0000, size: UIDS_PER_OWNER };
/// Default maximum size of each log stream of a run, in bytes.
const DEFAULT_MAX_LOG_BYTES: u64 = 64 << 20;
/// The annotation of the OCI spec that contains the image's stop signal.
const STOP_SIGNAL: &str = "org.opencontainers.image.stopSignal";
/// Default maximum number of processes in a task.
const DEFAULT_MAX_PIDS: u64 = 4096;

/// A start can take as long as its owner likes, for example to fill a volume from the image.
static STARTS: Lanes<16> = Lanes::new();

/// Returns the first port that another process listens on. The container binds its ports later. If another
/// process takes a port in between, the start fails.
pub(super) fn busy_port(ports: impl Iterator<Item = u16>) -> Option<u16> {
    ports.into_iter().find(|port| {
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port))
            .is_err_and(|e| e.kind() == std::io::ErrorKind::AddrInUse)
    })
}

/// Creates the run's network and bundle, and spawns its shim. The shim reports the result of the start on the
/// returned pipe.
pub(super) async fn spawn(
    containers: &Arc<Containers>,
    mut start: StartRun,
    files: super::files::Rendered,
    shares: Vec<Bind>,
) -> Result<(Bundle, PipeReader, Wired), Failure> {
    if let Some(address) = start.address {
        containers.network.await_prepared(address).await.map_err(transient)?;
    }
    if start.spec.container.privileges.shares(HostNamespace::Pid) && start.kill_at_ms.is_some() {
        return Err(impossible(
            "a strict singleton cannot share the node's PID namespace, because its processes could outlive its lease",
        ));
    }
    if start.spec.container.privileges.shares(HostNamespace::Uts) {
        let name = std::fs::read_to_string("/proc/sys/kernel/hostname").map_err(transient)?;
        start.hostname = name.trim_end().to_owned();
    }
    let idmap = match (start.spec.container.privileges.has_host_users(), &containers.idmaps) {
        (true, _) => None,
        (false, Ok(())) if !shares.is_empty() => Some(NFS_IDS),
        (false, Ok(())) => Some(idmap(containers, &start.spec.job.owner).await?),
        (false, Err(why)) => {
            return Err(transient(format!(
                "this node cannot give the container a user namespace, and root in it would be root on the node: {why}"
            )));
        }
    };
    let containers = containers.clone();
    let dns = dns_server(&containers, &start).await;
    let owner = start.spec.job.owner.clone();
    let made = STARTS.run(&owner, move || {
        let dir = containers.bundles.join(start.run.to_string());
        let space = containers.writable_space(&start)?;
        start.spec.container.read_only |= space.is_read_only;
        let wired = containers.wire(&start, sidecar::open(&containers, &start, idmap)?)?;
        let resolv_conf = match &wired.shared.network {
            Some(network) => Some(network.resolv_conf.clone()),
            None => resolv_conf(&containers, &start.spec, dns, wired.whose()),
        };
        let mut etc = EtcFiles::new(Bundle::at(&dir).etc(), &start.hostname, wired.whose(), resolv_conf);
        start.spec.container.hosts.iter().for_each(|(name, to)| etc.add_host(&wired.host_address(to), name));
        let (mut config, spec) = bundle(&containers, &start, idmap, &wired, etc.mounts.clone(), shares)?;
        containers.reserve_share(&start, &mut config);
        let file_bytes = files.tmpfs_bytes(&start.spec.container.files, &start.env);
        containers.reserve_files(start.run, file_bytes).map_err(transient)?;
        // An interrupted start of the same run may have left a bundle. Usually there is nothing to remove.
        let _ = std::fs::remove_dir_all(&dir);
        let volumes_lock = containers.size_volumes(&start, &space)?;
        let retained = &containers.storage.retained;
        let earlier =
            if start.keeps_files { retained.kept_for(start.run, &mut config, space.is_pooled) } else { None };
        let bundle = Bundle::create(dir, &config, &spec).map_err(transient)?;
        drop(volumes_lock);
        let has_layer = match earlier {
            Some(earlier) => retained.hand_over(earlier, &bundle).map_err(transient)?,
            None => false,
        };
        if space.is_pooled && !has_layer {
            containers.create_pooled_layer(&start, &bundle)?;
        }
        if let (Some(quotas), Some(project)) = (&containers.quotas, config.project)
            && !space.is_pooled
            && let Some(bytes) = layer_quota(&start.spec)
            && let Err(error) = quotas.limit_bundle(&bundle, project, bytes)
        {
            tracing::warn!(
                "{}: cannot set its disk quota, so its usage is measured instead: {error}",
                config.run
            );
        }
        etc.write().map_err(transient)?;
        containers.files.create(&start, &bundle, &config, &files)?;
        containers.create_identity(&start)?;
        let origin = logs::Origin { job: start.spec.job.clone(), version: start.version.number };
        logs::record_origin(&bundle.log(), &origin).map_err(transient)?;
        if let Some((alloc, cpu_milli)) = start.alloc {
            config.cgroup.create().map_err(transient)?;
            containers
                .tree
                .limit_group(config.cgroup.band, &alloc.generation.to_string(), cpu_milli)
                .map_err(transient)?;
        }
        containers.enforce_share(start.run, &config.cgroup)?;
        containers.enforce_proxy_budget(&start).map_err(transient)?;
        devices::allow_devices(&config, &start.spec.container.privileges)?;
        if start.kill_at_ms.is_some() {
            bundle.create_lease(containers.deadlines.get(start.run)).map_err(transient)?;
        }
        let announcement = containers.server.spawn(bundle.dir(), &config.cgroup).map_err(transient)?;
        Ok((bundle, announcement, wired))
    });
    made.await.unwrap_or_else(|_| Err(transient("the start was interrupted")))
}

/// Returns the address at which a task reaches the node's DNS responder, or `None` if it uses other servers.
async fn dns_server(containers: &Containers, start: &StartRun) -> Option<Ipv4Addr> {
    let container = &start.spec.container;
    // The responder cannot tell an owner's tasks on the host network apart, so they query their servers directly.
    let uses_other_servers = start.address.is_none() && !container.dns_servers.is_empty();
    if uses_other_servers || container.network == Network::None || !containers.dns.is_on().await {
        return None;
    }
    match start.address {
        Some(address) => Some(node_address(block_of(address.ip))),
        None => containers.dns.address(&start.spec.job.owner, container.stack.as_deref()).await.ok(),
    }
}

/// Returns a task's `resolv.conf`, or `None` if the task uses the host's.
fn resolv_conf(
    containers: &Containers,
    spec: &TaskSpec,
    responder: Option<Ipv4Addr>,
    network: NetworkMode,
) -> Option<String> {
    let servers = &spec.container.dns_servers;
    let search = &spec.container.dns_search;
    let options = &spec.container.dns_options;
    match responder {
        Some(responder) => {
            let host = override_resolv_conf(&host_resolv_conf(NetworkMode::Host), &[], search, options);
            let mut text = containers.dns.resolv_conf(&host, responder, &spec.job.owner);
            let mut cell = vec![range_of(block_of(responder))];
            cell.extend(containers.dns.service_range());
            if forwardable_servers(servers, &cell).is_empty() {
                // After the responder's SERVFAIL, the task queries these servers itself, under its own policy.
                text.extend(servers.iter().map(|server| format!("nameserver {server}\n")));
            }
            Some(text)
        }
        None if servers.is_empty() && search.is_empty() && options.is_empty() => None,
        None => Some(override_resolv_conf(&host_resolv_conf(network), servers, search, options)),
    }
}

/// Returns the limit that keeps a tenant's core dumps from a collector on the node, where they would count for no
/// owner. A dump into a file needs no limit, because the kernel writes it inside the container.
fn core_dump_limit(core_pattern: &str) -> Option<Ulimit> {
    // For a pipe, the kernel ignores every limit except 1, which cancels the dump. For a socket (`@`), the collector
    // has to apply the limit.
    core_pattern.starts_with(['|', '@']).then(|| Ulimit { name: "core".to_owned(), soft: 1, hard: 1 })
}

fn confinement(task: &TaskSpec) -> Result<Confinement, Failure> {
    let container = &task.container;
    let mut ulimits = Vec::new();
    for (name, limit) in &container.ulimits {
        ulimits.push(Ulimit { name: name.clone(), soft: limit.soft, hard: limit.hard });
    }
    // A kernel without core dumps lacks this file.
    if task.ceilings.is_some()
        && let Ok(pattern) = std::fs::read_to_string("/proc/sys/kernel/core_pattern")
        && let Some(limit) = core_dump_limit(&pattern)
    {
        ulimits.retain(|own| own.name != limit.name);
        ulimits.push(limit);
    }
    let privileged = container.privileges.privileged.then(HostPrivileges::detect).transpose();
    let privileged =
        privileged.map_err(|e| transient(format!("cannot list the node's devices and capabilities: {e}")))?;
    let host_namespaces = container.privileges.host_namespaces.iter().map(|namespace| match namespace {
        HostNamespace::Pid => LinuxNamespaceType::Pid,
        HostNamespace::Ipc => LinuxNamespaceType::Ipc,
        HostNamespace::Uts => LinuxNamespaceType::Uts,
        HostNamespace::Cgroup => LinuxNamespaceType::Cgroup,
    });
    Ok(Confinement {
        drop_capabilities: container.drop_capabilities.clone(),
        ulimits,
        groups: container.groups.clone(),
        switches_users: container.processes.iter().any(|process| process.user.is_some()),
        new_privileges: container.privileges.new_privileges,
        no_seccomp: container.privileges.no_seccomp,
        nested_namespaces: container.builder,
        is_tenant: task.ceilings.is_some(),
        privileged,
        host_namespaces: host_namespaces.collect(),
    })
}

async fn idmap(containers: &Containers, owner: &str) -> Result<IdMap, Failure> {
    let number = containers.store.owner_id_range(owner.to_string()).await.map_err(transient)?;
    // Offset by the node ID, so that agents on the same machine probably use different ranges. The kernel
    // accounts some resources per user ID.
    let first = (containers.cell.me().0 % u64::from(MAX_OWNERS)) as u32;
    Ok(IdMap { host: FIRST_UID + (first + number) % MAX_OWNERS * UIDS_PER_OWNER, size: UIDS_PER_OWNER })
}

fn bundle(
    containers: &Containers,
    start: &StartRun,
    idmap: Option<IdMap>,
    wired: &Wired,
    etc: Vec<(PathBuf, PathBuf)>,
    shares: Vec<Bind>,
) -> Result<(BundleConfig, oci_spec::runtime::Spec), Failure> {
    let digest = agent_images::own_manifest(&start.spec.image, start.spec.pinned()).map_err(lasting)?;
    let image = containers.storage.images.store().image(&digest).map_err(lasting)?;
    let layers = layers(containers, &digest, &start.spec.container, &image.volumes)?;
    let mut env = environment(&image.env, &start.env, &start.ports)?;
    env.entry("HOSTNAME".to_owned()).or_insert_with(|| start.hostname.clone());
    let identity = containers.identity_binds(start, &mut env)?;
    let args = arguments::command_line(start, &image, &env)?;
    let container = &start.spec.container;
    let mut surroundings = devices::collect_surroundings(containers, start, &image.volumes)?;
    surroundings.binds.extend(identity);
    surroundings.binds.extend(shares);
    let new_volumes = first_start::new_volumes(&start.spec, &image, &surroundings.binds);
    let args = match needs_supervisor(container) {
        false => args,
        true => {
            let source = containers.binary.mountable().map_err(transient)?;
            let target = supervisor::PATH.into();
            surroundings.binds.push(Bind { source, target, kind: BindKind::Host });
            let named = container.stop_signal.as_deref().or(image.stop_signal.as_deref());
            supervised(args, start, &env, named.and_then(signal_number).unwrap_or(libc::SIGTERM))?
        }
    };
    let env: Vec<String> = env.iter().map(|(name, value)| format!("{name}={value}")).collect();
    arguments::check_size(&args, &env)?;
    let cwd = match container.workdir.as_deref().unwrap_or(&image.working_dir) {
        "" => "/",
        dir => dir,
    };
    let input = SpecInput {
        args,
        env,
        cwd: cwd.into(),
        hostname: start.hostname.clone(),
        idmap,
        read_only: container.read_only,
        oom_score_adj: oom_score(containers, &start.spec),
        network: wired.namespace.as_ref().map(Namespace::path),
        etc,
        capabilities: surroundings.capabilities,
        tmpfs: surroundings.tmpfs,
        binds: surroundings.binds.clone(),
    };
    let mut spec = spec::build(&input, &containers.host).map_err(lasting)?;
    if let Some(signal) = container.stop_signal.clone().or(image.stop_signal) {
        spec.set_annotations(Some([(STOP_SIGNAL.to_string(), signal)].into()));
    }
    confinement(&start.spec)?.apply(&mut spec).map_err(lasting)?;
    wired.shared.namespaces.apply(&mut spec).map_err(lasting)?;
    let run = start.run.to_string();
    if let Some((alloc, _)) = start.alloc {
        containers.tree.join_group(&run, &alloc.generation.to_string());
    }
    let limits = limits(containers, &start.spec);
    let names_no_devices = container.privileges.devices.is_empty() && start.devices.is_empty();
    let cgroup = match names_no_devices && !container.privileges.privileged {
        true => containers.tree.placement(cgroup_band(start.spec.band), &run),
        false => containers.tree.placement_with_devices(cgroup_band(start.spec.band), &run),
    };
    let config = BundleConfig {
        version: oci::bundle::VERSION,
        cgroup: containers.tree.with_io(cgroup, &limits),
        run,
        layers,
        idmap,
        user: container.user.clone().or(Some(image.user)).filter(|u| !u.is_empty()),
        limits,
        log_cap_bytes: container.log_bytes.unwrap_or(DEFAULT_MAX_LOG_BYTES),
        network: wired.attachment.clone(),
        binds: surroundings.binds,
        project: layer_quota(&start.spec).and(containers.quotas.as_ref()).map(Quotas::new_project),
        init_processes: has_init_processes(container),
        post_start_hooks: container.processes.iter().any(|process| process.kind == ProcessKind::PostStart),
        new_volumes,
    };
    Ok((config, spec))
}

/// Returns the layers of a run's root file system. `declared` lists the volumes that its image declares.
fn layers(
    containers: &Containers,
    image: &Digest,
    container: &Container,
    declared: &[String],
) -> Result<Vec<PathBuf>, Failure> {
    let store = containers.storage.images.store();
    let layers = store.ensure_unpacked(image).map_err(lasting)?;
    // Omit the mount point layer if `/etc` is a volume, because a new volume must be filled with the image's
    // files rather than with mount points.
    let mut targets = container.volumes.iter().map(|volume| &volume.path).chain(declared);
    Ok(if targets.any(|target| target.trim_matches('/') == "etc") {
        layers
    } else {
        store.with_mount_points(layers)
    })
}

fn needs_supervisor(container: &Container) -> bool {
    !container.processes.is_empty() || container.init || container.tty || container.stdin_open
}

pub(super) fn has_init_processes(container: &Container) -> bool {
    container.processes.iter().any(|process| process.kind == ProcessKind::Init)
}

/// The signal that asks a run to stop: the image's stop signal, or SIGTERM.
pub(super) fn stop_signal(bundle: &Bundle) -> i32 {
    let spec = bundle.spec().ok();
    let named = spec.as_ref().and_then(|spec| spec.annotations().as_ref()?.get(STOP_SIGNAL));
    named.and_then(|name| signal_number(name)).unwrap_or(libc::SIGTERM)
}

/// Parses `SIGQUIT`, `QUIT`, `3` or `SIGRTMIN+3`.
pub(super) fn signal_number(name: &str) -> Option<i32> {
    let name = name.trim().to_ascii_uppercase();
    let bare = name.strip_prefix("SIG").unwrap_or(&name);
    let real_time = || Some(libc::SIGRTMIN() + bare.strip_prefix("RTMIN+")?.parse::<i32>().ok()?);
    let known = || format!("SIG{bare}").parse::<nix::sys::signal::Signal>().ok().map(|signal| signal as i32);
    let number = bare.parse().ok().or_else(known).or_else(real_time)?;
    (1..=64).contains(&number).then_some(number)
}

/// The quota of a task's writable layer in bytes, for file systems with quotas: the task's disk limit minus
/// the maximum size of its logs, but at least half of the limit. The logs are subtracted because a quota
/// cannot stop them.
pub(super) fn layer_quota(TaskSpec { request: limit, container, .. }: &TaskSpec) -> Option<u64> {
    let all = limit.get(DISK);
    let logs = 2 * container.log_bytes.unwrap_or(DEFAULT_MAX_LOG_BYTES);
    (all > 0).then(|| all.saturating_sub(logs).max(all / 2))
}

/// The resource limits of a container.
pub(super) fn limits(containers: &Containers, spec: &TaskSpec) -> Limits {
    let TaskSpec { band, request, container, sizing, .. } = spec;
    let limit = spec.limit();
    let some = |name| limit.0.get(name).copied().filter(|n| *n > 0);
    let io = container.io;
    let disk = if io.is_unlimited() { None } else { Disk::containing(&containers.bundles) };
    Limits {
        cpu_milli: some(CPU),
        memory_bytes: some(MEMORY),
        cpu_request_milli: sizing.automatic.cpu.map(|_| request.get(CPU)),
        memory_request_bytes: sizing.automatic.memory.map(|_| request.get(MEMORY)),
        // The module `shares` sets the limit of a tenant's run.
        pids: spec.ceilings.is_none().then(|| max_processes(spec)),
        io: IoLimits { iops: io.iops, bandwidth: io.bandwidth, disk },
        yields: band.is_prod() && container.class == Some(Class::Batch),
        // Images expect Docker's behaviour: a database must survive a `pg_dump` that runs out of memory beside it.
        oom_kills_one: container.stack.is_some(),
    }
}

/// The maximum number of processes and threads that a task asks for.
pub(super) fn max_processes(spec: &TaskSpec) -> u64 {
    spec.container.pids.unwrap_or(DEFAULT_MAX_PIDS)
}

/// The OOM score adjustment of a container.
pub(super) fn oom_score(containers: &Containers, spec: &TaskSpec) -> i32 {
    let is_automatic = spec.sizing.automatic.memory.is_some();
    let machine_bytes = containers.tree.capacity().memory_bytes;
    agent_core::eviction::oom_score::oom_score(
        spec.band,
        is_automatic,
        spec.request.get(MEMORY),
        machine_bytes,
    )
}

pub(super) fn transient(error: impl ToString) -> Failure {
    Failure { why: error.to_string(), fault: Fault::External, symptom: None }
}

pub(super) fn lasting(error: impl ToString) -> Failure {
    Failure { why: error.to_string(), fault: Fault::Task, symptom: None }
}

/// A failure that persists until the job is changed.
pub(super) fn impossible(error: impl ToString) -> Failure {
    Failure { why: error.to_string(), fault: Fault::Job, symptom: None }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn images_name_signals_in_many_ways() {
        for (name, number) in [
            ("SIGQUIT", Some(libc::SIGQUIT)),
            ("quit", Some(libc::SIGQUIT)),
            ("3", Some(3)),
            ("SIGRTMIN+3", Some(libc::SIGRTMIN() + 3)),
            ("SIGNOTHING", None),
            ("0", None),
        ] {
            assert_eq!(signal_number(name), number, "{name}");
        }
    }

    #[test]
    fn core_dumps_are_limited_only_if_they_leave_the_container() {
        for pattern in ["|/usr/lib/systemd/systemd-coredump %P\n", "@/run/systemd/coredump\n"] {
            let limit = core_dump_limit(pattern).unwrap();
            assert_eq!([limit.soft, limit.hard], [1, 1]);
        }
        assert!(core_dump_limit("/var/crash/core.%p\n").is_none());
    }

    #[test]
    fn a_port_that_somebody_listens_on_is_busy() {
        let taken = TcpListener::bind("0.0.0.0:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        assert_eq!(busy_port([port].into_iter()), Some(port));
        drop(taken);
        assert_eq!(busy_port([port].into_iter()), None);
    }
}
