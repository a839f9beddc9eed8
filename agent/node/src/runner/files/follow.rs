//! Keeps the files of a running container up to date, and tells its program of each change at least once.

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use agent_core::{
    event::{RunId, about_task, of_cell},
    network::domains::proxy,
};
use agent_member::journal::Journal;
use host::{own_thread::in_own_thread, sync::locked};
use model::{
    error::Refusal,
    ids::Uid,
    job::files::{Files, OnChange},
};
use oci::{
    attach::exec::{self, Exec},
    bundle::{Bundle, Process},
    supervisor,
};
use sys::os::Context as _;
use tokio::{
    sync::{Mutex, Notify},
    task::AbortHandle,
    time::sleep,
};

use super::{
    Age, RETRY_INTERVALS,
    directory::{Directory, State},
    render::{Inputs, render},
};
use crate::runner::{Containers, arguments::expanded, prepare::signal_number, signal_when_ready};

/// How long the command that is run after a change may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of changed files named in an event.
const MAX_NAMED_FILES: usize = 3;
const OUTDATED_PROXY: &str = "the domain proxy has not loaded its new configuration";

/// Reports a problem while the proxy serves an outdated configuration. The problem ends with the proxy's run.
struct ProxyReloads(Journal);

impl ProxyReloads {
    /// `pause` is the present retry delay, which shows how long the failure has lasted.
    fn report(&self, state: &State, failure: Option<&Refusal>, pause: Duration) {
        match failure {
            None => self.0.withdraw(OUTDATED_PROXY),
            Some(_) if !state.pending.is_empty() && pause > RETRY_INTERVALS[0] => {
                let why = format!(
                    "`caddy reload` fails; `covey logs {0}` says why, and `covey restart {0}` starts it anew",
                    state.job
                );
                self.0.report_stuck(OUTDATED_PROXY, why);
            }
            Some(why) if pause == RETRY_INTERVALS[1] => self.0.report_stuck(OUTDATED_PROXY, why),
            Some(_) => {}
        }
    }
}

impl Drop for ProxyReloads {
    fn drop(&mut self) {
        self.0.withdraw(OUTDATED_PROXY);
    }
}

/// A running container with files.
pub(super) struct Followed {
    run: RunId,
    init: Process,
    bundle: Bundle,
    directory: Directory,
    /// The run's state, and the inputs that its current files were rendered from. `None` forces a new
    /// rendering.
    state: Mutex<Written>,
    /// Triggers another check of the files.
    wake: Notify,
    task: OnceLock<AbortHandle>,
    /// Whether the run was removed. The lock is held while files are written.
    ended: std::sync::Mutex<bool>,
}

/// The files of a run, and the inputs from which they were last rendered.
struct Written {
    state: State,
    used: Option<Inputs>,
}

impl Containers {
    /// Follows the changes of a run's files from now on, if it has any.
    pub(crate) fn follow_files(self: &Arc<Self>, run: RunId, init: Process) {
        let Some((directory, state)) = self.files.root.load(run) else { return };
        let followed = Arc::new(Followed {
            run,
            init,
            bundle: self.bundle(run),
            directory,
            state: Mutex::new(Written { state, used: None }),
            wake: Notify::new(),
            task: OnceLock::new(),
            ended: Default::default(),
        });
        // The `OnceLock` was just created, so this cannot fail.
        let _ = followed.task.set(tokio::spawn(followed.clone().follow(self.clone())).abort_handle());
        locked(&self.files.followed).insert(run, followed);
    }

    /// Whether the running containers of `jobs` have the files that this node's ledger asks for, and were told so.
    pub async fn has_current_files(&self, jobs: &[Uid]) -> bool {
        let mut runs: Vec<Arc<Followed>> = locked(&self.files.followed).values().cloned().collect();
        runs.retain(|followed| jobs.contains(&followed.run.key.uid) && followed.init.exists());
        for followed in runs {
            let written = followed.state.lock().await;
            let state = &written.state;
            let inputs =
                self.files.inputs(followed.run, &state.job.owner, &state.files, Age::AsInOwnLedger).await;
            let is_written = inputs.is_ok_and(|inputs| written.used.as_ref() == Some(&inputs));
            if !is_written || !state.pending.is_empty() {
                return false;
            }
        }
        true
    }

    /// Gives a running container the files of another version of its job. On error, the old files are
    /// restored.
    pub(crate) async fn change_files(&self, run: RunId, files: Files) -> Result<(), Refusal> {
        let followed = locked(&self.files.followed).get(&run).cloned();
        let followed = followed.ok_or_else(|| Refusal::failed("its files no longer exist"))?;
        let mut written = followed.state.lock().await;
        let old = written.state.replace_files(files);
        written.used = None;
        let result = followed.refresh(self, &mut written, Age::Newest).await;
        if result.is_err() {
            written.state.replace_files(old);
            written.used = None;
            followed.wake.notify_one();
        }
        result
    }
}

impl State {
    /// Replaces the desired files, and returns the old ones. Drops any pending signal or command that the new
    /// files do not use.
    fn replace_files(&mut self, files: Files) -> Files {
        self.pending.retain(|due| files.entries().any(|file| file.on_change == *due));
        std::mem::replace(&mut self.files, files)
    }
}

impl Followed {
    /// Stops following the run. No file is written after this returns.
    pub(super) fn end(&self) {
        self.task.get().inspect(|task| task.abort());
        *locked(&self.ended) = true;
    }

    async fn follow(self: Arc<Self>, containers: Arc<Containers>) {
        let mut changed = containers.files.changed.subscribe();
        let mut failure = None;
        let mut pause = RETRY_INTERVALS[0];
        let is_proxy = self.state.lock().await.state.job == proxy::key();
        let reloads = is_proxy.then(|| ProxyReloads(containers.files.journal.clone()));
        loop {
            let mut written = self.state.lock().await;
            let now = self.refresh(&containers, &mut written, Age::AsInOwnLedger).await.err();
            // Do not report the first failure, which is common while a newly started agent knows no placer.
            if let Some(why) = now.as_ref().filter(|_| pause > RETRY_INTERVALS[0] && now != failure) {
                self.record(&containers, &written.state, "reload_failed", format!("{why}; trying again"));
                failure.clone_from(&now);
            }
            if let Some(reloads) = &reloads {
                reloads.report(&written.state, now.as_ref(), pause);
            }
            drop(written);
            if now.is_none() {
                failure = None;
                pause = RETRY_INTERVALS[0];
            }
            tokio::select! {
                // This cannot fail, because `TaskFiles` keeps the sender alive.
                _ = changed.changed() => {}
                () = self.wake.notified() => {}
                () = sleep(pause), if now.is_some() => pause = (pause * 2).min(RETRY_INTERVALS[1]),
            }
        }
    }

    /// Writes the files that have changed, and then tells the program.
    async fn refresh(
        self: &Arc<Self>,
        containers: &Containers,
        Written { state, used }: &mut Written,
        age: Age,
    ) -> Result<(), Refusal> {
        let inputs = containers.files.inputs(self.run, &state.job.owner, &state.files, age).await?;
        if used.as_ref() != Some(&inputs) {
            *used = None;
            let rendered = render(&state.job, &state.files, &inputs, &state.variables)?;
            containers.reserve_files(self.run, rendered.tmpfs_bytes(&state.files, &state.variables))?;
            let changed = self.unless_ended(|| self.directory.write(state, &rendered))?;
            *used = Some(inputs);
            if !changed.is_empty() {
                let more = changed.len().saturating_sub(MAX_NAMED_FILES);
                let more = if more > 0 { format!(" and {more} more") } else { String::new() };
                let named = changed[..changed.len().min(MAX_NAMED_FILES)].join(", ");
                self.record(containers, state, "file_changed", format!("changed {named}{more}"));
            }
            self.unless_ended(|| self.directory.save(state))?;
        }
        while let Some(due) = state.pending.first() {
            if let Some(text) = self.tell(containers, due).await? {
                self.record(containers, state, "reloaded", text);
            }
            state.pending.pop_first();
            self.unless_ended(|| self.directory.save(state))?;
        }
        Ok(())
    }

    /// Calls `write` unless the run has ended. The files are in memory, so this does not block for long.
    fn unless_ended<T>(&self, write: impl FnOnce() -> io::Result<T>) -> Result<T, Refusal> {
        match self.ended.lock() {
            Ok(ended) if !*ended => write().context("cannot change its files").map_err(Refusal::failed),
            _ => Err(Refusal::failed("it has ended")),
        }
    }

    /// Notifies the program of changed files. Returns a description of what was done, if anything.
    async fn tell(&self, containers: &Containers, due: &OnChange) -> Result<Option<String>, Refusal> {
        // A main process that has not started will read the new files.
        let has_init_processes = self.bundle.config().is_ok_and(|config| config.init_processes);
        if !self.init.exists() || has_init_processes && supervisor::main_started_after(&self.init).is_none() {
            return Ok(None);
        }
        match due {
            OnChange::Nothing | OnChange::Restart => Ok(None),
            OnChange::Signal(name) => {
                let number = signal_number(name)
                    .ok_or_else(|| Refusal::failed(format!("there is no signal {name}")))?;
                signal_when_ready(self.run, self.init, number).await;
                Ok(Some(format!("sent {name} for the changed files")))
            }
            OnChange::Command(words) => {
                let exe = containers.exe.clone();
                let bundle = self.bundle.clone();
                let command = words.clone();
                let ran = in_own_thread(move || execute(&exe, &bundle, &command)).await;
                let shown = words.join(" ");
                match ran.unwrap_or_else(|error| Err(io::Error::other(format!("was not run: {error}")))) {
                    Ok(()) => Ok(Some(format!("ran `{shown}` for the changed files"))),
                    Err(why) => Err(Refusal::failed(format!("its files have changed, but `{shown}` {why}"))),
                }
            }
        }
    }

    fn record(&self, containers: &Containers, state: &State, kind: &'static str, text: String) {
        containers.files.journal.add(about_task(&state.job, self.run.copy(), of_cell(kind, text)));
    }
}

/// Runs a command in the container. Its output is discarded, because it may quote a secret. The error text is
/// meant to follow the command's name in a sentence.
fn execute(exe: &std::path::Path, bundle: &Bundle, words: &[String]) -> io::Result<()> {
    let not_run = |why: &dyn std::fmt::Display| io::Error::other(format!("was not run: {why}"));
    let env = crate::health::probe::environment(bundle).map_err(|why| not_run(&why))?;
    let args = expanded(words, &env).map_err(|failure| not_run(&failure.why))?;
    let ran = exec::run(exe, bundle, &Exec { args, ..Exec::default() }, COMMAND_TIMEOUT, 0);
    match ran.map_err(|error| not_run(&error.reason()))?.status {
        Some(status) if status.is_success() => Ok(()),
        Some(status) => Err(io::Error::other(format!("{status} (`covey exec` shows its output)"))),
        None => Err(io::Error::other(format!("did not end within {} s", COMMAND_TIMEOUT.as_secs()))),
    }
}
