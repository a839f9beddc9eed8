//! The builder turns a locked bundle into a running container, or cleans up and reports an error.
//!
//! It is a child of the shim and creates the container's first process as its own sibling (`CLONE_PARENT`).
//! The builder can therefore join the container's cgroups before creating that process, and does not need to
//! leave them, because it exits soon after.

use std::{
    ffi::c_int,
    fs::{self, File},
    io::Write as _,
    mem::ManuallyDrop,
    os::{
        fd::{AsFd as _, AsRawFd as _, OwnedFd},
        unix::net::UnixStream,
    },
    path::Path,
    sync::Arc,
};

use libcontainer::{container::builder::ContainerBuilder, syscall::syscall::SyscallType};
use nix::{
    fcntl::OFlag,
    sys::{
        signal::Signal,
        statvfs::{FsFlags, statvfs},
    },
};
use oci_spec::runtime::{Capability, Spec};
use sys::{os::now_ms, pidfd};
use waiter::StartMessage;

use super::{
    binds::{Binds, Owner},
    capability,
    cgroup_namespace::CgroupNamespace,
    cgroupfs::CgroupView,
    container_root::{ContainerRoot, set_owner},
    default_mounts, joined, mounts, network,
    program::Program,
    report::{self, Reporter},
    rlimits,
    serve::Prewarmed,
    start::{Shared, Step as _, failed},
    user,
};
use crate::{
    bundle::{Bundle, BundleConfig, ExitRecord, Failure, Process, State, VERSION, terminals},
    spec::{extra_groups, switches_users},
    storage::rootfs,
};

/// The container's name for libcontainer. There is one container per builder.
const CONTAINER_ID: &str = "c";
const DISK_HINT: &str = "free some space on the data directory's disk";

/// The builder's inputs.
pub(super) struct Start<'a> {
    pub(super) bundle: &'a Bundle,
    pub(super) config: &'a BundleConfig,
    pub(super) prewarmed: &'a Prewarmed,
    /// The pid of the shim, which is the builder's parent.
    pub(super) shim: u32,
    /// The builder was created in the run's cgroup of the unified hierarchy.
    pub(super) in_cgroup: bool,
}

/// Runs the builder and returns its exit code.
pub(super) fn main(start: &Start<'_>, shared: Shared, channel: OwnedFd) -> c_int {
    // The builder must not outlive the shim.
    let tied = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
    if tied.is_err() || std::os::unix::process::parent_id() != start.shim {
        return 1;
    }
    let started = run(start, shared);
    if let Err(failure) = &started {
        // The error may have occurred in the private mount namespace, but cleanup needs the host's cgroup
        // mounts. If this fails, the agent removes the cgroups later.
        let _ = start.prewarmed.mounts.return_to_host();
        // Clean up while the shim still holds the lock, so that a free lock means the record is complete and
        // nothing else is left.
        clean_up(start.bundle, start.config, failure);
    }
    report::announce(channel, started)
}

fn run(start: &Start<'_>, shared: Shared) -> Result<State, Failure> {
    let Start { bundle, config, prewarmed, .. } = *start;
    bundle.reserve_exit_record().map_err(|e| failed("reserve space for the exit record", e, DISK_HINT))?;
    let spec = bundle.spec_with_secrets().step(format_args!("read the bundle {}", bundle.dir().display()))?;
    let oom_score_adj = spec.process().as_ref().and_then(|process| process.oom_score_adj());
    // Leak the spec. The process exits soon, and freeing would trigger copy-on-write for every page that it
    // touches.
    let mut spec = ManuallyDrop::new(spec);
    let unified = (!start.in_cgroup)
        .then(|| config.cgroup.unified_procs())
        .transpose()
        .step("join the run's cgroups")?;
    let binds = Binds::open(&config.binds, config.idmap)?;
    let prepared = prepare(start, &mut spec, &shared, &binds)?;
    // The root of a cgroup namespace is the cgroup of the process that creates it. If libcontainer mounts a cgroup
    // file system, that process must already be in the run's cgroup.
    if let Some(procs) = unified {
        procs.join().step("join the run's cgroups")?;
    }

    let built = create(prepared, shared, config.log_cap_bytes)?;
    let back = || prewarmed.mounts.return_to_host().step("return to the host's mounts");
    back()?;
    // Let the container see its own cgroups.
    if let Some(view) = CgroupView::open(&config.cgroup, &spec) {
        // The view is only informational, and the limits apply without it.
        let _ = view.attach(built.init);
        back()?;
    }
    config
        .cgroup
        .apply(&config.limits)
        .map_err(|e| failed("limit the container", e, "raise the task's limits"))?;
    if let Some(score) = oom_score_adj {
        // This only fails when lowering the score without `CAP_SYS_RESOURCE`, which `spec::build` does not
        // request.
        let _ = fs::write(format!("/proc/{}/oom_score_adj", built.init), score.to_string());
    }
    // Identify the processes now, before the program has a chance to exit.
    let gone = || failed("find the container's first process", "it is gone", "");
    let state = State {
        version: VERSION,
        shim: Process::from_pid(start.shim.cast_signed()).ok_or_else(gone)?,
        init: Process::from_pid(built.init).ok_or_else(gone)?,
        started_at_ms: now_ms(),
    };
    let directory = File::open(bundle.dir()).step("open the bundle")?;
    if waiter::lease::has_ended(directory.as_raw_fd()) {
        return Err(failed("start the program", "its lease has ended", ""));
    }
    // libcontainer's init waits for a connection; the message itself does not matter.
    let go = format!("/proc/self/fd/{}/notify.sock", built.state.as_raw_fd());
    let go = UnixStream::connect(go).and_then(|mut socket| socket.write_all(b"start container"));
    go.step("start the container's init")?;
    if let Some(failure) = report::read(built.report) {
        return Err(failure);
    }
    bundle.write_state(&built.lock, &state).map_err(|e| failed("record the start", e, DISK_HINT))?;
    Ok(state)
}

/// The arguments for libcontainer.
struct Prepared {
    program: Program,
    report: (OwnedFd, OwnedFd),
    stdin: File,
}

/// A created container: its init waits before it executes the program.
struct Built {
    /// The host pid of the container's init.
    init: i32,
    /// libcontainer's directory, with the socket on which the init waits.
    state: OwnedFd,
    /// The pipe for errors until the program is executed.
    report: OwnedFd,
    /// The bundle's lock, which the shim holds.
    lock: File,
}

/// Does all the setup that precedes libcontainer. Afterwards, the process is in its own mount namespace.
fn prepare(start: &Start<'_>, spec: &mut Spec, shared: &Shared, binds: &Binds) -> Result<Prepared, Failure> {
    let Start { bundle, config, prewarmed, .. } = *start;
    // The shim cannot have been reaped while its child is alive, so its pid has not been reused.
    let shim = pidfd::open(start.shim.cast_signed()).step("open a pidfd of the shim")?;
    // Take the profile out of the spec, because covey installs the filter itself (see `seccomp::filter`).
    let profile = spec.linux_mut().as_mut().and_then(|linux| linux.seccomp_mut().take());
    let filter = profile.map(|profile| prewarmed.filter(&ManuallyDrop::new(profile))).transpose()?;
    let v1_cgroups = Arc::new(config.cgroup.v1_tasks().step("join the run's cgroups")?);
    let shared_memory = joined::open(spec, &prewarmed.mounts)?;
    prewarmed.mounts.enter()?;
    network::join(spec)?;
    mount_rootfs(bundle, config)?;
    let container_root = ContainerRoot::open(Path::new(mounts::ROOTFS)).step("open the root file system")?;
    default_mounts::make(spec, &container_root, config.idmap.map_or(0, |map| map.host))?;
    let open_terminals = || container_root.open_at(Path::new("/dev/pts"), OFlag::O_PATH | OFlag::O_DIRECTORY);
    terminals::send(bundle, open_terminals).step("register /dev/pts with the agent")?;
    if let Some(mount) = shared_memory {
        joined::attach_shared_memory(&mount, &container_root)?;
    }
    let owner = adapt(start, spec, &container_root)?;
    let late_namespace = CgroupNamespace::take(spec);
    binds.attach(&container_root, owner)?;
    // Mount these files after filling new volumes, which should get the image's own files.
    default_mounts::make_files(spec, &bundle.etc(), &container_root, owner.base())?;

    if let Some(map) = &config.idmap {
        user::namespace::provide(spec, map).step("create the user namespace")?;
    }
    for (_, end) in &shared.output {
        // The container must own the pipe to be able to open `/dev/stdout`.
        set_owner(end.as_fd(), owner.base() + owner.uid).step("give the container its output pipes")?;
    }
    let report = nix::unistd::pipe2(OFlag::O_CLOEXEC).step("make a pipe")?;
    let reporter = Reporter::new(&report.1);
    reporter.capture_errors();
    let stdin = File::open("/dev/null").step("open /dev/null")?;
    let path = Path::new(mounts::STATE).join("config.json");
    spec.save(path).step("write the adapted spec")?;
    let program = Program { shim: Arc::new(shim), report: reporter, filter, v1_cgroups, late_namespace };
    Ok(Prepared { program, report, stdin })
}

fn create(prepared: Prepared, shared: Shared, log_cap: u64) -> Result<Built, Failure> {
    let Prepared { program, report: (report, report_end), stdin } = prepared;
    let Shared { lock, start_pipe: (_, start_pipe), output: [(_, stdout), (_, stderr)] } = shared;
    let state = Path::new(mounts::STATE);
    let built = ContainerBuilder::new(CONTAINER_ID.into(), SyscallType::default())
        .with_root_path(state)
        .and_then(|builder| {
            builder
                .with_executor(program)
                .with_stdin(stdin)
                .with_stdout(stdout)
                .with_stderr(stderr)
                .as_init(state)
                .with_systemd(false)
                .as_sibling(true)
                .build()
        });
    // From now on, only the container's init holds the write end, until execve closes it.
    drop(report_end);
    let init = match built {
        Ok((container, _terminal)) => {
            container.pid().ok_or("libcontainer returned no pid").step("build the container")?.as_raw()
        }
        Err(error) => {
            return Err(
                report::read(report).unwrap_or_else(|| failed("build the container", chain(&error), ""))
            );
        }
    };
    let start_message = StartMessage { init: u64::from(init.unsigned_abs()), log_cap };
    File::from(start_pipe).write_all(&start_message.bytes()).step("send the container's pid to the shim")?;
    let state = File::open(state.join(CONTAINER_ID)).step("open libcontainer's state")?.into();
    Ok(Built { init, state, report, lock })
}

fn mount_rootfs(bundle: &Bundle, config: &BundleConfig) -> Result<(), Failure> {
    if let Some(layer) = config.layers.iter().find(|layer| !layer.is_dir()) {
        let why = format!("the layer {} does not exist", layer.display());
        return Err(failed("mount the image", why, "load or pull the image again"));
    }
    let target = Path::new(mounts::ROOTFS);
    let mount =
        || rootfs::mount(&config.layers, &bundle.upper(), &bundle.work(), target, config.idmap.as_ref());
    let mounted = match config.project.is_some() || bundle.layer_link().is_symlink() {
        false => mount(),
        // Overlayfs writes with the capabilities of the process that mounted it. CAP_SYS_RESOURCE would ignore the
        // quota.
        true => {
            capability::without(capability::SYS_RESOURCE, mount).step("enforce the container's disk limit")?
        }
    };
    mounted.step("mount the image")?;
    // Overlayfs silently falls back to read-only if it cannot create its work directory.
    match statvfs(target).step("mount the image")?.flags().contains(FsFlags::ST_RDONLY) {
        true => Err(failed("mount the image", "its writable layer is read-only", DISK_HINT)),
        false => Ok(()),
    }
}

/// Cleans up after a failed start: kills the processes, writes the exit record, and removes the cgroups. The
/// shim reaps the processes.
fn clean_up(bundle: &Bundle, config: &BundleConfig, failure: &Failure) {
    // Leave the run's cgroup first, so that killing it does not kill this process.
    let outside = config.cgroup.join_shims().is_ok();
    if outside {
        // The agent kills any survivors when it removes the run.
        let _ = config.cgroup.kill();
    }
    let error = Some(failure.clone());
    let record = ExitRecord { version: VERSION, finished_at_ms: now_ms(), error, ..ExitRecord::default() };
    // If this fails, the agent still gets the error from the announcement.
    let _ = bundle.write_exit_record(&record);
    if outside {
        // The agent removes leftover cgroups when it removes the run.
        let _ = config.cgroup.remove();
    }
}

/// Adapt the agent's spec to the prepared mounts and the image. Returns the task's user.
fn adapt(start: &Start<'_>, spec: &mut Spec, container_root: &ContainerRoot) -> Result<Owner, Failure> {
    let Start { config, prewarmed, .. } = *start;
    let user = user::resolve(container_root, config.user.as_deref(), &extra_groups(spec), config.idmap)?;
    let owner = Owner { idmap: config.idmap, uid: user.uid, gid: user.gid };
    let user =
        if switches_users(spec) { user::supervised::prepare(spec, container_root, config)? } else { user };
    if let Some(root) = spec.root_mut() {
        root.set_path(mounts::ROOTFS.into());
    }
    for mount in spec.mounts_mut().iter_mut().flatten() {
        if mount.typ().as_deref() == Some("bind") {
            let target = mount.destination();
            container_root
                .remove_dangling_link(target)
                .step(format_args!("remove the dangling link {} in the image", target.display()))?;
        }
    }
    if let Some(linux) = spec.linux_mut() {
        // covey sets the limits itself: see `cgroup`.
        linux.set_resources(None).set_cgroups_path(prewarmed.mounts.cgroup_path());
    }
    if let Some(process) = spec.process_mut() {
        container_root.make_dirs(process.cwd(), owner.base()).map_err(|e| {
            failed(format!("enter the working directory {}", process.cwd().display()), e, "use a directory")
        })?;
        // libcontainer would set the score on the calling process. The builder sets it on the container's
        // init later.
        process.set_oom_score_adj(None);
        // libcontainer would ask the C library for the home directory, which would load code from the image.
        process.set_env(Some(user.with_home(process.env().clone().unwrap_or_default())));
        let mut as_user = process.user().clone();
        let reached = process.rlimits().iter().flatten().map(|limit| rlimits::make_room(*limit)).collect();
        process.set_rlimits(Some(reached));
        as_user.set_uid(user.uid).set_gid(user.gid).set_additional_gids(Some(user.groups)).set_username(None);
        process.set_user(as_user);
        if process.no_new_privileges() != Some(true)
            && let Some(mut sets) = process.capabilities().clone()
        {
            // Without `no_new_privs`, installing the seccomp filter needs this capability.
            capability::keep_until_exec(&mut sets, &[Capability::SysAdmin]);
            process.set_capabilities(Some(sets));
        }
    }
    Ok(owner)
}

fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for next in std::iter::successors(error.source(), |&cause| cause.source()) {
        let cause = next.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}
