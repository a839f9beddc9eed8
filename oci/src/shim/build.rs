//! The builder: from a locked bundle to a running container, or to an error with everything cleaned up.
//!
//! It is a child of the shim, and creates the container's first process as its sibling (`CLONE_PARENT`). So the
//! builder can join the container's cgroups before it creates that process, and need not leave them: it ends soon.

use std::ffi::c_int;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use libcontainer::container::builder::ContainerBuilder;
use libcontainer::syscall::syscall::SyscallType;
use nix::fcntl::OFlag;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use oci_spec::runtime::{PosixRlimit, PosixRlimitBuilder, PosixRlimitType, Spec};
use waiter::StartMessage;

use super::binds::{Binds, Owner};
use super::cgroup_namespace::CgroupNamespace;
use super::cgroupfs::CgroupView;
use super::container_root::{ContainerRoot, set_owner};
use super::program::Program;
use super::report::{self, Reporter};
use super::serve::Prewarmed;
use super::start::{Shared, failed};
use super::{capability, default_mounts, mounts, network, user};
use crate::bundle::{
    Announcement, Bundle, BundleConfig, ExitRecord, Failure, Process, State, VERSION, now_ms,
};
use crate::cgroup;
use crate::{pidfd, rootfs};

/// The container's name for libcontainer. There is one container per builder.
const CONTAINER_ID: &str = "c";

/// The builder's parent, and where the builder was created.
pub(super) struct BuilderParent {
    /// The pid of its parent, the shim.
    pub(super) shim: u32,
    /// The builder was created in the run's cgroup of the unified hierarchy.
    pub(super) in_cgroup: bool,
}

/// Returns the builder's exit code.
pub(super) fn main(
    bundle: &Bundle,
    config: &BundleConfig,
    shared: Shared,
    channel: OwnedFd,
    prewarmed: &Prewarmed,
    parent: BuilderParent,
) -> c_int {
    // The builder must not outlive the shim.
    let tied = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
    if tied.is_err() || std::os::unix::process::parent_id() != parent.shim {
        return 1;
    }
    let started = bundle
        .reserve_exit_record()
        .map_err(|e| {
            failed("reserve space for the exit record", e, "free some space on the data directory's disk")
        })
        .and_then(|()| {
            bundle
                .spec_with_secrets()
                .map_err(|e| failed(format!("read the bundle {}", bundle.dir().display()), e, ""))
        })
        .and_then(|spec| start(bundle, config, spec, shared, prewarmed, &parent));
    match started {
        Ok(state) => {
            report::announce(channel, &Announcement::Started(state));
            0
        }
        Err(failure) => {
            // The error may have occurred in the private mount namespace; cgroups are in the host's.
            let _ = prewarmed.mounts.return_to_host();
            // While the shim holds the lock: once the lock is free, the record is complete and nothing else is left.
            clean_up(bundle, config, &failure);
            report::announce(channel, &Announcement::Failed(failure));
            1
        }
    }
}

fn start(
    bundle: &Bundle,
    config: &BundleConfig,
    spec: Spec,
    shared: Shared,
    prewarmed: &Prewarmed,
    parent: &BuilderParent,
) -> Result<State, Failure> {
    // Never freed: the process ends soon, and freeing would copy each page that it touches.
    let mut spec = ManuallyDrop::new(spec);
    let unified =
        (!parent.in_cgroup).then(|| config.cgroup.unified_procs()).transpose().map_err(cannot_join)?;
    let binds = Binds::open(&config.binds, config.idmap)?;
    let prepared = prepare(bundle, config, &mut spec, &shared, prewarmed, &binds, parent)?;
    // The root of a cgroup namespace is the cgroup of the process that creates it. If libcontainer mounts a cgroup
    // file system, that process must already be in the run's cgroup.
    if let Some(procs) = unified {
        procs.join().map_err(cannot_join)?;
    }

    let built = create(prepared, shared, config.log_cap_bytes)?;
    let back = || prewarmed.mounts.return_to_host().map_err(|e| failed("return to the host's mounts", e, ""));
    back()?;
    // Only informative: the limits apply without it.
    if let Some(view) = CgroupView::open(&config.cgroup, &spec) {
        let _ = view.attach(built.init);
        back()?;
    }
    config
        .cgroup
        .apply(&config.limits)
        .map_err(|e| failed("limit the container", e, "give the task more"))?;
    if let Some(score) = built.oom_score_adj {
        // Fails only for a score below ours without CAP_SYS_RESOURCE; `spec::build` requests none then.
        let _ = fs::write(format!("/proc/{}/oom_score_adj", built.init), score.to_string());
    }
    // Recorded before the program can end.
    let gone = || failed("find the container's first process", "it is gone", "");
    let state = State {
        version: VERSION,
        shim: Process::from_pid(parent.shim.cast_signed()).ok_or_else(gone)?,
        init: Process::from_pid(built.init).ok_or_else(gone)?,
        started_at_ms: now_ms(),
    };
    let directory = File::open(bundle.dir()).map_err(|e| failed("open the bundle", e, ""))?;
    if waiter::lease::has_ended(directory.as_raw_fd()) {
        return Err(failed("start the program", "its lease has ended", ""));
    }
    // libcontainer's init waits for a connection; the message itself does not matter.
    let go = format!("/proc/self/fd/{}/notify.sock", built.state.as_raw_fd());
    let go = UnixStream::connect(go).and_then(|mut socket| socket.write_all(b"start container"));
    go.map_err(|e| failed("start the container's init", e, ""))?;
    if let Some(failure) = report::read(built.report) {
        return Err(failure);
    }
    bundle
        .write_state(&built.lock, &state)
        .map_err(|e| failed("record the start", e, "free some space on the data directory's disk"))?;
    Ok(state)
}

fn cannot_join(error: cgroup::Error) -> Failure {
    failed("join the run's cgroups", error, "")
}

/// The arguments for libcontainer.
struct Prepared {
    program: Program,
    report: (OwnedFd, OwnedFd),
    stdin: File,
    oom_score_adj: Option<i32>,
}

/// A created container: its init waits before it executes the program.
struct Built {
    /// Its pid on the host.
    init: i32,
    /// libcontainer's directory, with the socket on which the init waits.
    state: OwnedFd,
    /// The pipe for errors until the program is executed.
    report: OwnedFd,
    /// The OOM score from the spec.
    oom_score_adj: Option<i32>,
    /// The bundle's lock, which the shim holds.
    lock: File,
}

/// Everything before libcontainer. The process is in its own mount namespace afterwards.
fn prepare(
    bundle: &Bundle,
    config: &BundleConfig,
    spec: &mut Spec,
    shared: &Shared,
    prewarmed: &Prewarmed,
    binds: &Binds<'_>,
    parent: &BuilderParent,
) -> Result<Prepared, Failure> {
    // The shim cannot have been reaped while its child lives, so the pid is its own.
    let shim =
        pidfd::open(parent.shim.cast_signed()).map_err(|e| failed("open a pidfd of the shim", e, ""))?;
    let profile = spec.linux_mut().as_mut().and_then(|linux| {
        // Removed from the spec: covey installs the filter itself, see `seccomp::filter`.
        linux.seccomp_mut().take()
    });
    let filter = profile.map(|profile| prewarmed.filter(&ManuallyDrop::new(profile))).transpose()?;
    let v1_cgroups = Arc::new(config.cgroup.v1_tasks().map_err(cannot_join)?);
    prewarmed.mounts.enter().map_err(|(step, error)| failed(step, error, "the agent must run as root"))?;
    network::join(spec)?;
    network::show_files(bundle, spec)?;
    mount_rootfs(bundle, config)?;
    let container_root = ContainerRoot::open(Path::new(mounts::ROOTFS))
        .map_err(|e| failed("open the root file system", e, ""))?;
    default_mounts::make(spec, &container_root, config.idmap.map_or(0, |map| map.host))?;
    let (uid, oom_score_adj) = adapt(spec, config, &container_root, prewarmed)?;
    let late_namespace = CgroupNamespace::take(spec);
    let (user, idmap) = (spec.process().as_ref().map(|process| process.user()), config.idmap);
    let (own_uid, own_gid) = user.map_or((0, 0), |user| (user.uid(), user.gid()));
    binds.attach(&container_root, Owner { idmap, uid: own_uid, gid: own_gid })?;

    let io = |what: &'static str| move |e: io::Error| failed(what, e, "");
    for (_, end) in &shared.output {
        // So that the container can open `/dev/stdout`.
        set_owner(end.as_fd(), uid).map_err(io("give the container its output pipes"))?;
    }
    let report = nix::unistd::pipe2(OFlag::O_CLOEXEC).map_err(|e| failed("make a pipe", e, ""))?;
    let reporter = Reporter::new(&report.1);
    reporter.capture_errors();
    let stdin = File::open("/dev/null").map_err(io("open /dev/null"))?;
    let path = Path::new(mounts::STATE).join("config.json");
    spec.save(path).map_err(|e| failed("write the adapted spec", e, ""))?;
    let program = Program { shim: Arc::new(shim), report: reporter, filter, v1_cgroups, late_namespace };
    Ok(Prepared { program, report, stdin, oom_score_adj })
}

fn create(prepared: Prepared, shared: Shared, log_cap: u64) -> Result<Built, Failure> {
    let Prepared { program, report: (report, report_end), stdin, oom_score_adj } = prepared;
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
    // From now on only the container's init has it open, until execve closes it.
    drop(report_end);
    let init = match built {
        Ok(container) => container.pid().map(|pid| pid.as_raw()),
        Err(error) => {
            let told = report::read(report);
            return Err(told.unwrap_or_else(|| failed("build the container", chain(&error), "")));
        }
    };
    let init = init.ok_or_else(|| failed("build the container", "libcontainer named no process", ""))?;
    let said = StartMessage { init: u64::from(init.unsigned_abs()), log_cap };
    File::from(start_pipe)
        .write_all(&said.bytes())
        .map_err(|e| failed("send the container's pid to the shim", e, ""))?;
    let state =
        File::open(state.join(CONTAINER_ID)).map_err(|e| failed("open libcontainer's state", e, ""))?.into();
    Ok(Built { init, state, report, oom_score_adj, lock })
}

fn mount_rootfs(bundle: &Bundle, config: &BundleConfig) -> Result<(), Failure> {
    for layer in &config.layers {
        if !layer.is_dir() {
            let why = format!("the layer {} does not exist", layer.display());
            return Err(failed("mount the image", why, "load or pull the image again"));
        }
    }
    let target = Path::new(mounts::ROOTFS);
    let mount =
        || rootfs::mount(&config.layers, &bundle.upper(), &bundle.work(), target, config.idmap.as_ref());
    let mounted = match config.project {
        None => mount(),
        // Overlayfs writes with the capabilities of the process that mounted it. CAP_SYS_RESOURCE would ignore the
        // quota.
        Some(_) => capability::without(capability::SYS_RESOURCE, mount)
            .map_err(|e| failed("enforce the container's disk limit", e, ""))?,
    };
    mounted.map_err(|e| failed("mount the image", e, ""))
}

/// After a failed start: kill, write the record, then remove the cgroups. The shim reaps the processes.
fn clean_up(bundle: &Bundle, config: &BundleConfig, failure: &Failure) {
    // Leave the run's cgroup first, so that killing it does not kill this process.
    let outside = config.cgroup.join_shims().is_ok();
    if outside {
        let _ = config.cgroup.kill();
    }
    let record = ExitRecord {
        version: VERSION,
        code: None,
        signal: None,
        oom: false,
        finished_at_ms: now_ms(),
        error: Some(failure.clone()),
        log_bytes_lost: 0,
    };
    // The agent also gets the error by the announcement.
    let _ = bundle.write_exit_record(&record);
    if outside {
        let _ = config.cgroup.remove();
    }
}

/// Adapt the agent's spec to the prepared mounts and the image. Returns the user's id on the host, and the OOM score.
fn adapt(
    spec: &mut Spec,
    config: &BundleConfig,
    container_root: &ContainerRoot,
    prewarmed: &Prewarmed,
) -> Result<(u32, Option<i32>), Failure> {
    let user = user::resolve(container_root, config.user.as_deref(), config.idmap)?;
    let base = config.idmap.map_or(0, |map| map.host);
    if let Some(root) = spec.root_mut() {
        root.set_path(mounts::ROOTFS.into());
    }
    for mount in spec.mounts_mut().iter_mut().flatten() {
        if mount.typ().as_deref() == Some("bind") {
            let target = mount.destination();
            container_root.remove_dangling_link(target).map_err(|e| {
                failed(format!("remove the dangling link {} in the image", target.display()), e, "")
            })?;
        }
    }
    if let Some(linux) = spec.linux_mut() {
        // covey sets the limits itself: see `cgroup`.
        linux.set_resources(None).set_cgroups_path(prewarmed.mounts.cgroup_path());
    }
    let mut oom_score_adj = None;
    if let Some(process) = spec.process_mut() {
        container_root.make_dirs(process.cwd(), base).map_err(|e| {
            failed(format!("enter the working directory {}", process.cwd().display()), e, "use a directory")
        })?;
        // libcontainer would set the score of its own process, which is inherited by the shim's.
        oom_score_adj = process.oom_score_adj();
        process.set_oom_score_adj(None);
        let mut env = process.env().clone().unwrap_or_default();
        // libcontainer would ask the C library for it, which would load code from the image.
        if !env.iter().any(|entry| entry.starts_with("HOME=") && entry.len() > 5) {
            env.retain(|entry| !entry.starts_with("HOME="));
            env.push(format!("HOME={}", user.home));
        }
        process.set_env(Some(env));
        let mut as_user = process.user().clone();
        let reached = process.rlimits().iter().flatten().map(|limit| reach(*limit)).collect();
        process.set_rlimits(Some(reached));
        as_user.set_uid(user.uid).set_gid(user.gid).set_additional_gids(Some(user.groups)).set_username(None);
        process.set_user(as_user);
    }
    Ok((base + user.uid, oom_score_adj))
}

/// Raise the limit of open files of this process, and so of its children: in a user namespace nobody may raise a hard
/// limit. If this process may not either, the container gets the present limit.
fn reach(limit: PosixRlimit) -> PosixRlimit {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return limit };
    let ours = limit.typ() == PosixRlimitType::RlimitNofile && limit.hard() > hard;
    if !ours || setrlimit(Resource::RLIMIT_NOFILE, soft, limit.hard()).is_ok() {
        return limit;
    }
    let lower = PosixRlimitBuilder::default().typ(limit.typ()).soft(limit.soft().min(hard)).hard(hard);
    lower.build().unwrap_or(limit)
}

fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(next) = cause {
        let said = next.to_string();
        if !text.contains(&said) {
            text = format!("{text}: {said}");
        }
        cause = next.source();
    }
    text
}
