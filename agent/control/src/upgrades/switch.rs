//! This node's turn in an upgrade: it fetches the binary, tests it, and restarts the agent with it. The new
//! agent then monitors its own health.

use std::{
    fmt::Display,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::upgrades::choice::{Candidate, Choice, Trial};
use agent_member::{cell::Cell, journal::Journal, retry::Retry};
use host::sync::locked;
use ledger::{Binary, Upgrade};
use model::error::Refusal;
use nix::unistd::alarm;
use tokio::{
    io::AsyncRead,
    process::Command,
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};
use wire::upgrades::Switch;

use super::{
    binary::{inspect, version},
    files::Binaries,
    launch,
    level::KnownSince,
    signature, transfer,
};
use crate::errors::{failed, invalid};

/// The timeout for running `covey --version` with a new binary.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node keeps trying to get a binary, because the node that has it may be restarting. This counts from
/// the first failure, since a transfer over a slow link can take longer by itself.
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// This node's part in upgrades.
pub struct Upgrades {
    pub binaries: Binaries,
    pub(super) cell: Cell,
    pub(super) journal: Journal,
    /// The path of the running binary, or `None` in a throwaway cell, whose agent cannot restart.
    exe: Option<PathBuf>,
    /// The trial in which this agent has started.
    trial: Option<Trial>,
    /// The last upgrade in which this node has had its turn.
    progress: Mutex<Option<(u64, Switch)>>,
    /// Held while binaries are added or deleted.
    changing_files: tokio::sync::Mutex<()>,
    /// The binary that the agent should restart into.
    pub next: watch::Sender<Option<PathBuf>>,
    pub known_since: KnownSince,
}

impl Upgrades {
    /// Loads the upgrade state from disk, blocking. `exe` is the running binary, if the agent can restart.
    pub fn new(data: &Path, exe: Option<PathBuf>, cell: Cell, journal: Journal, epoch: u64) -> Upgrades {
        let binaries = Binaries::new(data);
        let choice = binaries.choice().unwrap_or_default();
        let trial = choice.trial.filter(|trial| binaries.path(&trial.binary.digest).ok() == exe);
        let failure = choice.failed.map(|(id, why)| (id, Switch::Failed(why)));
        Upgrades {
            binaries,
            cell,
            journal,
            exe,
            progress: Mutex::new(trial.as_ref().map(|trial| (trial.upgrade, Switch::Working)).or(failure)),
            trial,
            changing_files: Default::default(),
            next: watch::Sender::new(None),
            known_since: KnownSince::read(data, epoch),
        }
    }

    /// Stores a binary that an admin sends.
    pub async fn receive(
        &self,
        from: &mut (impl AsyncRead + Unpin),
        digest: &str,
        bytes: u64,
    ) -> io::Result<()> {
        let _alone = self.changing_files.lock().await;
        // Keep one spare, because the binary for the other architecture may have just been uploaded.
        self.prune(1).await;
        self.binaries.receive(from, digest, bytes).await
    }

    async fn prune(&self, spare: usize) {
        let binaries = self.binaries.clone();
        let ledger = self.cell.state();
        let wanted = ledger.running_upgrade().into_iter().flat_map(|upgrade| &upgrade.release.binaries);
        let wanted: Vec<String> = wanted.map(|binary| binary.digest.clone()).collect();
        // Pruning is best effort, and is repeated at the next upgrade.
        let _ = spawn_blocking(move || binaries.prune(&wanted, spare)).await;
    }

    /// Begins to change the binary if the ledger says that it is this node's turn in the upgrade `id`
    /// (PROTOCOL upgrade-turn).
    pub fn switch(self: &Arc<Self>, id: u64) -> Switch {
        let ledger = self.cell.state();
        let mut progress = locked(&self.progress);
        match &*progress {
            Some((of, answer)) if *of == id || *answer == Switch::Working => return answer.clone(),
            _ => {}
        }
        let upgrade = ledger.upgrade.clone().filter(|it| it.id == id && ledger.is_upgrading(self.cell.me()));
        if let Some(upgrade) = upgrade {
            *progress = Some((id, Switch::Working));
            let this = self.clone();
            tokio::spawn(async move {
                let answer = this.prepare(&upgrade).await.unwrap_or_else(|why| Switch::Failed(why.message));
                *locked(&this.progress) = Some((id, answer));
            });
        }
        Switch::Working
    }

    /// Performs every step that can fail while the current agent is still running, and then triggers the
    /// restart.
    async fn prepare(&self, upgrade: &Upgrade) -> Result<Switch, Refusal> {
        let Upgrades { binaries, cell, journal, exe, .. } = self;
        let exe = exe.as_ref().ok_or_else(|| failed("the agent of `covey dev` cannot restart"))?;
        let release = &upgrade.release;
        let binary = release.binary_for(std::env::consts::ARCH);
        let binary = binary.ok_or_else(|| failed("there is no binary for its architecture"))?;
        // Comparing the versions first usually saves hashing the running binary.
        if release.version == version() && is_running(binary).await {
            return Ok(Switch::Well);
        }
        let _alone = self.changing_files.lock().await;
        self.prune(0).await;
        let verified = || {
            let digest = binary.digest.clone();
            on_disk(binaries, move |it| it.verified(&digest))
        };
        let mut first_failure = None;
        let (path, found) = loop {
            if let Ok(found) = verified().await {
                break found;
            }
            match transfer::fetch(cell, binaries, upgrade, binary).await {
                Ok(()) => break verified().await?,
                Err(why) => {
                    if first_failure.get_or_insert_with(Instant::now).elapsed() >= FETCH_TIMEOUT {
                        return Err(why);
                    }
                    sleep(RETRY_INTERVAL).await;
                }
            }
        };
        if (&found.version, found.level, &found.binary) != (&release.version, release.level, binary) {
            return Err(invalid(format!(
                "the binary is covey {} for {}, not what the ledger says",
                found.version, found.binary.arch
            )));
        }
        // The probe executes the binary, so the signature comes first (PROTOCOL signed-binary).
        self.verify_signature(path.clone(), release.signatures.get(&binary.arch).cloned()).await?;
        probe(&path).await.map_err(|why| failed(format!("{} cannot be run: {why}", path.display())))?;
        if cell.state().running_upgrade().is_none_or(|now| now.id != upgrade.id) {
            return Err(failed("the upgrade has ended"));
        }
        let binary = Candidate { digest: binary.digest.clone(), version: release.version.clone() };
        let text = format!("restarts as covey {} ({:.19})", binary.version, binary.digest);
        let trial = Trial { binary, upgrade: upgrade.id, watch_ms: upgrade.turn.watch_ms, starts: 1 };
        let installed = (!binaries.holds(exe)).then(launch::identity);
        let begin_trial = move |choice: &mut Choice| {
            if let Some(installed) = installed {
                choice.installed = installed;
                choice.current = None;
            }
            choice.trial = Some(trial);
        };
        on_disk(binaries, |it| it.change_choice(begin_trial)).await?;
        journal.node("upgrading", text);
        self.next.send_replace(Some(path));
        Ok(Switch::Working)
    }

    async fn verify_signature(&self, path: PathBuf, text: Option<String>) -> Result<(), Refusal> {
        let key = self.cell.state().settings.release_key.clone();
        let Some(key) = key else { return Ok(()) };
        let verified = spawn_blocking(move || signature::verify(&key, text.as_deref(), &path)).await;
        verified.map_err(failed)?.map_err(|why| invalid(format!("the binary {why}")))
    }

    /// If this agent is on trial, makes its binary permanent once the watch period has passed and a placer
    /// has reached it.
    pub async fn end_trial(self: Arc<Self>) {
        let Upgrades { binaries, cell, journal, exe: Some(_), trial: Some(trial), .. } = &*self else {
            return;
        };
        sleep(Duration::from_millis(trial.watch_ms)).await;
        // This cannot fail, because `cell` owns the sender.
        let _ = cell.acting().wait_for(Option::is_some).await;
        let mut retry = Retry::new(journal, "cannot save the new binary", RETRY_INTERVAL);
        while let Err(why) = on_disk(binaries, |it| it.change_choice(Choice::confirm_trial)).await {
            sleep(retry.failed(why)).await;
        }
        retry.reset();
        alarm::cancel();
        journal.node("upgraded", format!("covey {} is healthy on this node", trial.binary.version));
        let _alone = self.changing_files.lock().await;
        self.prune(0).await;
        *locked(&self.progress) = Some((trial.upgrade, Switch::Well));
    }
}

/// Whether this process runs exactly this binary.
async fn is_running(binary: &Binary) -> bool {
    let own = spawn_blocking(|| inspect(Path::new("/proc/self/exe"))).await;
    matches!(own, Ok(Ok(own)) if own.binary == *binary)
}

async fn on_disk<T: Send + 'static, E: Display>(
    binaries: &Binaries,
    work: impl FnOnce(&Binaries) -> Result<T, E> + Send + 'static,
) -> Result<T, Refusal> {
    let binaries = binaries.clone();
    spawn_blocking(move || work(&binaries).map_err(failed)).await.map_err(failed)?
}

/// Runs the binary to detect, before restarting, that it is truncated, needs a newer processor, or is on a
/// `noexec` mount.
async fn probe(path: &Path) -> io::Result<()> {
    let mut command = Command::new(path);
    command.arg("--version").stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    let ended = async {
        loop {
            match command.status().await {
                // A process that was forked while the file was written has it open until its own `exec`.
                Err(error) if error.kind() == ErrorKind::ExecutableFileBusy => sleep(RETRY_INTERVAL).await,
                ended => break ended,
            }
        }
    };
    let status = timeout(PROBE_TIMEOUT, ended).await.map_err(|_| io::Error::other("it hangs"))??;
    if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
}
