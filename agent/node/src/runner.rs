//! Runs containers for the node's loop. Each run is a Tokio task that creates a bundle, spawns a shim and
//! monitors it until it ends.

mod arguments;
mod containers;
mod devices;
mod disk_limits;
mod fetch;
mod files;
mod host_paths;
mod identities;
mod mirrored;
mod network;
mod nfs;
pub mod own_binary;
mod pauses;
pub(crate) mod prepare;
mod proxy_budget;
mod shares;
mod sidecar;
mod watch;

use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::event::{
    ContainerExit, Event, FoundRun, PortsNeeded, RunEvent, RunId, RunOutcome, Signal, StartRun, UpdateRun,
};
use agent_member::{handles::node_handle::NodeHandle, journal::Journal, retry::Retry};
use host::{clock, sync::locked};
use model::{
    error::Refusal,
    job::{Check, Health, Kind, quantity::format_duration, stack::Published},
    resources::CPU,
    task::symptom::{Symptom, SymptomKind},
};
use oci::{
    bundle::{self, Bundle, Process},
    container::{self, LiveRun},
    supervisor,
};
use tokio::{
    sync::oneshot,
    task::{AbortHandle, JoinHandle, spawn_blocking},
    time::{Instant, sleep, timeout},
};
use tracing::{Instrument as _, info_span};

use self::watch::{Watched, ended, main_begins};
use crate::{
    health::{
        first_start, listeners,
        probe::{self, Begin, Target},
    },
    machine::cgroup_band,
    network::{accept_queue::AcceptQueue, status::Sleepers},
    storage::retained_files,
};

pub use self::containers::{Containers, Storage};
pub use self::files::TaskFiles;
pub use self::identities::{Credential, Identities, TaskSocket};
pub use self::pauses::Pauses;
pub use self::shares::Shares;
pub(crate) use self::watch::oom_cause;

/// The state of the existing containers is unknown. The agent does not start in this case, because it would
/// report running containers as lost.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    #[error("cannot list the bundles in {path}: {source}")]
    List { path: PathBuf, source: io::Error },
    #[error("cannot find out whether {run} still runs: {source}")]
    Look { run: RunId, source: Box<container::Error> },
}

/// A handle for the node's loop. The runner reports results to the loop as events.
pub struct Runner {
    containers: Arc<Containers>,
    node: NodeHandle,
    journal: Journal,
    probes: BTreeMap<(RunId, Check), AbortHandle>,
    /// Runs whose ports do not accept connections yet.
    awaited: BTreeMap<RunId, AbortHandle>,
    /// Starts that can still be cancelled.
    starts: BTreeMap<RunId, oneshot::Sender<()>>,
    /// The starts of gangs' members that have not been released yet.
    barriers: BTreeMap<RunId, oneshot::Sender<()>>,
    /// The containers' init processes, which receive the signals.
    inits: Arc<Mutex<BTreeMap<RunId, Process>>>,
}

/// The first and the longest interval between checks of a process. The interval
/// doubles after each check.
const CHECK_INTERVALS: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(200)];
/// The maximum time by which a signal is delayed.
const MAX_SIGNAL_DELAY: Duration = Duration::from_secs(1);

fn tell(run: RunId, init: &Process, signal: i32) {
    if let Err(error) = container::signal(init, signal) {
        tracing::warn!("{run}: {error}");
    }
}

/// Waits until `check` has a result.
async fn poll_until<T>(check: impl Fn() -> Option<T>) -> T {
    let mut pause = CHECK_INTERVALS[0];
    loop {
        match check() {
            Some(result) => return result,
            None => sleep(pause).await,
        }
        pause = (pause * 2).min(CHECK_INTERVALS[1]);
    }
}

/// Delays a signal until the program accepts it: a program that has just started may not have installed its
/// handler yet, and the signal would be lost. After [`MAX_SIGNAL_DELAY`] the signal is sent in any case.
async fn signal_when_ready(run: RunId, init: Process, signal: i32) {
    let heard = poll_until(|| container::accepts_signal(&init, signal).then_some(()));
    // After the timeout, the signal is deliberately sent anyway.
    let _ = timeout(MAX_SIGNAL_DELAY, heard).await;
    tell(run, &init, signal);
}

/// Delay before a removal is retried.
const REMOVE_RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl Runner {
    pub fn new(containers: Arc<Containers>, node: NodeHandle, journal: Journal) -> Runner {
        Runner {
            containers,
            node,
            journal,
            probes: BTreeMap::new(),
            awaited: BTreeMap::new(),
            starts: BTreeMap::new(),
            barriers: BTreeMap::new(),
            inits: Arc::default(),
        }
    }

    /// Finds every run that has a bundle or a cgroup, with its state. Call it once, before the loop starts.
    /// It also starts to monitor the running containers.
    pub fn scan(&self) -> Result<BTreeMap<RunId, FoundRun>, ScanError> {
        let mut found = BTreeMap::new();
        let mut attached = Vec::new();
        let list = |source| ScanError::List { path: self.containers.bundles.clone(), source };
        for entry in fs::read_dir(&self.containers.bundles).map_err(list)? {
            let entry = entry.map_err(list)?;
            let Some(run) = entry.file_name().to_str().and_then(|n| n.parse::<RunId>().ok()) else {
                tracing::warn!("{} is not a run's bundle; it is left alone", entry.path().display());
                continue;
            };
            let bundle = Bundle::at(entry.path());
            let state = self.look(run, &bundle)?;
            // If the configuration cannot be read, `look` has logged that, or the run is being removed.
            if let Some(attachment) = bundle.config().ok().and_then(|config| config.network) {
                let runs = matches!(
                    state,
                    FoundRun::Running { .. } | FoundRun::Initializing { .. } | FoundRun::Starting
                );
                attached.extend(runs.then(|| (run.to_string(), attachment)));
            }
            found.insert(run, state);
        }
        if let Err(error) = self.containers.networks.adopt(attached) {
            tracing::warn!("cannot restore private networks: {error}");
        }
        for (_, name) in self.containers.tree.list() {
            if let Ok(run) = name.parse::<RunId>() {
                // A cgroup without a bundle: the container has no shim or exit record, so it counts as ended.
                found
                    .entry(run)
                    .or_insert_with(|| FoundRun::Ended(ContainerExit::without_record(clock::now().wall_ms)));
            }
        }
        self.containers.files.remove_others(|run| found.contains_key(run));
        Ok(found)
    }

    fn look(&self, run: RunId, bundle: &Bundle) -> Result<FoundRun, ScanError> {
        match LiveRun::find(bundle) {
            Ok(Some(live)) => {
                let state = live.state.clone();
                self.containers.resume_identity(run);
                // An earlier agent has received the start announcement; the pidfd reports the end.
                spawn_for(run, self.watched(run).adopted(bundle.clone(), live.shim_pidfd, state.is_some()));
                let Some(state) = state else { return Ok(FoundRun::Starting) };
                locked(&self.inits).insert(run, state.init);
                self.containers.follow_files(run, state.init);
                let pid = state.init.pid.unsigned_abs();
                let mut ran_ms = clock::process_age_ms(state.init.start_time);
                if bundle.config().is_ok_and(|config| config.init_processes) {
                    let Some(after) = supervisor::main_started_after(&state.init) else {
                        spawn_for(run, main_begins(self.node.clone(), run, state.init));
                        return Ok(FoundRun::Initializing { pid });
                    };
                    ran_ms = ran_ms.saturating_sub(clock::millis(after));
                }
                Ok(FoundRun::Running {
                    pid,
                    started_at_ms: clock::from_kernel_ms(state.started_at_ms),
                    ran_ms,
                    hooks_succeeded: supervisor::post_start_outcome(&state.init)
                        == Some(supervisor::PostStartOutcome::Succeeded),
                })
            }
            // No shim has ever locked the bundle: nothing was started.
            Ok(None) if !bundle.lock().exists() => Ok(FoundRun::NeverStarted),
            Ok(None) => Ok(FoundRun::Ended(ended(bundle))),
            // A damaged document affects only its own run; the agent still starts.
            Err(container::Error::Bundle(error)) => {
                tracing::warn!("cannot read the bundle of {run}, so the run is considered lost: {error}");
                Ok(FoundRun::Ended(ContainerExit::without_record(clock::now().wall_ms)))
            }
            Err(source) => Err(ScanError::Look { run, source: Box::new(source) }),
        }
    }

    fn watched(&self, run: RunId) -> Watched {
        Watched {
            containers: self.containers.clone(),
            node: self.node.clone(),
            inits: self.inits.clone(),
            run,
        }
    }

    /// Starts a run in the background. Its progress and result reach the node's loop as events.
    pub fn start(&mut self, start: StartRun) {
        if let Some(kill_at_ms) = start.kill_at_ms {
            self.containers.deadlines.set(start.run, kill_at_ms);
        }
        let (call_off, called_off) = oneshot::channel();
        // Forget the starts that can no longer be cancelled: they have dropped their receivers.
        self.starts.retain(|_, start| !start.is_closed());
        self.starts.insert(start.run, call_off);
        let released = start.spec.gang.map(|_| {
            let (release, released) = oneshot::channel();
            self.barriers.retain(|_, barrier| !barrier.is_closed());
            self.barriers.insert(start.run, release);
            released
        });
        let span = info_span!(parent: None, "run", id = %start.run, job = %start.spec.job);
        tokio::spawn(self.watched(start.run).start(start, called_off, released).instrument(span));
    }

    /// Lets a member of a gang start its container.
    pub fn release(&mut self, run: RunId) {
        if let Some(release) = self.barriers.remove(&run) {
            // A start that was cancelled meanwhile reports that itself.
            let _ = release.send(());
        }
    }

    /// Tells the shim of a strict singleton when to kill it.
    pub fn set_lease(&self, run: RunId, kill_at_ms: u64) {
        renew_lease(self.containers.clone(), run, kill_at_ms);
    }

    /// Kills a run that has no record. This must happen before the node reports, because the placer then
    /// assumes that the run's lease has ended (PROTOCOL lease-end).
    pub fn kill_orphan(&self, run: RunId) {
        if let Some(init) = locked(&self.inits).get(&run) {
            tell(run, init, libc::SIGKILL);
        }
    }

    /// Cancels a start if its shim was not spawned yet.
    pub fn abandon(&mut self, run: RunId) {
        if let Some(call_off) = self.starts.remove(&run) {
            // If it is too late to cancel, the start completes and is reported as usual.
            let _ = call_off.send(());
        }
    }

    /// Signals the container's init process. The signal never reaches a later process with the same PID.
    pub fn signal(&self, run: RunId, signal: Signal) {
        let number = match signal {
            Signal::Term => prepare::stop_signal(&self.containers.bundle(run)),
            Signal::Kill => libc::SIGKILL,
        };
        let init = locked(&self.inits).get(&run).copied();
        match init {
            Some(init) if container::accepts_signal(&init, number) => tell(run, &init, number),
            Some(init) => _ = spawn_for(run, signal_when_ready(run, init, number)),
            None => {}
        }
        if signal == Signal::Kill {
            // Kill the whole cgroup: processes in it may not be descendants of the init process.
            let containers = self.containers.clone();
            spawn_blocking(move || {
                containers.mirrors.expect_exit(&containers.bundle(run));
                if let Err(error) = containers.tree.kill(&run.to_string()) {
                    tracing::warn!("{run}: {error}");
                }
            });
        }
    }

    /// Replaces the list of tasks whose connections are observed or trapped.
    pub(crate) fn set_sleepers(&self, sleepers: Sleepers) {
        self.containers.network.sleepers.send_replace(Some(sleepers));
    }

    /// The connections that wait for the run's program at these ports.
    pub(crate) fn accept_queue(&self, run: RunId, ports: Vec<u16>) -> AcceptQueue {
        let inits = locked(&self.inits);
        AcceptQueue { pid: inits.get(&run).map(|init| init.pid), ports }
    }

    /// Removes a run and retries until that succeeds: its resources are not free while any part of it
    /// remains.
    pub fn remove(&mut self, run: RunId, outcome: RunOutcome, keeps_files: bool) {
        self.unprobe(run);
        locked(&self.inits).remove(&run);
        let containers = self.containers.clone();
        let node = self.node.clone();
        let mut retry =
            Retry::new(&self.journal, format!("cannot remove the container {run}"), REMOVE_RETRY_INTERVAL);
        spawn_for(run, async move {
            // A run can leave millions of files, so each job has its own threads for deleting them.
            static REMOVALS: host::lanes::Lanes<16> = host::lanes::Lanes::new();
            let job = run.key.uid.to_string();
            loop {
                let containers = containers.clone();
                let remove = move || {
                    retained_files::set_kept(&containers.bundle(run), keeps_files);
                    containers.remove(run, outcome)
                };
                let pause = match REMOVALS.run(&job, remove).await {
                    Ok(Ok(())) => break,
                    Ok(Err(why)) => retry.failed(why),
                    Err(_) => retry.failed("the removal was interrupted"),
                };
                sleep(pause).await;
            }
            node.tell(Event::Run { run, event: RunEvent::Removed });
        });
    }

    /// Starts a health check, replacing any earlier check of the same kind. Without a `port`, the check runs
    /// in the container. `good` means that the run is already known to be healthy.
    pub fn probe(&mut self, run: RunId, check: Check, health: Health, port: Option<u16>, good: bool) {
        let node = self.node.clone();
        let of = match port {
            Some(port) => Target::Port(SocketAddr::from((self.containers.address_of(run), port))),
            None => {
                Target::Container { exe: self.containers.exe.clone(), bundle: self.containers.bundle(run) }
            }
        };
        let containers = self.containers.clone();
        let length = Duration::from_millis(health.timeout_ms);
        let inits = self.inits.clone();
        let begun = Instant::now();
        let config =
            (check == Check::Ready && port.is_none() && !good).then(|| containers.bundle(run).config());
        let mut setup = config.and_then(Result::ok).filter(|config| !config.new_volumes.is_empty());
        let begin = match setup {
            Some(_) => Begin::SettingUp,
            None if good => Begin::Healthy,
            None => Begin::Starting,
        };
        if begin == Begin::SettingUp {
            let wait = format_duration(clock::millis(first_start::wait(&health, Duration::ZERO)));
            let text = format!("its volume is new, so its first check runs after {wait}, as in Docker");
            node.tell(Event::Run { run, event: RunEvent::Phase(text) });
        }
        let of_check = health.probe.clone();
        let task = spawn_for(
            run,
            probe::watch(
                health,
                of,
                begin,
                move |probe::Attempt { ok, timed_out, has_no_path, how, text }| {
                    if let Some(config) = setup.take_if(|_| ok) {
                        spawn_blocking(move || first_start::finish(&config));
                    }
                    if ok || !containers.pauses.was_frozen_within(run, length) {
                        let mut text = text;
                        let mut kind = SymptomKind::FailedCheck { check, has_no_path, how };
                        if !ok && !timed_out && begun.elapsed() >= listeners::EXPLANATION_DELAY {
                            let pid = locked(&inits).get(&run).map(|init| init.pid);
                            if let Some(found) = port.and_then(|port| listeners::elsewhere(pid?, &[port])) {
                                text = found.cause;
                                kind = found.kind;
                            }
                            // All users see the reason, and a URL, a command or its output may contain passwords.
                            let public = match port {
                                Some(_) => kind.public_http_failure(&of_check),
                                None => Some(": its command did not succeed"),
                            };
                            let shown = public.map_or_else(|| format!(": {text}"), str::to_owned);
                            let mut symptom =
                                Symptom::new(kind.clone(), &format!("a {check} check failed{shown}"));
                            symptom.set_output(public.map(|_| text.as_str()));
                            node.tell(Event::Run { run, event: RunEvent::NotReadyYet(Some(symptom)) });
                        }
                        let event = match timed_out {
                            true => RunEvent::CheckTimedOut { check, text },
                            false => RunEvent::Health { check, ok, text, symptom: (!ok).then_some(kind) },
                        };
                        node.tell(Event::Run { run, event });
                    }
                    true
                },
            ),
        );
        if let Some(old) = self.probes.insert((run, check), task.abort_handle()) {
            old.abort();
        }
    }

    /// Waits until enough ports of a run are open.
    pub fn await_ports(
        &mut self,
        run: RunId,
        ports: Vec<u16>,
        published: Vec<Published>,
        needed: PortsNeeded,
    ) {
        let node = self.node.clone();
        let addr = self.containers.address_of(run);
        let inits = self.inits.clone();
        let pid = move || Some(locked(&inits).get(&run)?.pid);
        let sleepers = self.containers.network.sleepers.subscribe();
        let is_waking = move || sleepers.borrow().as_ref().is_some_and(|all| all.contains_key(&run.copy()));
        let task = spawn_for(run, async move {
            let explain = |symptom: Option<Box<Symptom>>| {
                node.tell(Event::Run { run, event: RunEvent::NotReadyYet(symptom) });
            };
            let needs_port = !matches!(needed, PortsNeeded::OneThenNone);
            tokio::select! {
                () = probe::until_open(addr, ports.clone(), &published, needed, &pid, is_waking) => {}
                () = listeners::watch(&ports, &pid, &explain), if needs_port => {}
            }
            explain(None);
            node.tell(Event::Run { run, event: RunEvent::Listening });
            if !needs_port {
                let mut opened =
                    Box::pin(probe::until_open(addr, ports, &published, PortsNeeded::One, &pid, || false));
                if timeout(listeners::EXPLANATION_DELAY, &mut opened).await.is_err() {
                    node.tell(Event::Run { run, event: RunEvent::UsesPorts(false) });
                    opened.await;
                    node.tell(Event::Run { run, event: RunEvent::UsesPorts(true) });
                }
            }
        });
        self.awaited.retain(|_, task| !task.is_finished());
        if let Some(old) = self.awaited.insert(run, task.abort_handle()) {
            old.abort();
        }
    }

    /// Stops a run's health checks, and stops waiting for its ports.
    pub fn unprobe(&mut self, run: RunId) {
        let probes = Check::ALL.into_iter().filter_map(|check| self.probes.remove(&(run, check)));
        self.awaited.remove(&run).into_iter().chain(probes).for_each(|task| task.abort());
    }
}

/// Starts a Tokio task whose log lines carry the id of the run.
fn spawn_for(run: RunId, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(work.instrument(info_span!(parent: None, "run", id = %run)))
}

// Changes the limits and the files of a running container.

impl Runner {
    /// Applies new limits and files to a running container in the background, and reports the result as
    /// `RunEvent::Updated`.
    pub fn update(&self, update: UpdateRun) {
        let containers = self.containers.clone();
        let node = self.node.clone();
        let UpdateRun { run, version, from, to } = update;
        tokio::spawn(async move {
            let shared = containers.clone();
            let old_files = from.container.files.clone();
            let has_new_files = to.container.files != old_files;
            if has_new_files
                && let result @ Err(_) = shared.change_files(run, to.container.files.clone()).await
            {
                return node.tell(Event::Run { run, event: RunEvent::Updated { version, result } });
            }
            let done = spawn_blocking(move || {
                if to.kind == Kind::Alloc {
                    let limited = containers.tree.limit_group(
                        cgroup_band(to.band),
                        &run.generation.to_string(),
                        to.request.get(CPU),
                    );
                    return limited.map_err(Refusal::failed).inspect_err(|e| tracing::warn!("{run}: {e}"));
                }
                let new_oom_score = Some(prepare::oom_score(&containers, &to))
                    .filter(|score| *score != prepare::oom_score(&containers, &from));
                let [mut from, mut to_limits] = [&from, &to].map(|spec| prepare::limits(&containers, spec));
                // If either the old or the new limits contain an IO limit, both need the disk, so that the
                // limit can be set or removed.
                let disk = from.io.disk.or(to_limits.io.disk);
                from.io.disk = disk;
                to_limits.io.disk = disk;
                let bundle = containers.bundle(run);
                let config = bundle.config().map_err(Refusal::failed)?;
                let cgroup = containers.tree.with_io(config.cgroup, &to_limits);
                cgroup.change_limits(&from, &to_limits).map_err(Refusal::failed)?;
                containers.update_share(run, prepare::max_processes(&to));
                if let Some(score) = new_oom_score {
                    cgroup.change_oom_score(score);
                }
                // As at the start, a quota error is not fatal: the disk usage is measured instead, and the
                // other limits have changed.
                if let Err(error) = containers.resize_layer(&bundle, config.project, &to) {
                    tracing::warn!("{run}: its quota cannot be changed: {error}");
                }
                if let Err(error) = bundle.change_limits(&cgroup, &to_limits) {
                    tracing::warn!("cannot record the new limits of {run}: {error}");
                }
                Ok(())
            });
            let result = done.await.unwrap_or_else(|_| Err(Refusal::failed("the change was interrupted")));
            if has_new_files
                && result.is_err()
                && let Err(why) = shared.change_files(run, old_files).await
            {
                tracing::warn!("{run} keeps the files of version {}: {why}", version.number);
            }
            node.tell(Event::Run { run, event: RunEvent::Updated { version, result } });
        });
    }
}

// Passes the deadlines of strict singletons to their shims.

/// The latest deadline of each run, in monotonic milliseconds. It is kept in memory because leases are also
/// renewed while the image is being fetched, before there is a bundle.
#[derive(Default)]
pub struct Deadlines(Mutex<BTreeMap<RunId, u64>>);

impl Deadlines {
    fn set(&self, run: RunId, kill_at_ms: u64) {
        locked(&self.0).insert(run, kill_at_ms);
    }

    /// Returns a run's deadline, or 0 if it no longer has one.
    fn get(&self, run: RunId) -> u64 {
        locked(&self.0).get(&run).copied().unwrap_or(0)
    }

    fn forget(&self, run: RunId) {
        locked(&self.0).remove(&run);
    }
}

/// Writes a deadline to the run's bundle without making the node's loop wait for the disk. If the write
/// fails, the previous deadline stays in force.
fn renew_lease(containers: Arc<Containers>, run: RunId, kill_at_ms: u64) {
    containers.deadlines.set(run, kill_at_ms);
    spawn_blocking(move || {
        let bundle = containers.bundle(run);
        match bundle.renew_lease(containers.deadlines.get(run)) {
            Ok(()) => {}
            // The run has not started yet, or has already ended.
            Err(bundle::Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!("cannot renew the lease of {run}: {error}"),
        }
    });
}
