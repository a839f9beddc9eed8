//! Runs the Raft core: collects proposals into batches, and restarts the core after a disk error, since
//! openraft stops permanently at the first failed write.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use host::sync::send_if_changed;
use ledger::{Answer, CellGeneration};
use model::ids::NodeId;
use openraft::{
    Config, EmptyNode, LogIdOptionExt, Raft, RaftMetrics, ServerState,
    error::{ClientWriteError, Fatal, RaftError},
};
use tokio::{
    select,
    sync::{mpsc, oneshot, watch},
    task::{JoinHandle, spawn_blocking},
    time::{Instant, sleep},
};

use crate::{
    Batch, Disk, DiskError, Halted, LedgerFile, LedgerView, ProposeError, Role, SendRpc, StateMachine,
    TokioTypeConfig,
    core_call::{call_core, core_stopped},
    generation::{self, Replacement},
    leadership::{Leadership, Timing, extends_promises, timed},
    network::RaftTransport,
    runtime::Ticks,
    state::log_limit::limit_log,
};

/// Limits of a batch. It always holds at least one request.
const MAX_BATCH_ENTRIES: usize = 1024;
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Time between two attempts to restart the core.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause grows up to this, because each attempt reads the whole file.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Entries to commit together.
#[derive(Debug)]
pub(crate) struct Request {
    /// Make this node the sole voter first, if there is no voter yet.
    pub initialize: bool,
    pub batch: Batch,
    pub reply: oneshot::Sender<Result<Vec<Answer>, ProposeError>>,
}

type Metrics = RaftMetrics<NodeId, EmptyNode>;

/// What is needed to start a Raft core, and where it is published.
pub(crate) struct Setup {
    pub file: LedgerFile,
    pub node: NodeId,
    pub config: Arc<Config>,
    pub view: Arc<LedgerView>,
    pub role: watch::Sender<Role>,
    pub send: SendRpc,
    pub ticks: Ticks,
    /// The current core; `None` while it is broken.
    pub core: watch::Sender<Option<Arc<Leadership>>>,
    /// The cell generation of the log. It changes only while there is no core.
    pub generation: watch::Sender<CellGeneration>,
}

/// The Raft core, and what is needed to restart it.
pub(crate) struct RaftSupervisor {
    setup: Setup,
    raft: Raft<TokioTypeConfig>,
    starts: u64,
    started: Instant,
    /// Publishes the role of the current core.
    role_task: JoinHandle<()>,
}

/// Why the supervisor stopped accepting proposals.
enum End {
    Stopped,
    Failed(ProposeError),
}

impl RaftSupervisor {
    pub(crate) async fn start(setup: Setup) -> Result<RaftSupervisor, ProposeError> {
        let leadership = start_core(&setup).await?;
        let raft = leadership.raft.clone();
        let role_task = publish_role(leadership, &setup, 1);
        Ok(RaftSupervisor { setup, raft, starts: 1, started: Instant::now(), role_task })
    }

    /// Runs until stopped, or until the last handle is dropped.
    pub(crate) async fn run(
        mut self,
        mut queue: mpsc::Receiver<Request>,
        mut halts: mpsc::Receiver<Halt>,
        mut stop: watch::Receiver<bool>,
    ) {
        loop {
            let error = select! {
                end = self.serve(&mut queue, &mut stop) => match end {
                    End::Stopped => break,
                    End::Failed(error) => error,
                },
                Some(caller) = halts.recv() => match self.halt(caller, &mut queue).await {
                    Ok(()) => continue,
                    Err(error) => {
                        self.setup.role.send_replace(Role::Broken);
                        error
                    }
                },
            };
            tracing::error!(%error, "the ledger is read-only: the Raft core stopped");
            if let End::Stopped = self.recover(error, &mut queue, &mut stop).await {
                break;
            }
            tracing::info!("the ledger accepts entries again");
        }
        self.setup.core.send_replace(None);
        // Fails only if the core panicked; then it has ended too.
        let _ = self.raft.shutdown().await;
        self.setup.role.send_replace(Role::Follower { leader: None });
        let file = self.setup.file;
        // This fails only on a panic or when the runtime is shutting down. All commits are already durable.
        let _ = spawn_blocking(move || file.close()).await;
        // The queue is dropped here, last: `LedgerHandle::shutdown` waits for that.
    }

    async fn serve(&mut self, queue: &mut mpsc::Receiver<Request>, stop: &mut watch::Receiver<bool>) -> End {
        loop {
            let request = select! {
                biased;
                () = stopped(stop) => return End::Stopped,
                fatal = core_stopped(&self.raft) => {
                    self.mark_broken().await;
                    return End::Failed(self.reason(&fatal));
                }
                request = queue.recv() => request,
            };
            let Some(Request { mut initialize, mut batch, reply }) = request else {
                return End::Stopped;
            };
            let mut waiting = vec![(batch.len(), reply)];
            let mut bytes = batch.size();
            while batch.len() < MAX_BATCH_ENTRIES
                && bytes < MAX_BATCH_BYTES
                && let Ok(next) = queue.try_recv()
            {
                initialize |= next.initialize;
                bytes += next.batch.size();
                waiting.push((next.batch.len(), next.reply));
                batch.append(next.batch);
            }
            let committed = select! {
                biased;
                () = stopped(stop) => return End::Stopped,
                committed = call_core(&self.raft, self.commit(batch, initialize)) => {
                    committed.unwrap_or_else(|fatal| Err(self.reason(&fatal)))
                }
            };
            match committed {
                Err(error @ (ProposeError::Disk(_) | ProposeError::Core { .. })) => {
                    // Update the role before responding, because the proposers check it next.
                    self.mark_broken().await;
                    reply_to_proposers(waiting, Err(error.clone()));
                    return End::Failed(error);
                }
                committed => reply_to_proposers(waiting, committed),
            }
        }
    }

    async fn commit(&self, batch: Batch, initialize: bool) -> Result<Vec<Answer>, ProposeError> {
        if initialize && !self.raft.is_initialized().await.map_err(|e| self.reason(&e))? {
            let alone = BTreeMap::from([(self.setup.node, EmptyNode {})]);
            match self.raft.initialize(alone).await {
                Ok(()) => {
                    wait_until_caught_up(&self.raft, self.setup.node).await.map_err(|e| self.reason(&e))?
                }
                Err(RaftError::APIError(e)) => return Err(ProposeError::core(e)),
                Err(RaftError::Fatal(e)) => return Err(self.reason(&e)),
            }
        }
        match self.raft.client_write(batch).await {
            Ok(response) => Ok(response.data),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Err(ProposeError::NotLeader { leader: to.leader_id })
            }
            Err(RaftError::APIError(e)) => Err(ProposeError::core(e)),
            Err(RaftError::Fatal(e)) => Err(self.reason(&e)),
        }
    }

    /// Retries until the ledger works again, and rejects proposals meanwhile. An entry that was being committed
    /// at the failure may or may not be in the log; the new core reads the log to find out.
    async fn recover(
        &mut self,
        mut error: ProposeError,
        queue: &mut mpsc::Receiver<Request>,
        stop: &mut watch::Receiver<bool>,
    ) -> End {
        // A core that failed right after its start is not restarted immediately.
        let mut wait = self.started.elapsed() < RETRY_INTERVAL;
        let mut pause = RETRY_INTERVAL;
        loop {
            // This fails only if the core panicked, in which case it has stopped anyway.
            let _ = self.raft.shutdown().await;
            if !std::mem::take(&mut wait) {
                match self.restart().await {
                    Ok(()) => return End::Failed(error),
                    Err(new) => error = new,
                }
            }
            let mut again = std::pin::pin!(sleep(pause));
            pause = (pause + pause / 4).min(MAX_RETRY_INTERVAL);
            loop {
                select! {
                    biased;
                    () = stopped(stop) => return End::Stopped,
                    () = &mut again => break,
                    request = queue.recv() => match request {
                        None => return End::Stopped,
                        // The proposer may be gone.
                        Some(request) => drop(request.reply.send(Err(error.clone()))),
                    },
                }
            }
        }
    }

    /// Unpublishes the failed core and sets the role to `Broken`. Must be called only once per core.
    async fn mark_broken(&mut self) {
        self.setup.core.send_replace(None);
        self.role_task.abort();
        // The task was aborted or had already ended. Only its termination matters.
        let _ = (&mut self.role_task).await;
        send_if_changed(&self.setup.role, Role::Broken);
    }

    async fn reopen(&mut self) -> Result<(), ProposeError> {
        let mut file = self.setup.file.clone();
        let (opened, file) =
            spawn_blocking(move || (file.reopen(), file)).await.map_err(ProposeError::core)?;
        self.setup.file = file;
        Ok(opened?)
    }

    async fn restart(&mut self) -> Result<(), ProposeError> {
        self.reopen().await?;
        let leadership = start_core(&self.setup).await?;
        self.raft = leadership.raft.clone();
        self.starts += 1;
        self.started = Instant::now();
        self.role_task = publish_role(leadership, &self.setup, self.starts);
        Ok(())
    }

    fn reason(&self, fatal: &Fatal<NodeId>) -> ProposeError {
        reason(&self.setup.file, fatal)
    }
}

/// Updates the role and the lease from the core's metrics, until the core ends. A core that waits for its disk does not notice
/// that another leader was elected, so it has no role meanwhile.
fn publish_role(leadership: Arc<Leadership>, setup: &Setup, start: u64) -> JoinHandle<()> {
    let raft = leadership.raft.clone();
    let mut metrics = raft.metrics();
    let mut stalled = setup.file.stalled();
    let role = setup.role.clone();
    let shown = role.clone();
    let ticks = setup.ticks.clone();
    let view = setup.view.clone();
    let publish = move |metrics: &Metrics, stalled: bool| {
        leadership.set_cell_size(view.cell_size());
        leadership.observe(metrics);
        elect_if_sole_voter(&raft, metrics);
        ticks.enable(stalled || needs_ticks(metrics) && !leadership.is_resting());
        let new = match metrics.state {
            _ if stalled => Role::Broken,
            ServerState::Leader => Role::Leader { term: metrics.current_term, start },
            _ => Role::Follower { leader: metrics.current_leader },
        };
        send_if_changed(&shown, new);
    };
    // Publish immediately, so that the role is known as soon as the ledger is open.
    publish(&metrics.borrow_and_update(), false);
    let ticks = setup.ticks.clone();
    tokio::spawn(async move {
        loop {
            select! {
                changed = metrics.changed() => {
                    let metrics = metrics.borrow_and_update();
                    if changed.is_err() || metrics.running_state.is_err() {
                        return;
                    }
                    publish(&metrics, *stalled.borrow());
                }
                // After a stall, the role is restored only by fresh metrics, because the age of the old ones
                // is unknown.
                Ok(()) = stalled.changed() => if *stalled.borrow() {
                    ticks.enable(true);
                    role.send_replace(Role::Broken);
                },
            }
        }
    })
}

/// openraft's ticks send a leader's heartbeats, make a removed leader step down, and elect a sole voter.
fn needs_ticks(metrics: &Metrics) -> bool {
    let members = &metrics.membership_config;
    if metrics.state == ServerState::Leader {
        return members.nodes().any(|(node, _)| *node != metrics.id);
    }
    metrics.vote.leader_id.voted_for() == Some(metrics.id) || members.voter_ids().eq([metrics.id])
}

/// openraft's election timer knows nothing of promises and pre-votes, so only a sole voter uses it.
fn elect_if_sole_voter(raft: &Raft<TokioTypeConfig>, metrics: &Metrics) {
    raft.runtime_config().elect(metrics.membership_config.voter_ids().eq([metrics.id]));
}

async fn start_core(setup: &Setup) -> Result<Arc<Leadership>, ProposeError> {
    let Setup { file, node, config, view, .. } = setup;
    let disk = file.clone();
    let shown = view.clone();
    let open = move || {
        let entered = generation::entered(&disk)?;
        let generation = entered.as_ref().map(|ledger| ledger.cell_generation()).unwrap_or_default();
        entered.into_iter().for_each(|ledger| shown.enter(ledger));
        StateMachine::open(disk, shown).map(|machine| (machine, generation))
    };
    let (mut machine, generation) = spawn_blocking(open).await.map_err(ProposeError::core)??;
    let log = machine.log_for::<TokioTypeConfig>(*node).await.map_err(|e| reason(file, &e.into()))?;
    let may_extend = extends_promises(file)?;
    let timing = Timing::shared(*node);
    let send = timed(generation::marked(setup.send.clone(), generation), timing.clone());
    let transport = RaftTransport(send.clone());
    let raft = setup.ticks.control(Raft::new(*node, config.clone(), transport, log, machine)).await;
    let raft = raft.map_err(|e| reason(file, &e))?;
    wait_until_caught_up(&raft, *node).await.map_err(|e| reason(file, &e))?;
    view.log_bytes.file.get_or_init(|| file.path().to_owned());
    if raft.config().snapshot_policy != openraft::SnapshotPolicy::Never {
        tokio::spawn(limit_log(raft.clone(), view.log_bytes.clone()));
    }
    setup.generation.send_replace(generation);
    let leadership = Leadership::start(raft, file.clone(), send, timing, may_extend);
    setup.core.send_replace(Some(leadership.clone()));
    Ok(leadership)
}

/// If this node is the sole voter, waits until it is the leader and has applied its log. That needs no other
/// node.
async fn wait_until_caught_up(raft: &Raft<TokioTypeConfig>, node: NodeId) -> Result<(), Fatal<NodeId>> {
    // The core itself handles this call, which proves that it is running and that the metrics are current.
    call_core(raft, raft.is_initialized()).await??;
    let mut metrics = raft.metrics();
    let ready = |metrics: &Metrics| {
        elect_if_sole_voter(raft, metrics);
        let alone = metrics.membership_config.membership().voter_ids().eq([node]);
        let applied = metrics.last_applied.index() == metrics.last_log_index;
        metrics.running_state.is_err() || !alone || (metrics.state == ServerState::Leader && applied)
    };
    let metrics = metrics.wait_for(ready).await.map_err(|_| Fatal::Stopped)?;
    metrics.running_state.clone()
}

/// Why the core stopped: the disk's error if there is one, else openraft's.
fn reason(file: &LedgerFile, fatal: &Fatal<NodeId>) -> ProposeError {
    file.failure().map_or_else(|| ProposeError::core(fatal), ProposeError::Disk)
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    // An error means that all handles are gone: stop too.
    let _ = stop.wait_for(|stop| *stop).await;
}

type Waiting = Vec<(usize, oneshot::Sender<Result<Vec<Answer>, ProposeError>>)>;

/// Sends each proposer its share of the responses, or the same error to all.
fn reply_to_proposers(waiting: Waiting, committed: Result<Vec<Answer>, ProposeError>) {
    let mut answers = committed.map(Vec::into_iter);
    for (count, reply) in waiting {
        let part = answers.as_mut().map(|answers| answers.by_ref().take(count).collect());
        // The proposer may be gone.
        let _ = reply.send(part.map_err(|e| e.clone()));
    }
}

// Stops the Raft core while the daemon changes the cell generation.

/// Asks the supervisor to stop the core.
pub(crate) type Halt = oneshot::Sender<Result<Halted, ProposeError>>;

impl RaftSupervisor {
    /// Stops the core, and starts it again when the caller has replaced the log or has given up. After an error no core runs.
    async fn halt(&mut self, caller: Halt, queue: &mut mpsc::Receiver<Request>) -> Result<(), ProposeError> {
        self.setup.core.send_replace(None);
        self.role_task.abort();
        // The task was just aborted, so a cancellation error is expected.
        let _ = (&mut self.role_task).await;
        self.setup.role.send_replace(Role::Follower { leader: None });
        // This fails only if the core panicked, in which case it has stopped anyway.
        let _ = self.raft.shutdown().await;
        // Reopening the file rejects any writes that the stopped core still has queued.
        let logged = match self.reopen().await {
            Ok(()) => self.on_disk(generation::replay).await,
            Err(error) => Err(error),
        };
        let logged = match logged {
            Ok(logged) => Arc::new(logged),
            Err(error) => {
                // The caller may have stopped waiting. The error is also returned to the supervisor.
                let _ = caller.send(Err(error.clone()));
                return Err(error);
            }
        };
        let committed = self.setup.view.ledger();
        let is_newer =
            logged.cell_generation() == committed.cell_generation() && logged.applied > committed.applied;
        let newest = if is_newer { logged } else { committed.clone() };
        let (next, replacement) = oneshot::channel();
        // If the caller is gone, `next` is dropped.
        drop(caller.send(Ok(Halted { committed, newest, next })));
        let Ok(Replacement { ledger, leads, done }) = replacement.await else { return self.restart().await };
        let leader = leads.then_some(self.setup.node);
        let replaced = async {
            let changes = self.on_disk(move |file| generation::replacement(file, ledger, leader)).await?;
            self.setup.file.write(changes).await?;
            // Reject the queued proposals, which were meant for the old generation.
            while let Ok(request) = queue.try_recv() {
                // The proposer may have stopped waiting.
                let _ = request.reply.send(Err(ProposeError::NotLeader { leader: None }));
            }
            self.restart().await
        };
        let replaced = replaced.await;
        // The caller may have stopped waiting. The result is also returned to the supervisor.
        let _ = done.send(replaced.clone());
        replaced
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        job: impl FnOnce(&LedgerFile) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, ProposeError> {
        let file = self.setup.file.clone();
        Ok(spawn_blocking(move || job(&file)).await.map_err(ProposeError::core)??)
    }
}
