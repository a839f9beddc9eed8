//! Monitors one run from its start to its end, and reports events to the node's loop.

use std::{
    collections::BTreeMap,
    os::fd::{AsFd, OwnedFd},
    path::Path,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use agent_core::event::{ContainerExit, Event, Fault, RunEvent, RunId, RunOutcome, StartRun};
use agent_member::handles::node_handle::NodeHandle;
use host::{clock, sync::locked};
use model::task::{Cause, symptom::SymptomKind};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use oci::{
    bundle::{Announcement, Bundle, ExitRecord, Process, Stream, logs},
    cgroup::OutOfMemory,
    container,
    supervisor::{self, PostStartOutcome},
};
use tokio::{
    io::{AsyncReadExt, Interest, unix::AsyncFd},
    net::unix::pipe,
    sync::oneshot,
    task::spawn_blocking,
    time::{Instant, sleep_until},
};

use super::{
    Containers,
    disk_limits::repairs::exit_for_repair,
    nfs, poll_until,
    prepare::{self, Failure, lasting, transient},
};
use crate::machine::is_disk_full;

/// The maximum number of bytes shown from a supervisor message.
const MAX_MESSAGE_BYTES: usize = 512;
/// How often to check whether the `post_start` hooks have ended.
const HOOK_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a member of a gang may take to get its images, volumes and files (PROTOCOL gang-barrier).
const GANG_PREPARE_MINUTES: u64 = 15;
/// How long a member waits for the others. It is longer, so that the member that is late reports the cause first.
const GANG_BARRIER_MINUTES: u64 = 20;

/// A run that is started or monitored.
pub(super) struct Watched {
    pub(super) containers: Arc<Containers>,
    pub(super) node: NodeHandle,
    pub(super) inits: Arc<Mutex<BTreeMap<RunId, Process>>>,
    pub(super) run: RunId,
}

impl Watched {
    pub(super) fn tell(&self, what: RunEvent) {
        self.node.tell(Event::Run { run: self.run, event: what });
    }

    pub(super) async fn start(
        self,
        start: StartRun,
        called_off: oneshot::Receiver<()>,
        released: Option<oneshot::Receiver<()>>,
    ) {
        let owner = start.spec.job.owner.clone();
        let image = start.spec.image.clone();
        let manifest = agent_images::own_manifest(&image, start.spec.pinned()).ok();
        if let Err(mut failure) = self.run_to_end(start, called_off, released).await {
            // Such a start is retried late or never, and a missing program may be a damaged layer.
            if let Some(manifest) = manifest.filter(|_| failure.fault == Fault::Job) {
                self.containers.storage.images.verify_soon(&owner, &image, manifest);
            }
            if failure.fault != Fault::Job {
                failure = self.containers.blame_full_pool(&owner, &failure.why).unwrap_or(failure);
            }
            self.failed(failure).await;
        }
    }

    async fn run_to_end(
        &self,
        start: StartRun,
        called_off: oneshot::Receiver<()>,
        released: Option<oneshot::Receiver<()>>,
    ) -> Result<(), Failure> {
        // The steps are boxed, so that they take no memory while the task runs.
        let deadline =
            start.spec.gang.map(|_| Instant::now() + Duration::from_secs(60 * GANG_PREPARE_MINUTES));
        let mut steps = Steps { deadline, called_off };
        // After a failure the images are released before the run is removed. Its record still protects them.
        let images = steps.run("image", Box::pin(self.have_images(&start))).await?;
        let shares = steps.run("NFS volumes", Box::pin(self.have_shares(&start))).await?;
        let servers = nfs::servers(&shares);
        steps.run("volumes", Box::pin(self.have_volumes(&start))).await?;
        let files = steps.run("files", Box::pin(self.have_files(&start))).await?;
        if start.spec.container.network.is_host()
            && let Some(port) = prepare::busy_port(start.ports.values().copied())
        {
            self.tell(RunEvent::PortBusy { port });
            return Ok(());
        }
        if let Some(released) = released {
            tokio::select! {
                passed = self.pass_barrier(&start, released) => passed?,
                () = tokio::time::sleep(Duration::from_secs(60 * GANG_BARRIER_MINUTES)) => {
                    return Err(transient(format!("its gang did not start within {GANG_BARRIER_MINUTES} minutes")));
                }
                _ = &mut steps.called_off => return Err(transient("its start was cancelled")),
            }
        }
        drop(steps);
        let has_volumes = !start.spec.container.volumes.is_empty();
        let limited = !start.spec.container.io.is_unlimited();
        let init_processes = prepare::has_init_processes(&start.spec.container);
        let (bundle, channel, wired) = prepare::spawn(&self.containers, start, files, shares).await?;
        self.warn_about_high_owners(&bundle);
        let message = tokio::select! {
            message = announcement(channel.into()) => message,
            // The shim is blocked in a mount. Removing the failed run kills it.
            why = nfs::next_outage(&servers) => return Err(transient(why)),
        };
        drop(wired.shared);
        if wired.namespace.is_some() {
            // The container holds the namespace from now on.
            let containers = self.containers.clone();
            drop(wired.namespace);
            spawn_blocking(move || containers.wire_ahead());
        }
        let state = match container::parse_announcement(bundle.dir(), &message).map_err(transient)? {
            Announcement::Started(state) => state,
            Announcement::Failed(failure) => return Err(shim_failure(failure)),
        };
        // From now on, the run's record protects its images, except for a seed that has filled its volume.
        drop(images);
        // Opened before the start is reported, so that the shim's end is not missed. A shim that has
        // already ended needs no pidfd.
        let shim = state.shim.open_pidfd();
        if has_volumes {
            self.containers.storage.volumes.request_report();
        }
        self.started(state.init, init_processes);
        self.watch_hooks(&bundle);
        if limited {
            self.containers.limited_starts.notify_one();
        }
        match shim {
            Ok(Some(shim)) => self.monitor_shares(&servers, wait_for_exit(shim)).await,
            Ok(None) => {}
            Err(error) => {
                tracing::warn!("falling back to polling the shim of {}: {error}", self.run);
                while state.shim.exists() {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }
        self.exited(&bundle);
        Ok(())
    }

    /// Waits until all members of the task's gang can start (PROTOCOL gang-barrier).
    async fn pass_barrier(&self, start: &StartRun, released: oneshot::Receiver<()>) -> Result<(), Failure> {
        let network = &self.containers.network;
        if let Some(address) = start.address {
            network.await_prepared(address).await.map_err(transient)?;
        }
        let has_network = start.address.is_some() || start.spec.container.network.is_host();
        if let Some(attempt) = start.spec.gang.filter(|_| has_network) {
            self.tell(RunEvent::Phase("waits until all tasks of its gang have names".into()));
            tokio::select! {
                () = network.await_gang(&start.spec.job, attempt.placed) => {}
                problem = poll_until(|| self.containers.dns.problem()) => {
                    return Err(transient(format!("the names of its gang do not work on this node: {problem}")));
                }
            }
        }
        self.tell(RunEvent::Prepared);
        released.await.map_err(|_| transient("its start was cancelled"))
    }

    fn warn_about_high_owners(&self, bundle: &Bundle) {
        let Ok(config) = bundle.config() else { return };
        if config.idmap.is_some()
            && config.layers.iter().any(|layer| oci_image::layers::has_high_owners(layer))
        {
            let text = "its image has files with owners above 65535, which the container may be unable to use; \
                        if it fails, set `userns_mode: host` (in a job file: `privileges.host_users`)";
            self.tell(RunEvent::Warning(text.to_owned()));
        }
    }

    fn report_image_volumes(&self) {
        if self.containers.storage.anonymous.copy_dir(self.run).exists() {
            self.tell(RunEvent::HasImageVolumes);
        }
    }

    fn started(&self, init: Process, init_processes: bool) {
        self.report_image_volumes();
        locked(&self.inits).insert(self.run, init);
        self.containers.follow_files(self.run, init);
        let pid = init.pid.unsigned_abs();
        if !init_processes {
            return self.tell(RunEvent::Started { pid });
        }
        self.tell(RunEvent::Initializing { pid });
        tokio::spawn(main_begins(self.node.clone(), self.run, init));
    }

    fn watch_hooks(&self, bundle: &Bundle) {
        if bundle.config().is_ok_and(|config| config.post_start_hooks)
            && let Ok(Some(state)) = bundle.state()
        {
            tokio::spawn(report_hooks(self.node.clone(), self.run, state.init));
        }
    }

    fn exited(&self, bundle: &Bundle) {
        // The signal that ends the agent may have been sent to all processes. The next agent knows whether the machine went down.
        if self.containers.is_agent_ending.load(Ordering::Relaxed) {
            return;
        }
        self.containers.identities.end(self.run);
        let ended = ended(bundle);
        // The failure may be caused by a child process that was killed since the last measurement.
        if ended.oom.is_none()
            && ended.code != Some(0)
            && let Ok(config) = bundle.config()
            && let count @ 1.. = config.cgroup.oom_kills()
        {
            self.tell(RunEvent::OomKills { count, cause: oom_cause(config.cgroup.out_of_memory()) });
        }
        self.tell(RunEvent::Exited(ended));
    }

    /// Reports a failed start. The run is removed first, so that nothing is left of it when the core receives
    /// the event.
    async fn failed(&self, mut failure: Failure) {
        // The failed start may have created volumes, to which the task is now bound.
        self.containers.storage.volumes.request_report();
        let containers = self.containers.clone();
        let run = self.run;
        // A full disk causes all kinds of errors; overlayfs, for example, mounts read-only. These must not
        // count against the job's version.
        if failure.fault != Fault::Job && is_disk_full(&containers.bundles) {
            failure = transient(format!("the node's disk is full: {}", failure.why));
        }
        // The same goes for a failed disk, which can also make the image look broken.
        let probed = containers.clone();
        if spawn_blocking(move || probed.has_failed_disk()).await.unwrap_or(false) {
            failure = transient(format!("the node's disk has failed: {}", failure.why));
        }
        if let Ok(Err(error)) = spawn_blocking(move || containers.remove(run, RunOutcome::Failed)).await {
            tracing::warn!("cannot clean up after a failed start: {error}");
        }
        self.tell(RunEvent::StartFailed {
            reason: failure.why,
            fault: failure.fault,
            symptom: failure.symptom,
        });
    }

    pub(super) async fn adopted(self, bundle: Bundle, shim: OwnedFd, started: bool) {
        let servers = bundle.config().map(|config| nfs::servers(&config.binds)).unwrap_or_default();
        if started {
            self.watch_hooks(&bundle);
            self.report_image_volumes();
            self.monitor_shares(&servers, wait_for_exit(shim)).await;
            return self.exited(&bundle);
        }
        // The shim was about to start the container: either the state file appears, or the shim ends.
        let mut end = std::pin::pin!(wait_for_exit(shim));
        loop {
            if let Ok(Some(state)) = bundle.state() {
                self.containers.storage.volumes.request_report();
                self.started(state.init, bundle.config().is_ok_and(|config| config.init_processes));
                self.watch_hooks(&bundle);
                self.monitor_shares(&servers, end).await;
                return self.exited(&bundle);
            }
            tokio::select! {
                () = &mut end => break,
                () = tokio::time::sleep(Duration::from_millis(5)) => {}
            }
        }
        match bundle.exit_record() {
            Ok(Some(ExitRecord { error: Some(failure), .. })) => self.failed(shim_failure(failure)).await,
            // The container started and ended between two checks, or the shim was lost.
            _ => self.exited(&bundle),
        }
    }
}

/// Converts the error of a shim that could not start its container.
fn shim_failure(failure: oci::bundle::Failure) -> Failure {
    let why =
        if failure.hint.is_empty() { failure.to_string() } else { format!("{failure} ({})", failure.hint) };
    let symptom =
        failure.program.map(|it| SymptomKind::MissingProgram { program: it.name, similar: it.similar });
    Failure { symptom, ..lasting(why) }
}

/// Reports when a container's init processes have ended and its main process runs. Returns when the container
/// ends.
pub(super) async fn main_begins(node: NodeHandle, run: RunId, init: Process) {
    let has_begun = poll_until(|| match init.exists() {
        true => supervisor::main_started_after(&init).map(|_| true),
        false => Some(false),
    });
    if has_begun.await {
        node.tell(Event::Run { run, event: RunEvent::Started { pid: init.pid.unsigned_abs() } });
    }
}

/// Reports how the `post_start` hooks have ended. Returns when the hooks or the container have ended.
async fn report_hooks(node: NodeHandle, run: RunId, init: Process) {
    while init.exists() {
        if let Some(outcome) = supervisor::post_start_outcome(&init) {
            let event = match outcome {
                PostStartOutcome::Succeeded => RunEvent::PostStartSucceeded,
                PostStartOutcome::Failed { position, code } => RunEvent::PostStartFailed { position, code },
            };
            node.tell(Event::Run { run, event });
            return;
        }
        tokio::time::sleep(HOOK_CHECK_INTERVAL).await;
    }
}

/// Reads the shim's announcement until the shim closes the pipe.
async fn announcement(pipe: OwnedFd) -> Vec<u8> {
    let mut message = Vec::new();
    if let Ok(pipe) = pipe::Receiver::from_owned_fd(pipe) {
        // A read error is not handled here: an incomplete announcement is reported when it is parsed.
        let _ = pipe.take(64 << 10).read_to_end(&mut message).await;
    }
    message
}

/// Returns when the process of `pidfd` has ended. It must not return earlier, because a running container
/// would be reported as lost.
async fn wait_for_exit(pidfd: OwnedFd) {
    // SAFETY: the descriptor outlives the registration, which borrows it.
    let registered = unsafe { AsyncFd::register_with_interest(pidfd.as_fd(), Interest::READABLE) };
    while !has_ended(&pidfd) {
        match &registered {
            Ok(fd) => match fd.readable().await {
                Ok(mut ready) => ready.clear_ready(),
                // The runtime is stopping, and cancels this task.
                Err(_) => std::future::pending().await,
            },
            // The registration failed, for example because the kernel's limit is reached: poll instead.
            Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
        }
    }
}

fn has_ended(pidfd: &OwnedFd) -> bool {
    let mut fds = [PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)];
    poll(&mut fds, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
}

pub(super) fn ended(bundle: &Bundle) -> ContainerExit {
    if let Some(exit) = exit_for_repair(bundle) {
        return exit;
    }
    match container::exit_record(bundle) {
        Ok(Some(record)) => ContainerExit {
            code: record.code,
            signal: record.signal,
            log_bytes_lost: record.log_bytes_lost,
            oom: record.oom.then(|| whose_memory(bundle)),
            shim_lost: false,
            before_boot: has_no_cgroup(bundle),
            lease_ended: record.signal == Some(libc::SIGKILL) && bundle.has_lost_lease(),
            reason: (record.code != Some(0)).then(|| supervisor_message(bundle)).flatten(),
            at_ms: clock::from_kernel_ms(record.finished_at_ms),
        },
        _ if has_no_cgroup(bundle) => ContainerExit::power_off(clock::now().wall_ms),
        _ => ContainerExit::without_record(clock::now().wall_ms),
    }
}

/// Whether the run's cgroup is gone. This indicates a reboot, which keeps bundles but not cgroups.
fn has_no_cgroup(bundle: &Bundle) -> bool {
    bundle.config().is_ok_and(|config| !config.cgroup.exists())
}

/// The cause of an OOM kill of this run.
fn whose_memory(bundle: &Bundle) -> Cause {
    oom_cause(bundle.config().ok().and_then(|config| config.cgroup.out_of_memory()))
}

/// Whether the host's memory or the run's own limit caused an OOM kill. If that is unknown, it is the limit.
pub(crate) fn oom_cause(whose: Option<OutOfMemory>) -> Cause {
    match whose {
        Some(OutOfMemory::Host) => Cause::OomHost,
        Some(OutOfMemory::Limit) | None => Cause::OomLimit,
    }
}

/// The last message of the supervisor in a task with several processes: the reason why it ended.
fn supervisor_message(bundle: &Bundle) -> Option<String> {
    let supervised = bundle.config().ok()?.binds.iter().any(|b| b.target == Path::new(supervisor::PATH));
    let last = supervised
        .then(|| logs::read(&bundle.log(), Stream::Stderr, logs::Position::Tail(1), MAX_MESSAGE_BYTES))?
        .ok()?;
    let line = String::from_utf8_lossy(&last.bytes);
    line.trim_end().strip_prefix(supervisor::MESSAGE_PREFIX).map(str::to_string)
}

/// Ends the steps that prepare a start early if the start is cancelled or overdue.
struct Steps {
    /// Only the members of a gang have a deadline.
    deadline: Option<Instant>,
    /// A dropped sender cancels the start just as a message does.
    called_off: oneshot::Receiver<()>,
}

impl Steps {
    /// Runs one step. A timeout uses up a retry, because the gang would otherwise take the same room again and again.
    async fn run<T>(
        &mut self,
        what: &str,
        step: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            result = step => result,
            _ = &mut self.called_off => Err(transient("its start was cancelled")),
            () = sleep_until(self.deadline.unwrap_or_else(Instant::now)), if self.deadline.is_some() => {
                Err(lasting(format!("it did not get its {what} within {GANG_PREPARE_MINUTES} minutes")))
            }
        }
    }
}
